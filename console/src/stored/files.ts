// Downloads a directory's file catalog. The browser replays it, so that no tenant's catalog takes the server's memory.
import { DATABASE_TYPE } from "../api";
import { Catalog, type Contents } from "./catalog";
import { type Image, corrupt, decodeFrames } from "./frames";
import { type Head, download, find, readFrom } from "./stream";

/** The size of each chunk of an image, except the last. */
const IMAGE_CHUNK_BYTES = 2 << 20;

export type Files = { state: "none" | "tooLarge" } | { state: "unreadable"; reason: string } | ({ state: "read" } & Contents);

interface Progress {
  head: Head;
  catalog: Catalog;
  files: Files;
}

async function latestImage(head: Head): Promise<Image> {
  if (!head.hasSnapshot) return { offset: 0, timeMs: 0, chunks: [] };
  const [manifest] = decodeFrames(await download(head, "/snapshot/manifest"));
  if (manifest?.kind !== "manifest") throw corrupt();
  return manifest.latest;
}

/** After its first read, it downloads only what was appended. */
export class FilesReader {
  private progress?: Progress;

  constructor(private path: string, private bytesMax: number) {}

  async read(): Promise<Files> {
    // A read that overlaps this one, or follows its failure, starts again.
    const earlier = this.progress;
    this.progress = undefined;
    try {
      const head = await find(this.path, DATABASE_TYPE);
      if (!head) return { state: "none" };
      if (earlier?.head.incarnation !== head.incarnation || earlier.head.end < head.retained) return await this.start(head);
      if (earlier.head.end < head.end) return await this.replay(head, earlier.catalog, earlier.head.end);
      this.progress = earlier;
      return earlier.files;
    } catch (error) {
      return { state: "unreadable", reason: (error as Error).message };
    }
  }

  private async start(found: Head): Promise<Files> {
    const image = await latestImage(found);
    // The image may be newer than the head.
    const head = { ...found, end: Math.max(found.end, image.offset) };
    if (image.chunks.length * IMAGE_CHUNK_BYTES + head.end - image.offset > this.bytesMax) return { state: "tooLarge" };
    const catalog = new Catalog(image.timeMs);
    for (const id of image.chunks) {
      for (const frame of decodeFrames(await download(head, `/snapshot/chunks?id=${id}`))) catalog.apply(frame);
    }
    return this.replay(head, catalog, image.offset);
  }

  private async replay(head: Head, catalog: Catalog, offset: number): Promise<Files> {
    if (head.end - offset > this.bytesMax) return { state: "tooLarge" };
    for (const frame of decodeFrames(await readFrom(head, offset))) catalog.apply(frame);
    this.progress = { head, catalog, files: { state: "read", ...catalog.contents() } };
    return this.progress.files;
  }
}

// Decodes the frames of a file catalog (docs/formats/files.md). It skips the fields that no page shows.

const MAGIC = "HWFILES\0";
const VERSION_MAX = 3;
const ID_BYTES = 16;
const COMPRESSED = 2 ** 31;
const FRAME = { claim: 1, part: 2, manifest: 3 };
const CONTENT = { folder: 1, link: 2, inline: 3, chunks: 4 };
/** In the order of their numbers, from 1. */
const CHANGES = ["put", "remove", "pending", "deleteDatabase", "forgetDeletion", "retention", "torn", "lost", "dismissLosses", "wholeAt", "wholeEntry", "waits", "confirm", "provisional", "awaits", "undo"] as const;

export interface Entry {
  kind: "folder" | "link" | "file";
  bytes: number;
  modifiedMs: number;
  /** Tells new contents from new attributes. */
  contentChecksum: number;
}

export type Change =
  | { kind: "put"; name: string; entry: Entry }
  | { kind: "remove" | "pending" | "deleteDatabase" | "forgetDeletion" | "torn" | "lost"; name: string }
  | { kind: "retention"; windowMs: number | null }
  | { kind: "dismissLosses" | "unused" };

export interface Image {
  offset: number;
  timeMs: number;
  chunks: string[];
}

export type Frame = { kind: "claim" } | { kind: "part"; number: number; isLast: boolean; timeMs: number; changes: Change[] } | { kind: "manifest"; latest: Image };

export const corrupt = (): Error => new Error("their catalog is corrupt");

const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const hex = (byte: number): string => byte.toString(16).padStart(2, "0");

const CRC_TABLE = Int32Array.from({ length: 256 }, (_, byte) => {
  let crc = byte;
  for (let bit = 0; bit < 8; bit++) crc = crc & 1 ? (crc >>> 1) ^ 0x82f63b78 : crc >>> 1;
  return crc;
});
const crc32c = (bytes: Uint8Array): number => ~bytes.reduce((crc, byte) => CRC_TABLE[(crc ^ byte) & 0xff] ^ (crc >>> 8), -1) >>> 0;

class Reader {
  constructor(public rest: Uint8Array) {}

  take(length: number): Uint8Array {
    if (length > this.rest.length) throw corrupt();
    const taken = this.rest.subarray(0, length);
    this.rest = this.rest.subarray(length);
    return taken;
  }

  unsigned(length: number): number {
    return this.take(length).reduceRight((sum, byte) => sum * 256 + byte, 0);
  }

  signed64(): number {
    const low = this.unsigned(4);
    return (this.unsigned(4) | 0) * 2 ** 32 + low;
  }

  optionalMs(): number | null {
    return this.unsigned(1) ? this.unsigned(8) : null;
  }

  bytes(): Uint8Array {
    return this.take(this.unsigned(4));
  }

  /** Names that are not UTF-8 must stay distinct. */
  name(): string {
    const bytes = this.bytes();
    try {
      return UTF8.decode(bytes);
    } catch {
      return Array.from(bytes, (byte) => (byte < 0x80 ? String.fromCharCode(byte) : `\\x${hex(byte)}`)).join("");
    }
  }
}

function takeContent(reader: Reader): Pick<Entry, "kind" | "bytes"> {
  const content = reader.unsigned(1);
  if (content === CONTENT.folder) return { kind: "folder", bytes: 0 };
  if (content === CONTENT.inline) return { kind: "file", bytes: reader.bytes().length };
  if (content === CONTENT.link) {
    reader.bytes();
    return { kind: "link", bytes: 0 };
  }
  if (content !== CONTENT.chunks) throw corrupt();
  let bytes = 0;
  for (let left = reader.unsigned(4); left > 0; left--) {
    reader.take(ID_BYTES);
    const length = reader.unsigned(4);
    if (length >= COMPRESSED) reader.take(ID_BYTES);
    bytes += length % COMPRESSED;
  }
  return { kind: "file", bytes };
}

function takeEntry(reader: Reader): Entry {
  reader.take(12); // The mode, the user and the group.
  const modifiedMs = reader.signed64() / 1e6;
  const start = reader.rest;
  const { kind, bytes } = takeContent(reader);
  return { kind, bytes, modifiedMs, contentChecksum: crc32c(start.subarray(0, start.length - reader.rest.length)) };
}

function takeChange(reader: Reader, isNested = false): Change {
  const kind = CHANGES[reader.unsigned(1) - 1];
  if (!kind || (kind === "undo" && isNested)) throw corrupt();
  if (kind === "undo") {
    takeChange(reader, true);
    return { kind: "unused" };
  }
  if (kind === "confirm") {
    reader.take(4);
    return { kind: "unused" };
  }
  if (kind === "dismissLosses") return { kind };
  if (kind === "retention") return { kind, windowMs: reader.optionalMs() };
  if (kind === "wholeAt" || kind === "provisional") {
    reader.take(8);
    return { kind: "unused" };
  }
  const name = reader.name();
  switch (kind) {
    case "put":
      return { kind, name, entry: takeEntry(reader) };
    case "wholeEntry":
      if (reader.unsigned(1)) takeEntry(reader);
      return { kind: "unused" };
    case "waits":
      reader.take(1);
      return { kind: "unused" };
    case "awaits":
      reader.take(16);
      return { kind: "unused" };
    case "deleteDatabase":
      reader.take(8);
      return { kind, name };
    case "lost":
      reader.take(8);
      reader.optionalMs();
      return { kind, name };
    default:
      return { kind, name };
  }
}

function takeImage(reader: Reader): Image {
  const offset = reader.unsigned(8);
  reader.take(24); // The claim and the number of cuts.
  const timeMs = reader.unsigned(8);
  const chunks = [];
  for (let left = reader.unsigned(4); left > 0; left--) chunks.push(Array.from(reader.take(ID_BYTES), hex).join(""));
  return { offset, timeMs, chunks };
}

function takePayload(reader: Reader): Frame {
  const kind = reader.unsigned(1);
  if (kind === FRAME.claim) return { kind: "claim" };
  if (kind === FRAME.manifest) {
    reader.take(8);
    takeImage(reader); // The oldest.
    return { kind: "manifest", latest: takeImage(reader) };
  }
  if (kind !== FRAME.part) throw corrupt();
  const number = reader.unsigned(4);
  const isLast = Boolean(reader.unsigned(1));
  reader.take(8); // Of three times, the second is the cut's instant.
  const timeMs = reader.unsigned(8);
  reader.take(8);
  const changes = [];
  while (reader.rest.length) changes.push(takeChange(reader));
  return { kind: "part", number, isLast, timeMs, changes };
}

/** `bytes` must hold whole frames. */
export function* decodeFrames(bytes: Uint8Array): Generator<Frame> {
  const reader = new Reader(bytes);
  while (reader.rest.length) {
    if (String.fromCharCode(...reader.take(MAGIC.length)) !== MAGIC) throw corrupt();
    const version = reader.unsigned(2);
    if (version < 1 || version > VERSION_MAX) throw new Error(`this server's console does not know format version ${version}`);
    const payload = reader.bytes();
    if (reader.unsigned(4) !== crc32c(payload)) throw corrupt();
    yield takePayload(new Reader(payload));
  }
}

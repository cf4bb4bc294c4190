// Requests that apply to one incarnation of a stream.
import { ApiError, READ_TIMEOUT_MS, request, streamUrl } from "../api";

/** Allows for 4 MiB on a slow link. */
const DOWNLOAD_TIMEOUT_MS = 60_000;
const READ_BYTES = 4 << 20;
const GONE = [404, 410];

export interface Head {
  path: string;
  type: string;
  incarnation: string;
  retained: number;
  end: number;
  hasSnapshot: boolean;
}

/** For `catch`: turns a failure with one of these statuses into `undefined`. */
export const allowing = (...statuses: number[]) => (error: ApiError): undefined => {
  if (!statuses.includes(error.status)) throw error;
};

const padded = (offset: number): string => String(offset).padStart(20, "0");
const pinned = (head: Head): Record<string, string> => ({ "Stream-Incarnation": head.incarnation });

/** Another application's stream at that path counts as missing, and so does a path that no stream can have. */
export async function find(path: string, type: string): Promise<Head | undefined> {
  const response = await request("HEAD", streamUrl(path), undefined, AbortSignal.timeout(READ_TIMEOUT_MS)).catch(allowing(400, ...GONE));
  const headers = response?.headers;
  if (headers?.get("Content-Type") !== type) return undefined;
  return {
    path,
    type,
    incarnation: headers.get("Stream-Incarnation") ?? "",
    retained: Number(headers.get("Stream-Retained-Offset")),
    end: Number(headers.get("Stream-Next-Offset")),
    hasSnapshot: headers.has("Stream-Snapshot-Digest"),
  };
}

/** `rest` follows the stream's URL. */
export async function download(head: Head, rest: string): Promise<Uint8Array> {
  const response = await request("GET", streamUrl(head.path) + rest, undefined, AbortSignal.timeout(DOWNLOAD_TIMEOUT_MS), pinned(head));
  return new Uint8Array(await response.arrayBuffer());
}

/** Reads up to the end that `head` has. Appends are atomic, so that is the end of one. */
export async function readFrom(head: Head, offset: number): Promise<Uint8Array> {
  const bytes = new Uint8Array(head.end - offset);
  for (let at = 0; at < bytes.length; ) {
    const part = await download(head, `?offset=${padded(offset + at)}&max_bytes=${Math.min(READ_BYTES, bytes.length - at)}`);
    if (!part.length) throw new ApiError(0, "The response was cut off.");
    bytes.set(part, at);
    at += part.length;
  }
  return bytes;
}

/** Returns false if another conditional append has come first. */
export async function appendAfter(head: Head, text: string): Promise<boolean> {
  const headers = { ...pinned(head), "Content-Type": head.type, "Stream-Seq": padded(head.end) };
  return Boolean(await request("POST", streamUrl(head.path), text, undefined, headers).catch(allowing(409)));
}

export async function remove(path: string, type: string): Promise<void> {
  const head = await find(path, type);
  if (head) await request("DELETE", streamUrl(path), undefined, undefined, pinned(head)).catch(allowing(...GONE));
}

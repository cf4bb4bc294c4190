// Follows the end of a stream with long polls.
import { useEffect, useState } from "preact/hooks";
import { ApiError, request, streamUrl } from "./api";

/** How much of the stream's end is read first, and how many entries are kept. */
const FIRST_BYTES = 32 * 1024;
const ENTRIES_MAX = 200;
const ENTRY_CHARACTERS_MAX = 4000;
const RETRY_MS = 2000;
/** The pause after each read, so that a busy stream stays readable. */
const PAUSE_MS = 250;

export interface Entry {
  offset: number;
  text: string;
}

export interface Tail {
  contentType?: string;
  end?: number;
  closed?: boolean;
  /** Newest first. */
  entries: Entry[];
  error?: ApiError;
}

const offsetIn = (response: Response, name: string): number => Number(response.headers.get(name) ?? Number.NaN);
const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

/** The elements of a compact JSON array, as text. Parsing them would round large numbers. */
export function splitMessages(array: string): string[] {
  const messages: string[] = [];
  let [start, depth, inString] = [1, 0, false];
  for (let at = 1; at < array.length; at++) {
    const character = array[at];
    if (inString) {
      if (character === "\\") at++;
      inString = character !== '"';
    } else if (depth === 0 && (character === "," || character === "]")) {
      if (at > start) messages.push(array.slice(start, at));
      start = at + 1;
    } else {
      inString = character === '"';
      depth += Number("[{".includes(character)) - Number("]}".includes(character));
    }
  }
  return messages;
}

/** Messages, lines of text, or one entry in hexadecimal. */
function entriesOf(body: Uint8Array, contentType: string, offset: number): Entry[] {
  const text = new TextDecoder().decode(body);
  const isJson = /^application\/json\s*(;|$)/i.test(contentType);
  if (!isJson && !contentType.startsWith("text/") && (text.includes("\0") || text.slice(3, -3).includes("\ufffd"))) {
    return [{ offset, text: Array.from(body.subarray(0, ENTRY_CHARACTERS_MAX), (byte) => byte.toString(16).padStart(2, "0")).join(" ") }];
  }
  const entries: Entry[] = [];
  for (const part of isJson ? splitMessages(text) : text.split("\n")) {
    if (part) entries.push({ offset, text: part });
    offset += new TextEncoder().encode(part).length + 1;
  }
  return entries;
}

const shorten = ({ offset, text }: Entry): Entry => ({ offset, text: text.length > ENTRY_CHARACTERS_MAX ? `${text.slice(0, ENTRY_CHARACTERS_MAX)}…` : text });

/** Reads until the stream is closed or `signal` aborts. After an error the caller starts again. */
async function follow(path: string, signal: AbortSignal, show: (tail: Tail) => void): Promise<void> {
  const head = await request("HEAD", streamUrl(path), undefined, signal);
  const contentType = head.headers.get("Content-Type") ?? "";
  const end = offsetIn(head, "Stream-Next-Offset");
  let offset = Math.max(offsetIn(head, "Stream-Retained-Offset"), end - FIRST_BYTES);
  let tail: Tail = { contentType, end, entries: [] };
  show(tail);
  while (!tail.closed) {
    const url = `${streamUrl(path)}?offset=${String(offset).padStart(20, "0")}&live=long-poll`;
    const response = await request("GET", url, undefined, signal).catch((error: ApiError) => (error.status === 400 && offset < end ? error : Promise.reject(error)));
    if (response instanceof ApiError) {
      // The first offset was a guess, and fell inside a message.
      offset = Number(response.headers?.get("Stream-Next-Offset") ?? end);
      continue;
    }
    const added = entriesOf(new Uint8Array(await response.arrayBuffer()), contentType, offset).slice(-ENTRIES_MAX).map(shorten).reverse();
    offset = offsetIn(response, "Stream-Next-Offset");
    tail = { contentType, end: offset, closed: response.headers.has("Stream-Closed"), entries: [...added, ...tail.entries].slice(0, ENTRIES_MAX) };
    show(tail);
    await sleep(PAUSE_MS);
    // The viewer shows only the newest entries, so it skips a backlog.
    if (!response.headers.has("Stream-Up-To-Date")) return follow(path, signal, show);
  }
}

export function useTail(path: string, paused: boolean): Tail {
  const [tail, setTail] = useState<Tail>({ entries: [] });
  useEffect(() => {
    if (paused) return;
    const stop = new AbortController();
    const run = async (): Promise<void> => {
      while (!stop.signal.aborted) {
        const error = await follow(path, stop.signal, setTail).catch((error: ApiError) => error);
        if (!error || stop.signal.aborted) return;
        setTail((old) => ({ ...old, error }));
        await sleep(RETRY_MS);
      }
    };
    void run();
    return () => stop.abort();
  }, [path, paused]);
  return tail;
}

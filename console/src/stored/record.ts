// A directory's record: a stream of JSON lines, of which the last one counts (docs/formats/capture.md).
import { RECORD, isBelow, memberPath } from "./paths";
import { type Head, allowing, appendAfter, find, readFrom } from "./stream";

/** How much of the stream's end is read, until that has a whole line. */
const TAIL_BYTES = [4 << 10, 64 << 10, 1 << 20];
const UPDATES_MAX = 8;

export interface WriterRecord {
  host?: string | null;
  deployment?: string | null;
  transfers?: string[];
  part?: boolean;
  renamed?: object;
  deleted?: object;
  members?: string[];
  lost?: string[];
  rollback?: { finished?: boolean };
  moving_from?: string;
  damage?: object;
}

const isNames = (value: unknown = []): boolean => Array.isArray(value) && value.every((name) => typeof name === "string");

function isRecord(line: string): boolean {
  try {
    const { transfers, members, lost } = JSON.parse(line);
    return [transfers, members, lost].every((names) => isNames(names));
  } catch {
    return false;
  }
}

async function lastLine(head?: Head): Promise<string> {
  if (!head) return "{}";
  for (const length of TAIL_BYTES) {
    const tail = await readFrom(head, Math.max(head.retained, head.end - length));
    const line = new TextDecoder().decode(tail).split("\n").findLast(isRecord);
    if (line) return line;
  }
  return "{}";
}

export const readRecord = async (directory: string): Promise<WriterRecord> => JSON.parse(await lastLine(await find(directory + RECORD.suffix, RECORD.type)));

/** Checksums and IDs have 64 bits, and must be written back without rounding. */
function keepDigits(_key: string, value: unknown, context?: { source: string }): unknown {
  if (typeof value !== "number" || Number.isSafeInteger(value)) return value;
  const { rawJSON } = JSON as { rawJSON?: (text: string) => unknown };
  if (!rawJSON || !context) throw new Error("this browser cannot rewrite its record");
  return rawJSON(context.source);
}

/** Records that the members at and below `path` were deleted on purpose. A record that the key may not read stays. */
export async function removeMembers(directory: string, path: string): Promise<void> {
  const stays = (name: string): boolean => !isBelow(`${memberPath(directory, name)}/`, path);
  const remaining = (names?: string[]): string[] | undefined => (names?.some(stays) ? names.filter(stays) : undefined);
  for (let attempt = 0; attempt < UPDATES_MAX; attempt++) {
    const head = await find(directory + RECORD.suffix, RECORD.type).catch(allowing(403));
    const line = await lastLine(head);
    const { members = [], lost }: WriterRecord = JSON.parse(line);
    if (!head || members.every(stays)) return;
    const changed = { ...JSON.parse(line, keepDigits), members: remaining(members), lost: remaining(lost) };
    if (await appendAfter(head, `${JSON.stringify(changed)}\n`)) return;
  }
  throw new Error("its record keeps changing");
}

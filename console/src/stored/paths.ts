// The paths and content types of the streams that `highwater protect` writes (docs/formats/capture.md).

/** A small stream beside a database or a directory. */
export interface Companion {
  suffix: string;
  type: string;
}

export const STARTS: Companion = { suffix: "/.protect", type: "application/vnd.highwater.directory.v1" };
export const RECORD: Companion = { suffix: "/.protect/writer", type: "application/vnd.highwater.writer.v1" };
export const FILE_ACCESS: Companion = { suffix: "/file-access", type: "application/vnd.highwater.file-access.v1" };

/** The member that stands for a directory's other files. */
export const FILES = "";

const ESCAPED_STARTS = ".protect~database";

/** The database or the directory that a stream belongs to, if it is a companion. */
export function subjectOf(path: string, contentType?: string): string | undefined {
  const companion = [STARTS, RECORD, FILE_ACCESS].find(({ suffix, type }) => type === contentType && path.endsWith(suffix));
  return companion && path.slice(0, -companion.suffix.length);
}

export const isBelow = (path: string, directory: string): boolean => path.startsWith(`${directory}/`);

/** The nearest comes first. */
export const pathsAbove = (path: string): string[] => Array.from(path.matchAll(/\//g), ({ index }) => path.slice(0, index)).reverse();

const ENCODED = "~encoded";

/** Segments that name a part of a stream get a tilde. One with a control character is percent-encoded. */
function escapeSegment(segment: string): string {
  if (/\p{Cc}/u.test(segment)) return segment.replace(/[\p{Cc}%]/gu, encodeURIComponent) + ENCODED;
  return segment.replace(/^(snapshot|retention|incarnation)~*$/, "$&~");
}

function unescapeSegment(segment: string): string {
  const decode = (text: string): string => text.replace(/%[0-7][0-9A-F]|%C2%[89][0-9A-F]/g, decodeURIComponent);
  const original = segment.endsWith(ENCODED) ? decode(segment.slice(0, -ENCODED.length)) : segment.slice(0, -1);
  return escapeSegment(original) === segment ? original : segment;
}

export function memberPath(directory: string, name: string): string {
  if (name === FILES) return directory;
  if (name === ".protect") return `${directory}/${ESCAPED_STARTS}`;
  return [directory, ...name.split("/").map(escapeSegment)].join("/");
}

export function memberName(directory: string, path: string): string {
  const relative = path.slice(directory.length + 1);
  if (relative === ESCAPED_STARTS) return ".protect";
  return relative.split("/").map(unescapeSegment).join("/");
}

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

/** Segments that name a part of a stream get a tilde. */
export function memberPath(directory: string, name: string): string {
  if (name === FILES) return directory;
  if (name === ".protect") return `${directory}/${ESCAPED_STARTS}`;
  return [directory, ...name.split("/").map((segment) => segment.replace(/^(snapshot|retention|incarnation)~*$/, "$&~"))].join("/");
}

export function memberName(directory: string, path: string): string {
  const relative = path.slice(directory.length + 1);
  if (relative === ESCAPED_STARTS) return ".protect";
  return relative.split("/").map((segment) => segment.replace(/^((snapshot|retention|incarnation)~*)~$/, "$1")).join("/");
}

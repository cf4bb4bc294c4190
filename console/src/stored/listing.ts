// Lists databases, and assigns them to protected directories as the `db` commands do.
import { api } from "../api";
import { isBelow, pathsAbove } from "./paths";
import { readRecord } from "./record";

export interface Commit {
  commit: number;
  time_ms: number | null;
}

export interface Database {
  path: string;
  owner: string | null;
  source: string | null;
  branches: string[];
  database_bytes?: number;
  stored_bytes: number;
  epoch?: number;
  last?: Commit | null;
  snapshot?: Commit | null;
  oldest?: Commit | null;
  retention_ms?: number | null;
  copies?: { id: string; host: string; role: string; writer: boolean; live: boolean; lag_bytes: number; error: string | null }[];
  expires_at_ms?: number | null;
  deleted: boolean;
  error?: string | null;
}

interface Page {
  databases: Database[];
  /** Also those above the listed paths. */
  directories: string[];
  cursor: string | null;
}

export interface Listing {
  databases: Database[];
  /** The streams of directories' files, which the server lists as databases. */
  catalogs: Map<string, Database>;
  directories: Set<string>;
  /** The subdirectories on which `protect` has run, but whose databases belong to a directory above. */
  parts: Set<string>;
  isComplete: boolean;
}

/** The server's description of a catalog. It identifies one whose directory has lost its stream of starts. */
const CATALOG_ERROR = "files of a protected directory";

async function assemble(pages: Page[]): Promise<Listing> {
  const directories = new Set(pages.flatMap((page) => page.directories));
  const listing: Listing = { databases: [], catalogs: new Map(), directories, parts: new Set(), isComplete: !pages.at(-1)?.cursor };
  for (const stream of pages.flatMap((page) => page.databases).sort((a, b) => a.path.localeCompare(b.path))) {
    // A database can take the path of a former directory.
    if (stream.last) directories.delete(stream.path);
    if (stream.error?.includes(CATALOG_ERROR)) directories.add(stream.path);
    if (directories.has(stream.path) && !stream.deleted) listing.catalogs.set(stream.path, stream);
    else listing.databases.push(stream);
  }
  const nested = [...directories].filter((path) => pathsAbove(path).some((above) => directories.has(above)));
  const records = await Promise.all(nested.map(readRecord));
  return { ...listing, parts: new Set(nested.filter((_, index) => records[index].part)) };
}

/** The server lists in storage order, so any page may hold a member of any directory. */
export async function list(filter: { prefix: string } | { path: string }, pagesMax = Infinity): Promise<Listing> {
  const pages: Page[] = [];
  let cursor: string | null = "";
  while (cursor !== null && pages.length < pagesMax) {
    const page: Page = await api("GET", `/v1/databases?${new URLSearchParams({ ...filter, directories: "true", cursor })}`);
    pages.push(page);
    cursor = page.cursor;
  }
  return assemble(pages);
}

/** The directory that a database or a part belongs to. */
export const ownerOf = ({ directories, parts }: Listing, path: string): string | undefined => pathsAbove(path).find((above) => directories.has(above) && !parts.has(above));

/** Whether a directory has data that no other one covers. */
export const isSeparate = ({ parts, catalogs }: Listing, directory: string): boolean => !parts.has(directory) || catalogs.has(directory);

export function membersOf(listing: Listing, directory: string): Database[] {
  return listing.databases.filter(({ path, deleted }) => !deleted && isBelow(path, directory) && !isBelow(ownerOf(listing, path) ?? "", directory));
}

// Gathers what the server holds of one protected directory.
import { DATABASE_TYPE } from "../api";
import type { Files, FilesReader } from "./files";
import { type Database, type Listing, isSeparate, membersOf, ownerOf } from "./listing";
import { isBelow, memberName, memberPath } from "./paths";
import { type WriterRecord, readRecord } from "./record";
import { find } from "./stream";

/** Each takes a request, and one lost member decides the verdict. */
const LOSSES_MAX = 10;

export interface Member extends Database {
  name: string;
  /** Its file was deleted or renamed, so nothing needs to capture it. */
  isRetired: boolean;
}

export interface Directory {
  path: string;
  members: Member[];
  catalog?: Database;
  files: Files;
  record: WriterRecord;
  recordError?: string;
  lost: string[];
  /** Other directories below it. */
  nested: string[];
  partOf?: string;
  isComplete: boolean;
}

async function findLost(listing: Listing, path: string, record: WriterRecord): Promise<string[]> {
  const lost = new Set(record.lost);
  if (!listing.isComplete) return [...lost];
  const listed = new Set([...listing.catalogs.keys(), ...listing.databases.filter(({ deleted }) => !deleted).map((database) => database.path)]);
  for (const name of record.members ?? []) {
    const stream = memberPath(path, name);
    // A member may be newer than the listing.
    if (lost.size < LOSSES_MAX && !listed.has(stream) && !(await find(stream, DATABASE_TYPE))) lost.add(name);
  }
  return [...lost];
}

export async function loadDirectory(listing: Listing, path: string, reader: FilesReader): Promise<Directory> {
  const catalog = listing.catalogs.get(path);
  const files: Files = catalog || !listing.isComplete ? await reader.read() : { state: "none" };
  const read = await readRecord(path).catch((error: Error) => error);
  const record = read instanceof Error ? {} : read;
  const retired = new Set([...Object.keys({ ...record.renamed, ...record.deleted }), ...(files.state === "read" ? files.deletedDatabases : [])]);
  const members = membersOf(listing, path).map((database) => {
    const name = memberName(path, database.path);
    // A new database may have taken the name.
    const isInUse = database.copies?.some(({ live, error }) => live || error);
    return { ...database, name, isRetired: retired.has(name) && !isInUse };
  });
  return {
    path,
    members,
    catalog,
    files,
    record,
    recordError: read instanceof Error ? read.message : undefined,
    lost: await findLost(listing, path, record),
    nested: [...listing.directories].filter((other) => isBelow(other, path) && isSeparate(listing, other)).sort(),
    partOf: listing.parts.has(path) ? ownerOf(listing, path) : undefined,
    isComplete: listing.isComplete,
  };
}

// Deletes a database or a directory with the steps of `highwater db delete`.
import { type ApiError, DATABASE_TYPE } from "../api";
import { count } from "../ui";
import type { Directory } from "./directory";
import { list, membersOf } from "./listing";
import { FILE_ACCESS, RECORD, STARTS, pathsAbove } from "./paths";
import { removeMembers } from "./record";
import { remove } from "./stream";

async function removeCompanions(path: string): Promise<void> {
  // One that stays loses nothing, and the next start at this path corrects it.
  await Promise.allSettled([RECORD, FILE_ACCESS].map(({ suffix, type }) => remove(path + suffix, type)));
}

async function leaveDirectories(path: string): Promise<string[]> {
  const warnings = [];
  for (const directory of pathsAbove(path)) {
    try {
      await removeMembers(directory, path);
    } catch (error) {
      warnings.push(`${path} is deleted, but ${directory} may report this as a loss: ${(error as Error).message}`);
    }
  }
  return warnings;
}

/** Resolves to warnings. */
export async function deleteDatabase(path: string): Promise<string[]> {
  await remove(path, DATABASE_TYPE);
  await removeCompanions(path);
  return leaveDirectories(path);
}

/** The question may have been open for long, and must have named all that goes. */
async function requireUnchanged({ path, members, catalog }: Directory): Promise<void> {
  const now = await list({ prefix: path });
  const isSame = membersOf(now, path).map((member) => member.path).join("\0") === members.map((member) => member.path).join("\0");
  if (!isSame || !now.directories.has(path) || now.catalogs.has(path) !== Boolean(catalog)) {
    throw new Error("Nothing was deleted, because the directory has changed. Check its contents, and try again.");
  }
}

/** Resolves to warnings. */
export async function deleteDirectory(directory: Directory, progress: (text: string) => void): Promise<string[]> {
  const { path, members, catalog } = directory;
  await requireUnchanged(directory);
  try {
    for (const [index, member] of members.entries()) {
      progress(`Deleting database ${count(index + 1)} of ${count(members.length)}.`);
      await remove(member.path, DATABASE_TYPE);
      await removeCompanions(member.path);
    }
    if (catalog) await remove(path, DATABASE_TYPE);
    const warnings = await leaveDirectories(path);
    // These go last, because they keep other applications away from the databases.
    await removeCompanions(path);
    await remove(path + STARTS.suffix, STARTS.type);
    return warnings;
  } catch (error) {
    if ((error as ApiError).status === 403) throw error;
    throw new Error(`The directory may be partly deleted. Delete it again to finish. ${(error as Error).message}`, { cause: error });
  }
}

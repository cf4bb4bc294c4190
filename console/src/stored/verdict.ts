// What the server's data says about the protection of a database or a directory.
//
// Neither is ever called "protected". Only the writer's machine knows of unsent commits and of paths that are not covered.
import { type Tone, listed } from "../ui";
import type { Directory } from "./directory";
import type { Files } from "./files";
import type { Database } from "./listing";
import { FILES } from "./paths";

export type Capture = { state: "none" } | { state: "running" | "stopped"; host: string } | { state: "failing"; reason: string };

export interface DirectoryVerdict {
  tone: Tone;
  label: string;
  reasons: string[];
}

const restoreFault = ({ error, last }: Database): string | undefined => error ?? (last ? undefined : "no commit is stored yet");

/** The end of a copy's ID shows that capture writes it. */
export function captureOf(database: Database): Capture {
  const copies = database.copies ?? [];
  // A capture that lags has been replaced by another writer.
  const live = copies.find((copy) => copy.live && copy.role !== "replica" && !copy.lag_bytes);
  const writer = copies.find((copy) => copy.live && copy.writer) ?? live ?? copies.find((copy) => copy.writer);
  if (!writer || !/-(capture|protect)$/.test(writer.id)) return { state: "none" };
  // The server gives an error to a capture that has vanished without closing.
  if (writer.error) return { state: "failing", reason: `${writer.live ? writer.error.split(":")[0] : "not running"} on ${writer.host}` };
  const reason = restoreFault(database);
  return reason ? { state: "failing", reason } : { state: writer.live ? "running" : "stopped", host: writer.host };
}

function* recordFaults({ record, recordError, lost, members }: Directory): Generator<string> {
  if (recordError) yield `Its record cannot be read: ${recordError}`;
  for (const name of lost) yield name === FILES ? "All of its other files are lost." : `The database ${name} is lost.`;
  if (record.rollback && !record.rollback.finished) yield "A rollback has not finished, so only a part of it may have gone back.";
  if (record.moving_from) yield `The move from ${record.moving_from} has not finished.`;
  if (record.damage) yield "Stored data is corrupt, and waits for the writer to repair it.";
  // A writer that is killed soon after an upload leaves its name in the record.
  const unsent = record.transfers?.filter((name) => !members.some((member) => member.name === name && member.last));
  if (unsent?.length) yield `The first upload of ${listed(unsent.map((name) => name || "its files"))} has not ended.`;
}

function* fileFaults(files: Files): Generator<string> {
  if (files.state === "unreadable") yield `Its files cannot be read: ${files.reason}`;
  if (files.state !== "read") return;
  if (!files.timeMs) yield "No state of its files is stored yet.";
  if (files.pending.length) yield `The latest contents of these files are not stored: ${listed(files.pending)}`;
  if (files.incomplete.length) yield `These files are missing, outdated or torn: ${listed(files.incomplete)}`;
}

function* memberFaults({ members }: Directory): Generator<string> {
  const faults = members.filter(({ isRetired }) => !isRetired).flatMap((member) => {
    const capture = captureOf(member);
    const reason = capture.state === "failing" ? capture.reason : restoreFault(member);
    return reason ? [`${member.name} (${reason})`] : [];
  });
  if (faults.length) yield `These databases are not protected: ${listed(faults)}`;
}

export function verdictOf(directory: Directory): DirectoryVerdict {
  const { members, files, isComplete } = directory;
  const warn = (label: string, reason: string): DirectoryVerdict => ({ tone: "warn", label, reasons: [reason] });
  const faults = [...recordFaults(directory), ...fileFaults(files), ...memberFaults(directory)];
  if (faults.length) return { tone: "bad", label: "not protected", reasons: faults };
  if (!isComplete) return warn("partly listed", "Some of its databases may not have been read.");
  if (!members.length && files.state === "none") return warn("nothing stored", "It has no database, and its other files are not stored.");

  const current = members.filter(({ isRetired }) => !isRetired);
  const hosts = (state: "running" | "stopped"): string => listed([...new Set(current.map(captureOf).flatMap((capture) => (capture.state === state ? [capture.host] : [])))]);
  if (!hosts("running")) {
    if (hosts("stopped")) return warn(`stopped on ${hosts("stopped")}`, "Changes since `highwater protect` ended are not stored.");
    return warn("stored; writer unknown", "No database of it reports to the server, so the server cannot tell whether `highwater protect` is running.");
  }
  const idle = current.filter((member) => captureOf(member).state !== "running");
  if (idle.length) return warn("partly captured", `These databases are not being captured: ${listed(idle.map(({ name }) => name))}`);
  if (files.state === "tooLarge") return warn("files not checked", "The list of its files is too large to read here.");
  return { tone: "good", label: `capturing on ${hosts("running")}`, reasons: [] };
}

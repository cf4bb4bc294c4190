// Applies a file catalog's changes, by the rules of docs/formats/files.md.
import { type Change, type Entry, type Frame, corrupt } from "./frames";
import { isBelow } from "./paths";

export interface Contents {
  /** Files and links. */
  entries: [string, Entry][];
  bytes: number;
  pending: string[];
  /** Torn, or lost with their machine. */
  incomplete: string[];
  deletedDatabases: string[];
  timeMs: number;
  retentionMs: number | null;
}

export class Catalog {
  private entries = new Map<string, Entry>();
  private marks = { pending: new Set<string>(), torn: new Set<string>(), lost: new Set<string>() };
  private deletedDatabases = new Set<string>();
  private retentionMs: number | null = null;
  /** The parts of an unfinished cut. */
  private parts: Change[][] = [];

  constructor(private timeMs: number) {}

  apply(frame: Frame): void {
    if (frame.kind !== "part") return;
    if (frame.number === 0) this.parts = [];
    if (frame.number !== this.parts.length) throw corrupt();
    this.parts.push(frame.changes);
    if (!frame.isLast) return;
    for (const change of this.parts.flat()) this.change(change);
    this.parts = [];
    // The parts of an image have no time.
    this.timeMs = frame.timeMs || this.timeMs;
  }

  contents(): Contents {
    const entries = [...this.entries].filter(([, { kind }]) => kind !== "folder").sort(([a], [b]) => (a < b ? -1 : 1));
    return {
      entries,
      bytes: entries.reduce((sum, [, entry]) => sum + entry.bytes, 0),
      pending: [...this.marks.pending],
      incomplete: [...new Set([...this.marks.lost, ...this.marks.torn])],
      deletedDatabases: [...this.deletedDatabases],
      timeMs: this.timeMs,
      retentionMs: this.retentionMs,
    };
  }

  private change(change: Change): void {
    const { pending, torn, lost } = this.marks;
    switch (change.kind) {
      case "put":
        if (change.entry.kind !== "folder" && this.entries.get(change.name)?.kind === "folder") {
          for (const name of this.entries.keys()) if (isBelow(name, change.name)) this.set(name);
        }
        pending.delete(change.name);
        this.set(change.name, change.entry);
        break;
      case "remove":
        for (const name of lost) if (isBelow(name, change.name)) lost.delete(name);
        pending.delete(change.name);
        this.set(change.name);
        break;
      case "pending":
      case "torn":
      case "lost":
        this.marks[change.kind].add(change.name);
        break;
      case "dismissLosses":
        for (const name of torn) if (!pending.has(name)) torn.delete(name);
        lost.clear();
        break;
      case "deleteDatabase":
        this.deletedDatabases.add(change.name);
        break;
      case "forgetDeletion":
        this.deletedDatabases.delete(change.name);
        break;
      case "retention":
        this.retentionMs = change.windowMs;
    }
  }

  private set(name: string, entry?: Entry): void {
    // A new owner or time does not bring back what was lost.
    const staysLost = entry && this.marks.lost.has(name) && entry.contentChecksum === this.entries.get(name)?.contentChecksum;
    if (!staysLost) {
      this.marks.lost.delete(name);
      this.marks.torn.delete(name);
    }
    if (entry) this.entries.set(name, entry);
    else this.entries.delete(name);
  }
}

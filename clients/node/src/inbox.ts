// Applies each message's writes to a replicated database exactly once.
//
// The handler runs in one transaction with a marker of its message. The message is acked only after that transaction
// is on the server. SQLite's write lock orders the handlers of all processes.

import { inTransaction, isReserved, Reservation } from "./access.js";
import type { Replicated } from "./database.js";
import { HighwaterError, says, type Connection } from "./driver.js";
import { PermanentFailure, type Message } from "./messages.js";
import { pause } from "./transport.js";

/** Longer than the longest delay plus the longest retention of a queue, 14 days each. */
const MARKER_SECONDS = 30 * 24 * 3600;
const LOCK_POLL_MS_MAX = 25;
const LOCK_WARNING_MS = 5000;
const SQLITE_BUSY = 5;
const SQLITE_FULL = 13;

// The Python package uses the same table.
const SCHEMA = `
  CREATE TABLE IF NOT EXISTS main.highwater_inbox (queue TEXT NOT NULL, message TEXT NOT NULL,
    processed_at INTEGER NOT NULL, PRIMARY KEY (queue, message)) WITHOUT ROWID;
  CREATE INDEX IF NOT EXISTS main.highwater_inbox_age ON highwater_inbox (processed_at)`;
// Both statements also consult the server's time of the send, so that one wrong clock cannot expire a marker.
const MARK = "INSERT OR IGNORE INTO main.highwater_inbox VALUES (?, ?, max(unixepoch(), unixepoch(?)))";
const PRUNE = `DELETE FROM main.highwater_inbox WHERE (queue, message) IN (SELECT queue, message FROM main.highwater_inbox
  WHERE processed_at < min(unixepoch(), unixepoch(?)) - ${MARKER_SECONDS} LIMIT 16)`;
const HAS_TABLE = "SELECT 1 FROM main.sqlite_schema WHERE name = 'highwater_inbox'";
const HAS_OUTBOX = "SELECT 1 FROM main.sqlite_schema WHERE name = 'highwater_outbox'";
const UNSENT = "SELECT 1 FROM main.highwater_outbox WHERE queue = ? AND NOT highwater_sent(id, queue, stamp) LIMIT 1";
const IS_MARKED = "SELECT 1 FROM main.highwater_inbox WHERE queue = ? AND message = ?";

/** The worker's side of one message. */
export interface Progress {
  cancelled: AbortSignal;
  stopping: AbortSignal;
  /** Suspends the timeout, or starts it again. */
  setWaiting(waiting: boolean): void;
  report(error: Error): void;
}

export class Inbox {
  private readonly failsOver: boolean;

  constructor(private readonly queue: string, private readonly db: Connection & Replicated) {
    if (typeof db?.synced !== "function") throw new TypeError("inbox must be a connection from open()");
    const role = db.status().configured_role;
    if (role === "replica") throw new HighwaterError("replica: an inbox must be writable; run the worker on the writer");
    this.failsOver = role === "failover";
    // Queues are not branched, so a preview's worker would take production's messages.
    if (db.prepare("SELECT 1 WHERE NOT highwater_outbox_is_enabled()").get()) {
      throw new HighwaterError("branch: a worker on a branch could take production's messages; enable the branch's outbox first");
    }
  }

  /** Calls `handler` unless the message has a marker, commits, and waits for the server. False if it was not begun. */
  async apply(message: Message, handler: () => unknown, progress: Progress): Promise<boolean> {
    progress.setWaiting(true);
    let warnAt = performance.now() + LOCK_WARNING_MS;
    for (let pauseMs = 1; ; pauseMs = Math.min(2 * pauseMs, LOCK_POLL_MS_MAX)) {
      if (progress.cancelled.aborted || progress.stopping.aborted || this.isStandby()) return false;
      if (await this.commit(message, handler, progress)) break;
      if (performance.now() > warnAt) {
        progress.report(new HighwaterError(`busy: message ${message.id} waits for the write lock; is a transaction still open?`));
        warnAt = Infinity;
      }
      await pause(pauseMs);
    }
    // A duplicate waits too, because its marker may be only local.
    await this.db.synced({ signal: progress.cancelled });
    return true;
  }

  /** The reason, if `error` came from a database that accepts no more writes. */
  stopped(error: unknown): HighwaterError | undefined {
    const { state, reason, text } = this.db.status().ownership;
    if (state === "stopped") return new HighwaterError(`${reason}: ${text}`);
    return hasCode(error, "SQLITE_FULL", SQLITE_FULL) ? new HighwaterError(`full: the inbox cannot be written: ${error}`) : undefined;
  }

  /** Whether a handler's write would take the database from the machine that serves requests. */
  isStandby(): boolean {
    if (!this.failsOver) return false;
    const { standby, vacant } = this.db.status();
    return standby && !vacant;
  }

  /** Whether the database has messages that the queue does not have yet. */
  hasUnsent(): boolean {
    return Boolean(this.db.prepare(HAS_OUTBOX).get() && this.db.prepare(UNSENT).get(this.queue));
  }

  /** False if other code has the write lock, or a standby missed a commit of the previous writer. */
  private async commit(message: Message, handler: () => unknown, progress: Progress): Promise<boolean> {
    if (!this.begin()) return false;
    let inHandler = false;
    try {
      if (this.mark(message)) {
        inHandler = true;
        this.db.exec("SAVEPOINT highwater_inbox");
        progress.setWaiting(false);
        const reservation = new Reservation(this.db);
        try {
          const result = reservation.run(handler);
          // A synchronous handler commits before any other code can run.
          if (isThenable(result)) await untilAborted(result, progress.cancelled);
          progress.cancelled.throwIfAborted();
        } catch (error) {
          reservation.end(true);
          this.releaseSavepoint(message);
          throw error;
        }
        reservation.end(false);
        if (!this.releaseSavepoint(message)) throw new HighwaterError("rolled_back: the inbox's transaction ended while the handler ran");
        progress.setWaiting(true);
        inHandler = false;
      }
      this.db.exec("COMMIT");
      return true;
    } catch (error) {
      this.rollBack();
      if (inHandler || !isBusy(error)) throw error;
      return false;
    }
  }

  /** Does not wait for the lock, because that would block the event loop. */
  private begin(): boolean {
    if (isReserved(this.db) || inTransaction(this.db)) return false;
    const [timeout] = Object.values(this.db.prepare("PRAGMA busy_timeout").get() as object);
    this.db.exec("PRAGMA busy_timeout = 0");
    const [takeover] = this.failsOver ? Object.values(this.db.prepare("PRAGMA highwater_takeover").get() as object) : [];
    if (takeover) this.db.exec("PRAGMA highwater_takeover = vacant");
    try {
      this.db.exec("BEGIN IMMEDIATE");
      if (!this.failsOver || !this.db.status().standby) return true;
      // It has just stepped down, or could not take over.
      this.rollBack();
      return false;
    } catch (error) {
      if (isBusy(error) || says(error, "within a transaction")) return false;
      throw error;
    } finally {
      this.db.exec(`PRAGMA busy_timeout = ${timeout}`);
      if (takeover) this.db.exec(`PRAGMA highwater_takeover = ${takeover}`);
    }
  }

  /** False for a duplicate. */
  private mark(message: Message): boolean {
    this.db.exec(SCHEMA);
    const { changes } = this.db.prepare(MARK).run(this.queue, identity(message), message.sentAt);
    if (Number(changes) === 0) return false;
    this.db.prepare(PRUNE).run(message.sentAt);
    return true;
  }

  /** False if the transaction was rolled back. */
  private releaseSavepoint(message: Message): boolean {
    try {
      this.db.exec("RELEASE highwater_inbox");
      return true;
    } catch (error) {
      if (!says(error, "no such savepoint")) throw error;
    }
    // The rollback may have taken the table with it.
    if (!this.db.prepare(HAS_TABLE).get() || !this.db.prepare(IS_MARKED).get(this.queue, identity(message))) return false;
    // A retry would be acked as a duplicate, and hide that writes are missing.
    throw new PermanentFailure("the handler committed the inbox's transaction itself");
  }

  private rollBack(): void {
    try {
      this.db.exec("ROLLBACK");
    } catch (error) {
      if (!says(error, "no transaction is active")) throw error;
    }
  }
}

function identity({ id, sentAt, origin }: Message): string {
  // IDs are reused after the server is restored from a backup.
  return origin ? [origin.source, ...origin.sequence].join("/") : `${id}@${sentAt}`;
}

function isBusy(error: unknown): boolean {
  return hasCode(error, "SQLITE_BUSY", SQLITE_BUSY);
}

/** better-sqlite3 gives SQLite's result code by name, and node:sqlite by number. */
function hasCode(error: unknown, name: string, number: number): boolean {
  const { code, errcode = 0 } = Object(error instanceof HighwaterError ? error.cause : error) as { code?: unknown; errcode?: number };
  return String(code).startsWith(name) || (errcode & 0xff) === number;
}

function isThenable(value: unknown): value is PromiseLike<unknown> {
  return typeof (value as PromiseLike<unknown> | undefined)?.then === "function";
}

/** A cancelled handler must not keep the write lock, even if it never ends. */
function untilAborted(result: PromiseLike<unknown>, signal: AbortSignal): Promise<unknown> {
  return new Promise((resolve, reject) => {
    signal.addEventListener("abort", () => reject(signal.reason), { once: true });
    result.then(resolve, reject);
  });
}

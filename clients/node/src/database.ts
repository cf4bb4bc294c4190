// Opens replicated databases.

import { basename, resolve } from "node:path";
import { checkAccess } from "./access.js";
import { coded, explained, HighwaterError, loadDriver, type Connection, type Driver, type DriverName } from "./driver.js";
import type { SendOptions } from "./messages.js";
import { watch } from "./notices.js";
import { Outbox } from "./outbox.js";
import { waitFor } from "./waiter.js";

const BUSY_TIMEOUT_MS = 5000;
/** The point of a wait that is over at its start. */
const REACHED = "null";

export type Role = "replica" | "failover" | "single";

export interface OpenOptions {
  /** The local file. Defaults to the URL's last segment plus `.db`. */
  path?: string;
  /** The API key. Defaults to HIGHWATER_TOKEN_FILE, then HIGHWATER_TOKEN. */
  token?: string;
  tokenFile?: string;
  caFile?: string;
  /** Further nodes of the cluster, for failover. */
  nodes?: string[];
  /** The backlog at which writes fail with `backlog_full`. Defaults to 64 MiB. */
  maxPendingBytes?: number;
  /** It is stored with the file, and holds for every process. By default the file keeps the one it has. */
  role?: Role;
  /** Defaults to better-sqlite3 if it is installed. */
  driver?: DriverName;
  /** Passed to the driver's constructor. */
  driverOptions?: object;
}

export interface Status {
  path: string;
  url: string;
  role: string;
  configured_role: Role | null;
  takeovers: number;
  contact_age_ms: number | null;
  epoch: number;
  /** The file follows the stream, and takes it over at its first write. */
  standby: boolean;
  /** The host name of the live writer, if it is known. */
  writer: string | null;
  /** Whether the database has had no live writer for several seconds. */
  vacant: boolean;
  copies: { id: string; host: string; role: string; writer: boolean; live: boolean; commit: number; lag_bytes: number; error: string | null }[];
  commits: { logged: number; acknowledged: number; pending: number; pending_bytes: number; max_pending_bytes: number };
  replication: { condition: string | null; attempts: number; retry_in_ms: number | null; last_error: string | null };
  ownership: { state: string; reason: string | null; text: string | null };
  outbox: OutboxStatus | null;
  [field: string]: unknown;
}

export interface OutboxStatus {
  enabled: boolean;
  pending: number;
  oldest_age_ms: number | null;
  last_error: string | null;
  queues: {
    queue: string;
    pending: number;
    oldest_id: number;
    oldest_age_ms: number;
    condition: string | null;
    last_error: string | null;
  }[];
}

export interface Replicated {
  /**
   * Inserts a message into the outbox. It is sent exactly once, when its commit is on the server.
   * A bad message throws, and the transaction stays open.
   */
  enqueue(queue: string, body: string | Uint8Array, options?: Omit<SendOptions, "followUp">): void;
  /** Lets a branch send its messages, including those that wait in it. */
  enableOutbox(): void;
  /** The replication status, without a request to the server. */
  status(): Status;
  /**
   * Resolves once the server has every earlier commit. It waits through network failures, and
   * rejects only if the database has stopped, or with `signal.reason`.
   */
  synced(options?: { signal?: AbortSignal }): Promise<void>;
  /** A token for `wait` on another machine. It covers the commits that the server has, so await `synced` first. */
  position(): string;
  /**
   * Resolves once new transactions see the token's commit. Without a valid token, they see every commit so far.
   * `timeout` is a number of milliseconds, after which it rejects with `wait_timeout`, or a signal.
   */
  wait(token?: string | null, timeout?: number | { signal?: AbortSignal }): Promise<void>;
}

/** Opens the database of the stream at `url`, after binding, restoring or catching up the file as needed. */
export function open<C = Connection>(url: string | URL, options: OpenOptions = {}): C & Replicated {
  const { path: given, driver: name, driverOptions, token, tokenFile, caFile, nodes, maxPendingBytes, role, ...rest } = options;
  if (Object.keys(rest).length) throw new TypeError(`unknown options: ${Object.keys(rest).join(", ")}`);
  const file = given ?? `${basename(decodeURIComponent(new URL(url).pathname))}.db`;
  // better-sqlite3 trims the name, and would open another file.
  if (/^(:memory:|file:.*|.*\s|)$/s.test(file)) throw new TypeError(`path must be a file name, not "${file}"`);
  const path = resolve(file);
  const driver = loadDriver(name);
  const settings = { open: true, role, token, nodes, token_file: tokenFile, ca_file: caFile, max_pending_bytes: maxPendingBytes };
  driver.call("highwater_bind(?, ?, ?)", path, String(url), JSON.stringify(settings));

  const connect = (): Connection => {
    // better-sqlite3 takes neither a URI nor a VFS name. Unbound files work as usual under this VFS.
    driver.call("highwater_default_vfs(1)");
    try {
      return new driver.Database(path, { timeout: BUSY_TIMEOUT_MS, ...driverOptions });
    } catch (error) {
      throw coded(error);
    }
  };
  const db = connect();
  if (!db.prepare("PRAGMA highwater_status").get()) {
    db.close();
    throw new HighwaterError(`not_bound: ${driver.name} opened ${path} without the extension`);
  }
  // node:sqlite ignores the option `timeout` before Node.js 22.16.
  const { timeout = BUSY_TIMEOUT_MS } = (driverOptions ?? {}) as { timeout?: number };
  db.exec(`PRAGMA busy_timeout = ${Math.trunc(timeout)}`);
  wrapMethods(driver, db);
  watch(driver);

  const close = db.close.bind(db);
  let waits = 0;
  let closed = false;
  // Keeps replication running for the waits that outlive `close`.
  let holder: Connection | undefined;
  /** Waits for the point that the SQL function `begin` returns. */
  const reach = async (signal: AbortSignal | undefined, begin: string, ...parameters: unknown[]): Promise<void> => {
    signal?.throwIfAborted();
    if (closed) throw new HighwaterError("closed: the connection is closed");
    const point = driver.call(begin, path, ...parameters) as string;
    if (point === REACHED) return;
    waits++;
    try {
      await waitFor(driver.name, path, point, signal);
    } finally {
      if (--waits === 0) holder?.close();
    }
  };
  const outbox = new Outbox(db);
  const added: Replicated & Pick<Connection, "close"> = {
    enqueue: (queue, body, sendOptions) => outbox.enqueue(queue, body, sendOptions),
    enableOutbox() {
      db.exec("SELECT highwater_enable_outbox()");
    },
    status: () => JSON.parse(driver.call("highwater_status(?)", path) as string),
    async synced({ signal } = {}) {
      await reach(signal, "highwater_sync_point(?)");
    },
    position: () => driver.call("highwater_position(?)", path) as string,
    async wait(position, limit = {}) {
      const signal = typeof limit === "number" ? AbortSignal.timeout(Math.ceil(limit)) : limit.signal;
      try {
        // Cookie and query parsers can return objects.
        await reach(signal, "highwater_wait_point(?, ?)", typeof position === "string" ? position : null);
      } catch (error) {
        if (typeof limit !== "number" || error !== signal?.reason) throw error;
        const cause = added.status().replication.last_error;
        throw new HighwaterError(`wait_timeout: the database has not caught up with its stream${cause ? ` (${cause})` : ""}`);
      }
    },
    close() {
      if (waits && added.status().ownership.state !== "stopped") holder ??= connect();
      const result = close();
      closed = true;
      return result;
    },
  };
  return Object.assign(db, added) as Replicated as C & Replicated;
}

type Method = (...parameters: unknown[]) => unknown;

/**
 * SQLite reports a VFS failure in generic words. This makes a connection and its statements fetch the cause,
 * and stay out of an inbox's transaction.
 */
function wrapMethods(driver: Driver, db: Connection): void {
  const wrap = (method: Method, after?: (result: never) => unknown): Method =>
    function (this: unknown, ...parameters) {
      checkAccess(db);
      try {
        const result = method.apply(this, parameters);
        return after ? after(result as never) : result;
      } catch (error) {
        throw explained(driver, error);
      }
    };
  const patch = (target: object, names: string[], after?: (result: never) => unknown): object => {
    const methods = target as Record<string, Method | undefined>;
    for (const name of names) if (methods[name]) methods[name] = wrap(methods[name], after);
    return target;
  };
  patch(db, ["exec", "pragma", "serialize"]);
  patch(db, ["prepare", "createTagStore"], (statement: object) =>
    patch(patch(statement, ["run", "get", "all"]), ["iterate"], (rows: object) => {
      // Delegation, because better-sqlite3 freezes its iterators.
      const inner = rows as Record<"next" | "return", Method>;
      const own = { next: wrap(inner.next.bind(rows)), return: inner.return.bind(rows), [Symbol.iterator]: () => outer };
      const outer: object = Object.setPrototypeOf(own, Object.getPrototypeOf(rows));
      return outer;
    }),
  );
  patch(db, ["transaction"], (plain: Record<string, Method>) => {
    const modes = Object.fromEntries(["default", "deferred", "immediate", "exclusive"].map((mode) => [mode, wrap(plain[mode])]));
    for (const run of Object.values(modes)) Object.assign(run, modes, { database: db });
    return modes.default;
  });
}

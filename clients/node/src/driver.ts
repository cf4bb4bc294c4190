// Loads the extension into an SQLite driver and calls its SQL functions.

import { createRequire } from "node:module";
import { libraryPath } from "./native.js";

export type DriverName = "better-sqlite3" | "node:sqlite";

export interface Statement {
  run(...parameters: unknown[]): { changes: number | bigint; lastInsertRowid: number | bigint };
  get(...parameters: unknown[]): unknown;
  all(...parameters: unknown[]): unknown[];
}

/** What both drivers offer. For a driver's full type, pass it to `open` as a type argument. */
export interface Connection {
  prepare(sql: string): Statement;
  exec(sql: string): unknown;
  close(): unknown;
}

type Constructor = new (path: string, options: object) => Connection & { loadExtension(path: string): unknown };

/** An error with a `code` such as `fenced` or `backlog_full`. */
export class HighwaterError extends Error {
  override name = "HighwaterError";
  readonly code = this.message.split(":")[0];
  /** The same code. Some of the driver's own errors have this property too. */
  readonly highwaterCode = this.code;
}

/** A `HighwaterError` if `text` has a code, otherwise `cause`. */
export function coded(cause: unknown, text: string = (cause as Error).message): unknown {
  const found = /(?:^|highwater: )([a-z_]+: .*)/s.exec(text);
  return found ? new HighwaterError(found[1], { cause }) : cause;
}

/** SQLite's primary result codes, for those that the extension returns. */
const RESULTS: Record<string, number> = { ERROR: 1, BUSY: 5, READONLY: 8, INTERRUPT: 9, IOERR: 10, FULL: 13, CANTOPEN: 14, CONSTRAINT: 19 };

/** The error of a statement, with its code if the extension caused it. */
export function explained(driver: Driver, error: unknown): unknown {
  if (!(error instanceof Error) || "highwaterCode" in error) return error;
  // better-sqlite3 gives SQLite's result code by name, and node:sqlite by number.
  const { code, errcode } = error as { code?: unknown; errcode?: number };
  const result = errcode === undefined ? RESULTS[/^SQLITE_([A-Z]+)/.exec(String(code))?.[1] ?? ""] : errcode & 0xff;
  if (result === undefined) return error;
  const ours = coded(error, driver.call("highwater_cause(?, ?)", BigInt(result), error.message) as string);
  if (!(ours instanceof HighwaterError) || result === RESULTS.IOERR || result === RESULTS.FULL) return ours;
  // Programs retry on the driver's codes, such as SQLITE_BUSY_SNAPSHOT, so these errors stay the driver's.
  if (!error.message.includes(ours.message)) error.message = `${ours.message} (${error.message})`;
  return Object.assign(error, { highwaterCode: ours.code });
}

/** For SQLite errors that have no code of their own. */
export function says(error: unknown, text: string): boolean {
  return String(Object(error).message).includes(text);
}

/** The path of the SQLite extension. */
export function loadablePath(): string {
  return libraryPath();
}

export class Driver {
  // A private connection, unaffected by the application's transactions and settings.
  private readonly helper: Connection;
  private readonly statements = new Map<string, Statement>();

  constructor(readonly name: DriverName, readonly Database: Constructor) {
    const helper = new Database(":memory:", { allowExtension: true });
    helper.loadExtension(loadablePath());
    this.helper = helper;
  }

  call(expression: string, ...parameters: unknown[]): unknown {
    const statement = this.statements.get(expression) ?? this.helper.prepare(`SELECT ${expression} AS result`);
    this.statements.set(expression, statement);
    try {
      return (statement.get(...parameters) as { result: unknown }).result;
    } catch (error) {
      throw coded(error);
    }
  }
}

const drivers = new Map<DriverName, Driver>();

export function loadDriver(wanted?: DriverName): Driver {
  const require = createRequire(import.meta.url);
  for (const name of wanted ? [wanted] : (["better-sqlite3", "node:sqlite"] as const)) {
    try {
      require.resolve(name);
    } catch {
      continue;
    }
    const driver = drivers.get(name) ?? new Driver(name, require(name).DatabaseSync ?? require(name));
    drivers.set(name, driver);
    return driver;
  }
  throw new HighwaterError("no_driver: run `npm install better-sqlite3`, or use node:sqlite on Node.js 22.13 or later");
}

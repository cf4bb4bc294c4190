// Creates branches of replicated databases.

import type { OpenOptions } from "./database.js";
import { loadDriver } from "./driver.js";

export interface BranchOptions extends Pick<OpenOptions, "token" | "tokenFile" | "caFile" | "nodes" | "driver"> {
  /** Branch from the last commit made by this time. */
  at?: Date;
  /** Branch from this commit. */
  commit?: number;
  /** Deletes an earlier branch of the same source at the new URL. */
  replace?: boolean;
  /** The server deletes the branch after this time. */
  expiresSeconds?: number;
}

export interface Branch {
  url: string;
  /** The last commit that the branch shares with its source. */
  commit: number;
  /** When that commit was made, if known. */
  time: Date | null;
  /** When the server deletes the branch. */
  expiresAt: Date | null;
}

/**
 * Creates a writable copy of a database on its server. `newUrl` may be just a stream path.
 * Like `open`, it blocks. It throws a `HighwaterError` with the code `exists` if that stream exists and is not replaced.
 */
export function branch(sourceUrl: string | URL, newUrl: string | URL, options: BranchOptions = {}): Branch {
  const { at, commit, replace, expiresSeconds, driver, token, tokenFile, caFile, nodes, ...rest } = options;
  if (Object.keys(rest).length) throw new TypeError(`unknown options: ${Object.keys(rest).join(", ")}`);
  // JSON turns NaN into null, which would mean the last commit.
  if (at !== undefined && !(at instanceof Date && Number.isFinite(at.getTime()))) throw new TypeError("at must be a valid Date");
  if (commit !== undefined && !Number.isSafeInteger(commit)) throw new TypeError("commit must be an integer");
  if (expiresSeconds !== undefined && !Number.isSafeInteger(expiresSeconds)) throw new TypeError("expiresSeconds must be an integer");
  const branching = { commit, time_ms: at?.getTime(), replace, expires_seconds: expiresSeconds };
  const settings = { ...branching, token, nodes, token_file: tokenFile, ca_file: caFile };
  const result = loadDriver(driver).call("highwater_branch(?, ?, ?)", String(sourceUrl), String(newUrl), JSON.stringify(settings));
  const created = JSON.parse(result as string) as { url: string; commit: number; time_ms: number | null; expires_at_ms: number | null };
  const date = (ms: number | null): Date | null => (ms === null ? null : new Date(ms));
  return { url: created.url, commit: created.commit, time: date(created.time_ms), expiresAt: date(created.expires_at_ms) };
}

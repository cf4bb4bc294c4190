// Logs replication trouble: once when it starts, once when it ends, and at exit.

import { isMainThread } from "node:worker_threads";
import type { Driver } from "./driver.js";

const POLL_MS = 500;

let watching = false;

function log(driver: Driver, exiting: boolean): void {
  const lines = JSON.parse(driver.call(`highwater_notices(${Number(exiting)})`) as string) as string[];
  for (const line of lines) console.warn("highwater: %s", line);
}

/** Both drivers share the loaded library, so the first one reports on all databases. */
export function watch(driver: Driver): void {
  if (watching) return;
  watching = true;
  log(driver, false);
  setInterval(() => log(driver, false), POLL_MS).unref();
  // The end of a worker thread does not end replication.
  if (!isMainThread) return;
  process.once("exit", () => {
    log(driver, false);
    log(driver, true);
  });
}

// The thread that waits for sync points.

import { parentPort, workerData } from "node:worker_threads";
import { loadDriver } from "./driver.js";
import type { Reply, Request } from "./waiter.js";

// After this long without a new request, the server is slow and a timer is precise enough.
const EAGER_MS = 200;
const POLL_MS = 20;

const driver = loadDriver(workerData);
const waits = new Map<number, NonNullable<Request["wait"]>>();
let requestedAt = 0;
let immediate: NodeJS.Immediate | undefined;
let timer: NodeJS.Timeout | undefined;

function poll(): void {
  immediate = undefined;
  clearTimeout(timer);
  const eager = performance.now() - requestedAt < EAGER_MS;
  // A database's points are reached in order, so only its oldest is checked.
  const behind = new Set<string>();
  for (const [id, { path, point }] of waits) {
    if (behind.has(path)) continue;
    const reply: Reply = { id };
    try {
      // Blocking on one database delays the others by at most a millisecond.
      if (!driver.call("highwater_sync_wait(?, ?, ?)", path, point, eager && behind.size === 0 ? 1n : 0n)) {
        behind.add(path);
        continue;
      }
    } catch (error) {
      reply.error = (error as Error).message;
    }
    waits.delete(id);
    parentPort?.postMessage(reply);
  }
  if (waits.size === 0) return;
  if (eager) immediate = setImmediate(poll);
  else timer = setTimeout(poll, POLL_MS);
}

parentPort?.on("message", ({ id, wait }: Request) => {
  if (!wait) return void waits.delete(id);
  waits.set(id, wait);
  requestedAt = performance.now();
  immediate ??= setImmediate(poll);
});

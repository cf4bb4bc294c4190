// Hands waits to one worker thread, because the drivers' calls block.

import { Worker } from "node:worker_threads";
import { coded, type DriverName } from "./driver.js";

/** Without `wait`, it cancels the request with this ID. */
export interface Request {
  id: number;
  wait?: { path: string; point: string };
}

export interface Reply {
  id: number;
  error?: string;
}

const pending = new Map<number, (error?: unknown) => void>();
let worker: Worker | undefined;
let nextId = 0;

// Both drivers share the loaded library, so the first one serves all databases.
function start(driver: DriverName): Worker {
  // The application's flags, such as --input-type or --import, are not meant for this thread.
  return new Worker(new URL("./worker.js", import.meta.url), { workerData: driver, execArgv: ["--no-warnings"] })
    .on("message", ({ id, error }: Reply) => pending.get(id)?.(error && coded(new Error(error))))
    .on("error", (error) => {
      worker = undefined;
      for (const settle of pending.values()) settle(error);
    });
}

export function waitFor(driver: DriverName, path: string, point: string, signal?: AbortSignal): Promise<void> {
  const thread = (worker ??= start(driver));
  const id = nextId++;
  return new Promise((resolve, reject) => {
    const finish = (): void => {
      signal?.removeEventListener("abort", abort);
      pending.delete(id);
      if (pending.size === 0) thread.unref();
    };
    const abort = (): void => {
      finish();
      thread.postMessage({ id } satisfies Request);
      reject(signal?.reason);
    };
    pending.set(id, (error) => {
      finish();
      if (error) reject(error);
      else resolve();
    });
    signal?.addEventListener("abort", abort);
    thread.ref();
    thread.postMessage({ id, wait: { path, point } } satisfies Request);
  });
}

// A throwaway server for an application's tests.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync } from "node:fs";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { open, type OpenOptions, type Replicated } from "./database.js";
import { HighwaterError, says, type Connection } from "./driver.js";
import { Queue, type Settings } from "./queue.js";
import { testServers as running } from "./transport.js";

// The shell's input ends even if the tests are killed, so no server or directory is left behind.
const SUPERVISOR = `
"$1" serve --listen 127.0.0.1:0 --groups 1 --log error --data "$2/server" &
exec 2>/dev/null
read -r _
kill -9 $!
wait
rm -rf "$2"
`;
// These could lead a client to a real server.
const CLIENT_VARIABLES = ["HIGHWATER_URL", "HIGHWATER_NODES", "HIGHWATER_TOKEN", "HIGHWATER_TOKEN_FILE"];

const HAS_OUTBOX = "SELECT 1 FROM main.sqlite_schema WHERE name = 'highwater_outbox'";
const UNSENT = "SELECT 1 FROM main.highwater_outbox WHERE NOT highwater_sent(id, queue, stamp) LIMIT 1";
const POLL_MS = 5;

export interface TestServer {
  readonly url: string;
  /** A temporary directory, for database files too. */
  readonly directory: string;
  /** The URL for a database or stream of this name, by default `app`. */
  streamUrl(name?: string): string;
  /** Opens a database. It is closed with the server. */
  open<C = Connection>(name?: string, options?: OpenOptions): C & Replicated;
  /** Creates a queue. */
  queue(name: string, settings?: Settings): Promise<Queue>;
  /** Stops the server, deletes `directory` and restores the environment. */
  close(): Promise<void>;
}

/** Starts an empty server on a free port. Until `close`, HIGHWATER_URL names it, and keys and further nodes are unset. */
export async function startServer({ executable = "highwater" }: { executable?: string } = {}): Promise<TestServer> {
  const directory = mkdtempSync(join(tmpdir(), "highwater-test-"));
  const { url, stop } = await serve(executable, directory);
  const restoreEnvironment = redirectClients(url);
  const databases: Connection[] = [];
  const streamUrl = (name = "app"): string => `${url}/v1/stream/tests/${name.split("/").map(encodeURIComponent).join("/")}`;
  return {
    url,
    directory,
    streamUrl,
    open<C>(name = "app", options: OpenOptions = {}) {
      const db = open<C & Connection>(streamUrl(name), { path: join(directory, `${encodeURIComponent(name)}.db`), ...options });
      databases.push(db);
      return db;
    },
    async queue(name, settings) {
      const queue = new Queue(name, { url });
      await queue.create(settings);
      return queue;
    },
    async close() {
      try {
        databases.splice(0).forEach(closeIfOpen);
      } finally {
        restoreEnvironment();
        await stop();
      }
    },
  };
}

/** Waits until every message in the database's outbox is in its queue. Rejects with `outbox_unsent` after the timeout. */
export async function waitForJobs(db: Connection & Replicated, { timeoutSeconds = 10 } = {}): Promise<void> {
  const deadline = performance.now() + timeoutSeconds * 1000;
  // The status alone can lag behind a commit.
  while (db.prepare(HAS_OUTBOX).get() && db.prepare(UNSENT).get()) {
    if (performance.now() >= deadline) {
      const causes = db.status().outbox?.queues.map((entry) => `${entry.queue}: ${entry.last_error ?? "not sent yet"}`);
      const why = causes?.join("; ") || "is a transaction open?";
      throw new HighwaterError(`outbox_unsent: messages still wait after ${timeoutSeconds} s (${why})`);
    }
    await setTimeout(POLL_MS);
  }
}

async function serve(executable: string, directory: string): Promise<{ url: string; stop(): Promise<void> }> {
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("HIGHWATER_")));
  const shell = spawn("/bin/sh", ["-c", SUPERVISOR, "sh", executable, directory], { env, detached: true, stdio: ["pipe", "ignore", "pipe"] });
  const exited = once(shell, "exit");
  const stop = async (): Promise<void> => {
    shell.ref();
    shell.stdin.destroy();
    await exited;
  };
  const log: string[] = [];
  let url: string | undefined;
  for await (const line of createInterface(shell.stderr)) {
    url = /^highwater: serving (\S+)/.exec(line)?.[1];
    if (url) break;
    log.push(line);
  }
  if (!url) {
    await stop();
    throw new HighwaterError(`server_not_started: ${log.join("\n")}`);
  }
  shell.stderr.resume();
  // A test that fails before `close` must not keep its process running.
  for (const handle of [shell, shell.stdin as Socket, shell.stderr as Socket]) handle.unref();
  return { url, stop };
}

let saved: NodeJS.ProcessEnv = {};

/** Returns a function that undoes it. Concurrent tests close their servers in any order. */
function redirectClients(url: string): () => void {
  const apply = (): void => {
    const wanted: NodeJS.ProcessEnv = running.size ? { HIGHWATER_URL: [...running].at(-1) } : saved;
    for (const name of CLIENT_VARIABLES) {
      if (wanted[name] === undefined) Reflect.deleteProperty(process.env, name);
      else process.env[name] = wanted[name];
    }
  };
  if (!running.size) saved = { ...process.env };
  running.add(url);
  apply();
  return () => {
    if (running.delete(url)) apply();
  };
}

function closeIfOpen(db: Connection): void {
  try {
    db.close();
  } catch (error) {
    if (!says(error, "not open")) throw error;
  }
}

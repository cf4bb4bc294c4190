// Usage: senders.js DIRECTORY [SECONDS]. Compares 64 concurrent senders in one process with BullMQ.
// DIRECTORY holds `highwater`, and `redis-server` is on the PATH. Both sync every write, to a directory in TMPDIR.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import * as bullmq from "bullmq";
import { Queue } from "../../../clients/node/dist/index.js";

const SENDERS = 64;
const ROUNDS = 3;
const WARM_UP_SECONDS = 1;
const START_MS_MAX = 20_000;
const BODY = "x".repeat(1024);
const HOST = "127.0.0.1";

const [binaries, seconds = "3"] = process.argv.slice(2);
assert(binaries && Number(seconds) > 0, "usage: senders.js DIRECTORY [SECONDS]");

/**
 * @typedef {{ send(): Promise<unknown>, stored(): Promise<number>, close(): Promise<void> }} Client
 * @typedef {{ command(port: number): string[], open(port: number): Promise<Client> }} System
 */

/** @type {System} */
const highwater = {
  command: (port) => [resolve(binaries, "highwater"), "serve", "--listen", `${HOST}:${port}`, "--data", "data"],
  async open(port) {
    const queue = new Queue("bench", { url: `http://${HOST}:${port}`, nodes: [] });
    await queue.create();
    return { send: () => queue.send(BODY), stored: async () => (await queue.stats()).ready, close: () => queue.close() };
  },
};

/** @type {System} */
const bull = {
  // Snapshots and rewrites would slow Redis down.
  command: (port) => [
    ...["redis-server", "--bind", HOST, "--port", String(port), "--appendonly", "yes", "--appendfsync", "always"],
    ...["--save", "", "--auto-aof-rewrite-percentage", "0"],
  ],
  async open(port) {
    const queue = new bullmq.Queue("bench", { connection: { host: HOST, port } });
    return { send: () => queue.add("job", BODY), stored: () => queue.count(), close: () => queue.close() };
  },
};

/** @returns {Promise<number>} */
async function freePort() {
  const listener = createServer().listen(0, HOST);
  await once(listener, "listening");
  const { port } = listener.address();
  await once(listener.close(), "close");
  return port;
}

/** @param {number} port */
async function waitForListener(port) {
  const deadline = performance.now() + START_MS_MAX;
  for (;;) {
    const socket = connect(port, HOST);
    const connected = await once(socket, "connect").then(() => true, () => false);
    socket.destroy();
    if (connected) return;
    assert(performance.now() < deadline, "the server did not start");
    await setTimeout(50);
  }
}

/**
 * Each sender awaits one send at a time.
 * @param {Client} client
 * @param {number} durationSeconds
 */
async function drive(client, durationSeconds) {
  const began = performance.now();
  let sent = 0;
  const sender = async () => {
    while (performance.now() - began < durationSeconds * 1000) {
      await client.send();
      sent += 1;
    }
  };
  await Promise.all(Array.from({ length: SENDERS }, sender));
  return { sent, rate: Math.round((sent * 1000) / (performance.now() - began)) };
}

/**
 * Sends per second to a new server.
 * @param {System} system
 */
async function measure(system) {
  const port = await freePort();
  const cwd = mkdtempSync(join(tmpdir(), "senders-"));
  const [program, ...options] = system.command(port);
  const server = spawn(program, options, { cwd, env: { PATH: process.env.PATH }, stdio: "ignore" });
  const exited = once(server, "exit");
  try {
    await waitForListener(port);
    const client = await system.open(port);
    const warmUp = await drive(client, WARM_UP_SECONDS);
    const { sent, rate } = await drive(client, Number(seconds));
    assert.equal(await client.stored(), warmUp.sent + sent);
    await client.close();
    return rate;
  } finally {
    server.kill("SIGKILL");
    await exited;
    rmSync(cwd, { recursive: true });
  }
}

execFileSync("redis-server", ["--version"], { stdio: "inherit" });
const ours = [];
const theirs = [];
for (let round = 1; round <= ROUNDS; round += 1) {
  ours.push(await measure(highwater));
  theirs.push(await measure(bull));
  console.log(`round ${round}: Highwater ${ours.at(-1)}/s, BullMQ ${theirs.at(-1)}/s`);
}
const [ourMedian, theirMedian] = [ours, theirs].map((rates) => rates.sort((a, b) => a - b)[Math.floor(ROUNDS / 2)]);
console.log(`medians: Highwater ${ourMedian}/s, BullMQ ${theirMedian}/s, ratio ${(ourMedian / theirMedian).toFixed(2)} (target: 3)`);

// Usage: jobs.js highwater|bullmq PORT JOBS. Fills a queue, drains it with empty jobs, and prints jobs per second.

import assert from "node:assert/strict";
import * as bullmq from "bullmq";
import { Queue } from "../../../clients/node/dist/index.js";

const CONCURRENCY = 16;
const BATCH = 100;

async function highwater(port, jobs) {
  const queue = new Queue("bench", { url: `http://127.0.0.1:${port}`, nodes: [] });
  await queue.create();
  for (let sent = 0; sent < jobs; sent += BATCH) await queue.sendBatch(Array(Math.min(BATCH, jobs - sent)).fill("{}"));
  const began = performance.now();
  await queue.work(async () => {}, { concurrency: CONCURRENCY, untilEmpty: true });
  const elapsedMs = performance.now() - began;
  assert.equal((await queue.stats()).acked, jobs);
  return elapsedMs;
}

async function bull(port, jobs) {
  const connection = { host: "127.0.0.1", port };
  const queue = new bullmq.Queue("bench", { connection });
  // An ack deletes the message too.
  const job = { name: "empty", data: {}, opts: { removeOnComplete: true } };
  for (let sent = 0; sent < jobs; sent += BATCH) await queue.addBulk(Array(Math.min(BATCH, jobs - sent)).fill(job));
  const worker = new bullmq.Worker("bench", async () => {}, { connection, concurrency: CONCURRENCY, autorun: false });
  await worker.waitUntilReady();
  const began = performance.now();
  let completed = 0;
  await new Promise((resolve, reject) => {
    worker.on("completed", () => {
      completed += 1;
      if (completed === jobs) resolve();
    });
    worker.run().catch(reject);
  });
  const elapsedMs = performance.now() - began;
  await worker.close();
  await queue.close();
  return elapsedMs;
}

const [system, port, jobs] = process.argv.slice(2);
const elapsedMs = await { highwater, bullmq: bull }[system](Number(port), Number(jobs));
console.log((jobs * 1000) / elapsedMs);

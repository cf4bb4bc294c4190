// `cargo xtask packages` runs this with the package installed.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Queue } from "highwater-db";
import { startServer, waitForJobs } from "highwater-db/testing";

for (const driver of ["better-sqlite3", "node:sqlite"]) {
  test(`waitForJobs returns once the queue has every message, on ${driver}`, async (t) => {
    const server = await startServer();
    t.after(() => server.close());
    await server.queue("emails");
    const db = server.open("shop", { driver });
    await waitForJobs(db);
    for (let count = 1; count <= 10; count++) {
      db.enqueue("emails", `receipt ${count}`);
      await waitForJobs(db);
      assert.equal((await new Queue("emails").stats()).sent, count);
    }
    db.enqueue("typo", "held");
    while (!db.status().outbox.queues.some((entry) => entry.last_error)) await setTimeout(10);
    await assert.rejects(waitForJobs(db, { timeoutSeconds: 0 }), { code: "outbox_unsent", message: /typo: the queue does not exist/ });
    db.close();
  });
}

test("servers hide the real one until the last has closed", async () => {
  process.env.HIGHWATER_NODES = process.env.HIGHWATER_URL;
  const before = { ...process.env };
  const [first, second] = [await startServer(), await startServer()];
  await first.close();
  assert.deepEqual([process.env.HIGHWATER_URL, process.env.HIGHWATER_NODES], [second.url, undefined]);
  await second.close();
  assert.deepEqual({ ...process.env }, before);
  assert.equal(existsSync(first.directory), false);
});

test("a client from before the server uses it while it runs", async () => {
  const early = new Queue("only-in-the-test", { token: process.env.TEST_TOKEN });
  const server = await startServer();
  const queue = await server.queue("only-in-the-test");
  await early.send("receipt");
  assert.equal((await queue.stats()).sent, 1);
  await server.close();
  await assert.rejects(early.stats(), { code: "queue_not_found" });
});

test("a server that is never closed ends with its process", async () => {
  const script = `import { startServer } from "highwater-db/testing"; console.log((await startServer()).directory)`;
  const directory = execFileSync(process.execPath, ["--input-type=module", "-e", script], { encoding: "utf8" }).trim();
  assert.match(directory, /highwater-test-/);
  while (existsSync(directory)) await setTimeout(10);
});

test("a missing executable is named", async () => {
  await assert.rejects(startServer({ executable: "./missing" }), { code: "server_not_started", message: /missing/ });
});

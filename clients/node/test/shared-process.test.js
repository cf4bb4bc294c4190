// A process that works two queues, whose jobs are on their last attempt after two crashes.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Queue } from "highwater-db";

const { TEST_TOKEN: token } = process.env;
const WORKERS = `import { Queue } from "highwater-db";
  let long = 0;
  async function handle({ body }) {
    if (body === "long" && ++long === 2) process.exit(2);
    await new Promise((resolve) => setTimeout(resolve, { crash: 300, fine: 1000, long: 60_000 }[body]));
    if (body === "crash") process.exit(1);
  }
  await Promise.all(process.argv.slice(1).map((name) => new Queue(name).work(handle, { untilEmpty: true })));`;

const stats = (names) => Promise.all(names.map((name) => new Queue(name, { token }).stats()));

async function awaitExpiry(names) {
  while ((await stats(names)).some(({ leased }) => leased > 0)) await setTimeout(100);
}

async function suspect(body) {
  const name = randomUUID();
  const queue = new Queue(name, { token });
  await queue.create({ leaseSeconds: 2, maxAttempts: 3 });
  await queue.send(body);
  for (let crashes = 0; crashes < 2; crashes += 1) {
    await queue.receive({ leaseSeconds: 1 });
    await awaitExpiry([name]);
  }
  return name;
}

async function work(names) {
  const options = { env: { ...process.env, HIGHWATER_TOKEN: token }, stdio: "ignore", timeout: 30_000, killSignal: "SIGKILL" };
  const [status] = await once(spawn(process.execPath, ["--input-type=module", "-e", WORKERS, ...names], options), "exit");
  await awaitExpiry(names);
  return status;
}

test("only the job that crashes is dead", async () => {
  const names = await Promise.all(["crash", "fine"].map(suspect));
  await work(names);
  await work(names);
  const [crashing, healthy] = await stats(names);
  assert.deepEqual([crashing.dead, healthy.acked], [1, 1]);
});

test("jobs that outlast their turns run together and lose no attempt", async () => {
  const names = await Promise.all(["long", "long"].map(suspect));
  assert.equal(await work(names), 2);
  assert.deepEqual((await stats(names)).map(({ ready }) => ready), [1, 1]);
});

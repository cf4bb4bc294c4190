// The whole queue client, and workers whose handlers, leases or processes fail.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { PermanentFailure, Queue, RetryAfter } from "highwater-db";

const { TEST_TOKEN: token, TEST_SERVER_PID } = process.env;
const quietly = { untilEmpty: true, onError() {} };

async function create(bodies, settings, name = randomUUID()) {
  const queue = new Queue(name, { token });
  await queue.create(settings);
  await queue.sendBatch(bodies);
  return queue;
}

async function assertStats(queue, expected) {
  const stats = await queue.stats();
  assert.deepEqual(Object.fromEntries(Object.keys(expected).map((name) => [name, stats[name]])), expected);
}

const reasons = async (queue, state) => (await queue.browse(state)).map(({ reason }) => reason);

test("batches and every kind of settle", async () => {
  const queue = await create([], { retryDelay: { min: 60, max: 60 } });
  assert.equal((await queue.update({ maxAttempts: 5 })).maxAttempts, 5);
  const ids = await queue.sendBatch(["a", Uint8Array.of(255), { body: "c", attributes: { x: "y" } }, "d", "e"]);
  const messages = await queue.receive({ max: 10, waitSeconds: 1 });
  const [a, b, c, d, e] = messages;
  assert.deepEqual([messages.map(({ id }) => id), b.body, c.attributes], [ids, Buffer.of(255), { x: "y" }]);
  await queue.extend(a, 60);
  await queue.ack(a);
  await queue.nack(b, { reason: "x" + "😀".repeat(300) });
  await queue.deadLetter(c, { reason: "bad" });
  await queue.release(d);
  await assert.rejects(queue.ack(d), { code: "stale_token" });
  assert.deepEqual(await queue.settle([d, e].map((message) => ({ message, op: "ack" }))), [false, true]);
  await assertStats(queue, { ready: 1, delayed: 1, dead: 1, acked: 2 });
  assert.deepEqual(await reasons(queue, "dead"), ["bad"]);
  assert.equal(await queue.purge(), 3);
  await queue.delete();
  await assert.rejects(queue.stats(), { code: "queue_not_found" });
  await queue.close();
});

test("pause, schedules and a redrive of one dead letter", async () => {
  const name = randomUUID();
  const dead = await create([], {}, `${name}-dead`);
  const queue = await create(["a", "b"], { deadLetter: `${name}-dead` }, name);
  await queue.pause();
  assert.deepEqual(await queue.receive(), []);
  await queue.resume();
  await queue.settle((await queue.receive({ max: 2 })).map((message) => ({ message, op: "dead-letter" })));
  const [, second] = await dead.browse();
  assert.equal(second.sourceQueue, name);
  await dead.redrive({ ids: [second.id] });
  assert.deepEqual((await queue.receive({ max: 2, waitSeconds: 30 })).map(({ body }) => body), ["b"]);
  await assertStats(queue, { expired: 0 });

  await queue.setSchedule("tick", { cron: "* * * * * *", timeZone: "Europe/Berlin", body: "now" });
  assert.equal((await queue.getSchedule("tick")).timeZone, "Europe/Berlin");
  assert.deepEqual((await queue.listSchedules()).map(({ name }) => name), ["tick"]);
  assert.equal((await queue.receive({ waitSeconds: 30 }))[0].body, "now");
  await queue.deleteSchedule("tick");
  assert.deepEqual(await queue.listSchedules(), []);
});

test("a worker batches its requests on kept-alive connections, and backs off with jitter", async () => {
  const requests = [];
  const ports = new Set();
  const message = (_, id) => ({ id: `${id}`, lease: `${id}`, body: "", attempts: 9 });
  const responses = [
    { leaseSeconds: 30, retryDelay: null },
    { messages: Array.from({ length: 16 }, message) },
    { results: Array(16).fill({ status: 204 }) },
    { messages: [] },
  ];
  const server = createServer(async (request, response) => {
    ports.add(request.socket.remotePort);
    requests.push(JSON.parse((await request.toArray()).join("") || "{}"));
    response.end(JSON.stringify(responses.shift()));
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const queue = new Queue("q", { url: `:${server.address().port}` });
  await queue.work(assert.fail, { ...quietly, concurrency: 16 });
  await queue.close();
  const delays = requests[2].operations.map(({ delaySeconds }) => delaySeconds);
  assert.deepEqual([requests.length, requests[1].max, delays.length], [4, 16, 16]);
  assert.ok(delays.every((delay) => delay >= 256 && delay <= 512) && new Set(delays).size > 1, String(delays));
  assert.ok(ports.size <= 2, `${ports.size} connections`);
});

test("a handler can retry later or fail permanently", async () => {
  const errors = { later: new RetryAfter(59.5), never: new PermanentFailure("no such user"), odd: Object.create(null) };
  const queue = await create(Object.keys(errors), { retryDelay: { min: 0, max: 0 } });
  await queue.work(({ body }) => Promise.reject(errors[body]), { ...quietly, concurrency: 2 });
  assert.deepEqual(await reasons(queue, "delayed"), ["retry after 60 s"]);
  assert.deepEqual(await reasons(queue, "dead"), ["no such user", "failed"]);
});

test("a timeout fails handlers that return or hang", async () => {
  const queue = await create(["hangs", "returns"], { maxAttempts: 1 });
  const handle = ({ body, signal }) => (body === "hangs" ? new Promise(() => {}) : once(signal, "abort"));
  await queue.work(handle, { ...quietly, timeoutSeconds: 0.1, concurrency: 2 });
  assert.deepEqual(await reasons(queue, "dead"), Array(2).fill("timed out after 0.1 s"));
});

test("a handler learns that its lease is lost", async () => {
  const queue = await create(["purged"], { leaseSeconds: 1 });
  const stop = new AbortController();
  const aborted = [];
  const handle = async ({ body, signal }) => {
    const lost = once(signal, "abort");
    if (body === "purged") await queue.purge();
    else process.kill(Number(TEST_SERVER_PID), "SIGSTOP");
    await Promise.race([lost, setTimeout(30_000, undefined, { ref: false })]);
    process.kill(Number(TEST_SERVER_PID), "SIGCONT");
    aborted.push(signal.aborted);
    if (body === "purged") await queue.send("cut off");
    else stop.abort();
  };
  await queue.work(handle, { ...quietly, signal: stop.signal });
  assert.deepEqual(aborted, [true, true]);
  await assertStats(queue, { acked: 0 });
});

test("SIGTERM lets the running handler finish", async () => {
  const name = randomUUID();
  const queue = await create(["first", "second"], {}, name);
  const code = `import { Queue } from "highwater-db";
    await new Queue("${name}").work(() => new Promise((resolve) => {
      process.once("SIGTERM", resolve);
      console.log("running");
    }));`;
  const options = { env: { ...process.env, HIGHWATER_TOKEN: token }, stdio: ["ignore", "pipe", "inherit"] };
  const child = spawn(process.execPath, ["--input-type=module", "-e", code], options);
  await once(child.stdout, "data");
  child.kill("SIGTERM");
  assert.deepEqual(await once(child, "exit"), [0, null]);
  await assertStats(queue, { acked: 1, ready: 1 });
});

test("a stopping worker does not wait out an outage", async () => {
  const responses = [{ leaseSeconds: 30 }, { messages: [{ id: "1", lease: "1", body: "", attempts: 1 }] }];
  const server = createServer((request, response) => {
    if (responses.length > 0) response.end(JSON.stringify(responses.shift()));
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const queue = new Queue("q", { url: `:${server.address().port}` });
  const stop = new AbortController();
  const errors = [];
  await queue.work(() => stop.abort(), { signal: stop.signal, onError: ({ message }) => errors.push(message) });
  await queue.close();
  assert.deepEqual(errors, ["stopping without the server: 1 messages may be delivered again"]);
});

test("a delay that is not a number is rejected", async () => {
  const queue = await create([]);
  await assert.rejects(queue.send("later", { delaySeconds: NaN }), /delaySeconds must be a finite number/);
  await assertStats(queue, { sent: 0 });
});

test("a job whose lease expired twice is the only one that its worker holds", async () => {
  const queue = await create(["a", "b", "c"], { maxAttempts: 3 });
  for (let crashes = 0; crashes < 2; crashes += 1) {
    await queue.receive({ max: 3, leaseSeconds: 1 });
    while ((await queue.stats()).leased > 0) await setTimeout(100);
  }
  const leased = [];
  await queue.work(async () => leased.push((await queue.stats()).leased), { concurrency: 3, untilEmpty: true });
  assert.deepEqual(leased, [1, 1, 1]);
  await assertStats(queue, { acked: 3 });
});

test("a suspect that waits for its turn loses no attempt when its worker crashes", async () => {
  const name = randomUUID();
  const queue = await create(["suspect"], { leaseSeconds: 1, maxAttempts: 3 }, name);
  const untilLeased = async (count) => {
    while ((await queue.stats()).leased !== count) await setTimeout(50);
  };
  for (let crashes = 0; crashes < 2; crashes += 1) {
    await queue.receive();
    await untilLeased(0);
  }
  const [suspect] = await queue.receive({ leaseSeconds: 60 });
  await queue.send("long");
  const code = `import { Queue } from "highwater-db"; await new Queue("${name}").work(() => new Promise(() => {}), { concurrency: 2 });`;
  const worker = spawn(process.execPath, ["--input-type=module", "-e", code], { env: { ...process.env, HIGHWATER_TOKEN: token }, stdio: "ignore" });
  try {
    await untilLeased(2);
    await queue.release(suspect);
    await untilLeased(2);
  } finally {
    worker.kill("SIGKILL");
  }
  await untilLeased(0);
  await assertStats(queue, { ready: 2, dead: 0 });
});

test("jobs that should run alone can wait for each other", async () => {
  const queue = await create(["a", "b"], { leaseSeconds: 5, maxAttempts: 3 });
  for (let crashes = 0; crashes < 2; crashes += 1) {
    await queue.receive({ max: 2, leaseSeconds: 1 });
    while ((await queue.stats()).leased > 0) await setTimeout(100);
  }
  let started = 0;
  const waitForBoth = async ({ signal }) => {
    started += 1;
    while (started < 2) await setTimeout(100, undefined, { signal });
  };
  await queue.work(waitForBoth, { concurrency: 2, untilEmpty: true, timeoutSeconds: 30 });
  await assertStats(queue, { acked: 2 });
});

test("restarts repeat no running job of a queue with retakes", async (context) => {
  const free = createServer().listen(0, "127.0.0.1");
  await once(free, "listening");
  const address = `127.0.0.1:${free.address().port}`;
  free.close();
  const data = await mkdtemp(`${tmpdir()}/retakes-`);
  let server;
  const stop = async () => server?.kill() && once(server, "exit");
  const restart = async () => {
    await stop();
    server = spawn("highwater", ["serve", "--listen", address, "--groups", "1", "--data", data], { stdio: "ignore" });
  };
  context.after(() => stop().then(() => rm(data, { recursive: true })));
  await restart();
  const queue = new Queue("long", { url: `http://${address}` });
  await queue.create({ leaseSeconds: 300, retakeSeconds: 15 });
  await queue.send("long");
  let starts = 0;
  await queue.work(async ({ signal }) => {
    starts += 1;
    if (starts > 1) return;
    await restart();
    while ((await queue.stats()).leased === 0) await setTimeout(100, undefined, { signal });
    await restart();
  }, quietly);
  assert.equal(starts, 1);
  await assertStats(queue, { acked: 1 });
});

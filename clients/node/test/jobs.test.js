// The outbox and the inbox on both drivers, and workers that are killed or fenced at each step.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { URL } from "node:url";
import { open, Queue } from "highwater-db";

const { HIGHWATER_URL, TEST_TOKEN: token } = process.env;
const env = { ...process.env, HIGHWATER_TOKEN: token };

async function eventually(condition) {
  const deadline = performance.now() + 30_000;
  while (!(await condition())) {
    assert.ok(performance.now() < deadline, `never true: ${condition}`);
    await setTimeout(10);
  }
}

/** A queue with `bodies`, a queue for follow-up messages, and a database with the table `applied`. */
async function create(driver, bodies, settings) {
  const name = randomUUID();
  const [queue, next] = [new Queue(name, { token }), new Queue(`${name}-next`, { token })];
  await queue.create({ retryDelay: { min: 0, max: 0 }, ...settings });
  await next.create();
  await queue.sendBatch(bodies);
  const url = `${HIGHWATER_URL}/v1/stream/tests/${name}`;
  const machine = () => open(url, { path: `jobs/${randomUUID()}.db`, driver, token });
  const db = machine();
  db.exec("CREATE TABLE applied (body)");
  await db.synced();
  const restored = () => machine().prepare("SELECT body FROM applied ORDER BY body").all().map(({ body }) => body);
  const insert = (body, into = db) => into.prepare("INSERT INTO applied VALUES (?)").run(body);
  return { name, queue, next, url, db, machine, restored, insert };
}

/** Requests that contain `pattern` get no response and never reach the server, until `resume`. */
async function proxy() {
  const { hostname, port } = new URL(HIGHWATER_URL);
  const held = [];
  const state = { pattern: undefined, held };
  const server = createServer({ noDelay: true }, (client) => {
    const upstream = connect({ host: hostname, port, noDelay: true }).unref();
    for (const end of [client.unref(), upstream]) {
      end.on("error", () => {}).on("close", () => [client, upstream].forEach((one) => one.destroy()));
    }
    upstream.pipe(client);
    client.on("data", (data) => {
      if (held.includes(client) || (state.pattern !== undefined && data.includes(state.pattern))) held.push(client);
      else upstream.write(data);
    });
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  state.url = `http://127.0.0.1:${server.address().port}`;
  state.resume = () => {
    state.pattern = undefined;
    for (const client of held) client.destroy();
  };
  return state;
}

const bodiesOf = async (queue) => (await queue.browse()).map(({ body }) => body);

for (const driver of ["better-sqlite3", "node:sqlite"]) {
  test(`${driver}: enqueue follows rollbacks, takes the options of send and rejects bad messages`, async () => {
    const { name, queue, db } = await create(driver, [], { dedupWindowSeconds: 60 });
    db.exec("BEGIN");
    db.enqueue(name, "rolled back with the table");
    db.exec("ROLLBACK; BEGIN; SAVEPOINT part");
    db.enqueue(name, "rolled back to a savepoint");
    db.exec("ROLLBACK TO part");
    db.enqueue(name, Uint8Array.of(255), { key: "k", group: "g", attributes: { é: "😀" }, ttlSeconds: 600 });
    db.enqueue(name, new Uint8Array(), { priority: 9 });
    assert.throws(() => db.enqueue(name, "bad", { priority: 10 }), { code: "invalid_message", message: /priority/ });
    assert.throws(() => db.enqueue(name, "x".repeat(2 ** 20 + 1)), { code: "invalid_message", message: /body/ });
    assert.throws(() => db.enqueue(name, "bad", { delay: 5 }), /unknown options: delay/);
    assert.throws(() => db.enqueue(name, "bad", { delaySeconds: NaN }), RangeError);
    assert.throws(() => db.enqueue(name, { not: "text" }), TypeError);
    db.enqueue(name, "later", { delaySeconds: 600 });
    db.exec("COMMIT");
    await eventually(async () => (await queue.stats()).delayed === 1);
    const [urgent, binary, ...rest] = await queue.receive({ max: 10 });
    assert.deepEqual([urgent.body, binary.body, rest], [Buffer.of(), Buffer.of(255), []]);
    assert.deepEqual([binary.key, binary.group, binary.attributes], ["k", "g", { é: "😀" }]);
    assert.equal(urgent.origin.source, binary.origin.source);
  });

  for (const sql of ["UPDATE applied SET body = body RETURNING body", "SELECT body FROM applied"]) {
    test(`${driver}: the first enqueue works in a loop over ${sql}`, async () => {
      const { name, queue, db, insert } = await create(driver, []);
      for (const body of ["a", "b", "c"]) insert(body);
      // Otherwise better-sqlite3 allows no write while it iterates.
      db.unsafeMode?.();
      for (const { body } of db.prepare(sql).iterate()) db.enqueue(name, body);
      await eventually(async () => (await bodiesOf(queue)).length >= 3);
      assert.deepEqual(await bodiesOf(queue), ["a", "b", "c"]);
    });
  }

  test(`${driver}: handlers take turns, failures roll back, and old markers go`, async () => {
    const bodies = Array.from({ length: 12 }, (_, index) => String(index + 10));
    const { queue, db, restored, insert } = await create(driver, bodies);
    const errors = [];
    const handle = async ({ body, attempts }) => {
      insert(body);
      await setTimeout(2);
      if (attempts === 1) throw new Error("down");
    };
    await queue.work(handle, { inbox: db, concurrency: 4, untilEmpty: true, onError: ({ message }) => errors.push(message) });
    assert.deepEqual([restored(), errors], [bodies, bodies.map(() => "down")]);

    const old = db.prepare("INSERT INTO highwater_inbox VALUES ('old', ?, unixepoch() - ? * 86400)");
    for (const days of ["29", "31"]) old.run(days, days);
    await queue.send("prunes");
    await queue.work(() => {}, { inbox: db, untilEmpty: true });
    const kept = db.prepare("SELECT message FROM highwater_inbox WHERE queue = 'old'").all();
    assert.deepEqual(kept.map(({ message }) => message), ["29"]);
  });

  test(`${driver}: a full database ends the worker, and untilEmpty waits for the outbox`, async () => {
    const { name, queue, db, restored, insert } = await create(driver, ["1"], { maxAttempts: 1 });
    assert.throws(() => db.enqueue(name, "x", { group: 7 }), /group must be a string/);
    const fills = () => db.exec("PRAGMA max_page_count = 1; INSERT INTO applied VALUES (zeroblob(100000))");
    await assert.rejects(queue.work(fills, { inbox: db, untilEmpty: true }), { code: "full" });
    db.exec("PRAGMA max_page_count = 1000");
    const countUp = ({ body }) => {
      insert(body);
      if (body !== "5") db.enqueue(name, String(Number(body) + 1));
    };
    await queue.work(countUp, { inbox: db, untilEmpty: true });
    assert.deepEqual(restored(), [..."12345"]);
  });

  test(`${driver}: other code and cancelled handlers stay out of a transaction`, async () => {
    const { queue, db, restored, insert } = await create(driver, ["hangs", "commits", "next"], { maxAttempts: 1 });
    const [started, resume, late] = [Promise.withResolvers(), Promise.withResolvers(), Promise.withResolvers()];
    const handle = async ({ body }) => {
      insert(body);
      if (body === "commits") db.exec("COMMIT");
      if (body !== "hangs") return;
      started.resolve();
      await resume.promise;
      late.resolve((async () => insert("late"))());
    };
    const working = queue.work(handle, { inbox: db, timeoutSeconds: 0.3, untilEmpty: true, onError() {} });
    await started.promise;
    assert.throws(() => insert("intruder"), { code: "busy" });
    await working;
    resume.resolve();
    await assert.rejects(late.promise, { code: "rolled_back" });
    assert.deepEqual(restored(), ["commits", "next"]);
    const reasons = (await queue.browse("dead")).map(({ reason }) => reason);
    assert.deepEqual(reasons, ["timed out after 0.3 s", "the handler committed the inbox's transaction itself"]);
  });
}

const FAULTS = ["commit", "sync", "ack"].flatMap((step) => [["kill", step], ["fence", step]]);

for (const [index, [fault, step]] of [...FAULTS, ["restart", "sync"]].entries()) {
  const driver = index % 3 === 0 ? "better-sqlite3" : "node:sqlite";
  test(`${driver}: ${fault} a worker before the ${step}`, async (context) => {
    const { name, queue, next, url, machine, restored, insert } = await create(driver, ["first", "second"]);
    const [toStream, toQueue] = [await proxy(), await proxy()];
    const path = `jobs/${randomUUID()}.db`;
    const script = `import { once } from "node:events";
      import { open, Queue } from "highwater-db";
      const db = open("${url.replace(HIGHWATER_URL, toStream.url)}", { path: "${path}", driver: "${driver}" });
      await new Queue("${name}", { url: "${toQueue.url}" }).work(async ({ body, lease }) => {
        db.prepare("INSERT INTO applied VALUES (?)").run(body);
        db.enqueue("${name}-next", body);
        console.log(lease);
        await once(process.stdin, "data");
      }, { inbox: db, untilEmpty: true });
      process.stdin.destroy();`;
    const start = () => {
      const child = spawn(process.execPath, ["--input-type=module", "-e", script], { env });
      context.after(() => child.kill("SIGKILL"));
      return { child, errors: child.stderr.toArray(), exit: once(child, "exit") };
    };
    const assertUnacked = async () => {
      await setTimeout(200);
      assert.equal((await queue.stats()).acked, 1);
    };

    // The first message makes the worker the database's owner.
    const { child, errors, exit } = start();
    const leases = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
    await leases.next();
    child.stdin.write("\n");
    const { value: lease } = await leases.next();
    if (step === "sync") toStream.pattern = "";
    if (step === "ack") toQueue.pattern = "/settle";
    if (step !== "commit") child.stdin.write("\n");
    if (step === "ack") await eventually(() => toQueue.held.length > 0);
    if (step === "sync") {
      await eventually(() => JSON.parse(spawnSync("highwater", ["db", "status", "--json", path], { env }).stdout).commits.pending);
      await assertUnacked();
    }

    if (fault !== "fence") {
      child.kill("SIGKILL");
      await exit;
    }
    // In place of waiting for the lease to end.
    if (fault !== "fence" || step === "ack") await queue.release(lease);
    if (fault === "restart") {
      // The marker is only local, so the duplicate must wait too.
      const restarted = start();
      await eventually(async () => (await queue.stats()).leased === 1);
      await assertUnacked();
      toStream.resume();
      assert.deepEqual(await restarted.exit, [0, null]);
    }
    const successor = machine();
    successor.exec("CREATE TABLE takeover (x)");
    await successor.synced();
    if (fault === "fence" && step !== "ack") {
      toStream.resume();
      if (step === "commit") child.stdin.write("\n");
      assert.deepEqual(await exit, [1, null]);
      assert.match((await errors).join(""), /code: 'fenced'/);
    }

    const handled = [];
    const handle = ({ body, attempts }) => {
      handled.push(attempts);
      insert(body, successor);
      successor.enqueue(`${name}-next`, body);
    };
    await queue.work(handle, { inbox: successor, untilEmpty: true });
    toQueue.resume();
    await exit;
    assert.deepEqual(handled, step === "ack" || fault === "restart" ? [] : [1]);
    await eventually(async () => (await next.stats()).sent >= 2);
    assert.deepEqual([restored(), await bodiesOf(next), (await queue.stats()).acked], [["first", "second"], ["first", "second"], 2]);
  });
}

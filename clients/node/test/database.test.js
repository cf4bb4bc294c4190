// `cargo xtask packages` runs this against its server, with the package installed.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { readdirSync, readFileSync, rmSync } from "node:fs";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { open } from "highwater-db";

const { HIGHWATER_URL, TEST_TOKEN: token, TEST_SERVER_PID } = process.env;

// Threads keep running for a moment after SIGSTOP was sent.
function stopped() {
  const tasks = `/proc/${TEST_SERVER_PID}/task`;
  try {
    return readdirSync(tasks).every((task) => readFileSync(`${tasks}/${task}/stat`, "utf8").includes(") T "));
  } catch (error) {
    if (error.path === tasks) throw error;
    return false;
  }
}

async function outage(body) {
  process.kill(TEST_SERVER_PID, "SIGSTOP");
  try {
    while (!stopped()) await setTimeout(1);
    await body();
  } finally {
    process.kill(TEST_SERVER_PID, "SIGCONT");
  }
}

for (const driver of ["better-sqlite3", "node:sqlite"]) {
  const stream = () => `${HIGHWATER_URL}/v1/stream/tests/${randomUUID()}`;
  const options = () => ({ path: `é ?#%/${randomUUID()}.db`, driver, token });
  const rows = (db) => [...db.prepare("SELECT x FROM t").iterate()].map((row) => row.x);
  const owner = async (url, more) => {
    const db = open(url, { ...options(), ...more });
    db.exec("CREATE TABLE t (x)");
    await db.synced();
    return db;
  };

  for (const [end, signal] of [["process.kill(process.pid, 9)", "SIGKILL"], ["", null]]) {
    test(`${driver}: synced commits survive ${signal ?? "an exit"} and the loss of the files`, () => {
      const [url, given] = [stream(), options()];
      const script = `import { open } from "highwater-db";
        const db = open("${url}", ${JSON.stringify(given)});
        db.exec("CREATE TABLE t AS SELECT 'kept' AS x");
        await db.synced(); ${end}`;
      const ran = spawnSync(process.execPath, ["--input-type=module", "-e", script], { timeout: 60_000 });
      assert.deepEqual([ran.signal, ran.status ?? 0], [signal, 0], String(ran.stderr));
      for (const suffix of ["", "-highwater"]) rmSync(given.path + suffix, { recursive: true });
      assert.deepEqual(rows(open(url, given)), ["kept"]);
    });
  }

  test(`${driver}: an outage rejects only through the signal, and fills the backlog`, async () => {
    const db = await owner(stream(), { maxPendingBytes: 50_000 });
    let waits;
    await outage(async () => {
      // The timer fires only if the event loop runs. Nothing is pending, so this is the ownership check.
      const signal = AbortSignal.timeout(300);
      await assert.rejects(db.synced({ signal }), (error) => error === signal.reason);
      await assert.rejects(db.synced({ signal: AbortSignal.abort(0) }), (error) => error === 0);
      db.exec("INSERT INTO t VALUES (randomblob(100000))");
      waits = Array.from({ length: 100 }, () => db.synced());
      assert.throws(() => db.prepare("INSERT INTO t VALUES (1)").run(), { code: "backlog_full" });
      if (driver === "better-sqlite3") {
        assert.throws(db.transaction(() => db.exec("DELETE FROM t")).immediate, { code: "backlog_full" });
      }
      assert.deepEqual([db.status().commits.pending, rows(db).length], [1, 1]);
      await assert.rejects(Promise.race([...waits, db.synced({ signal: AbortSignal.timeout(50) })]), { name: "TimeoutError" });
    });
    await Promise.all(waits);
    assert.equal(db.status().commits.pending_bytes, 0);
  });

  test(`${driver}: a database reopens offline, and a wait outlives close`, async () => {
    const [url, given] = [stream(), options()];
    (await owner(url, given)).close();
    let wait;
    await outage(() => {
      const db = open(url, given);
      db.exec("INSERT INTO t VALUES (1)");
      wait = db.synced();
      db.close();
    });
    await wait;
    assert.deepEqual(rows(open(url, options())), [1]);
  });

  test(`${driver}: a connection waits for the write lock`, () => {
    const timeout = (more) => open(stream(), { ...options(), ...more }).prepare("PRAGMA busy_timeout").get().timeout;
    assert.deepEqual([timeout({}), timeout({ driverOptions: { timeout: 20 } })], [5000, 20]);
  });

  test(`${driver}: the driver's own errors keep their code, and get the extension's beside it`, async () => {
    const url = stream();
    const db = await owner(url);
    const standby = open(url, options());
    standby.exec("BEGIN IMMEDIATE; INSERT INTO t VALUES (1)");
    db.exec("INSERT INTO t VALUES (2); SELECT highwater_create_outbox()");
    await db.synced();
    const busy = driver === "node:sqlite" ? { errcode: 517 } : { code: "SQLITE_BUSY_SNAPSHOT" };
    assert.throws(() => standby.exec("COMMIT"), { ...busy, highwaterCode: "stale", message: /database is locked/ });
    assert.throws(() => standby.exec("PRAGMA journal_mode = DELETE"), { highwaterCode: "journal_mode" });
    const insert = () => standby.prepare("INSERT INTO highwater_outbox (queue) VALUES ('a b')").run();
    standby.exec("DELETE FROM t");
    assert.throws(insert, { highwaterCode: "invalid_message" });
    assert.throws(() => standby.exec("SELECT nothing"), (error) => !("highwaterCode" in error));
  });

  test(`${driver}: a reset and a bad open have codes`, async () => {
    const url = stream();
    const db = await owner(url);
    const successor = open(url, options());
    successor.exec("INSERT INTO t VALUES (1)");
    await successor.synced();
    await assert.rejects(db.synced(), { code: "fenced" });
    assert.throws(() => rows(db), { code: "fenced", highwaterCode: "fenced" });
    assert.throws(() => open(url, { ...options(), token: "wrong" }), { code: "unauthorized" });
    assert.throws(() => open(url, { path: "file:app.db?vfs=highwater" }), TypeError);
  });
}

test("trouble is logged once each", async () => {
  const script = `import { createInterface } from "node:readline";
    import { open } from "highwater-db";
    const db = open("${HIGHWATER_URL}/v1/stream/tests/${randomUUID()}", { token: "${token}", driver: "node:sqlite" });
    await db.synced();
    console.log();
    for await (const line of createInterface({ input: process.stdin })) db.exec(line);`;
  const application = spawn(process.execPath, ["--input-type=module", "-e", script]);
  const log = createInterface({ input: application.stderr })[Symbol.asyncIterator]();
  await once(application.stdout, "data");
  await outage(async () => {
    application.stdin.write("CREATE TABLE a (x)\n");
    assert.match((await log.next()).value, /replication is blocked/);
  });
  assert.match((await log.next()).value, /replication has resumed/);
  await outage(async () => {
    application.stdin.end("CREATE TABLE b (x)\n");
    assert.match((await log.next()).value, /exiting with 1 unsent commit/);
    assert.equal((await log.next()).done, true);
  });
});

test("better-sqlite3 cannot take the URI for a file name", async () => {
  const { default: Database } = await import("better-sqlite3");
  assert.throws(() => new Database("file:app.db?vfs=highwater"), /URI/);
});

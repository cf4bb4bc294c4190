// `cargo xtask packages` runs this against its server, with the package installed.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Queue, open } from "highwater-db";

const { HIGHWATER_URL, TEST_TOKEN: token, TEST_SERVER_PID } = process.env;

for (const driver of ["better-sqlite3", "node:sqlite"]) {
  test(`${driver}: a replica reads a session's writes and rejects its own`, async () => {
    const url = `${HIGHWATER_URL}/v1/stream/tests/${randomUUID()}`;
    const machine = (role) => open(url, { token, driver, role, path: `${randomUUID()}.db` });
    const writer = machine("failover");
    writer.exec("CREATE TABLE t AS SELECT 0 AS x");
    await writer.synced();
    const replica = machine("replica");
    for (const [x, position] of [writer.position, () => undefined, () => ({ forged: true })].entries()) {
      writer.exec("UPDATE t SET x = x + 1");
      await writer.synced();
      await replica.wait(position(), 30_000);
      assert.equal(replica.prepare("SELECT x FROM t").get().x, x + 1);
    }
    assert.throws(() => replica.exec("DELETE FROM t"), { highwaterCode: "replica" });

    const standby = machine("failover");
    const queue = new Queue("jobs", { token });
    await assert.rejects(queue.work(() => {}, { inbox: replica }), { code: "replica" });
    await assert.rejects(queue.work(() => {}, { inbox: standby, untilEmpty: true }), /is a standby/);

    process.kill(Number(TEST_SERVER_PID), "SIGSTOP");
    try {
      await setTimeout(300);
      await replica.wait(writer.position(), 0);
      await assert.rejects(replica.wait(null, 50), { code: "wait_timeout" });
    } finally {
      process.kill(Number(TEST_SERVER_PID), "SIGCONT");
    }
    for (const db of [writer, replica, standby]) db.close();
  });
}

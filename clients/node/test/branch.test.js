// `cargo xtask packages` runs this against its server, with the package installed.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Queue, branch, open } from "highwater-db";

const { HIGHWATER_URL, TEST_TOKEN: token } = process.env;

test("a branch starts at the last commit or an earlier one", async () => {
  const url = `${HIGHWATER_URL}/v1/stream/tests/${randomUUID()}`;
  const db = open(url, { token });
  db.exec("CREATE TABLE t AS SELECT 1 AS x");
  await db.synced();
  const first = branch(url, `${url}-first`, { token });
  await setTimeout(5);
  db.exec("UPDATE t SET x = 2");
  await db.synced();
  assert.equal(branch(url, `${url}-commit`, { token, commit: first.commit }).commit, first.commit);

  const preview = open(branch(url, `${url}-time`, { token, at: first.time }).url, { token });
  preview.exec("UPDATE t SET x = x + 10");
  await preview.synced();
  await db.synced();
  assert.deepEqual([db, preview].map((each) => each.prepare("SELECT x FROM t").get().x), [2, 11]);
  await assert.rejects(new Queue("jobs", { token }).work(() => {}, { inbox: preview }), { code: "branch" });
  assert.throws(() => branch(url, first.url, { token }), { code: "exists" });
  const replaced = branch(url, first.url, { token, replace: true, expiresSeconds: 3600 });
  assert.deepEqual([replaced.commit, first.expiresAt], [first.commit + 1, null]);
  assert.equal(Math.round((replaced.expiresAt - Date.now()) / 60_000), 60);
  assert.throws(() => branch(url, "x", { at: new Date("never") }), TypeError);
  preview.close();
  db.close();
});

// What the binding adds to the plain SQL calls. Usage: bench.js ROUNDS

import { open } from "highwater-db";

const [server, rounds] = [process.env.HIGHWATER_URL, process.argv[2]];
const median = (times) => times.sort((a, b) => a - b)[times.length >> 1] * 1000;

for (const driver of ["better-sqlite3", "node:sqlite"]) {
  const db = open(`${server}/v1/stream/bench/${driver}`, { driver });
  db.exec("PRAGMA synchronous=NORMAL; CREATE TABLE t (x)");
  const plain = Object.getPrototypeOf(db).prepare.bind(db);
  const sql = "INSERT INTO t VALUES (randomblob(200))";
  const [inserts, synced, { path }] = [[plain(sql), db.prepare(sql)], plain("SELECT highwater_synced(?)"), db.status()];
  const times = { commit: [[], []], synced: [[], []] };
  // All variants alternate on one connection, so that drift and caches affect them alike.
  for (let number = 0; number < rounds * 20; number++) {
    const begun = performance.now();
    inserts[number & 1].run();
    times.commit[number & 1].push(performance.now() - begun);
  }
  // A separate loop, because a commit's time depends on the kind of wait before it.
  for (let number = 0; number < rounds * 4; number++) {
    inserts[0].run();
    const begun = performance.now();
    if (number & 1) await db.synced();
    else synced.get(path);
    times.synced[number & 1].push(performance.now() - begun);
  }
  db.close();
  for (const [name, pair] of Object.entries(times)) {
    const [base, bound] = pair.map(median);
    const added = `${(bound - base).toFixed(1)} µs (${((bound / base - 1) * 100).toFixed(1)}%)`;
    console.log(`${driver} ${name}: median ${base.toFixed(0)} µs, binding adds ${added}`);
  }
}

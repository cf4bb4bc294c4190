import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { test } from "node:test";
import { URL } from "node:url";
import { Queue, Snooze } from "highwater-db";
import { startServer, waitForJobs } from "highwater-db/testing";

async function start(t, settings) {
  const server = await startServer();
  t.after(() => server.close());
  return { server, jobs: await server.queue("jobs", settings) };
}

test("a unique key holds for sends and the outbox", async (t) => {
  const { server, jobs } = await start(t);
  const db = server.open();
  for (const body of ["first", "second"]) db.enqueue("jobs", body, { uniqueKey: "a" });
  await waitForJobs(db);
  const messages = await jobs.receive({ max: 10 });
  assert.deepEqual(messages.map(({ body, uniqueKey }) => [body, uniqueKey]), [["first", "a"]]);
  assert.equal(await jobs.send("third", { uniqueKey: "a" }), messages[0].id);
});

test("a send can follow a running job", async (t) => {
  const { jobs } = await start(t);
  const options = { uniqueKey: "a", followUp: true };
  await jobs.send("first", options);
  const [running] = await jobs.receive();
  assert.equal(await jobs.send("second", options), await jobs.send("third", options));
  assert.deepEqual(await jobs.receive(), []);
  await jobs.ack(running);
  assert.deepEqual((await jobs.receive()).map(({ body }) => body), ["second"]);
});

test("untilEmpty waits for jobs behind the slot of a dead worker", async (t) => {
  const { jobs } = await start(t, { maxInFlight: 1 });
  await jobs.sendBatch(["abandoned", "hidden"]);
  await jobs.receive({ leaseSeconds: 2 });
  await jobs.work(() => {}, { untilEmpty: true });
  assert.equal((await jobs.stats()).acked, 2);
});

test("a worker snoozes every job of a rate-limited queue without using an attempt", async (t) => {
  const { jobs } = await start(t, { maxAttempts: 1, maxDeliveriesPerSecond: 4 });
  await jobs.sendBatch([..."abcdef"]);
  await jobs.snooze((await jobs.receive())[0], 600);
  await jobs.work(() => Promise.reject(new Snooze(600)), { untilEmpty: true });
  assert.deepEqual((await jobs.browse("delayed")).map(({ attempts }) => attempts), [0, 0, 0, 0, 0, 0]);
});

test("a snooze becomes a retry if the server does not know the operation", async (t) => {
  const { server, jobs } = await start(t);
  const proxy = createServer((client) => {
    const upstream = connect(new URL(server.url).port, "127.0.0.1").unref();
    for (const end of [client.unref(), upstream]) end.on("error", () => {});
    upstream.pipe(client).on("data", (data) => upstream.write(String(data).replaceAll('"snooze"', '"future"')));
  });
  await once(proxy.listen(0, "127.0.0.1").unref(), "listening");
  await jobs.sendBatch(["later", "now"]);
  const older = new Queue("jobs", { url: `http://127.0.0.1:${proxy.address().port}` });
  const handle = async ({ body }) => {
    if (body === "later") throw new Snooze(600);
  };
  await older.work(handle, { concurrency: 2, untilEmpty: true });
  assert.deepEqual((await jobs.browse("delayed")).map(({ body, attempts }) => [body, attempts]), [["later", 1]]);
  assert.equal((await jobs.stats()).acked, 1);
});

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Queue } from "highwater-db";

const { HIGHWATER_URL, TEST_TOKEN: token } = process.env;
const highwater = (line) => execFileSync("highwater", line.split(" "), { env: { ...process.env, HIGHWATER_TOKEN: token } });

test("a worker extends, nacks, acks and stops", async () => {
  highwater("queue create node --dedup-window-seconds 1m --lease-seconds 2s --retry-delay 0");
  const [queue, seen, errors, stop] = [new Queue("node", { token }), [], [], new AbortController()];
  assert.equal(await queue.send("slow é", { key: "k" }), await queue.send("slow é", { key: "k" }));
  const failure = new Error("😀\n".repeat(500));
  const handle = async ({ body, attempts }) => {
    if (seen.push([body, attempts]) === 1) {
      await setTimeout(2500);
      await queue.work((message) => seen.push(message), { untilEmpty: true });
      await queue.send(Uint8Array.of(255));
    } else if (attempts === 1) throw failure;
    else stop.abort();
  };
  await queue.work(handle, { signal: stop.signal, onError: (error) => errors.push(error) });
  assert.deepEqual([seen, errors], [[["slow é", 1], [Buffer.of(255), 1], [Buffer.of(255), 2]], [failure]]);
  assert.deepEqual(JSON.parse(highwater("queue browse node --json")), { messages: [] });
  await assert.rejects(new Queue("node").work(handle), { code: "unauthorized" });
});

test("only safe retries are made, and a node that is down is skipped", async () => {
  let script, dedupWindowSeconds;
  const server = createServer((request, response) => {
    const step = request.method === "GET" ? 200 : script.shift();
    const body = { id: "1", messages: [], code: "scripted", requestId: "1", dedupWindowSeconds };
    if (step === "drop") request.destroy();
    else if (step === "proxy") response.writeHead(503).end("unavailable");
    else response.writeHead(step).end(JSON.stringify(body));
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const url = `:${server.address().port}`;
  const queue = new Queue("q", { url });
  for (const [key, window, steps, expected] of [
    [undefined, 60, [503, 201], "1"],
    [undefined, 60, [504], "unconfirmed"],
    [undefined, 60, ["drop"], "unconfirmed"],
    [undefined, 60, ["proxy"], "unconfirmed"],
    ["k", 60, [504, "drop", 200], "1"],
    ["k", 60, [504, 404], "unconfirmed"],
    ["k", 1, [504], "unconfirmed"],
    ["k", 60, [422], "rejected"],
  ]) {
    [script, dedupWindowSeconds] = [[...steps, 201], window];
    const outcome = await queue.send("job", { key }).catch((error) => (error.unconfirmed ? "unconfirmed" : "rejected"));
    assert.deepEqual([outcome, script], [expected, [201]], String(steps));
  }
  script = [503, "drop", 200];
  await queue.work(assert.fail, { untilEmpty: true });
  assert.deepEqual(script, []);
  await once(server.close(), "close");
  await assert.rejects(new Queue("missing", { url, token, nodes: [HIGHWATER_URL] }).send("job"), { code: "queue_not_found" });
});

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { Queue } from "highwater-db";

const { HIGHWATER_URL, TEST_TOKEN: token } = process.env;
const numbers = (count) => Array.from({ length: count }, (_, index) => String(index));
const outcomes = (calls) => Promise.all(calls.map((call) => call.then(() => "ok", (error) => (error.unconfirmed ? "unknown" : error.code))));

/** A queue behind a proxy that lists the POST requests. `proxy.lose` runs in place of the next response. */
async function proxied(t, settings, options) {
  const proxy = { posts: [] };
  const server = createServer(async (request, response) => {
    const { method, url, headers: { authorization } } = request;
    if (method === "POST") proxy.posts.push(url.split("/").at(-1));
    const body = method === "GET" ? undefined : await buffer(request);
    const result = await globalThis.fetch(HIGHWATER_URL + url, { method, body, headers: { authorization } });
    const text = await result.text();
    if (!proxy.lose) return response.writeHead(result.status).end(text);
    proxy.lose();
    proxy.lose = undefined;
    response.destroy();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const queue = new Queue(randomUUID(), { url: `:${server.address().port}`, token, ...options });
  await queue.create({ dedupWindowSeconds: 600, leaseSeconds: 600, ...settings });
  const stored = async () => (await queue.browse(undefined, { limit: 1000 })).map(({ body }) => body);
  return { queue, proxy, stored };
}

test("concurrent sends share requests, keep their order and get their own IDs", async (t) => {
  const { queue, proxy } = await proxied(t, { ordered: true });
  const sends = Promise.all(numbers(201).map((body) => queue.send(body)));
  await queue.close();
  assert.deepEqual(proxy.posts, ["batch", "batch", "messages"]);
  const messages = await queue.browse(undefined, { limit: 1000 });
  assert.deepEqual(messages.map(({ body }) => body), numbers(201));
  assert.deepEqual(messages.map(({ id }) => id), await sends);
});

test("a bad message fails alone, and a key deduplicates within a batch", async (t) => {
  const { queue, stored } = await proxied(t, { maxBytes: 10_000 }, { retryForMs: 0 });
  const [first, second] = await Promise.all([queue.send("a", { key: "k" }), queue.send("a", { key: "k" })]);
  assert.equal(first, second);
  const bad = [["x", { priority: 12 }], ["x", { key: "k" }], ["x".repeat(2 ** 20 + 1)], ["x".repeat(20_000)], ["\ud800"]];
  const results = await outcomes(bad.flatMap((message, index) => [queue.send(...message), queue.send(String(index))]));
  const codes = ["invalid_request", "dedup_key_mismatch", "message_too_large", "queue_full", "invalid_request"];
  assert.deepEqual(results, codes.flatMap((code) => [code, "ok"]));
  assert.deepEqual(await stored(), ["a", ...numbers(5)]);
});

test("a batch stays within the size limit", async (t) => {
  const { queue, proxy } = await proxied(t);
  await Promise.all(numbers(6).map(() => queue.send("é".repeat(100_000))));
  assert.deepEqual(proxy.posts, ["batch", "batch", "batch"]);
});

test("large sends to an ordered queue keep their order, and a cancelled one is withdrawn", async (t) => {
  const { queue, stored } = await proxied(t, { ordered: true });
  const sizes = [900_000, 40_000, 800_000, 41_000, 490_000, 42_000];
  const sends = sizes.map((size) => queue.send("x".repeat(size)));
  const controller = new globalThis.AbortController();
  const cancelled = queue.send("cancelled", { signal: controller.signal });
  controller.abort();
  await assert.rejects(cancelled, { name: "AbortError" });
  await Promise.all(sends);
  assert.deepEqual((await stored()).map((body) => body.length), sizes);
});

test("concurrent acks share a request, and only a stale one fails", async (t) => {
  const { queue, proxy, stored } = await proxied(t);
  await queue.sendBatch(numbers(3));
  const messages = await queue.receive({ max: 3 });
  await queue.release(messages[1]);
  await queue.receive();
  proxy.posts.length = 0;
  assert.deepEqual(await outcomes([...messages, messages[0]].map((message) => queue.ack(message))), ["ok", "stale_token", "ok", "ok"]);
  assert.deepEqual([proxy.posts, await stored()], [["settle"], ["1"]]);
});

for (const [retryForMs, expected, bodies] of [
  [30_000, ["unknown", "ok", "ok"], ["plain", "keyed", "waiting"]],
  [0, ["unknown", "unknown", "unreachable"], ["plain", "keyed"]],
]) {
  test(`after a lost response, only keyed and unsent calls retry, for ${retryForMs} ms`, async (t) => {
    const { queue, proxy, stored } = await proxied(t, {}, { retryForMs });
    const waiting = new Promise((resolve) => (proxy.lose = () => resolve(queue.send("waiting"))));
    assert.deepEqual(await outcomes([queue.send("plain"), queue.send("keyed", { key: "k" }), waiting]), expected);
    assert.deepEqual(await stored(), bodies);
  });
}

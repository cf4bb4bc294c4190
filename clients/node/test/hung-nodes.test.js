// Workers whose node accepts connections and never responds.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Queue } from "highwater-db";

const { TEST_TOKEN: token, HIGHWATER_URL } = process.env;
const LEASE_SECONDS = 3;
const FOREVER = new Promise(() => {});

/** A node that rejects its first `rejections` requests, and counts those that arrive while it `hangs`. It awaits `beforeResponse` once the server has responded. */
async function startNode(context, rejections = 0) {
  const node = { hangs: false, unanswered: 0, rejections, beforeResponse() {} };
  const server = createServer((incoming, response) => {
    if (node.hangs) {
      node.unanswered += 1;
    } else if (node.rejections > 0) {
      node.rejections -= 1;
      response.writeHead(503).end(JSON.stringify({ code: "no_primary", requestId: "1", detail: "an election" }));
    } else {
      const { method, headers } = incoming;
      const respond = async (reply) => {
        const body = Buffer.concat(await reply.toArray());
        await node.beforeResponse(incoming.url);
        response.writeHead(reply.statusCode, reply.headers).end(body);
      };
      incoming.pipe(request(HIGHWATER_URL + incoming.url, { method, headers }, respond));
    }
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close().closeAllConnections());
  node.url = `http://127.0.0.1:${server.address().port}`;
  return node;
}

/** The worker's node stops responding when its job starts. */
async function workOnce(hung, other, jobMs, { leaseSeconds = LEASE_SECONDS, between = [] } = {}) {
  const name = randomUUID();
  const direct = new Queue(name, { token });
  await direct.create({ leaseSeconds });
  await direct.send("job");
  const stop = new AbortController();
  const cancellations = [];
  const handle = async ({ signal }) => {
    hung.hangs = true;
    await setTimeout(jobMs);
    cancellations.push(signal.aborted);
    stop.abort();
  };
  await new Queue(name, { token, url: hung.url, nodes: [`${hung.url}/`, ...between, other.url] }).work(handle, { signal: stop.signal, onError() {} });
  assert.deepEqual([cancellations, (await direct.stats()).acked, hung.unanswered], [[false], 1, 1]);
}

test("a lease is extended through another node", async (context) => {
  await workOnce(await startNode(context), await startNode(context), 1000 * LEASE_SECONDS + 500);
});

test("an ack does not return to a hung node during an election", async (context) => {
  await workOnce(await startNode(context), await startNode(context, 2), 0);
});

test("a lease survives a follower that waits for a hung primary", async (context) => {
  const primary = await startNode(context);
  primary.hangs = true;
  await workOnce(await startNode(context), await startNode(context), 5500, { leaseSeconds: 5, between: [primary.url] });
});

test("a job that was leased through a hung node keeps its lease", async (context) => {
  const name = randomUUID();
  const direct = new Queue(name, { token });
  await direct.create({ leaseSeconds: 6 });
  await direct.send("job");
  const node = await startNode(context);
  node.beforeResponse = (path) => path.endsWith("/receive") && FOREVER;
  const other = await startNode(context);
  // An extension that counts from this response would come too late.
  other.beforeResponse = (path) => path.endsWith("/receive") && setTimeout(1000);
  const stop = new AbortController();
  const seen = [];
  const handle = async ({ attempts }) => {
    // The lease of the first receive would end meanwhile.
    seen.push([attempts, (await direct.receive({ waitSeconds: 3 })).length]);
    stop.abort();
  };
  await new Queue(name, { token, url: node.url, nodes: [other.url] }).work(handle, { signal: stop.signal, onError() {} });
  assert.deepEqual(seen, [[1, 0]]);
});

test("a stop releases a job that was leased through a hung node", async (context) => {
  const name = randomUUID();
  const direct = new Queue(name, { token });
  // A third of this lease is longer than a stop waits.
  await direct.create({ leaseSeconds: 30 });
  await direct.send("job");
  const node = await startNode(context);
  const stop = new AbortController();
  node.beforeResponse = (path) => {
    if (!path.endsWith("/receive")) return;
    stop.abort();
    return FOREVER;
  };
  await new Queue(name, { token, url: node.url, nodes: [HIGHWATER_URL] }).work(() => {}, { signal: stop.signal, onError() {} });
  assert.deepEqual((await direct.receive({ waitSeconds: 0 })).map(({ attempts }) => attempts), [1]);
});

test("a job outlives its lease while a new primary holds its retake", async (context) => {
  const responses = {
    q: () => ({ leaseSeconds: 2, retakeSeconds: 15 }),
    receive: () => ({ messages: [{ id: "1", lease: "old", body: "", attempts: 1 }] }),
    settle: (body) => ({ results: [{ status: body.includes('"old"') ? 410 : 204 }] }),
    retake: () => setTimeout(2200, { lease: "new" }),
  };
  const server = createServer(async (incoming, response) => {
    const body = (await incoming.toArray()).join("");
    response.end(JSON.stringify(await responses[incoming.url.split("/").at(-1)](body)));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close().closeAllConnections());
  const stop = new AbortController();
  const errors = [];
  const handle = () => setTimeout(3500).then(() => stop.abort());
  await new Queue("q", { url: `:${server.address().port}` }).work(handle, { signal: stop.signal, onError: ({ message }) => errors.push(message) });
  assert.deepEqual(errors, []);
});

test("an ack is repeated for as long as its lease lasts", async (context) => {
  const node = await startNode(context);
  const queue = new Queue(randomUUID(), { token, url: node.url, retryForMs: 0 });
  await queue.create();
  await queue.send("job");
  await queue.work(() => void (node.rejections = 2), { untilEmpty: true, concurrency: 1, onError() {} });
  assert.deepEqual([node.rejections, (await queue.stats()).acked], [0, 1]);
});

// The table of faults that all queue clients share.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { Queue } from "highwater-db";

async function outcome(queue, { call, bytes, key, cancel_ms: cancelMs }) {
  const signal = cancelMs ? globalThis.AbortSignal.timeout(cancelMs) : undefined;
  try {
    if (call === "send") await queue.send("x".repeat(bytes), { key, signal });
    else if (call === "ack") await queue.ack("lease");
    else await queue.receive({ signal });
    return "ok";
  } catch (error) {
    if (!error.unconfirmed) return error.code ?? String(error);
    return signal?.aborted ? "cancelled" : "unknown";
  }
}

async function run([name, { urls: [url, ...nodes], retry_ms: retryForMs, rounds }]) {
  const queue = new Queue("q", { url, nodes, retryForMs });
  const outcomes = [];
  for (const round of rounds) outcomes.push(await Promise.all(Array.from({ length: round.count }, () => outcome(queue, round))));
  return [name, outcomes];
}

test("each fault has the outcome that the contract lists", async () => {
  const server = spawn("python3", ["contract/server.py"]);
  const [line] = await once(createInterface(server.stdout), "line");
  const outcomes = await Promise.all(Object.entries(JSON.parse(line)).map(run));
  server.stdin.end(JSON.stringify(Object.fromEntries(outcomes)));
  const [failures, [status]] = await Promise.all([text(server.stderr), once(server, "exit")]);
  assert.equal(status, 0, failures);
});

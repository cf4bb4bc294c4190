import assert from "node:assert/strict";
import { test } from "node:test";
import { streamToken } from "highwater-db";

const { HIGHWATER_URL, TEST_TOKEN: token } = process.env;

test("a stream token has only the rights that were asked for", async () => {
  const status = async (method, bearer) => (await globalThis.fetch(`${HIGHWATER_URL}/v1/stream/tests/node-token/a`, { method, headers: { authorization: `Bearer ${bearer}` } })).status;
  const creator = await streamToken("tests/node-token", { token, prefix: true, scopes: ["create"], expiresSeconds: 60 });
  const reader = await streamToken("tests/node-token/a", { token });
  assert.deepEqual([await status("PUT", reader), await status("PUT", creator), await status("GET", creator), await status("GET", reader)], [403, 201, 403, 200]);
  await assert.rejects(streamToken("tests/a", { token, expiresSeconds: 0 }), { code: "invalid_request", message: /24 hours/ });
  await assert.rejects(streamToken("tests/a", { token: "wrong" }), { code: "unauthorized" });
  await assert.rejects(streamToken("tests/a", { token, expires: 5 }), TypeError);
});

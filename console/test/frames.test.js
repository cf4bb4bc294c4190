// Fuzzes the decoder of file catalogs, with a fixed seed.
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import ts from "typescript";

const ROUNDS = 5000;
/** The magic, the version and the length. */
const HEADER_BYTES = 14;

const source = `${readFileSync("src/stored/frames.ts", "utf8")}\nexport { crc32c };`;
const code = ts.transpile(source, { target: ts.ScriptTarget.ESNext, module: ts.ModuleKind.ESNext });
const { decodeFrames, crc32c } = await import(`data:text/javascript,${encodeURIComponent(code)}`);

test("a changed frame with a valid checksum is decoded or called corrupt", () => {
  let rest = Buffer.concat([1, 2].map((version) => readFileSync(`../crates/protect/golden/catalog-${version}.bin`)));
  let state = 1;
  const below = (limit) => (state = (state * 48271) % 2147483647) % limit;
  const outcomes = new Set();
  while (rest.length) {
    const end = HEADER_BYTES + rest.readUInt32LE(HEADER_BYTES - 4);
    for (let round = 0; round < ROUNDS; round++) {
      const frame = Buffer.from(rest.subarray(0, end + 4));
      for (let left = 1 + below(3); left > 0; left--) frame[HEADER_BYTES + below(end - HEADER_BYTES)] = below(256);
      frame.writeUInt32LE(crc32c(frame.subarray(HEADER_BYTES, end)), end);
      try {
        outcomes.add([...decodeFrames(frame)].length);
      } catch (error) {
        outcomes.add(error.message);
      }
    }
    rest = rest.subarray(end + 4);
  }
  assert.deepEqual(outcomes, new Set([1, "their catalog is corrupt"]));
});

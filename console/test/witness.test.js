// The console on two nodes without a witness.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { click, fill, page, see, start, stop, url } from "./harness.js";

before(() => start(2, ["--groups", "1", "--pds-enabled", "false"]));
after(stop);

test("a new spool on two nodes is not promised to survive the loss of one", async () => {
  await page.goto(url);
  await click("Spools", "link");
  await fill("numReplicas", "2");
  await fill("numSync", "0");
  await see("highwater cluster join --witness");
  assert.equal(await page.getByText("sends and settles continue").count(), 0);
});

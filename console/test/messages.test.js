// What the banner, the charts and the forms tell an operator.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { MARKUP, click, get, highwater, page, see, shot, start, stop, url } from "./harness.js";

before(() => start(1, ["--groups", "1"]));
after(stop);

test("a banner has no backticks or source paths, and its remedy suits the number of nodes", async () => {
  const details = [
    { code: "data_corrupt", severity: "degraded", message: "stored data is corrupt; see docs/operations/corruption.md", command: "highwater backup --except-damaged BACKUP_DIR" },
    { code: "clock_jumped", severity: "warning", message: `${MARKUP} jumped. Run \`highwater clock accept\`` },
  ];
  await page.route("**/v1/admin/problems", (route) => route.fulfill({ json: { details } }));
  await page.goto(`${url}/console#databases`);
  await see("--except-damaged");
  await see("No databases here.");
  assert.doesNotMatch(await page.locator("main").innerText(), /`|docs\//);
  const { nodes: [node] } = await get("/v1/admin/cluster");
  await page.route("**/v1/admin/cluster", (route) => route.fulfill({ json: { nodes: [node, node, node] } }));
  await page.reload();
  await see("The cluster rebuilds");
  assert.equal(await page.getByText("--except-damaged").count(), 0);
  await shot("banner");
  await page.unrouteAll();
});

test("server errors are red, and an idle legend shows the latest sample", async () => {
  await click("Overview", "link");
  const series = page.locator(".u-series", { hasText: "server errors" });
  await series.getByText("0", { exact: true }).waitFor();
  assert.match(await series.locator(".u-marker").getAttribute("style"), /rgb\(207, 68, 68\)/);
  assert.doesNotMatch(await page.locator(".charts").innerText(), /--/);
});

test("tenants are not confused with PDS accounts, and a did:web is announced", async () => {
  highwater("pds", "account", "create");
  await click("Accounts", "link");
  await see("No tenant accounts here.");
  await shot("accounts-empty");
  await click("1 PDS account", "link");
  await see("can never move to another server");
});

test("every scope is explained", async () => {
  await click("Keys", "link");
  await see("Read streams, databases and files");
  const descriptions = await page.getByRole("checkbox").evaluateAll((boxes) => boxes.map((box) => box.ownerDocument.getElementById(box.getAttribute("aria-describedby")).textContent));
  assert.equal(new Set(descriptions).size, 10);
});

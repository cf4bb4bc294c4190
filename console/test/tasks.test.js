// An operator's tasks, each done in the console and checked through the API. The tests build on each other.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { dirname } from "node:path";
import { after, afterEach, before, test } from "node:test";
import { clearInterval, setInterval } from "node:timers";
import { MARKUP, binary, click, confirm, dir, errors, fill, get, highwater, page, post, put, runCommand, see, shot, start, stop, url } from "./harness.js";

const row = (name) => page.getByRole("row", { name });
const button = (name) => page.getByRole("button", { name, exact: true });
const ready = async (queue) => (await get(`/v1/queues/${queue}/stats`)).ready;

let crawlStatus = 200;
const relay = createServer((request, response) => {
  const isCrawl = request.method === "POST";
  response.writeHead(isCrawl ? crawlStatus : 200, { "Content-Type": "application/json", Connection: "close" });
  response.end(JSON.stringify(isCrawl ? { error: "HostBanned", message: MARKUP } : { hostname: "localhost", seq: 0, accountCount: 1, status: "active" }));
});

/** Reaches an element with the Tab key alone, and presses a key there. */
async function tabTo(target, key) {
  const element = await target.elementHandle();
  for (let presses = 0; !(await element.evaluate((node) => node.matches(":focus"))); presses++) {
    assert.ok(presses < 20, `Tab does not reach ${target}`);
    await page.keyboard.press("Tab");
  }
  await page.keyboard.press(key);
}

/** Makes dead letters, and returns their IDs. */
async function fail(queue, reason, bodies) {
  await post(`/v1/queues/${queue}/messages/batch`, { messages: bodies.map((body) => ({ body, attributes: { task: "send_receipt" } })) });
  const { messages } = await (await post(`/v1/queues/${queue}/receive`, { max: bodies.length })).json();
  await post(`/v1/queues/${queue}/settle`, { operations: messages.map(({ lease }) => ({ lease, op: "dead-letter", reason })) });
  return messages.map(({ id }) => id);
}

before(async () => {
  await once(relay.listen(0, "127.0.0.1"), "listening");
  mkdirSync(`${dir}/bucket`);
  writeFileSync(`${dir}/offsite.key`, randomBytes(32).toString("hex"), { mode: 0o600 });
  const offsite = ["--offsite", `file://${dir}/bucket`, "--offsite-key-file", `${dir}/offsite.key`, "--offsite-interval", "1s"];
  await start(1, [...offsite, "--pds-check-on-boot", "true", "--pds-relays", `http://127.0.0.1:${relay.address().port}`]);
  await page.goto(`${url}/console`);
});

afterEach(() => assert.deepEqual(errors, []));
after(() => stop().finally(() => relay.close()));

test("a job that expires without a delivery is a notice", async () => {
  await put("/v1/queues/late", {});
  await post("/v1/queues/late/messages", { body: "late", ttlSeconds: 1 });
  await page.getByRole("alert").filter({ hasText: "Notice" }).getByText("expire without succeeding").waitFor();
  await fetch(`${url}/v1/queues/late`, { method: "DELETE" });
  await page.locator(".banner").waitFor({ state: "detached" });
});

test("dead letters are searched past the first page, and redriven by reason with the keyboard", async () => {
  await put("/v1/queues/failed", {});
  await put("/v1/queues/emails", { deadLetter: "failed" });
  for (const first of [0, 60]) await fail("emails", "SMTP timeout", Array.from({ length: 60 }, (_, order) => `{"order": ${first + order}}`));
  await fail("emails", MARKUP, [`${"x".repeat(3000)} Needle`, MARKUP]);
  await fail("emails", "KeyError: 'address'", ['{"order": 977}']);
  await tabTo(page.getByRole("link", { name: "Dead letters" }), "Enter");
  await page.getByRole("alert").getByText("holds 123 dead letters, which begin to expire at").waitFor();
  await tabTo(row("failed 123 emails").getByRole("link"), "Enter");
  await see("123 dead letters found.");

  await page.getByRole("searchbox").fill("needle");
  await page.keyboard.press("Enter");
  await see("1 dead letter found.");
  await tabTo(button("Show all"), "Enter");
  await row("x Needle").waitFor();
  await page.getByRole("searchbox").fill("");
  await page.keyboard.press("Enter");
  await tabTo(button("120 SMTP timeout"), "Enter");
  await tabTo(page.getByLabel("Select all 120"), "Space");
  await tabTo(button("Redrive 120 selected"), "Enter");
  await see("120 messages redriven.");
  await see(/^3 dead letters found/);
  assert.deepEqual([await ready("emails"), await ready("failed")], [120, 3]);
  await shot("dead-letters");
});

test("a delete names its selection, and spares a message that was redriven meanwhile", async () => {
  await put("/v1/queues/reports", {});
  const ids = await fail("reports", "timeout", ["deleted", "redriven", "kept"]);
  await click("Dead letters", "link");
  await click("reports", "link");
  for (const id of ids.slice(0, 2)) await page.getByLabel(`Select message ${id}`, { exact: true }).check();
  assert.equal(await confirm("Delete 2 selected", false), `Permanently delete 2 dead letters from reports?\nIDs: ${ids[0]}, ${ids[1]}`);
  let task = await (await post("/v1/queues/reports/redrive", { ids: [ids[1]] })).json();
  while (task.state === "running") task = await get(`/v1/tasks/${task.id}`);
  await confirm("Delete 2 selected");
  await see("1 message deleted; 1 already redriven or removed.");
  const { messages } = await get("/v1/queues/reports/messages");
  assert.deepEqual(messages.map(({ body, state }) => `${body} ${state}`), ["redriven ready", "kept dead"]);
});

test("a database shows its writer, lag and own jobs, and is restored to a chosen commit", async () => {
  const sqlite = (...args) => execFileSync("sqlite3", ["-bail", ...args], { cwd: dir, encoding: "utf8" });
  const write = (...sql) => sqlite(":memory:", `.load ${dirname(binary)}/libhighwater_sqlite`, ".open file:shop.db?vfs=highwater&sync_close_ms=20000", ...sql);
  // More messages than one round of a scan reads come before the jobs.
  await Promise.all(Array.from({ length: 50 }, () => post("/v1/queues/emails/messages/batch", { messages: Array(100).fill({ body: "other" }) })));
  highwater("db", "bind", "shop.db", "apps/shop");
  write("CREATE TABLE orders AS SELECT 'tea' AS item", "SELECT highwater_create_outbox()", "INSERT INTO highwater_outbox (queue, body, delay_seconds) VALUES ('emails', 'a', 0), ('emails', 'b', 0), ('emails', 'c', 600)");
  await click("Databases", "link");
  await click("apps/shop", "link");
  await see(/status shows epoch \d+, since/);
  await see("node 1: up to date");
  await see(/0 jobs in the first 5,0\d\d messages/);
  await click("Read further");
  await row("emails 2 0 1 0").waitFor();
  write("DELETE FROM orders");
  await see(/commit \d+ arrived within \d+ second/);

  await page.getByLabel("Commit 2", { exact: true }).check();
  await shot("database-history");
  await post("/v1/queues/emails/purge", {});
  await runCommand("restore");
  assert.equal(sqlite("restored.db", "SELECT item FROM orders"), "tea\n");
  await runCommand("rollback", " --yes");
  highwater("db", "restore", "--detached", "apps/shop", "current.db");
  assert.equal(sqlite("current.db", "SELECT item FROM orders"), "tea\n");
  await fill("Path", "previews/shop");
  await click("Create branch");
  await see("Created previews/shop from commit 2.");

  await click("previews/shop", "link");
  await see("Database previews/shop");
  assert.match(await confirm("Delete database", "apps/shop"), /delete the database previews\/shop and its history/);
  await see("Nothing was deleted.");
  await confirm("Delete database", "previews/shop");
  await page.getByLabel("Path starts with").waitFor();
  assert.deepEqual((await get("/v1/databases")).databases.map(({ path }) => path), ["apps/shop"]);
});

test("a PDS account is created, locked and erased, and a relay's refusal is shown", async () => {
  await click("PDS", "link");
  await row(/127.0.0.1:\d+ active 1 0/).waitFor();
  await fill("Handle", "alice");
  await click("Create account");
  const password = (await page.getByText("Copy its password").innerText()).split(" ").at(-1);
  const login = async () => (await post("/xrpc/com.atproto.server.createSession", { identifier: "alice.localhost", password })).status;
  await click("Request a crawl");
  await see("1 relay accepted the request.");
  crawlStatus = 400;
  await click("Request a crawl");
  await page.getByRole("region", { name: "Relays" }).getByRole("alert").getByText(MARKUP).waitFor();
  await shot("pds-relays");

  await click("alice.localhost", "link");
  await confirm("End session");
  await see("No sessions.");
  await confirm("Lock");
  await button("Unlock").waitFor();
  assert.equal(await login(), 401);
  await click("Unlock");
  await button("Lock").waitFor();
  assert.equal(await login(), 200);
  await shot("pds-account");
  assert.match(await confirm("Erase", "alice.localhost"), /records, blobs .* of alice.localhost/);
  await see("erased");
});

test("the backup's commands work, and a failing bucket is shown until it is back", async () => {
  await click("Backup", "link");
  const card = page.getByRole("region", { name: "Off-site backup" });
  await card.locator(".badge.good").waitFor();
  for (const name of ["list", "verify", "restore"]) await runCommand(name);
  renameSync(`${dir}/bucket`, `${dir}/away`);
  await post("/v1/queues/emails/messages", { body: "not backed up" });
  await card.getByText(/the off-site backup is .* behind/).waitFor();
  await shot("backup");
  renameSync(`${dir}/away`, `${dir}/bucket`);
  await card.locator(".badge.good").waitFor();
});

test("the overview counts the messages of a dead-letter queue as dead", async () => {
  const { queues } = await get("/v1/queues");
  const isTarget = ({ name }) => queues.some(({ deadLetter }) => deadLetter === name);
  const total = (some, state) => some.reduce((sum, { stats }) => sum + stats[state], 0);
  const moved = total(queues.filter(isTarget), "ready");
  assert.ok(moved > 0);
  await click("Overview", "link");
  await see(new RegExp(`^${total(queues, "dead") + moved} dead message`));
  await see(new RegExp(`^${total(queues, "ready") - moved} ready messages`));
});

test("no form undoes a change that was made since its page opened", async () => {
  const run = (line) => highwater(...line.split(" "));
  const save = async (name, result) => {
    await Promise.all([page.waitForResponse(/v1.(accounts|plans|queues).[a-z]+$/), click(name)]);
    await see(result);
  };
  const shows = (name, value) => page.waitForFunction(([field, text]) => globalThis.document.getElementsByName(field)[0].value === text, [name, String(value)]);
  ["plan create first", "plan create second", "account create team --plan first --bucket a", "queue create edited"].forEach(run);
  await page.goto(`${url}/console#accounts/team`);
  await page.getByLabel("Plan").selectOption("second");
  run("account set team --bucket a --bucket b");
  await save("Save account", "Saved.");
  await shows("buckets", "a, b");
  await fill("Buckets", "a, b, mine");
  run("account set team --bucket a --bucket theirs");
  await save("Save account", "buckets changed on the server");
  await shows("buckets", "a, theirs");
  assert.equal((await get("/v1/accounts/team")).plan, "second");

  // A field that was saved earlier must not be sent again.
  for (const [path, button, [first, second], change, field] of [
    ["plans/first", "Save limits", ["Queues", "Spools"], "plan set first --queues-max 7", "queues_max"],
    ["queues/edited", "Save settings", ["Max attempts", "Delay (s)"], "queue set edited --max-attempts 7", "maxAttempts"],
  ]) {
    await page.goto(`${url}/console#${path}`);
    await fill(first, "3");
    await save(button, "Saved.");
    run(change);
    await fill(second, "4");
    await save(button, "Saved.");
    await shows(field, 7);
    assert.equal((await get(`/v1/${path}`))[field], 7);
  }
  await put("/v1/queues/edited/schedules/report", { cron: "@yearly" });
  await fill("Schedule name", "report");
  await fill("Cron", "@daily");
  assert.match(await confirm("Save schedule", false), /exists, and runs at @yearly/);
  ["account set team --no-buckets", "account delete team", "plan delete first", "plan delete second"].forEach(run);
});

test("a tenant gets a plan, an account and a key, and its usage is shown against each limit", async () => {
  await click("Plans", "link");
  await fill("Name", "small");
  await click("Create plan");
  await fill("Storage", "lots");
  await click("Save limits");
  await see("Storage: write a size");
  for (const [label, value] of Object.entries({ Storage: "1.5 GiB", Queues: "2", Messages: "10,000", Schedules: "", "Requests per second": "500" })) await fill(label, value);
  await click("Save limits");
  await see("Saved.");
  const plan = await get("/v1/plans/small");
  assert.deepEqual([plan.storage_bytes_max, plan.queues_max, plan.messages_max, plan.schedules_max], [1.5 * 2 ** 30, 2, 10_000, null]);
  const fields = await page.getByRole("textbox").evaluateAll((inputs) => inputs.map(({ name }) => name));
  assert.deepEqual([...fields, "name", "created_ms"].sort(), Object.keys(plan).sort());
  await shot("plan");

  await click("Accounts", "link");
  await fill("Name", "acme");
  await fill("Buckets", "acme, acme-previews");
  await click("Create account");
  await row("acme active small").waitFor();
  for (const queue of ["a", "b"]) await put(`/v1/queues/${queue}?account=acme`, {});
  const admin = highwater("key", "create", "--scopes", "admin");
  await page.reload();
  await fill("API key", admin);
  await click("Sign in");
  await row("100% Queues").waitFor();
  await shot("accounts");
  await click("acme", "link");
  await page.getByRole("group", { name: "Queues" }).getByText("2 of 2").waitFor();
  const rate = page.getByRole("group", { name: "Requests per second" });
  await rate.getByText("0 of 500").waitFor();
  await page.getByRole("group", { name: "Request burst" }).getByText("0 of 500").waitFor();
  await page.getByLabel("manage").check();
  await fill("Note", MARKUP);
  await click("Create key");
  const [key] = /hw_\S+/.exec(await page.getByRole("status").innerText());
  const works = async () => (await fetch(`${url}/v1/queues/a`, { headers: { Authorization: `Bearer ${key}` } })).ok;
  assert.ok((await confirm("Revoke", false)).includes(`${MARKUP}; account acme`));
  await shot("account");
  await confirm("Revoke account");
  await button("Reinstate account").waitFor();
  assert.equal(await works(), false);
  await click("Reinstate account");
  await button("Revoke account").waitFor();
  assert.equal(await works(), true);
  const load = setInterval(works, 200);
  await rate.getByText(/^[1-9] of 500/).waitFor().finally(() => clearInterval(load));

  await click("Sign out");
  await fill("API key", key);
  await click("Sign in");
  await click("Dead letters", "link");
  await see("have no dead letters");
  assert.deepEqual(await page.locator("nav a").allInnerTexts(), ["Databases", "Queues", "Dead letters", "Spools"]);
});

test("a limited key keeps its pages through an outage", async () => {
  await page.route("**/v1/accounts", (route) => route.abort());
  await page.evaluate(() => globalThis.dispatchEvent(new globalThis.Event("changed")));
  for (let attempt = 0; attempt < 2; attempt += 1) await page.waitForRequest("**/v1/accounts");
  assert.deepEqual(await page.locator("nav a").allInnerTexts(), ["Databases", "Queues", "Dead letters", "Spools"]);
  assert.equal(await page.locator(".banner").count(), 0);
  await page.unrouteAll();
});

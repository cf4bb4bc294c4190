// Drives the embedded console in headless Chromium, against three real nodes. The tests build on each other.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { MARKUP, binary, browser, click, dir, errors, fill, get, highwater, lab, page, post, put, runCommand, see, shot, start, stop, url } from "./harness.js";

before(async () => {
  await start(3);
  page.on("dialog", (dialog) => dialog.accept());
});

after(stop);

test("the root leads to the console, which explains a spool and creates it", async () => {
  await page.goto(url);
  await click("Spools", "link");
  for (const [name, replicas, sync, promise] of [
    ["events", "2", "0", "Losing the primary can lose"],
    ["ledger", "3", "2", "sends and settles wait"],
    ["orders", "3", "1", "sends and settles continue"],
  ]) {
    await fill("Name", name);
    await fill("numReplicas", replicas);
    await fill("numSync", sync);
    await see(promise);
    await click("Create spool");
    await page.getByRole("row", { name: new RegExp(`${name}.*primary`) }).waitFor();
  }
  await shot("spools");
  await fill("Name", "big");
  await fill("numReplicas", "5");
  await click("Create spool");
  await see("only 3 nodes");
});

test("messages are sent, shown as text, charted and redriven", async () => {
  await click("Queues", "link");
  await page.getByRole("combobox").selectOption("orders");
  await fill("Name", "jobs");
  await click("Create queue");
  await click("jobs", "link");
  await fill("Body", MARKUP);
  await fill("Attributes", `trace=${MARKUP}`);
  await click("Send");
  await page.getByRole("cell", { name: MARKUP, exact: true }).waitFor();
  await page.getByRole("cell", { name: `trace ${MARKUP}` }).waitFor();
  const { messages } = await (await post("/v1/queues/jobs/receive", {})).json();
  assert.equal((await post("/v1/queues/jobs/dead-letter", { lease: messages[0].lease, reason: MARKUP })).status, 204);
  await see("1 dead");
  await click("Redrive failed messages");
  await see("1 message redriven.");
  await see("1 ready");
  await click("Redrive failed messages");
  await see("There was no dead message");
  assert.equal(await page.locator("canvas").count(), 2);
});

test("a queue is paused, configured and scheduled, and one message is retried or deleted", async () => {
  const kill = async (body) => {
    await post("/v1/queues/jobs/messages", { body, priority: 9 });
    const { messages } = await (await post("/v1/queues/jobs/receive", {})).json();
    await post("/v1/queues/jobs/dead-letter", { lease: messages[0].lease, reason: "the mail server is down" });
    return page.getByRole("row", { name: new RegExp(`dead.*${body}`) });
  };
  const [first, second] = [await kill("receipt 17"), await kill("receipt 18")];
  await fill("Schedule name", "nightly");
  // Half an hour from now at the earliest, because a tick would change the counts below.
  const minute = (new Date().getUTCMinutes() + 30) % 60;
  await fill("Cron", `${minute} 2 * * *`);
  await fill("Scheduled body", MARKUP);
  await click("Save schedule");
  await page.getByRole("row", { name: new RegExp(`nightly ${minute} 2`) }).waitFor();
  await fill("Max attempts", "3");
  await fill("Max in flight per group", "2");
  await fill("Max deliveries per second", "99.5");
  await fill("First retry after (s)", "5");
  await click("Pause");
  await see("nothing is delivered");
  await click("Save settings");
  await see("Saved.");
  const queue = await get("/v1/queues/jobs");
  assert.deepEqual([queue.paused, queue.maxAttempts, queue.retryDelay], [true, 3, { min: 5, max: 5 }]);
  assert.deepEqual([queue.maxInFlight, queue.maxInFlightPerGroup, queue.maxDeliveriesPerSecond], [null, 2, 99.5]);
  await second.waitFor();
  await shot("queue");
  await click("Resume");
  await first.getByRole("button", { name: "Retry" }).click();
  await see("2 ready");
  assert.equal((await get("/v1/queues/jobs/stats")).dead, 1);
  await second.getByRole("button", { name: "Delete" }).click();
  await see("0 dead");
});

test("a redrive that leaves messages behind says so", async () => {
  await put("/v1/queues/failed", { spool: "orders" });
  await put("/v1/queues/gone", { spool: "orders", deadLetter: "failed" });
  await post("/v1/queues/gone/messages", { body: "orphan" });
  const { messages } = await (await post("/v1/queues/gone/receive", {})).json();
  await post("/v1/queues/gone/dead-letter", { lease: messages[0].lease });
  assert.equal((await fetch(`${url}/v1/queues/gone`, { method: "DELETE" })).status, 204);
  await click("Queues", "link");
  await click("failed", "link");
  await click("Redrive failed messages");
  await page.getByRole("alert").getByText("0 messages redriven, and 1 left").waitFor();
});

test("a database is shown and branched by keyboard, and its restore command works", async () => {
  const sql = (text) => execFileSync("sqlite3", ["shop.db", text], { cwd: dir, encoding: "utf8" });
  sql("CREATE TABLE orders AS SELECT 'tea' AS item");
  highwater("db", "bind", "shop.db", "apps/Jo's shop");
  execFileSync(binary, ["db", "push", "shop.db"], { cwd: dir });
  await click("Databases", "link");
  await page.getByLabel("Path starts with").focus();
  await page.getByRole("link", { name: "apps/Jo's shop" }).waitFor();
  for (const key of ["Tab", "Tab", "Tab", "Enter"]) await page.keyboard.press(key);
  await page.getByLabel("Path", { exact: true }).focus();
  await page.keyboard.type("previews/pr-12\n");
  await see("Created previews/pr-12 from commit 1.");
  await page.getByRole("link", { name: "previews/pr-12" }).waitFor();

  await page.getByLabel("Time (yours").fill("2999-01-01T12:00");
  assert.match(await runCommand("restore"), / --at 2999-01-01T11:00:00.000Z /);
  assert.equal(execFileSync("sqlite3", ["restored.db", "SELECT item FROM orders"], { cwd: dir, encoding: "utf8" }), "tea\n");
  await shot("database");
  await click("Databases", "link");
  await page.getByRole("row", { name: /previews\/pr-12 branch/ }).waitFor();
  await shot("databases");
});

test("a killed sidecar shows in the list, the overview and the banner, until it is dismissed", async () => {
  execFileSync("sqlite3", ["wiki.db", "CREATE TABLE page (text)"], { cwd: dir });
  const sidecar = spawn(binary, ["protect", "--url", url, "apps/wiki", "wiki.db"], { cwd: dir, stdio: "ignore" });
  const slowly = { timeout: 90_000 };
  try {
    await click("Databases", "link");
    await page.getByRole("row", { name: /apps\/wiki capturing on / }).waitFor(slowly);
  } finally {
    sidecar.kill("SIGKILL");
  }
  const banner = page.getByText("the database apps/wiki is not protected");
  await banner.waitFor(slowly);
  await page.getByRole("row", { name: /apps\/wiki not protected/ }).waitFor(slowly);
  await click("Overview", "link");
  await page.getByRole("heading", { name: "Last hour" }).waitFor();
  await page.getByRole("row", { name: /apps\/wiki not protected/ }).waitFor(slowly);
  highwater("db", "dismiss", "apps/wiki");
  await banner.waitFor({ state: "hidden", ...slowly });
  execFileSync(binary, ["protect", "--url", url, "apps/wiki", "wiki.db", "--", "sleep", "1"], { cwd: dir, stdio: "ignore" });
  await click("Databases", "link");
  await page.getByRole("row", { name: /apps\/wiki stopped on / }).waitFor(slowly);
  highwater("db", "delete", "apps/wiki", "--yes");
});

test("a stream is found and followed live, with its forks and failing subscriptions", async () => {
  const earlier = Array.from({ length: 2000 }, (_, order) => ({ order, note: 'a "quoted", [bracketed] note' }));
  await put("/v1/stream/shop/orders", earlier);
  highwater("stream", "fork", "shop/orders", "shop/replay");
  highwater("stream", "create", "shop/wakes", "--content-type", "application/json");
  highwater("subscription", "create", "billing", "--pattern", "shop/orders", "--wake-stream", "shop/wakes");
  highwater("stream", "close", "shop/wakes");
  await click("Streams", "link");
  await fill("Path contains", "orders");
  await click("Search");
  await page.getByRole("link", { name: "shop/orders" }).waitFor();
  assert.equal(await page.getByRole("link", { name: "shop/replay" }).count(), 0);
  await click("shop/orders", "link");
  await page.getByRole("cell", { name: JSON.stringify(earlier.at(-1)) }).waitFor();
  await fetch(`${url}/v1/stream/shop/orders`, { method: "POST", headers: { "Content-Type": "application/json" }, body: `[[12345678901234567890123], ${JSON.stringify(MARKUP)}]` });
  await see("[12345678901234567890123]");
  await page.getByRole("link", { name: "shop/replay" }).waitFor();
  await shot("stream");
  await click("Streams", "link");
  await page.getByRole("row", { name: /billing.*failed.*closed/ }).waitFor();
  await page.getByRole("alert").getByText("the subscription billing is").waitFor();
  await see("At risk");
  await shot("streams");
  highwater("subscription", "delete", "billing");
});

test("streams and PDS accounts are listed, and names stay text", async () => {
  assert.equal((await fetch(`${url}/v1/stream/app/${encodeURIComponent(MARKUP)}`, { method: "PUT" })).status, 201);
  const { handle } = JSON.parse(highwater("pds", "account", "create", "--json"));
  await click(`app/${MARKUP}`, "link");
  await see(`Stream app/${MARKUP}`);
  await shot("stream-name");
  await click("PDS", "link");
  await see(handle);
  await shot("pds");
});

test("a page of another origin cannot act on the open server or frame the console", async (context) => {
  const server = createServer((_, response) => response.setHeader("Content-Type", "text/html").end(`<iframe src="${url}/console"></iframe>`));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const other = await browser.newPage();
  context.after(() => other.close().then(() => server.close()));
  await other.goto(`http://127.0.0.1:${server.address().port}`);
  await other.evaluate((url) => fetch(`${url}/v1/queues/jobs/purge`, { method: "POST", mode: "no-cors", body: "{}" }).catch(() => null), url);
  assert.equal((await (await fetch(`${url}/v1/queues/jobs/stats`)).json()).ready, 2);
  assert.notEqual(await other.frames()[1].title(), "Highwater");
});

test("the overview opens with its history, says what a lost node would cost, and shows one that is lost", async () => {
  await page.goto(`${url}/console#overview`);
  await see("3 ready messages");
  const { samples } = await get("/v1/admin/history");
  assert.ok(samples.at(-1).requests > 0, JSON.stringify(samples));
  await page.reload();
  assert.ok(Number(await page.locator(".chart").first().getAttribute("data-samples")) >= samples.length);
  await page.getByRole("alert").filter({ hasText: /^Notice/ }).getByText("the queue failed holds 1 dead letter").waitFor();
  assert.equal(await page.getByRole("alert").getByRole("listitem").count(), 1);
  await see("Spool ledger: nothing lost, but writes would wait");
  await see("Spool events: the latest writes can be lost");
  await page.getByRole("cell", { name: "leader", exact: true }).waitFor();
  assert.equal(await page.getByRole("cell", { name: "replica", exact: true }).count(), 2);
  assert.equal(await page.getByText("PDS:").count(), 0);
  await shot("overview");
  lab("kill", "3");
  await see("node 3: unreachable");
  await see("Streams: no majority would be left");
  await see("PDS: no majority would be left");
  await page.getByRole("alert").getByText("node 3 is down").waitFor();
  await page.getByRole("alert").filter({ hasText: "Outage" }).getByText("writes to spool ledger wait").waitFor();
  await see(/\d related problems/);
  assert.doesNotMatch(await page.locator(".banner").innerText(), /missing, stale or moving/);
  await shot("node-down");
});

test("with two of three nodes down, every page shows the outage until they return", async () => {
  lab("kill", "2");
  const outage = page.getByRole("alert").filter({ hasText: "Outage" });
  await outage.getByText("node 2 is down").waitFor();
  await outage.getByText("this node cannot reach a majority").waitFor();
  await see("node 2: unreachable");
  assert.equal(await outage.getByRole("listitem").count(), 3, await outage.innerText());
  assert.equal(await page.getByText("node 1: unreachable").count(), 0);
  await shot("outage");
  assert.throws(() => highwater("stream", "copy", "shop/orders", "shop/copy"), /503 NO_LEADER/);
  for (const name of ["Databases", "Queues", "Spools", "Streams", "PDS", "Backup", "Keys"]) {
    await click(name, "link");
    await outage.waitFor();
    await page.getByText("Loading…").first().waitFor({ state: "detached" });
    await shot(`outage-${name.toLowerCase()}`);
  }
  lab("start", "2");
  lab("start", "3");
  await page.locator(".banner").waitFor({ state: "detached" });
});

test("keys are created, used to sign in, and revoked", async () => {
  const create = async (scope) => {
    await page.getByLabel(scope, { exact: true }).check();
    await click("Create key");
    await page.getByRole("cell", { name: scope, exact: true }).waitFor();
    await page.getByLabel(scope, { exact: true }).uncheck();
    return /hw_\S+/.exec(await page.getByRole("status").innerText())[0];
  };
  await page.reload();
  // A poll is refused before the first key reaches the page.
  await page.route("**/v1/keys", async (route) => {
    if (route.request().method() !== "POST") return route.fallback();
    const refused = page.waitForResponse((response) => response.status() === 401);
    const response = await route.fetch();
    await refused;
    await route.fulfill({ response });
  });
  const admin = await create("admin");
  await page.unrouteAll();
  const sender = await create("send");
  const row = page.getByRole("row", { name: /send/ });
  await row.getByRole("button", { name: "SQS credential" }).click();
  await row.getByRole("button", { name: "Replace SQS credential" }).waitFor();
  assert.match(await row.getByRole("status").innerText(), /AWS_ACCESS_KEY_ID=HW\w+ AWS_SECRET_ACCESS_KEY=\w+/);
  await row.getByRole("button", { name: "Revoke" }).click();
  await see("revoked");
  await shot("keys");
  await click("Sign out");
  await fill("API key", sender);
  await click("Sign in");
  await page.getByRole("alert").waitFor();
  await fill("API key", ` ${admin} `);
  await click("Sign in");
  await see("API keys");
  assert.deepEqual(errors, []);
});

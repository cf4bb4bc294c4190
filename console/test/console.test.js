// Drives the embedded console in headless Chromium, against three real nodes. The tests build on each other.
// HIGHWATER_BIN names the server, CHROMIUM the browser, and SCREENSHOTS a folder for pictures of the pages.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { env } from "node:process";
import { createInterface } from "node:readline";
import { after, before, test } from "node:test";
import { chromium } from "playwright-core";

const binary = env.HIGHWATER_BIN ?? "../target/debug/highwater";
const dir = mkdtempSync(`${tmpdir()}/highwater-console-`);
const lab = (...args) => execFileSync(binary, ["lab", ...args, "--dir", dir], { encoding: "utf8" });
const MARKUP = '<img src=x onerror="document.title=1">';
const errors = [];
let cluster, browser, page, url;

const post = (path, body) => fetch(url + path, { method: "POST", body: JSON.stringify(body) });
const see = (text) => page.getByText(text).first().waitFor();
const click = (name, role = "button") => page.getByRole(role, { name, exact: true }).click();
const fill = (label, value) => page.getByLabel(label, { exact: true }).fill(value);
const shot = (name) => env.SCREENSHOTS && page.screenshot({ path: `${env.SCREENSHOTS}/${name}.png`, fullPage: true });

before(async () => {
  cluster = spawn(binary, ["lab", "up", "--nodes", "3", "--port", "0", "--dir", dir], { stdio: ["ignore", "pipe", "ignore"] });
  await new Promise((resolve, reject) => {
    createInterface(cluster.stdout).on("line", (line) => line.startsWith("lab is ready") && resolve());
    cluster.on("exit", () => reject(new Error("the lab did not start")));
  });
  url = JSON.parse(lab("status", "--json")).nodes[0].url;
  const executablePath = env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  browser = await chromium.launch({ executablePath, args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"] });
  page = await browser.newPage({ viewport: { width: 1200, height: 600 } });
  page.on("pageerror", (error) => errors.push(error)).on("dialog", (dialog) => dialog.accept());
});

after(async () => {
  await browser?.close();
  if (cluster.kill()) await once(cluster, "exit");
  rmSync(dir, { recursive: true });
});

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
  await click("Send");
  await page.getByRole("cell", { name: MARKUP }).waitFor();
  const { messages } = await (await post("/v1/queues/jobs/receive", {})).json();
  assert.equal((await post("/v1/queues/jobs/dead-letter", { lease: messages[0].lease, reason: MARKUP })).status, 204);
  await see("1 dead");
  await click("Redrive failed messages");
  await see("1 ready");
  assert.deepEqual([await page.locator("img").count(), await page.locator("canvas").count()], [0, 2]);
  await shot("queue");
});

test("streams and PDS accounts are listed, and names stay text", async () => {
  assert.equal((await fetch(`${url}/v1/stream/app/${encodeURIComponent(MARKUP)}`, { method: "PUT" })).status, 201);
  const { handle } = JSON.parse(execFileSync(binary, ["pds", "account", "create", "--url", url, "--json"], { encoding: "utf8" }));
  await click("Streams", "link");
  await see(`app/${MARKUP}`);
  await click("PDS", "link");
  await see(handle);
});

test("a page of another origin cannot act on the open server or frame the console", async (context) => {
  const server = createServer((_, response) => response.setHeader("Content-Type", "text/html").end(`<iframe src="${url}/console"></iframe>`));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const other = await browser.newPage();
  context.after(() => other.close().then(() => server.close()));
  await other.goto(`http://127.0.0.1:${server.address().port}`);
  await other.evaluate((url) => fetch(`${url}/v1/queues/jobs/purge`, { method: "POST", mode: "no-cors", body: "{}" }).catch(() => null), url);
  assert.equal((await (await fetch(`${url}/v1/queues/jobs/stats`)).json()).ready, 1);
  assert.notEqual(await other.frames()[1].title(), "Highwater");
});

test("the cluster page says what a lost node would cost, and shows one that is lost", async () => {
  await click("Cluster", "link");
  await see("Spool ledger: nothing lost, but writes would wait");
  await see("Spool events: the latest writes can be lost");
  await shot("cluster");
  lab("kill", "3");
  await see("node 3: unreachable");
  await see("Streams: no majority would be left");
  await shot("node-down");
});

test("keys are created, used to sign in, and revoked", async () => {
  const create = async (scope) => {
    await page.getByLabel(scope, { exact: true }).check();
    await click("Create key");
    await page.getByRole("cell", { name: scope, exact: true }).waitFor();
    await page.getByLabel(scope, { exact: true }).uncheck();
    return /hw_\S+/.exec(await page.getByRole("status").innerText())[0];
  };
  await click("Keys", "link");
  const [admin, sender] = [await create("admin"), await create("send")];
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

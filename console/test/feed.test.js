// Streams in Chromium: the manual's live feed on three nodes, and the published client behind the manual's nginx cache.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { dirname } from "node:path";
import { env, execPath } from "node:process";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { binary, dir, errors, highwater, lab, page, start, stop, url } from "./harness.js";

const read = (path) => readFileSync(path, "utf8");
const block = (name, language) => new RegExp("```" + language + "\n(.*?)```", "s").exec(read(`../docs/reference/${name}.md`))[1];
const status = () => JSON.parse(lab("status", "--json"));
const token = (path) => highwater("stream", "token", path).trim();
const children = [];
let proxy, site;

async function until(holds) {
  const deadline = Date.now() + 30_000;
  while (!(await holds())) {
    assert.ok(Date.now() < deadline, `timed out: ${holds}`);
    await setTimeout(50);
  }
}

async function freePort() {
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

async function write(method, path, body, headers) {
  const all = { "content-type": "application/json", authorization: `Bearer ${env.HIGHWATER_TOKEN}`, ...headers };
  await until(async () => (await fetch(`${proxy}/v1/stream/${path}`, { method, headers: all, body: JSON.stringify(body) })).ok);
}

async function startNginx() {
  const port = await freePort();
  const config = block("streams", "nginx")
    .replace(/upstream highwater \{.*?\}/s, `upstream highwater { ${status().nodes.map((node) => `server ${node.url.slice(7)};`).join(" ")} }`)
    .replace("listen 8000", `listen 127.0.0.1:${port}`)
    .replaceAll(/\/var\/(cache|log)\/nginx/g, dir);
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${kind};`).join(" ");
  writeFileSync(`${dir}/nginx.conf`, `daemon off; master_process off; pid pid; events {} http { access_log off; ${paths} ${config} }`);
  children.push(spawn("/usr/sbin/nginx", ["-e", "stderr", "-p", dir, "-c", "nginx.conf"], { stdio: ["ignore", "ignore", "inherit"] }));
  return `http://127.0.0.1:${port}`;
}

before(async () => {
  await start(3, ["--log-requests"]);
  await until(() => JSON.parse(highwater("cluster", "status", "--json")).protocol >= 8);
  const setup = block("streams", "sh").replace(/^highwater serve.*$/m, "").replace("http://127.0.0.1:4437", url);
  const shell = { cwd: dir, encoding: "utf8", stdio: "pipe", env: { PATH: `${dirname(binary)}:${env.PATH}`, HIGHWATER_URL: url } };
  env.HIGHWATER_TOKEN = execFileSync("sh", ["-ec", `${setup} echo $HIGHWATER_TOKEN`], shell).trim().split("\n").at(-1);
  proxy = await startNginx();
  const port = await freePort();
  site = `http://127.0.0.1:${port}`;
  writeFileSync(`${dir}/index.html`, block("streams", "html"));
  writeFileSync(`${dir}/backend.mjs`, block("streams", "js").replace("8080", port).replace("expires_in_s: 600", "expires_in_s: 2"));
  children.push(spawn(execPath, ["backend.mjs"], { cwd: dir, stdio: ["ignore", "ignore", "inherit"], env: { HIGHWATER_URL: proxy } }));
  await until(() => fetch(`${site}/feed-url`).then((response) => response.ok, () => false));
  await page.goto(site);
});

after(async () => {
  for (const child of children) child.kill("SIGKILL");
  await stop();
});

test("neither the browser's cache nor nginx hides an append or a new stream", async () => {
  const source = read("node_modules/@durable-streams/client/dist/index.js");
  const client = await page.evaluateHandle((text) => import(`data:text/javascript,${encodeURIComponent(text)}`), source);
  const bearer = token("chat/room");
  const readers = [
    { url: `${url}/v1/stream/chat/room`, headers: { authorization: `Bearer ${bearer}` } },
    { url: `${proxy}/v1/stream/chat/room`, params: { access_token: bearer } },
  ];
  const expect = async (messages) => {
    for (const options of readers) assert.deepEqual(await client.evaluate(async ({ stream }, given) => (await stream(given)).json(), options), messages);
  };
  await write("PUT", "chat/room", [1]);
  await expect([1]);
  await write("POST", "chat/room", [2]);
  await expect([1, 2]);
  await write("DELETE", "chat/room");
  await write("PUT", "chat/room", [7, 8, 9]);
  await expect([7, 8, 9]);
});

test("nginx collapses long polls, and never serves one from an earlier stream", async () => {
  const stream = `${proxy}/v1/stream/chat/polled?access_token=${token("chat/polled")}`;
  for (const message of [2, 3]) {
    await write("PUT", "chat/polled", [1]);
    const { headers } = await fetch(stream);
    const next = `${stream}&live=long-poll&timeout_ms=20000&offset=${headers.get("stream-next-offset")}&cursor=${headers.get("stream-cursor")}`;
    const polls = Array.from({ length: 20 }, () => fetch(next));
    await setTimeout(200);
    await write("POST", "chat/polled", [message]);
    const responses = await Promise.all(polls);
    for (const response of responses) assert.deepEqual(await response.json(), [message]);
    assert.equal(responses.filter((response) => response.headers.get("x-cache") === "HIT").length, 19);
    await write("DELETE", "chat/polled");
  }
});

test("the feed shows each message once, through a leader's death and a token's expiry", async () => {
  const sent = [];
  const send = async () => {
    await write("POST", "news/feed", { text: `message ${sent.length}` }, { "producer-id": "test", "producer-epoch": 0, "producer-seq": sent.length });
    sent.push(`message ${sent.length}`);
  };
  const before = status().groups;
  while (sent.length < 20) await send();
  let group;
  await until(() => (group = status().groups.find(({ commit }, index) => commit - before[index].commit >= 15)));

  // This reader has no code to recover with, so the browser alone must resume it.
  const survivor = status().nodes.find(({ id }) => id !== group.leader).url;
  await page.evaluate((feed) => {
    globalThis.plain = [];
    new globalThis.EventSource(feed).addEventListener("data", ({ data }) => globalThis.plain.push(...JSON.parse(data).map(({ text }) => text)));
  }, `${survivor}/v1/stream/news/feed?offset=-1&live=sse&access_token=${token("news/feed")}`);
  await page.waitForFunction("plain.length === 20");

  let hasExpired = false;
  lab("kill", String(group.leader));
  await send();
  page.on("response", (response) => (hasExpired ||= response.status() === 401));
  await until(() => send().then(() => hasExpired));
  await send();
  await page.getByText(sent.at(-1)).waitFor();
  assert.deepEqual(await page.locator("li").allInnerTexts(), sent);
  await page.waitForFunction((last) => globalThis.plain.includes(last), sent.at(-1));
  assert.deepEqual(await page.evaluate("plain"), sent);

  await write("DELETE", "news/feed");
  await write("PUT", "news/feed", { text: "a new stream" });
  await page.getByText("a new stream").waitFor();
  assert.equal(await page.locator("li").count(), 1);
  assert.deepEqual(errors, []);
});

test("no token reaches a log", () => {
  const logs = readdirSync(dir, { recursive: true }).filter((name) => name.endsWith(".log")).map((name) => read(`${dir}/${name}`));
  assert.equal(logs.filter((log) => log.includes("/v1/stream/news/feed")).length, 4);
  for (const log of logs) assert.doesNotMatch(log, /eyJ[\w-]+\.eyJ/);
});

// A wrong setting fails without retries, and its error names it.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { after, test } from "node:test";
import tls from "node:tls";
import { Queue, open } from "highwater-db";

const { HIGHWATER_URL: server, TEST_TOKEN: token } = process.env;
const folder = mkdtempSync(`${tmpdir()}/highwater-setup-`);
after(() => rmSync(folder, { recursive: true }));

const TLS_ALERT = "\x15\x03\x03\x00\x02\x02\x32";
const WEB_PAGE = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 6\r\n\r\n<html>";

async function serve(response, certificate) {
  const respond = (socket) => socket.on("error", () => {}).once("data", () => socket.end(response));
  const listener = certificate ? tls.createServer(certificate, respond) : net.createServer(respond);
  await once(listener.listen(0, "127.0.0.1").unref(), "listening");
  return `${certificate ? "https" : "http"}://127.0.0.1:${listener.address().port}`;
}

test("a queue names the wrong setting", async () => {
  const [absent, key, pem] = ["absent", "tls.key", "tls.pem"].map((name) => `${folder}/${name}`);
  execFileSync("openssl", ["req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=test", "-keyout", key, "-out", pem], { stdio: "pipe" });
  const secure = await serve(WEB_PAGE, { key: readFileSync(key), cert: readFileSync(pem) });
  const narrow = execFileSync("highwater", ["key", "create", "--scopes", "metrics", "--key", token], { encoding: "utf8" });
  for (const [url, environment, expected] of [
    [server, { HIGHWATER_TOKEN_FILE: absent }, /absent.*HIGHWATER_TOKEN_FILE/],
    [server, { HIGHWATER_TOKEN_FILE: folder }, /EISDIR.*HIGHWATER_TOKEN_FILE/],
    [server, { HIGHWATER_TOKEN: "two\nlines" }, /characters.*HIGHWATER_TOKEN/],
    [server, {}, /valid API key.*HIGHWATER_TOKEN/],
    [server, { HIGHWATER_TOKEN: narrow }, /scope send.*HIGHWATER_TOKEN/],
    [secure, { HIGHWATER_CA_FILE: absent }, /absent.*HIGHWATER_CA_FILE/],
    [secure, { HIGHWATER_CA_FILE: key }, /no PEM certificate.*HIGHWATER_CA_FILE/],
    [secure, { HIGHWATER_CA_FILE: pem }, /name that the certificate lists/],
    [secure, {}, /set HIGHWATER_CA_FILE/],
    [server.replace("http:", "https:"), {}, /an http:\/\/ URL.*HIGHWATER_URL/],
    [await serve(TLS_ALERT), {}, /an https:\/\/ URL.*HIGHWATER_URL/],
    [await serve(WEB_PAGE), {}, /port.*HIGHWATER_URL/],
    [`${server}/api`, { HIGHWATER_TOKEN: narrow }, /path.*HIGHWATER_URL/],
  ]) {
    Object.assign(process.env, environment);
    const error = await new Queue("jobs", { url }).send("job").catch((error) => error);
    for (const name of Object.keys(environment)) delete process.env[name];
    assert.match(error.message, expected);
    assert.ok(!error.transient, error.message);
  }
  assert.throws(() => new Queue("jobs", { url: ":99999" }), /HIGHWATER_URL/);
});

test("one wrong node is skipped", async () => {
  await assert.rejects(new Queue("missing", { url: await serve(WEB_PAGE), token, nodes: [server] }).send("job"), { code: "queue_not_found" });
});

test("a database's error has the setting as its code", () => {
  const [url, path] = [`${server}/v1/stream/tests/setup`, `${folder}/app.db`];
  assert.throws(() => open(url, { path, tokenFile: `${folder}/absent` }), { code: "token_file" });
  assert.throws(() => open(url, { path, caFile: `${folder}/absent` }), { code: "ca_file" });
  assert.throws(() => open(url.replace("http:", "https:"), { path, token }), { code: "url" });
});

test("a bound database commits before its token file exists", async () => {
  const [url, path, tokenFile] = [`${server}/v1/stream/tests/late`, `${folder}/late.db`, `${folder}/late.key`];
  execFileSync("highwater", ["db", "bind", path, url], { env: { ...process.env, HIGHWATER_TOKEN: token } });
  const db = open(url, { path, tokenFile });
  db.exec("CREATE TABLE t (n)");
  writeFileSync(tokenFile, token);
  await db.synced();
  db.close();
});

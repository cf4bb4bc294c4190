// Protected directories in the console, compared with the command line. The tests build on each other.
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { execFileSync, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { dirname } from "node:path";
import { after, before, test } from "node:test";
import { MARKUP, binary, click, confirm, dir, errors, fill, get, highwater, page, post, put, runCommand, see, shot, start, stop, url } from "./harness.js";

const DATABASE = "application/vnd.ursula.sqlite-vfs.v2";
const SLOWLY = { timeout: 90_000 };
const SITE = ["blog.db", "tenants/snapshot/a b.db", "media/photo.jpg", `media/${MARKUP}`];

before(() => start(1, ["--groups", "2", "--pds-enabled", "false"]));
after(stop);

const folder = (path) => `${dir}/${path.replaceAll("/", "-")}/`;
const protect = (path, ...flags) => execFileSync(binary, ["protect", "--url", url, ...flags, path, folder(path), "--", "true"], { stdio: "pipe" });
const row = (name) => page.getByRole("row", { name });
const listedPaths = () => page.locator("tbody a").allInnerTexts();
const readLine = async (path) => (await (await fetch(`${url}/v1/stream/${path}/.protect/writer`)).text()).trim().split("\n").at(-1);
const writeLine = (path, line) => fetch(`${url}/v1/stream/${path}/.protect/writer`, { method: "POST", body: `${line}\n`, headers: { "Content-Type": "application/vnd.highwater.writer.v1" } });
const streamsBelow = async (prefix) => (await get(`/v1/admin/streams?limit=1000&contains=${prefix}`)).streams.map(({ path }) => path.slice(prefix.length)).sort();

function create(path, names, ...flags) {
  mkdirSync(folder(path), { recursive: true });
  for (const file of names.map((name) => folder(path) + name)) {
    mkdirSync(dirname(file), { recursive: true });
    if (file.endsWith(".db")) execFileSync("sqlite3", [file, "CREATE TABLE t (x)"]);
    else writeFileSync(file, file.endsWith(".jpg") ? randomBytes(2048) : "a".repeat(8192));
  }
  protect(path, ...flags);
}

/** A run that ends before its first report leaves no writer on the server. */
async function runUntilReported(path, ...flags) {
  const sidecar = spawn(binary, ["protect", "--url", url, ...flags, path, folder(path)], { stdio: "ignore" });
  try {
    await open(path);
    await page.locator("dd").getByText(/^capturing on /).waitFor(SLOWLY);
  } finally {
    sidecar.kill();
    await once(sidecar, "exit");
  }
}

async function open(path = "") {
  await page.goto(`${url}/console#databases/${path}`);
  await page.reload();
}

async function search(prefix) {
  await open();
  await fill("Path starts with", prefix);
  await click("Search");
}

async function remove(button, path) {
  const question = await confirm(button, path);
  await page.getByLabel("Path starts with").waitFor();
  return question;
}

test("each kind of directory is one row", async () => {
  create("apps/blog/inner", ["inner.db"]);
  create("apps/blog", SITE, "--files");
  create("apps/blog2", ["a.db", "b.db", "ignored.txt"]);
  create("apps/empty", []);
  create("apps/uploads", ["a.jpg"], "--files");
  await runUntilReported("apps/blog", "--files");
  await runUntilReported("apps/blog2");
  await open();
  await row(/apps\/blog directory stopped on .* 2 databases and 2 files/).waitFor();
  await row(/apps\/blog2 directory stopped on .* 2 databases, without other files/).waitFor();
  await row(/apps\/empty directory nothing stored/).waitFor();
  await row(/apps\/uploads directory stored; writer unknown 1 file/).waitFor();
  assert.deepEqual(await listedPaths(), ["apps/blog", "apps/blog/inner", "apps/blog2", "apps/empty", "apps/uploads"]);
  assert.equal(await page.locator("main .bad").count(), 0);
  await shot("directories");
  await click("Overview", "link");
  await see("Last hour");
  await row(/apps\/blog directory stopped/).waitFor();
  await search("apps/blog/ten");
  await row(/a b.db .*in the directory apps\/blog/).waitFor();
});

test("a directory's page has its databases and files, and its commands work", async () => {
  await open("apps/blog");
  await row(/media\/photo.jpg 2.0 KiB/).waitFor();
  await see("2 files, 10.0 KiB");
  assert.equal(JSON.parse(highwater("db", "status", "apps/blog", "--json")).files.bytes, 10_240);
  assert.deepEqual(await listedPaths(), ["blog.db", "tenants/snapshot/a b.db"]);
  assert.equal(await page.getByRole("button", { name: "Delete database" }).count(), 0);
  await shot("directory");
  await runCommand("restore");
  assert.deepEqual(readFileSync(`${dir}/restored/media/photo.jpg`), readFileSync(`${folder("apps/blog")}media/photo.jpg`));
  await runCommand("verify");
  await click("Streams", "link");
  await click("apps/blog/.protect/writer", "link");
  await see("This stream belongs to apps/blog");
  await shot("directory-stream");
});

test("the verdict follows the writer, its files and the record", async () => {
  const sidecar = spawn(binary, ["protect", "--url", url, "--files", "apps/blog", folder("apps/blog")], { stdio: "ignore" });
  const verdict = (text) => page.getByRole("region", { name: "Directory apps/blog" }).getByText(text).waitFor(SLOWLY);
  try {
    await open("apps/blog");
    await verdict(/^capturing on /);
    assert.equal(await page.getByText(/^protected/).count(), 0);
    writeFileSync(`${folder("apps/blog")}nöte.txt`, "short");
    rmSync(`${folder("apps/blog")}media/photo.jpg`);
    await row(/nöte.txt 5 B/).waitFor(SLOWLY);
    await row(/photo.jpg/).waitFor({ state: "detached", ...SLOWLY });
    await shot("directory-running");
  } finally {
    sidecar.kill("SIGKILL");
    await once(sidecar, "exit");
  }
  await verdict(/^not protected$/);
  await page.locator(".banner").getByText("1 more database").waitFor(SLOWLY);
  await shot("directory-killed");
  highwater("db", "dismiss", "apps/blog");

  const record = JSON.parse(await readLine("apps/blog2"));
  for (const [change, reason] of [
    [{ members: [...record.members, ""] }, "All of its other files are lost"],
    [{ lost: ["old.db"] }, "The database old.db is lost"],
    [{ rollback: { finished: false } }, "A rollback has not finished"],
    [{ moving_from: "file:///old" }, "The move from file:///old has not finished"],
    [{ damage: { databases: ["a.db"] } }, "Stored data is corrupt"],
    [{ transfers: [...record.members.filter(Boolean), "big.db"] }, "The first upload of big.db has not ended"],
  ]) {
    await writeLine("apps/blog2", JSON.stringify({ ...record, ...change }));
    await open("apps/blog2");
    await see(reason);
    await see(/^not protected$/);
  }
  await writeLine("apps/blog2", JSON.stringify(record));
});

test("a catalog that cannot be read is not taken for an empty one", async () => {
  const later = Buffer.concat([Buffer.from("HWFILES\0"), Buffer.from([99, 0]), Buffer.alloc(64)]);
  await fetch(`${url}/v1/stream/later/site`, { method: "PUT", body: later, headers: { "Content-Type": DATABASE } });
  await open("later/site");
  await see("format version 99");
  assert.match(await remove("Delete directory", "later/site"), /all of its other files/);
});

test("every golden catalog is read, and a pending file ends protection", async () => {
  const golden = "../crates/protect/golden/";
  const body = Buffer.concat(readdirSync(golden).filter((name) => name.startsWith("catalog-")).sort().map((name) => readFileSync(golden + name)));
  await fetch(`${url}/v1/stream/golden/site`, { method: "PUT", body, headers: { "Content-Type": DATABASE } });
  const { files } = JSON.parse(highwater("db", "status", "golden/site", "--json"));
  assert.deepEqual([files.bytes, files.pending, files.incomplete], [303, ["p"], {}]);
  await open("golden/site");
  await see("3 files, 303 B");
  assert.deepEqual(await page.locator("dd .bad").allInnerTexts(), ["not protected", "The latest contents of these files are not stored: p"]);
});

test("a file whose upload was lost ends protection", async () => {
  create("lossy/site", ["a.db"], "--files");
  const proxy = createServer((incoming, response) => {
    if (incoming.method === "PUT" && incoming.url.includes("/site/snapshot/chunks")) return;
    const forward = (reply) => reply.pipe(response.writeHead(reply.statusCode, reply.headers));
    incoming.pipe(request(url + incoming.url, { method: incoming.method, headers: incoming.headers }, forward).on("error", () => response.destroy()));
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  const sidecar = spawn(binary, ["protect", "--url", `http://127.0.0.1:${proxy.address().port}`, "--files", "--files-wait", "1KiB", "lossy/site", `${dir}/doomed/`], { stdio: "ignore" });
  try {
    await open("lossy/site");
    await page.locator("dd").getByText(/^capturing on /).waitFor(SLOWLY);
    writeFileSync(`${dir}/doomed/film.mp4`, randomBytes(1 << 20));
    await see("are not stored: film.mp4");
  } finally {
    sidecar.kill("SIGKILL");
    proxy.close().closeAllConnections();
  }
  rmSync(folder("lossy/site"), { recursive: true });
  create("lossy/site", [], "--files");
  assert.deepEqual(Object.keys(JSON.parse(highwater("db", "status", "lossy/site", "--json")).files.incomplete), ["film.mp4"]);
  await see("missing, outdated or torn: film.mp4");
  await shot("directory-loss");
});

test("files are read from the catalog's image once its start is dropped", async () => {
  create("short/site", ["a.jpg", "b.txt"], "--files", "--retention", "1s");
  const sidecar = spawn(binary, ["protect", "--url", url, "--files", "short/site", folder("short/site")], { stdio: "ignore" });
  const retained = async () => Number((await fetch(`${url}/v1/stream/short/site`, { method: "HEAD" })).headers.get("Stream-Retained-Offset"));
  try {
    for (let round = 0; !(await retained()); round++) {
      assert.ok(round < 90, "the catalog's start was never dropped");
      writeFileSync(`${folder("short/site")}a.jpg`, randomBytes(2048));
      await page.waitForTimeout(1000);
    }
  } finally {
    sidecar.kill();
    await once(sidecar, "exit");
  }
  await open("short/site");
  await see("2 files, 10.0 KiB");
});

test("a deletion says what is lost, and leaves what `db delete` leaves", async () => {
  for (const root of ["web", "cli"]) {
    create(`${root}/site/inner`, ["inner.db", "a.jpg"], "--files");
    create(`${root}/site`, [...SITE, "part/p.db", "old.db"], "--files");
    create(`${root}/site/part`, []);
    create(`${root}/site2`, ["a.db"]);
    await put(`/v1/stream/${root}/site/events`, []);
  }
  // A JavaScript number would round this ID.
  const rollback = '"rollback":{"id":18446744073709551557,"at_ms":1,"undo_ms":null,"commits":{},"finished":true,"restarted":true}';
  for (const path of ["web/site", "cli/site"]) await writeLine(path, (await readLine(path)).replace(/"directory":/, `${rollback},$&`));
  const compare = async (path, ...flags) => {
    highwater("db", "delete", `cli/${path}`, "--yes", ...flags);
    assert.deepEqual(await streamsBelow("web/"), await streamsBelow("cli/"));
  };
  await open("web/site/old.db");
  await page.getByRole("link", { name: "web/site", exact: true }).waitFor();
  await shot("directory-member");
  assert.match(await remove("Delete database", "web/site/old.db"), /A restore of the directory web\/site will lack it/);
  await compare("site/old.db");
  await open("web/site/part");
  assert.match(await remove("Delete directory", "web/site/part"), /A restore of the directory web\/site will lack/);
  await compare("site/part", "--recursive");
  assert.equal((await readLine("web/site")).replace("/web-site", "/cli-site"), await readLine("cli/site"));
  assert.ok((await readLine("web/site")).includes(rollback));

  await open("web/site");
  await see("2 files, ");
  const question = await remove("Delete directory", "web/site");
  for (const part of ["2 databases: blog.db, tenants/snapshot/a b.db", "2 files (10.0 KiB)", "These directories stay: web/site/inner"]) assert.ok(question.includes(part), question);
  await compare("site", "--recursive");
  assert.ok((await streamsBelow("web/")).includes("site/inner/inner.db"));
});

test("a deletion spares what it has not named, and can be repeated after a failure", async () => {
  await open("web/site2");
  page.once("dialog", async (dialog) => {
    await put("/v1/stream/web/site2/new.db", undefined, DATABASE);
    await dialog.accept("web/site2");
  });
  await click("Delete directory");
  await see("Nothing was deleted");
  await row(/new.db/).waitFor();
  await page.route("**/site2/.protect", (route) => (route.request().method() === "DELETE" ? route.abort() : route.fallback()));
  await confirm("Delete directory", "web/site2");
  await see("Delete it again");
  await page.unrouteAll();
  await remove("Delete directory", "web/site2");
  assert.deepEqual(await streamsBelow("web/site2"), []);
});

test("a directory that spans pages is one row, with no verdict until all are read", async () => {
  create("many/site", ["a.db"]);
  await runUntilReported("many/site");
  const body = await (await fetch(`${url}/v1/stream/many/site/a.db`)).arrayBuffer();
  const copy = { method: "PUT", body, headers: { "Content-Type": DATABASE } };
  for (let batch = 0; batch < 26; batch++) {
    await Promise.all(Array.from({ length: 20 }, (_, index) => fetch(`${url}/v1/stream/many/site/${batch}-${index}.db`, copy)));
  }
  await search("many");
  await row(/many\/site directory partly listed/).waitFor();
  await click("Read further");
  await row(/many\/site directory stopped on .* 521 databases/).waitFor();
  assert.deepEqual(await listedPaths(), ["many/site"]);
});

test("a key that is limited to a prefix sees and deletes only its directory", async () => {
  const admin = (await (await post("/v1/keys", { scopes: ["admin"] })).json()).key;
  const signIn = async (scopes, prefix) => {
    const created = await fetch(`${url}/v1/keys`, { method: "POST", body: JSON.stringify({ scopes, prefixes: [prefix] }), headers: { Authorization: `Bearer ${admin}` } });
    await page.evaluate(`sessionStorage.setItem("key", "${(await created.json()).key}")`);
    await open();
  };
  await signIn(["read"], "apps/uploads");
  await row(/apps\/uploads directory .* 1 file/).waitFor();
  assert.deepEqual(await listedPaths(), ["apps/uploads"]);
  await click("apps/uploads", "link");
  await confirm("Delete directory", "apps/uploads");
  await page.getByRole("region", { name: "Delete" }).getByRole("alert").waitFor();
  await shot("directory-read-only");

  await signIn(["read", "delete"], "apps/blog2");
  await open("apps/blog2/a.db");
  await confirm("Delete database", "apps/blog2/a.db");
  const warning = await page.waitForEvent("dialog");
  assert.match(warning.message(), /apps\/blog2 may report this as a loss/);
  await warning.accept();
  await page.getByLabel("Path starts with").waitFor();
  await click("apps/blog2", "link");
  await remove("Delete directory", "apps/blog2");
  await see("No databases here.");
  assert.deepEqual(errors, []);
});

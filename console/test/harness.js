// Real nodes and headless Chromium, for the tests and the manual's picture.
// HIGHWATER_BIN names the server, CHROMIUM the browser, and SCREENSHOTS a folder for pictures of the pages.
// CONSOLE_FILES names a folder whose bundle replaces the embedded one, which saves building the server.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, resolve } from "node:path";
import { env } from "node:process";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

export const binary = resolve(env.HIGHWATER_BIN ?? "../target/debug/highwater");
export const dir = mkdtempSync(`${tmpdir()}/highwater-console-`);
export const lab = (...args) => execFileSync(binary, ["lab", ...args, "--dir", `${dir}/lab`], { encoding: "utf8" });
export const highwater = (...args) => execFileSync(binary, [...args, "--url", url], { encoding: "utf8", cwd: dir });
export const MARKUP = '<img src=x onerror="document.title=1">';
const WIDE = { width: 1200, height: 600 };
export const errors = [];
export let browser, page, url;
let cluster;

export const post = (path, body) => fetch(url + path, { method: "POST", body: JSON.stringify(body), headers: { "Content-Type": "application/json" } });
export const put = (path, body, type = "application/json") => fetch(url + path, { method: "PUT", body: JSON.stringify(body), headers: { "Content-Type": type } });
export const get = async (path) => (await fetch(url + path)).json();
export const see = (text) => page.getByText(text).first().waitFor();
export const click = (name, role = "button") => page.getByRole(role, { name, exact: true }).click();
export const fill = (label, value) => page.getByLabel(label, { exact: true }).fill(value);
const screenshot = (name) => env.SCREENSHOTS && page.screenshot({ path: `${env.SCREENSHOTS}/${name}.png`, fullPage: true });

/** Checks that the page shows no user's markup and no raw backticks, labels its fields and fits a phone, and takes a picture of it at both widths. */
export async function shot(name) {
  assert.equal(await page.locator("img").count(), 0);
  assert.equal(await page.locator(":is(input, select, textarea):not(label *, [aria-label])").count(), 0);
  assert.doesNotMatch(await page.locator("main").innerText(), /`highwater/);
  await screenshot(name);
  await page.setViewportSize({ width: 390, height: 800 });
  await page.waitForFunction("[document.documentElement, ...document.querySelectorAll('.scroll')].every((box) => box.scrollWidth <= box.clientWidth)");
  await screenshot(`${name}-phone`);
  await page.setViewportSize(WIDE);
}

/** Presses a button and returns its question. `reply` is the text to type, or false to cancel. */
export async function confirm(name, reply) {
  const question = page.waitForEvent("dialog").then(async (dialog) => {
    await (reply === false ? dialog.dismiss() : dialog.accept(reply));
    return dialog.message();
  });
  await click(name);
  return question;
}

/** Copies one of the page's commands, runs it in a shell, and returns it. */
export async function runCommand(name, suffix = "") {
  const button = page.getByRole("button", { name: `Copy the ${name} command` });
  await button.click();
  await page.locator("form", { has: button }).getByText("Copied.").waitFor();
  const command = await page.evaluate("navigator.clipboard.readText()");
  execFileSync("sh", ["-c", command.replace("highwater", '"$0"') + suffix, binary], { cwd: dir, stdio: "pipe" });
  return command;
}

export async function start(nodes, serveFlags = []) {
  cluster = spawn(binary, ["lab", "up", "--nodes", String(nodes), "--port", "0", "--dir", `${dir}/lab`, "--", ...serveFlags], { stdio: ["ignore", "pipe", "ignore"] });
  await new Promise((ready, reject) => {
    createInterface(cluster.stdout).on("line", (line) => line.startsWith("lab is ready") && ready());
    cluster.on("exit", () => reject(new Error("the lab did not start")));
  });
  url = JSON.parse(lab("status", "--json")).nodes[0].url;
  const executablePath = env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  browser = await chromium.launch({ executablePath, args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"] });
  page = await browser.newPage({ viewport: WIDE, timezoneId: "Europe/Berlin", permissions: ["clipboard-read", "clipboard-write"] });
  page.on("pageerror", (error) => errors.push(error));
  if (env.CONSOLE_FILES) {
    await page.context().route("**/console/console.*", (route) => route.fulfill({ path: resolve(env.CONSOLE_FILES, basename(route.request().url())) }));
  }
}

export async function stop() {
  await browser?.close();
  if (cluster.kill()) await once(cluster, "exit");
  rmSync(dir, { recursive: true });
}

// Two published OAuth clients log in through the consent page in Chromium.

import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { once } from "node:events"
import { createServer, request as forward } from "node:http"
import { after, test } from "node:test"
import { MemoryStore, OAuthClient } from "@atcute/oauth-node-client"
import { NodeOAuthClient, buildAtprotoLoopbackClientMetadata, requestLocalLock } from "@atproto/oauth-client-node"
import { chromium } from "playwright-core"
import { operate } from "../../clients/accounts.mjs"
import { until } from "../../clients/bed.mjs"
import { HIGHWATER, Server } from "../../server.mjs"
import { PASSWORD, World } from "./world.mjs"

const NOTE = "com.example.note"
const world = await World.start()
const alice = await world.signUp("alice")
// Chromium resolves no name but the test's own.
const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"]
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args })
let isAppSlow = false
const app = createServer((request, response) => {
  // A response without content leaves the browser on the form, as an app that is slow to respond does.
  if (isAppSlow) return void response.writeHead(204).end()
  const link = new URL(request.url, "http://app").searchParams.get("to") ?? ""
  response.setHeader("content-type", "text/html").end(`<a href="${link}">Log in</a>`)
})
await once(app.listen(0, "127.0.0.1").unref(), "listening")
const site = `http://127.0.0.1:${app.address().port}`
const redirect_uris = [`${site}/callback`]
after(() => Promise.all([browser.close(), world.server.finish()]))

/** Follows a link from the app's site, as a person does. Returns the callback's parameters and the page's text. */
async function consent(url, button = "Allow") {
  const page = await browser.newPage()
  await page.goto(`${site}/?${new URLSearchParams({ to: url })}`)
  await page.click("a")
  await page.waitForSelector("#client")
  const shown = await page.innerText("main")
  if (button === "Allow") await page.fill("[name=password]", PASSWORD)
  await page.getByRole("button", { name: button }).click()
  await page.waitForURL(/callback/)
  const { searchParams } = new URL(page.url())
  await page.close()
  return { searchParams, shown }
}

function store() {
  const map = new Map()
  return { get: async (key) => map.get(key), set: async (key, value) => void map.set(key, value), del: async (key) => void map.delete(key) }
}

function official(scope, options = {}) {
  return new NodeOAuthClient({
    clientMetadata: buildAtprotoLoopbackClientMetadata({ scope, redirect_uris }),
    stateStore: store(),
    sessionStore: store(),
    requestLock: requestLocalLock,
    allowHttp: true,
    plcDirectoryUrl: world.network.plc,
    handleResolver: world.url,
    ...options,
  })
}

function write(send, collection = NOTE) {
  const body = JSON.stringify({ repo: alice.did, collection, record: { text: "hello" } })
  return send("/xrpc/com.atproto.repo.createRecord", { method: "POST", headers: { "content-type": "application/json" }, body })
}

async function sessions() {
  return (await world.cli(["account", "sessions", "alice"])).json.sessions.filter(({ kind }) => kind === "oauth")
}

test("@atproto/oauth-client-node logs in, writes, refreshes across a kill and revokes", async () => {
  const client = official(`atproto repo:${NOTE}`)
  const { searchParams, shown } = await consent(await client.authorize(alice.handle))
  assert.match(shown, /Records of com.example.note/)
  const { session } = await client.callback(searchParams)
  const send = session.fetchHandler.bind(session)
  assert.deepEqual([(await write(send)).status, (await write(send, "com.example.other")).status], [200, 403])
  await world.server.end("SIGKILL")
  await world.server.restart()
  assert.equal((await write(send)).status, 200)
  await session.getTokenInfo(true)
  assert.equal((await write(send)).status, 200)
  assert.equal((await sessions()).length, 1)
  await session.signOut()
  assert.deepEqual(await sessions(), [])
})

test("@atcute/oauth-node-client logs in, writes, refreshes and revokes", async () => {
  const client = new OAuthClient({
    metadata: { redirect_uris, scope: "atproto transition:generic" },
    actorResolver: { resolve: async () => ({ did: alice.did, handle: alice.handle, pds: (await world.document(alice.did)).services.atproto_pds.endpoint }) },
    stores: { sessions: new MemoryStore(), states: new MemoryStore() },
  })
  // Its resolvers have a setting for loopback servers, which the client does not pass on.
  client.resolver.protectedResourceResolver.allowHttp = true
  client.resolver.authorizationServerResolver.allowHttp = true
  const { url } = await client.authorize({ target: { type: "account", identifier: alice.did } })
  const { session } = await client.callback((await consent(url)).searchParams)
  assert.equal((await write(session.handle.bind(session))).status, 200)
  const refreshed = await client.restore(alice.did, { refresh: true })
  assert.equal((await write(refreshed.handle.bind(refreshed))).status, 200)
  await client.revoke(alice.did)
  assert.deepEqual(await sessions(), [])
})

test("a denial reaches the client", async () => {
  const client = official("atproto")
  const { searchParams } = await consent(await client.authorize(alice.handle), "Deny")
  await assert.rejects(client.callback(searchParams), (error) => error.params.get("error") === "access_denied")
})

test("a permission set is resolved, and the owner and the operator revoke sessions", async () => {
  const id = "com.example.authNotes"
  const permissions = [NOTE, "org.other.note"].map((name) => ({ type: "permission", resource: "repo", collection: [name] }))
  const record = { lexicon: 1, id, defs: { main: { type: "permission-set", permissions } } }
  await alice.post("repo.putRecord", { repo: alice.did, collection: "com.atproto.lexicon.schema", rkey: id, record })
  world.network.txt.set("_lexicon.example.com", `did=${alice.did}`)
  const revocations = [
    async () => world.cli(["account", "revoke", "alice", (await sessions())[0].id]),
    async () => {
      const page = await browser.newPage()
      await page.goto(`${world.url}/oauth/sessions`)
      await page.fill("[name=identifier]", "alice@owner.test")
      await page.fill("[name=password]", PASSWORD)
      await page.click("button")
      await page.locator("li", { hasText: id }).getByRole("button").click()
      await page.locator("li", { hasText: id }).waitFor({ state: "detached" })
    },
  ]
  for (const revoke of revocations) {
    const client = official(`atproto include:${id}`)
    const { session } = await client.callback((await consent(await client.authorize(alice.did))).searchParams)
    const send = session.fetchHandler.bind(session)
    assert.deepEqual([(await write(send)).status, (await write(send, "org.other.note")).status], [200, 403])
    await revoke()
    assert.equal((await write(send)).status, 401)
  }
})

test("a large set is summarized and outlasts its publisher, and the login takes an emailed code", async () => {
  const id = "com.example.authAll"
  const names = (kind, length) => Array.from({ length }, (_, n) => `com.example.feed.${kind}Number${n}`)
  const permissions = [
    { type: "permission", resource: "repo", collection: names("record", 20) },
    { type: "permission", resource: "rpc", aud: "*", lxm: names("get", 100) },
  ]
  const record = { lexicon: 1, id, defs: { main: { type: "permission-set", title: "<b>Everything", permissions } } }
  await alice.post("repo.putRecord", { repo: alice.did, collection: "com.atproto.lexicon.schema", rkey: id, record })
  world.network.txt.set("_lexicon.example.com", `did=${alice.did}`)
  const client = official(`atproto include:${id}`)
  await client.callback((await consent(await client.authorize(alice.did))).searchParams)
  world.network.txt.delete("_lexicon.example.com")
  await world.server.end("SIGKILL")
  await world.server.restart()

  const [bob, email] = [await world.signUp("bob"), "bob@owner.test"]
  await bob.post("server.requestEmailConfirmation")
  await bob.post("server.confirmEmail", { email, token: await world.code(email) })
  await bob.post("server.updateEmail", { email, emailAuthFactor: true })
  const page = await browser.newPage()
  await page.goto(String(await client.authorize(bob.did)))
  assert.match(await page.innerText("main"), /<b>Everything[^]*Writes 20 record types and calls 100 methods/)
  assert.ok((await page.locator("main").boundingBox()).height < 900)
  await page.click("summary")
  assert.match(await page.innerText("main"), /getNumber99/)
  await page.fill("[name=password]", PASSWORD)
  await page.getByRole("button", { name: "Allow" }).click()
  await page.fill("[name=code]", await world.code(email))
  await page.getByRole("button", { name: "Allow" }).click()
  await page.waitForURL(/callback/)
  const { session } = await client.callback(new URL(page.url()).searchParams)
  assert.match((await session.getTokenInfo()).scope, /getNumber99/)
})

// The server behind each origin that the proxy serves.
const upstreams = new Map([world.url, site].map((origin) => [origin, origin]))
// A proxy that delays each response by 200 ms. Chromium's own throttling would keep the first click from the server.
const slowLink = createServer((request, response) => {
  const { origin, pathname, search } = new URL(request.url)
  if (!upstreams.has(origin)) return void response.destroy()
  const { port } = new URL(upstreams.get(origin))
  const options = { host: "127.0.0.1", port, path: pathname + search, method: request.method, headers: request.headers }
  const respond = (upstream) => setTimeout(() => upstream.pipe(response.writeHead(upstream.statusCode, upstream.headers)), 200)
  request.pipe(forward(options, respond).on("error", () => response.destroy()))
})

async function slowPage(options = {}) {
  if (!slowLink.listening) await once(slowLink.listen(0, "127.0.0.1").unref(), "listening")
  return browser.newPage({ ...options, proxy: { server: `http://127.0.0.1:${slowLink.address().port}` } })
}

/**
 * Opens a page with 200 ms of latency, fills in fields by name, and clicks a button again before the response arrives.
 * @param {URL | string} url
 * @param {Record<string, string>} fields
 * @param {string} button
 * @returns {Promise<import("playwright-core").Page>}
 */
async function doubleClick(url, fields, button, { withScript = false } = {}) {
  const page = await slowPage()
  await page.goto(String(url))
  for (const [name, value] of Object.entries(fields)) await page.fill(`[name=${name}]`, value)
  // Hides the event from the page's script, as in a browser without JavaScript.
  if (!withScript) await page.evaluate(() => globalThis.addEventListener("submit", (event) => event.stopPropagation(), true))
  let posts = 0
  page.on("request", (request) => (posts += Number(request.method() === "POST")))
  const clickTwice = (element) => {
    element.click()
    setTimeout(() => element.click(), 150)
  }
  await Promise.all([page.waitForEvent("load"), page.getByRole("button", { name: button }).evaluate(clickTwice)])
  assert.equal(posts, withScript ? 1 : 2)
  return page
}

test("a double click on Allow or on the sign-up returns to the app", async () => {
  const client = official("atproto")
  const signUp = { handle: "double", password: PASSWORD, invite_code: (await world.cli(["invite"])).json.code }
  for (const [url, fields, button, options] of [
    [await client.authorize(alice.handle), { password: PASSWORD }, "Allow", { withScript: true }],
    [await client.authorize(alice.handle), { password: PASSWORD }, "Allow"],
    [await client.authorize(world.url, { prompt: "create" }), signUp, "Create account and allow"],
  ]) {
    const page = await doubleClick(url, fields, button, options)
    assert.match(page.url(), /callback/, await page.innerText("body"))
    const { session } = await client.callback(new URL(page.url()).searchParams)
    assert.equal((await session.fetchHandler("/xrpc/com.atproto.server.getSession")).status, 200)
    await page.close()
  }
})

test("a click after the code is redeemed issues and ends nothing", async (context) => {
  isAppSlow = true
  context.after(() => (isAppSlow = false))
  for (const repeat of ["without JavaScript", "after five seconds", "after an edit"]) {
    const client = official("atproto")
    const page = await slowPage({ javaScriptEnabled: repeat !== "without JavaScript" })
    await page.goto(String(await client.authorize(alice.handle)))
    await page.fill("[name=password]", PASSWORD)
    const allow = () => page.getByRole("button", { name: "Allow" }).click({ noWaitAfter: true })
    const [callback] = await Promise.all([page.waitForResponse((response) => response.status() === 204), allow()])
    const { session } = await client.callback(new URL(callback.url()).searchParams)
    const before = await sessions()
    if (repeat === "after five seconds") await page.waitForTimeout(5000)
    if (repeat === "after an edit") await page.check("[name=remember]")
    await Promise.all([page.waitForEvent("load"), allow()])
    assert.match(await page.innerText("main"), /Already approved[^]*Return to the app/, repeat)
    assert.deepEqual(await sessions(), before)
    assert.equal((await session.fetchHandler("/xrpc/com.atproto.server.getSession")).status, 200)
    await page.close()
  }
})

test("a double click on a password reset reports its success", async () => {
  await world.signUp("forgetful")
  const code = (await world.cli(["account", "token", "forgetful", "reset-password"])).json.token
  const page = await doubleClick(`${world.url}/oauth/reset-password`, { code, password: "a new password" }, "Set password")
  assert.match(await page.innerText("main"), /The password is changed/)
  await page.close()
})

test("Allow and the sign-up can be repeated at a new leader", async (context) => {
  const lab = await Server.startLab(1, world.server.options)
  context.after(() => lab.finish())
  const leader = await until("three replicas", async () => {
    const { pds } = await (await fetch(`${lab.baseUrl}/v1/admin/cluster`)).json()
    return pds?.healthy && pds.voters.length === 3 && pds.leader
  })
  const survivor = { baseUrl: lab.urls[leader % 3] }
  const issuer = (await operate(survivor, "status")).public_url
  upstreams.set(issuer, survivor.baseUrl)
  const viaSurvivor = async (...input) => {
    const request = new globalThis.Request(...input)
    const { url, method, headers, body } = request
    return fetch(url.replace(issuer, survivor.baseUrl), { method, headers, body: body && (await request.arrayBuffer()) })
  }
  const signUp = { handle: "failover", password: PASSWORD, invite_code: (await operate(survivor, "invite")).code }
  isAppSlow = true
  context.after(() => (isAppSlow = false))
  const forms = []
  for (const [options, fields, name] of [
    [{ prompt: "create" }, signUp, "Create account and allow"],
    [{}, { identifier: "failover.localhost", password: PASSWORD }, "Allow"],
  ]) {
    // One client would revoke its earlier session of the account.
    const client = official("atproto", { fetch: viaSurvivor, handleResolver: issuer })
    const page = await slowPage({ javaScriptEnabled: false })
    await page.goto(String(await client.authorize(issuer, options)))
    for (const [field, value] of Object.entries(fields)) await page.fill(`[name=${field}]`, value)
    const click = () => page.getByRole("button", { name }).click({ noWaitAfter: true })
    const submit = () => Promise.all([page.waitForResponse((response) => response.status() === 204), click()])
    await submit()
    forms.push({ client, submit })
  }
  execFileSync(HIGHWATER, ["lab", "kill", String(leader), "--dir", lab.data])
  await until("a new leader", () => operate(survivor, "invite").catch(() => false))
  for (const { client, submit } of forms) {
    const [callback] = await submit()
    const { session } = await client.callback(new URL(callback.url()).searchParams)
    assert.equal((await session.fetchHandler("/xrpc/com.atproto.server.getSession")).status, 200)
  }
  const listed = await operate(survivor, "account", "sessions", "failover.localhost")
  assert.equal(listed.sessions.filter(({ kind }) => kind === "oauth").length, forms.length)
})

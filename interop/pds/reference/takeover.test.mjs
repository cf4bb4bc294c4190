// Highwater replaces a running reference PDS on its address, and then grows to three nodes.

import assert from "node:assert/strict"
import { randomBytes } from "node:crypto"
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs"
import { connect, createServer } from "node:net"
import { pipeline } from "node:stream"
import { buffer } from "node:stream/consumers"
import { after, test } from "node:test"
import { AtpAgent } from "@atproto/api"
import { Firehose } from "@atproto/sync"
import Database from "better-sqlite3"
import WebSocket from "ws"
import { publicApp } from "./apps.mjs"
import { Installation, eventually, listen, stop, unusedPort } from "./installation.mjs"
import { NOTE, admin, signUp, signUpWithOwnDid, takeDown, upload, write } from "./people.mjs"
import { Account, World } from "./world.mjs"

const world = await World.start()
await world.server.finish()

/** Stores a public, a taken-down and an unreferenced blob. */
async function addBlobs(site, agent) {
  const [shown, hidden, unused] = [await upload(agent, 9 << 20), await upload(agent, 10), await upload(agent, 10)]
  await write(agent, { shown, hidden })
  await takeDown(site, { $type: "com.atproto.admin.defs#repoBlobRef", did: agent.did, cid: `${hidden.ref}` })
  const get = (blob) => new Account(site.url).get("sync.getBlob", { did: agent.did, cid: `${blob.ref}` })
  const content = await get(shown)
  const check = async () => {
    assert.ok(content.equals(await get(shown)))
    await assert.rejects(get(hidden), /BlobNotFound/)
    await admin(site, `sync.getBlob?did=${agent.did}&cid=${hidden.ref}`)
    await write(agent, { unused })
  }
  return { cid: `${shown.ref}`, check }
}

/** Verifies every commit, and reconnects with its cursor. */
function follow({ url }, keys) {
  const seen = { events: [], invalid: [] }
  let queue = Promise.resolve()
  const firehose = new Firehose({
    idResolver: { did: { resolveAtprotoKey: async (did) => keys.get(did) ?? (await world.document(did)).verificationMethods.atproto, resolve: async () => null } },
    service: url.replace("http", "ws"),
    unauthenticatedHandles: true,
    runner: { getCursor: () => seen.events.at(-1)?.seq ?? 0, trackEvent: (_did, _seq, handle) => (queue = queue.then(handle)) },
    subscriptionReconnectDelay: 100,
    maxReconnectSeconds: 1,
    handleEvent: (event) => seen.events.push(event),
    // An error without an event is a broken connection.
    onError: (error) => error.event && seen.invalid.push(error),
  })
  firehose.start()
  after(() => void firehose.destroy())
  return seen
}

/** The raw messages after a cursor, up to the one with this record. */
async function replay({ url }, cursor, uri) {
  const frames = []
  const socket = new WebSocket(`${url}/xrpc/com.atproto.sync.subscribeRepos?cursor=${cursor}`).on("message", (frame) => frames.push(frame))
  await eventually("the replay", () => frames.at(-1)?.includes(uri.split("/").at(-1)))
  socket.terminate()
  return frames
}

/**
 * Starts three nodes. The site's address leads to the first one of the returned list.
 * @param {Installation} site
 */
async function growToThree(site) {
  writeFileSync(`${site.folder}/secret`, randomBytes(32), { mode: 0o600 })
  const peers = await Promise.all([0, 1, 2].map(async () => `127.0.0.1:${await unusedPort()}`))
  const shared = ["--peers", peers.join(), "--cluster-secret-file", `${site.folder}/secret`]
  const nodes = await Promise.all(peers.map(async (peer, index) => site.serve({ data: site.data + (index || ""), port: await unusedPort(), flags: [...shared, "--peer-address", peer] })))
  createServer((socket) => pipeline(socket, connect(nodes[0].port, "127.0.0.1"), socket, () => {})).listen(site.port, "127.0.0.1").unref()
  await eventually("three replicas", async () => {
    const { pds } = (await site.cli(["cluster", "status", "--url", nodes[0].admin])).json
    return pds.healthy && pds.voters.length === 3
  })
  return nodes
}

test("clients and a consumer continue through a takeover, growth and a failover", async (t) => {
  const mail = { EMAIL_SMTP_URL: world.smtp, EMAIL_FROM_ADDRESS: "PDS <pds@owner.test>" }
  const site = await Installation.create(world.network, { ...mail, SERVICE_HANDLE_DOMAINS: ".test,.second.example.com", INVITE_REQUIRED: true, PRIMARY_COLOR: '"#102030"' })
  const reference = await site.startReference()
  const { code: inviteCode } = await admin(site, "server.createInviteCode", { useCount: 7 })
  const [keys, anyone] = [new Map(), new Account(site.url)]
  const alice = await signUp(site, "alice.test", { inviteCode })
  const bob = await signUp(site, "bob.second.example.com", { inviteCode, password: "abc" })
  const wendy = await signUpWithOwnDid(site, keys, inviteCode)
  const [banned, resting, deleted] = await Promise.all(["mallory", "rita", "doris"].map((name) => signUp(site, `${name}.test`, { inviteCode })))
  await write(banned, { file: await upload(banned, 10) })
  await takeDown(site, { $type: "com.atproto.admin.defs#repoRef", did: banned.did })
  await resting.com.atproto.server.deactivateAccount({})
  await admin(site, "admin.deleteAccount", { did: deleted.did })
  const seen = follow(site, keys)
  const blobs = await addBlobs(site, alice)
  const hidden = await write(alice)
  await takeDown(site, { $type: "com.atproto.repo.strongRef", uri: hidden.uri, cid: hidden.cid })
  await write(bob, { file: { $link: `bafybei${"a".repeat(52)}` } })
  await alice.setAdultContentEnabled(true)
  await alice.setPersonalDetails({ birthDate: "1990-01-01T00:00:00.000Z" })
  await alice.com.atproto.server.requestEmailConfirmation()
  await alice.com.atproto.server.confirmEmail({ email: alice.session.email, token: await world.code(alice.session.email) })
  const { password: appPassword } = (await alice.com.atproto.server.createAppPassword({ name: "bot" })).data
  const bot = new AtpAgent({ service: site.url })
  await bot.login({ identifier: "alice.test", password: appPassword })
  const oauth = await publicApp(site, "alice.test")
  const oauthWrite = (collection) => {
    const body = JSON.stringify({ repo: alice.did, collection, record: {} })
    return oauth.fetchHandler("/xrpc/com.atproto.repo.createRecord", { method: "POST", headers: { "content-type": "application/json" }, body })
  }
  const agents = [alice, bob, wendy, bot]
  const postWithEachClient = async () => {
    const uris = []
    for (const agent of agents) uris.push((await agent.post({ text: "Still here" })).uri)
    const response = await oauthWrite(NOTE)
    assert.equal(response.status, 200)
    uris.push((await response.json()).uri)
    await eventually("the consumer", () => uris.every((uri) => seen.events.some((event) => `${event.uri}` === uri)))
    return uris.at(-1)
  }
  const lastUri = await postWithEachClient()
  const lastSeq = seen.events.at(-1).seq
  const owner = new Account(site.url, alice.session)
  const observe = async () => ({
    repos: (await anyone.get("sync.listRepos")).repos.sort((a, b) => a.did.localeCompare(b.did)),
    records: await Promise.all(agents.map(async ({ did }) => (await anyone.get("repo.listRecords", { repo: did, collection: NOTE })).records)),
    preferences: await owner.get("app.bsky.actor.getPreferences"),
    appPasswords: await owner.get("server.listAppPasswords"),
    confirmed: (await admin(site, `admin.getAccountInfo?did=${alice.did}`)).emailConfirmedAt,
    takedown: (await admin(site, `admin.getSubjectStatus?did=${banned.did}`)).takedown,
    domains: (await anyone.get("server.describeServer")).availableUserDomains,
    documents: await Promise.all([alice, bob].map(async ({ did }) => (await fetch(`${world.network.plc}/${did}/log`)).json())),
    frames: await replay(site, 0, lastUri),
    lagging: await replay(site, lastSeq - 3, lastUri),
  })
  const before = await observe()

  await t.test("the takeover resumes, and changes none of the reference's files", async () => {
    assert.equal((await site.takeOver()).status, 5)
    await stop(reference, "SIGKILL")
    for (const name of ["account", "sequencer"]) assert.ok(readFileSync(`${site.directory}/${name}.sqlite-wal`).length > 0)
    const blob = `${site.directory}/blocks/${alice.did}/${blobs.cid}`
    renameSync(blob, `${blob}.away`)
    assert.match((await site.takeOver(["--dry-run"])).stderr, /alice.test.*1 blobs are missing/)
    assert.equal((await site.takeOver(["--dry-run", "--skip-missing-blobs"])).status, 6)
    renameSync(`${blob}.away`, blob)
    const contents = site.contents()
    const dry = await site.takeOver(["--dry-run"])
    assert.deepEqual([dry.status, existsSync(site.data), existsSync(`${site.data}-config`)], [0, false, false], dry.stderr)
    assert.deepEqual([Object.keys(dry.json.dropped_settings), dry.json.warnings, dry.json.seq], [["PDS_DEV_MODE", "PDS_PRIMARY_COLOR"], [], lastSeq])
    for (const step of ["creating accounts", "copying repositories"]) {
      await site.takeOver([], (child) => child.stderr.on("data", (line) => line.includes(step) && setTimeout(() => child.kill("SIGKILL"), 20)))
    }
    const done = await site.takeOver()
    assert.match(done.stderr, /resuming/)
    assert.deepEqual(done.json, { ...dry.json, dry_run: false }, done.stderr)
    assert.deepEqual(site.contents(), contents)
    assert.equal((await site.cli(["pds", "verify", site.data])).status, 0)
  })

  const single = await site.serve()
  await t.test("the data and the firehose are the same", async () => assert.deepEqual(await observe(), before))
  await t.test("sessions, passwords and blobs work", async () => {
    await postWithEachClient()
    await blobs.check()
    assert.equal((await oauthWrite("com.example.other")).status, 403)
    await bob.sessionManager.refreshSession()
    await Account.logIn(site.url, "bob.second.example.com", "abc")
    await assert.rejects(Account.logIn(site.url, alice.did, "abc"), /AuthenticationRequired/)
    await assert.rejects((await Account.logIn(site.url, alice.did, appPassword)).get("server.listAppPasswords"), /Bad token scope/)
    for (const [domain, status] of [["bob.second.example.com", 200], ["free.test", 404]]) {
      assert.equal((await fetch(`${site.url}/tls-check?domain=${domain}`)).status, status)
    }
  })

  await t.test("three nodes survive the loss of the first", async () => {
    await stop(single)
    const nodes = await growToThree(site)
    await postWithEachClient()
    await stop(nodes.shift(), "SIGKILL")
    await eventually("a new leader", () => owner.get("server.getSession"))
    for (const agent of agents) await agent.sessionManager.refreshSession()
    await postWithEachClient()
    await blobs.check()
  })

  await t.test("the consumer saw only commits, without a gap", () => {
    const since = seen.events.filter(({ seq }) => seq > lastSeq)
    assert.ok(since.length >= 15)
    assert.deepEqual(since.map(({ seq, event }) => [seq, event]), since.map((_, index) => [lastSeq + 1 + index, "create"]))
    assert.deepEqual(seen.invalid, [])
  })

  await t.test("invites, the rotation key and revocation work", async () => {
    await signUp(site, "nina.second.example.com", { inviteCode })
    await assert.rejects(signUp(site, "late.test", { inviteCode }), /invite code/)
    await bob.updateHandle({ handle: "robert.test" })
    await resting.com.atproto.server.activateAccount()
    await admin(site, "admin.updateAccountPassword", { did: alice.did, password: "a newer password" })
    await assert.rejects(owner.get("server.getSession"), /ExpiredToken/)
  })
  await Promise.all(site.children.map((child) => stop(child, "SIGKILL")))
})

test("blobs come from S3, and a corrupt record is found", async () => {
  const objects = new Map()
  const bucket = await listen(async (request, response) => {
    const [key, body] = [decodeURIComponent(request.url.split("?")[0]), await buffer(request)]
    const source = request.headers["x-amz-copy-source"]
    if (!request.headers.authorization?.includes("Credential=test-key/")) return response.writeHead(403).end()
    if (request.method === "DELETE") return response.writeHead(objects.delete(key) ? 204 : 404).end()
    const query = new URL(request.url, "http://bucket").searchParams
    response.setHeader("etag", '"1"').setHeader("last-modified", new Date().toUTCString())
    if (request.method === "POST") {
      if (query.has("uploadId")) objects.set(key, Buffer.concat([1, 2].map((part) => objects.get(key + part))))
      return response.end("<Result><UploadId>1</UploadId></Result>")
    }
    if (request.method === "PUT") {
      objects.set(key + (query.get("partNumber") ?? ""), source ? objects.get(`/${source}`) : body)
      return response.end(source && "<CopyObjectResult></CopyObjectResult>")
    }
    const object = objects.get(key)
    if (!object) return response.writeHead(404).end()
    const [first, last] = request.headers.range?.match(/\d+/g).map(Number) ?? [0, object.length - 1]
    const headers = { "content-range": `bytes ${first}-${last}/${object.length}`, "content-length": last + 1 - first }
    response.writeHead(request.headers.range ? 206 : 200, headers).end(object.subarray(first, last + 1))
  })
  const s3 = { BUCKET: "blobs", REGION: "local", ENDPOINT: `http://127.0.0.1:${bucket.port}`, FORCE_PATH_STYLE: true, ACCESS_KEY_ID: "test-key", SECRET_ACCESS_KEY: "test-secret" }
  const settings = Object.fromEntries(Object.entries(s3).map(([name, value]) => [`BLOBSTORE_S3_${name}`, value]))
  const site = await Installation.create(world.network, { ...settings, BLOBSTORE_DISK_LOCATION: "" })
  const reference = await site.startReference()
  const alice = await signUp(site, "alice.test")
  const blobs = await addBlobs(site, alice)
  await stop(reference)
  await site.cli(["pds", "new-key", `${site.folder}/key`])
  const done = await site.takeOver(["--encryption-file", `${site.folder}/key`])
  assert.equal(done.json.blobs, 3, done.stderr)
  const server = await site.serve()
  await blobs.check()
  await stop(server)

  new Database(`${site.actor(alice.did)}/store.sqlite`).exec("UPDATE repo_block SET content = x'a0' WHERE cid IN (SELECT cid FROM record)").close()
  const corrupt = await site.cli(["pds", "takeover", site.directory, "--data", `${site.folder}/other`, "--dry-run"])
  assert.equal(corrupt.status, 4)
  assert.match(corrupt.stderr, /alice.test.*bafyrei/)
})

test("a skipped account is added through a follower of an encrypted cluster", async () => {
  const site = await Installation.create(world.network)
  const reference = await site.startReference()
  const [, late] = [await signUp(site, "alice.test"), await signUp(site, "later.test")]
  const file = await upload(late, 3 << 20)
  await write(late, { file })
  await late.setAdultContentEnabled(true)
  const observe = (client) => Promise.all([client.get("sync.getBlob", { did: late.did, cid: `${file.ref}` }), client.get("sync.getLatestCommit", { did: late.did }), client.get("app.bsky.actor.getPreferences")])
  const before = await observe(new Account(site.url, late.session))
  await stop(reference)
  await site.cli(["pds", "new-key", `${site.folder}/key`])
  assert.equal((await site.takeOver(["--skip-account", late.did, "--encryption-file", `${site.folder}/key`])).status, 6)
  await stop(await site.serve())
  const nodes = await growToThree(site)
  const added = await site.cli(["pds", "account", "takeover", site.directory, late.did, "--url", nodes[2].admin])
  assert.equal(added.status, 0, added.stderr)
  await stop(nodes.shift(), "SIGKILL")
  const owner = new Account(site.url, late.session)
  await eventually("a new leader", () => owner.get("server.getSession"))
  assert.deepEqual(await observe(owner), before)
  await write(late, { file })
  await Promise.all(site.children.map((child) => stop(child, "SIGKILL")))
})

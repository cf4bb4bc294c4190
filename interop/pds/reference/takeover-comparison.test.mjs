// Everything that a reference PDS serves is compared before and after its takeover.
//
// With TAKEOVER_BUCKET=http://127.0.0.1:PORT/NAME, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, the reference keeps its blobs there.

import assert from "node:assert/strict"
import { readFileSync, readdirSync } from "node:fs"
import { test } from "node:test"
import { appSite, confidentialApp, publicApp, unusualApp } from "./apps.mjs"
import { Installation, listen, stop } from "./installation.mjs"
import { KNOWN } from "./known-differences.mjs"
import { differences, observe, stableClaims } from "./observe.mjs"
import { NOTE, admin } from "./people.mjs"
import { populate } from "./population.mjs"
import { Account, PASSWORD, World } from "./world.mjs"

const LIST = new URL("../../../docs/reference/running-a-pds.md", import.meta.url)

/** @type {() => Record<string, string | boolean>} */
function bucketSettings() {
  const { TAKEOVER_BUCKET, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY } = process.env
  if (!TAKEOVER_BUCKET) return {}
  assert.ok(AWS_ACCESS_KEY_ID && AWS_SECRET_ACCESS_KEY, "the bucket needs explicit keys")
  const { origin, pathname } = new URL(TAKEOVER_BUCKET)
  const s3 = { BUCKET: pathname.slice(1), REGION: "us-east-1", ENDPOINT: origin, FORCE_PATH_STYLE: true, ACCESS_KEY_ID: AWS_ACCESS_KEY_ID, SECRET_ACCESS_KEY: AWS_SECRET_ACCESS_KEY }
  return { BLOBSTORE_DISK_LOCATION: "", ...Object.fromEntries(Object.entries(s3).map(([name, value]) => [`BLOBSTORE_S3_${name}`, value])) }
}

/** @type {() => Promise<{ url: string, did: string }>} An AppView and chat service that says who called it. */
async function echoService() {
  const server = await listen((request, response) => {
    const token = request.headers.authorization
    const body = request.url.endsWith("did.json") ? { id: did, service: [{ id: "#bsky_chat", type: "BskyChatService", serviceEndpoint: url }] } : { url: request.url, caller: token && stableClaims(token) }
    response.setHeader("content-type", "application/json").end(JSON.stringify(body))
  })
  const [url, did] = [`http://localhost:${server.port}`, `did:web:localhost%3A${server.port}`]
  return { url, did }
}

test("a takeover changes only what the manual lists", async (t) => {
  const [world, service] = [await World.start(), await echoService()]
  await world.server.finish()
  const mail = { EMAIL_SMTP_URL: world.smtp, EMAIL_FROM_ADDRESS: "pds@owner.test", MODERATION_EMAIL_SMTP_URL: world.smtp, MODERATION_EMAIL_ADDRESS: "pds@owner.test" }
  const about = { CONTACT_EMAIL_ADDRESS: "hello@owner.test", PRIVACY_POLICY_URL: "https://owner.test/privacy", SERVICE_HANDLE_DOMAINS: ".test,.second.example.com" }
  const site = await Installation.create(world.network, { ...mail, ...about, INVITE_REQUIRED: "False", BLOB_UPLOAD_LIMIT: "20000000 bytes", BSKY_APP_VIEW_URL: service.url, ...bucketSettings() })
  const publish = await appSite(site)
  const reference = await site.startReference()
  const people = await populate(site, world)
  const { writer, idle } = people
  const apps = {
    public: await publicApp(site, writer.handle),
    confidential: await confidentialApp(site, writer.handle, publish),
    "RS256 and ES384": await unusualApp(site, writer.handle, publish, { clientAlg: "RS256", dpopAlg: "ES384" }),
    "PS256 without a refresh token": await unusualApp(site, writer.handle, publish, { dpopAlg: "PS256" }),
  }
  await apps.confidential.refresh()
  const anyone = new Account(site.url)
  await anyone.post("server.requestPasswordReset", { email: "idle+tag@example.com" })
  const resetCode = await world.code("idle+tag@example.com")
  const chat = `${service.did}#bsky_chat`
  const before = await observe(site.url, people, chat)
  await stop(reference)
  const done = await site.takeOver()
  assert.equal(done.status, 0, done.stderr)
  await site.serve({ flags: ["--pds-outbound-allow", "127.0.0.1"] })
  const after = await observe(site.url, people, chat)

  await t.test("every read method of the reference is called", () => {
    const files = readdirSync(`${import.meta.dirname}/node_modules/@atproto/pds/dist/api/com/atproto`, { recursive: true })
    const methods = files.map((name) => name.match(/^(\w+)\/(?:deprecated\/)?((?:get|list|describe|check|resolve)\w+)\.js$/)?.slice(1).join(".")).filter(Boolean)
    assert.ok(methods.length > 20)
    assert.deepEqual(methods.filter((name) => !before.some(({ method, seen }) => method === name && seen.status === 200)), [])
  })

  await t.test("each difference is on the list, and each entry of the list occurs", () => {
    const found = differences(before, after)
    t.diagnostic(`${before.length} calls for ${Object.keys(people).length} accounts`)
    const unknown = found.filter((one) => !Object.values(KNOWN).some((explains) => explains(one)))
    assert.deepEqual(unknown.slice(0, 20).map(({ method, detail, account, role, path, before, after }) => ({ method, detail, account, role, path, before, after })), [])
    assert.deepEqual(Object.keys(KNOWN).filter((name) => !found.some(KNOWN[name])), [])
    const [compared] = readFileSync(LIST, "utf8").split("## Other differences")
    assert.deepEqual([...compared.matchAll(/^\| \*\*(.+?)\*\*/gm)].map(([, name]) => name), Object.keys(KNOWN))
  })

  for (const [name, app] of Object.entries(apps)) {
    await t.test(`the app "${name}" keeps its session and its scopes`, async () => {
      const write = async (collection) => {
        const body = JSON.stringify({ repo: writer.did, collection, record: {} })
        return (await app.fetchHandler("/xrpc/com.atproto.repo.createRecord", { method: "POST", headers: { "content-type": "application/json" }, body })).status
      }
      for (let refreshes = 0; refreshes < 3; refreshes++) {
        assert.deepEqual([await write(NOTE), await write("com.example.other")], [200, 403])
        await app.refresh()
      }
    })
  }

  await t.test("refresh tokens, passwords and an emailed code work", async () => {
    for (const who of Object.values(people).filter(({ name }) => !["banned", "deleted"].includes(name))) {
      assert.equal((await new Account(site.url, { accessJwt: who.refreshJwt }).post("server.refreshSession")).did, who.did)
      await Account.logIn(site.url, who.handle, PASSWORD)
    }
    await anyone.post("server.resetPassword", { token: resetCode, password: "a newer password" })
    await Account.logIn(site.url, idle.did, "a newer password")
  })

  await t.test("every kind of blob can be used again, as the reference described it", async () => {
    const { client, did } = people.uploader
    const { records } = await client.get("repo.listRecords", { repo: did, collection: NOTE })
    for (const { value } of records.filter(({ value }) => value.file.ref.$link !== people.uploader.blobs.hidden)) {
      await client.post("repo.createRecord", { repo: did, collection: NOTE, record: value })
    }
  })

  await t.test("a moderator's email is HTML", async () => {
    await admin(site, "admin.sendEmail", { recipientDid: writer.did, senderDid: writer.did, content: "<p>Hello</p>" })
    assert.match(world.mails.at(-1).body, /Content-Type: text\/html/i)
  })
  await Promise.all(site.children.map((child) => stop(child, "SIGKILL")))
})

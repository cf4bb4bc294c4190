// Requests that any PDS can serve. Records the status, error name and shape of each response.

import { once } from "node:events"
import { gzipSync } from "node:zlib"
import WebSocket from "ws"
import { APPVIEW, CHAT, CID, FRIEND, PNG } from "./network.mjs"
import { readAfterWrite } from "./read-after-write.mjs"

const NOTE = "com.example.note"
const POST = "app.bsky.feed.post"
/** Fields whose values are compared too. */
const LITERAL = ["$type", "error", "mimeType", "status", "validationStatus", "active", "applied"]

function shape(value, path, name) {
  if (LITERAL.includes(name)) return [`${path}=${value}`]
  if (value === null || typeof value !== "object" || name === "didDoc") return [`${path}:${value === null ? "null" : typeof value}`]
  return Object.entries(value).flatMap(([key, inner]) => shape(inner, Array.isArray(value) ? `${path}[]` : `${path}.${key}`, key))
}

class Client {
  results = new Map()

  constructor(url, adminPassword) {
    this.url = url
    this.admin = { authorization: `Basic ${btoa(`admin:${adminPassword}`)}` }
  }

  async #send(label, target, body, extra) {
    const all = { authorization: this.token && `Bearer ${this.token}`, "content-type": body && "application/json", ...extra }
    const headers = Object.entries(all).filter(([, value]) => value)
    const path = /^(app|chat)\./.test(target) ? target : `com.atproto.${target}`
    const response = await fetch(`${this.url}/xrpc/${path}`, { method: body === undefined ? "GET" : "POST", headers, body })
    const [type, text] = [response.headers.get("content-type")?.split(";")[0], await response.text()]
    const json = type === "application/json" ? JSON.parse(text) : undefined
    this.results.set(label, new Set([String(response.status), ...(json ? shape(json, "") : [type ?? "empty"])]))
    return json
  }

  get(label, method, query, headers) {
    return this.#send(label, `${method}?${new URLSearchParams(query)}`, undefined, headers)
  }

  post(label, method, body, headers) {
    return this.#send(label, method, body === null || Buffer.isBuffer(body) ? body : JSON.stringify(body), headers)
  }

  create(label, collection, record, more) {
    return this.post(label, "repo.createRecord", { repo: this.did, collection, record, ...more })
  }
}

async function sessions(c) {
  const [domain] = (await c.get("describeServer", "server.describeServer")).availableUserDomains
  // Only Highwater requires the admin password here, and the reference rejects it.
  const auth = domain === ".localhost" ? c.admin : {}
  const signUp = (label, name) => c.post(label, "server.createAccount", { handle: name + domain, email: `${name}@owner.test`, password: "a long password" }, auth)
  await signUp("reserved handle", "admin")
  const { did, handle } = await signUp("createAccount", "alice")
  c.login = { identifier: handle, password: "a long password" }
  await c.post("wrong password", "server.createSession", { ...c.login, password: "wrong" })
  await c.get("no token", "server.getSession")
  await c.get("malformed token", "server.getSession", {}, { authorization: "Bearer x" })
  const { accessJwt, refreshJwt } = await c.post("createSession", "server.createSession", c.login)
  Object.assign(c, { did, token: accessJwt })
  await c.get("getSession", "server.getSession")
  await c.post("refresh with an access token", "server.refreshSession", null)
  await c.post("refreshSession", "server.refreshSession", null, { authorization: `Bearer ${refreshJwt}` })
  const { password } = await c.post("createAppPassword", "server.createAppPassword", { name: "bot" })
  await c.get("listAppPasswords", "server.listAppPasswords")
  c.app = { authorization: `Bearer ${(await c.post("createSession", "server.createSession", { ...c.login, password })).accessJwt}` }
  for (const seconds of [-10, 30, 1800, 4000]) {
    const query = { aud: APPVIEW, exp: Math.floor(Date.now() / 1000) + seconds }
    await c.get(`token for ${seconds} s`, "server.getServiceAuth", query)
    await c.get(`method token for ${seconds} s`, "server.getServiceAuth", { ...query, lxm: "com.atproto.repo.uploadBlob" })
  }
  const handles = { local: handle, remote: FRIEND.handle, "unknown local": `nobody${domain}`, "unknown remote": "nobody.example.com", malformed: "x" }
  for (const [kind, handle] of Object.entries(handles)) await c.get(`${kind} handle`, "identity.resolveHandle", { handle })
}

async function records(c) {
  const post = { text: "hello", createdAt: "2026-01-01T00:00:00Z" }
  for (const validate of [true, false, undefined]) {
    await c.create(`valid, validate ${validate}`, POST, post, { validate })
    await c.create(`invalid, validate ${validate}`, POST, { text: 1 }, { validate })
    await c.create(`unknown, validate ${validate}`, NOTE, {}, { validate })
  }
  const facet = (kind, fields) => ({ facets: [{ index: { byteStart: 0, byteEnd: 1 }, features: [{ $type: `app.bsky.richtext.facet#${kind}`, ...fields }] }] })
  for (const [label, change] of Object.entries({
    "300 graphemes": { text: "🇳🇴".repeat(300) },
    "301 graphemes": { text: "a".repeat(301) },
    "no time zone": { createdAt: "2026-01-01T00:00:00" },
    microseconds: { createdAt: "2026-01-01T00:00:00.123456+00:00" },
    "language with a region": { langs: ["pt-BR"] },
    "language in capitals": { langs: ["EN"] },
    "language with an underscore": { langs: ["en_US"] },
    "null field": { embed: null },
    "unknown embed": { embed: { $type: NOTE } },
    "empty mention": facet("mention", { did: "" }),
    "non-ASCII link": facet("link", { uri: "Https://example.com/Köln" }),
    "wrong $type": { $type: NOTE },
    float: { extra: 1.5 },
  })) await c.create(label, POST, { ...post, ...change })
  await c.create("post key that is not a TID", POST, post, { rkey: "first" })
  await c.create("stale swapCommit", NOTE, {}, { swapCommit: CID })
  await c.create("write to another repository", NOTE, {}, { repo: FRIEND.did })
  const key = { repo: c.did, collection: NOTE, rkey: "a" }
  for (const label of ["putRecord", "unchanged putRecord"]) await c.post(label, "repo.putRecord", { ...key, record: {} })
  await c.create("create at a used key", NOTE, {}, key)
  await c.get("getRecord", "repo.getRecord", key)
  for (const label of ["deleteRecord", "repeated deleteRecord"]) await c.post(label, "repo.deleteRecord", key)
  await c.get("missing record", "repo.getRecord", key)
  for (const steps of ["create delete", "create update", "delete create", "update update", "delete delete", ""]) {
    const writes = steps.split(" ").filter(Boolean).map((step, n) => ({ $type: `com.atproto.repo.applyWrites#${step}`, ...key, value: { n, steps } }))
    await c.post(`batch [${steps}]`, "repo.applyWrites", { repo: c.did, writes })
  }
  await c.get("describeRepo", "repo.describeRepo", { repo: c.did })
  await c.get("listRecords, empty cursor", "repo.listRecords", { repo: c.did, collection: NOTE, cursor: "", limit: 1 })
  await c.get("last page", "repo.listRecords", { repo: c.did, collection: NOTE })
  await c.get("limit too high", "repo.listRecords", { repo: c.did, collection: NOTE, limit: 101 })
}

async function blobsAndSync(c) {
  const upload = (label, type, bytes) => c.post(label, "repo.uploadBlob", bytes, { "content-type": type })
  const { blob } = await upload("PNG declared as JPEG", "image/jpeg", PNG)
  await upload("text declared as PNG", "image/png", Buffer.from("text"))
  await upload("captions", "text/vtt", Buffer.from("\ufeffWEBVTT\n"))
  await upload("MP3", "audio/mpeg", Buffer.from("fff340c400000000", "hex"))
  const [did, cid] = [c.did, blob.ref.$link]
  await c.get("unreferenced blob", "sync.getBlob", { did, cid })
  await c.create("wrong blob type", NOTE, { blob: { ...blob, mimeType: "text/html" } })
  await c.create("wrong blob size", NOTE, { blob: { ...blob, size: 1 } })
  await c.create("missing blob", NOTE, { blob: { ...blob, ref: { $link: CID.replace("bafy", "bafk") } } })
  await c.create("blob reference", NOTE, { blob }, { rkey: "b" })
  await c.get("getBlob", "sync.getBlob", { did, cid })
  await c.get("listBlobs, empty cursor", "sync.listBlobs", { did, cursor: "", limit: 1 })
  await c.get("listRepos, empty cursor", "sync.listRepos", { cursor: "", limit: 1 })
  await c.get("listMissingBlobs, empty cursor", "repo.listMissingBlobs", { cursor: "" })
  await upload("repeated upload", "image/png", PNG)
  await c.post("delete the last reference", "repo.deleteRecord", { repo: did, collection: NOTE, rkey: "b" })
  await c.create("use of a repeated upload", NOTE, { blob })
  for (const method of ["getRepo", "getLatestCommit", "getRepoStatus"]) {
    await c.get(method, `sync.${method}`, { did })
    await c.get(`${method} of a stranger`, `sync.${method}`, { did: FRIEND.did })
  }
  for (const [label, cursor, code] of [["close code", 0, 4001], ["firehose, empty cursor", "", 1000], ["future cursor", 1e15]]) {
    const socket = new WebSocket(`${c.url}/xrpc/com.atproto.sync.subscribeRepos?cursor=${cursor}`)
    if (code) socket.on("open", () => socket.close(code))
    c.results.set(label, new Set([String((await once(socket, "close"))[0])]))
  }
}

async function proxying(c) {
  await c.get("timeline", "app.bsky.feed.getTimeline")
  await c.get("anonymous timeline", "app.bsky.feed.getTimeline", {}, { authorization: "" })
  await c.get("profile", "app.bsky.actor.getProfile", { actor: c.did })
  await c.get("custom feed", "app.bsky.feed.getFeed", { feed: `at://${FRIEND.did}/app.bsky.feed.generator/a` })
  await c.get("remote record", "repo.getRecord", { repo: FRIEND.did, collection: POST, rkey: "a" })
  await c.post("proxied procedure", "app.bsky.notification.updateSeen", { seenAt: "2026-01-01T00:00:00Z" })
  for (const status of [400, 429, 500, 503]) await c.get(`upstream ${status}`, "app.bsky.test.fail", { status })
  await c.get("unknown method", "test.unknown")
  for (const [label, service, auth] of [
    ["chat", `${CHAT}#bsky_chat`],
    ["chat with an app password", `${CHAT}#bsky_chat`, c.app],
    ["no service ID", CHAT],
    ["unknown service", `${CHAT}#other`],
    ["unknown DID", `${FRIEND.did}#bsky_chat`],
  ]) await c.get(label, "chat.bsky.convo.listConvos", {}, { "atproto-proxy": service, ...auth })
  const preferences = [
    { $type: "app.bsky.actor.defs#adultContentPref", enabled: true },
    { $type: "app.bsky.actor.defs#personalDetailsPref", birthDate: "2000-01-01T00:00:00Z" },
  ]
  await c.post("foreign preference", "app.bsky.actor.putPreferences", { preferences: [{ $type: NOTE }] })
  for (const [who, auth] of [["owner", {}], ["app", c.app]]) {
    await c.post(`putPreferences, ${who}`, "app.bsky.actor.putPreferences", { preferences }, auth)
    await c.get(`getPreferences, ${who}`, "app.bsky.actor.getPreferences", {}, auth)
  }
}

async function identity(c) {
  const { did, admin } = c
  const wrong = "AAAAA-AAAAA"
  const { code } = await c.post("createInviteCode", "server.createInviteCode", { useCount: 1, forAccount: did }, admin)
  await c.post("createInviteCodes", "server.createInviteCodes", { useCount: 1, codeCount: 2 }, admin)
  await c.get("getInviteCodes", "admin.getInviteCodes", {}, admin)
  await c.get("getAccountInviteCodes", "server.getAccountInviteCodes", { createAvailable: false })
  await c.post("disableInviteCodes", "admin.disableInviteCodes", { codes: [code] }, admin)
  await c.post("disableAccountInvites", "admin.disableAccountInvites", { account: did }, admin)
  await c.post("enableAccountInvites", "admin.enableAccountInvites", { account: did }, admin)
  await c.post("reserveSigningKey", "server.reserveSigningKey", { did: FRIEND.did })
  await c.get("checkSignupQueue", "temp.checkSignupQueue")
  await c.get("getRecommendedDidCredentials", "identity.getRecommendedDidCredentials")
  await c.get("checkAccountStatus", "server.checkAccountStatus")
  const domain = c.login.identifier.slice("alice".length)
  await c.post("updateHandle, reserved", "identity.updateHandle", { handle: `admin${domain}` })
  await c.post("updateHandle", "identity.updateHandle", { handle: `alicia${domain}` })
  await c.post("updateAccountHandle", "admin.updateAccountHandle", { did, handle: c.login.identifier }, admin)
  for (const method of ["server.requestEmailConfirmation", "server.requestEmailUpdate", "server.requestAccountDelete", "identity.requestPlcOperationSignature"]) {
    await c.post(method, method, null)
  }
  const email = "alice@owner.test"
  await c.post("confirmEmail, wrong token", "server.confirmEmail", { email, token: wrong })
  await c.post("updateEmail", "server.updateEmail", { email: "alicia@owner.test" })
  await c.post("updateAccountEmail", "admin.updateAccountEmail", { account: did, email }, admin)
  await c.post("requestPasswordReset", "server.requestPasswordReset", { email })
  await c.post("requestPasswordReset, unknown", "server.requestPasswordReset", { email: "nobody@owner.test" })
  await c.post("resetPassword, wrong token", "server.resetPassword", { token: wrong, password: "another password" })
  await c.post("deleteAccount, wrong password", "server.deleteAccount", { did, token: wrong, password: "wrong" })
  await c.post("deleteAccount, wrong token", "server.deleteAccount", { did, token: wrong, password: c.login.password })
  await c.post("signPlcOperation, no token", "identity.signPlcOperation", {})
  await c.post("signPlcOperation, wrong token", "identity.signPlcOperation", { token: wrong })
  await c.post("submitPlcOperation, invalid", "identity.submitPlcOperation", { operation: {} })
  const { uri, cid } = await c.create("record to take down", NOTE, {}, { rkey: "hidden" })
  const subject = { $type: "com.atproto.repo.strongRef", uri, cid }
  await c.post("record takedown", "admin.updateSubjectStatus", { subject, takedown: { applied: true, ref: "case-8" } }, admin)
  await c.get("record status", "admin.getSubjectStatus", { uri }, admin)
  await c.get("record after takedown", "repo.getRecord", { repo: did, collection: NOTE, rkey: "hidden" })
}

async function takedowns(c) {
  const { did, admin } = c
  const update = (label, change) => c.post(label, "admin.updateSubjectStatus", { subject: { $type: "com.atproto.admin.defs#repoRef", did }, ...change }, admin)
  await update("take down and activate", { takedown: { applied: true }, deactivated: { applied: false } })
  await update("takedown", { takedown: { applied: true, ref: "case-7" } })
  await c.get("getSubjectStatus", "admin.getSubjectStatus", { did }, admin)
  await c.post("login after takedown", "server.createSession", c.login)
  await c.post("allowTakendown", "server.createSession", { ...c.login, allowTakendown: true })
  await c.create("write after takedown", NOTE, {})
  await c.get("status after takedown", "sync.getRepoStatus", { did })
  await c.get("export after takedown", "sync.getRepo", { did }, { authorization: "" })
  await c.get("admin export after takedown", "sync.getRepo", { did }, admin)
  await update("undo takedown", { takedown: { applied: false } })
  await c.get("getSubjectStatus after undo", "admin.getSubjectStatus", { did }, admin)
}

/** @type {(c: Client) => Promise<void>} */
async function untidy(c) {
  const [repo, did, collection, now] = [c.did, c.did, NOTE, new Date().toISOString()]
  const { cid } = await c.create("text cut inside an emoji", NOTE, { text: "cut \ud83d" }, { rkey: "cut" })
  c.results.get("text cut inside an emoji").add(cid)
  await c.get("empty cid", "repo.getRecord", { repo, collection, rkey: "cut", cid: "" })
  await c.get("empty rkey", "repo.getRecord", { repo, collection, rkey: "" })
  await c.get("empty paging", "repo.listRecords", { repo, collection: "com.example.none", limit: "", cursor: "", reverse: "" })
  await c.get("limit 0", "repo.listRecords", { repo, collection, limit: 0 })
  await c.get("empty since", "sync.getRepo", { did, since: "" })
  await c.get("empty item of a list", "sync.getBlocks", [["did", did], ["cids", ""], ["cids", cid]])
  await c.get("unset exp and lxm", "server.getServiceAuth", { aud: APPVIEW, exp: 0, lxm: "" })
  await c.get("labels without a header", "label.queryLabels", { uriPatterns: did, status: 200 })
  await c.post("gzip body", "repo.createRecord", gzipSync(JSON.stringify({ repo, collection, record: {} })), { "content-encoding": "gzip" })
  await c.post("byte order mark", "repo.createRecord", Buffer.from(`\ufeff${JSON.stringify({ repo, collection, record: {} })}`))
  await c.create("unknown field", NOTE, {}, { extra: 1 })
  await c.create("empty swapCommit", NOTE, {}, { swapCommit: "" })
  await c.create("empty rkey in a body", NOTE, {}, { rkey: "" })
  await c.create("document", "site.standard.document", { site: "https://blog.test", title: "A", publishedAt: now }, { validate: true })
  await c.create("invalid document", "site.standard.document", {})
}

export async function run(network, adminPassword) {
  const client = new Client(network.pds, adminPassword)
  for (const part of [sessions, records, blobsAndSync, proxying, untidy, readAfterWrite, identity, takedowns]) await part(client, network)
  return client.results
}

// Fills a reference PDS with accounts that use every kind of stored value.

import { randomBytes } from "node:crypto"
import { gzipSync } from "node:zlib"
import { Secp256k1Keypair } from "@atproto/crypto"
import { MemoryBlockstore, Repo, blocksToCarFile } from "@atproto/repo"
import { createServiceJwt } from "@atproto/xrpc-server"
import plc from "@did-plc/lib"
import { PNG } from "../network.mjs"
import { NOTE, admin, signUp, signUpWithOwnDid, takeDown } from "./people.mjs"
import { Account, PASSWORD } from "./world.mjs"

/** @typedef {import("./installation.mjs").Installation} Installation */
/**
 * @typedef {object} Person
 * @property {string} name
 * @property {string} did
 * @property {string} handle
 * @property {Account} client
 * @property {string} refreshJwt
 * @property {Record<string, string>} tokens Access tokens by role.
 * @property {{ uri: string, cid: string }[]} records Including deleted ones.
 * @property {Record<string, string>} blobs CIDs by name.
 * @property {string} [since] A revision in the middle of its history.
 */

const file = (...start) => Buffer.concat([...start.map((part) => Buffer.from(part, "latin1")), randomBytes(200)])
/** The name, declared type and content of each upload. The two servers detect several of these types differently. */
const UPLOADS = [
  ["png", "image/png", file(PNG)],
  ["large", "image/png", Buffer.concat([PNG, randomBytes(9 << 20)])],
  ["mislabelled", "image/jpeg", file(PNG)],
  ["text as png", "image/png", file("hello")],
  ["empty", "text/plain", Buffer.alloc(0)],
  ["charset", "text/plain; charset=utf-8", file("hello")],
  ["html", "text/html", file("<html>")],
  ["svg", "image/svg+xml", file('<?xml version="1.0"?><svg/>')],
  ["gzip", "application/x-tar", gzipSync(randomBytes(99))],
  ["pdf", "application/octet-stream", file("%PDF-1.7")],
  ["opus", "audio/ogg", file("OggS", Buffer.alloc(24), "OpusHead")],
  ["m4a", "audio/mp4", file("\0\0\0\x1cftypM4A ")],
  ["3gp", "video/mp4", file("\0\0\0\x1cftyp3gp5")],
  ["wav", "audio/wav", file("RIFF\0\0\0\0WAVE")],
  ["wildcard", "*/*", file("hello")],
]

/** @type {(site: Installation, name: string, agent: import("@atproto/api").AtpAgent) => Person} */
function person(site, name, { session }) {
  const { did, handle, accessJwt, refreshJwt } = session
  return { name, did, handle, refreshJwt, client: new Account(site.url, session), tokens: { owner: accessJwt }, records: [], blobs: {} }
}

/** @type {(who: Person, record: object, more?: object) => Promise<{ uri: string, cid: string, commit: { rev: string } }>} */
async function put(who, record, more = {}) {
  who.records.push(await who.client.post("repo.createRecord", { repo: who.did, collection: NOTE, record, ...more }))
  return who.records.at(-1)
}

/** @type {(who: Person, name: string, type?: string, content?: Buffer) => Promise<object>} */
async function upload(who, name, type = "image/png", content = file(PNG)) {
  const { blob } = await who.client.raw("repo.uploadBlob", {}, content, type)
  who.blobs[name] = blob.ref.$link
  return blob
}

/** @type {(site: Installation, who: Person) => Promise<void>} */
async function addRecords(site, who) {
  const createdAt = "2024-02-29T23:59:59.999+05:30"
  await put(who, { displayName: "Älice 🙂", avatar: await upload(who, "avatar") }, { collection: "app.bsky.actor.profile", rkey: "self" })
  await put(who, { text: "שלום\u0000\u2028", langs: ["he"], createdAt }, { collection: "app.bsky.feed.post" })
  await put(who, { subject: who.did, createdAt }, { collection: "app.bsky.graph.follow" })
  who.since = (await put(who, { bytes: { $bytes: "AAEC" }, link: { $link: who.records[0].cid }, nothing: null, numbers: [-1, 2 ** 53 - 1], "": {} })).commit.rev
  for (const rkey of ["A", "a", "~", "a:b.c_d-e", "x".repeat(512)]) await put(who, { same: "content" }, { rkey })
  await put(who, { text: "x".repeat(100_000), deep: Array.from({ length: 100 }).reduce((child) => ({ child }), {}) })
  const writes = Array.from({ length: 120 }, (_, number) => ({ $type: "com.atproto.repo.applyWrites#create", collection: "com.example.many", value: { number } }))
  await who.client.post("repo.applyWrites", { repo: who.did, writes })
  await put(who, { file: await upload(who, "deleted") }, { rkey: "deleted" })
  await who.client.post("repo.deleteRecord", { repo: who.did, collection: NOTE, rkey: "deleted" })
  await who.client.post("repo.putRecord", { repo: who.did, collection: NOTE, rkey: "a", record: { file: await upload(who, "added later") } })
  const { uri, cid } = await put(who, {}, { rkey: "hidden" })
  await takeDown(site, { $type: "com.atproto.repo.strongRef", uri, cid })
}

/** @type {(site: Installation, who: Person) => Promise<void>} */
async function addUploads(site, who) {
  for (const [name, type, content] of UPLOADS) {
    const { commit } = await put(who, { file: await upload(who, name, type, content) })
    if (name === "html") who.since = commit.rev
  }
  await upload(who, "unused")
  await put(who, { file: await upload(who, "hidden") })
  await takeDown(site, { $type: "com.atproto.admin.defs#repoBlobRef", did: who.did, cid: who.blobs.hidden })
}

/** @type {(site: Installation, who: Person) => Promise<void>} */
async function addPrivateData(site, who) {
  for (const [role, privileged] of [["bot", false], ["chat bot", true]]) {
    const { password } = await who.client.post("server.createAppPassword", { name: role, privileged })
    who.tokens[role] = (await Account.logIn(site.url, who.did, password)).token
  }
  const preferences = [
    { $type: "app.bsky.actor.defs#personalDetailsPref", birthDate: "1990-01-01T00:00:00.000Z" },
    { $type: "app.bsky.actor.defs#adultContentPref", enabled: true },
    { $type: "app.bsky.actor.defs#futurePref", anything: [1, { b: null }] },
  ]
  await who.client.post("app.bsky.actor.putPreferences", { preferences })
  await admin(site, "server.createInviteCodes", { codeCount: 3, useCount: 2, forAccounts: [who.did] })
  await admin(site, "admin.disableInviteCodes", { codes: [(await who.client.get("server.getAccountInviteCodes")).codes[0].code] })
  await admin(site, "admin.disableAccountInvites", { account: who.did })
}

/**
 * An account that moved in and has not written since. Its records have a legacy blob and one that never arrived.
 * @type {(site: Installation, name: string, inviteCode: string) => Promise<Person>}
 */
async function moveIn(site, name, inviteCode) {
  const [keypair, directory, handle] = [await Secp256k1Keypair.create(), new plc.Client(site.network.plc), `${name}.test`]
  const did = await directory.createDid({ signingKey: keypair.did(), rotationKeys: [keypair.did()], handle, pds: "https://old.example.com", signer: keypair })
  const token = await createServiceJwt({ iss: did, aud: "did:web:localhost", lxm: "com.atproto.server.createAccount", keypair })
  const who = person(site, name, await signUp(site, handle, { did, inviteCode }, { headers: { authorization: `Bearer ${token}` } }))
  const content = file(PNG)
  await upload(who, "legacy", "image/png", content)
  who.blobs.absent = `bafkrei${"a".repeat(52)}`
  const create = (rkey) => ({ action: "create", collection: NOTE, rkey, record: { $type: NOTE, file: { cid: who.blobs[rkey], mimeType: "image/png" } } })
  const commit = await Repo.formatInitCommit(new MemoryBlockstore(), did, keypair, ["legacy", "absent"].map(create))
  await who.client.raw("repo.importRepo", {}, await blocksToCarFile(commit.cid, commit.newBlocks), "application/vnd.ipld.car")
  await upload(who, "legacy", "image/png", content)
  const credentials = await who.client.get("identity.getRecommendedDidCredentials")
  await directory.updateData(did, keypair, (last) => ({ ...last, ...credentials }))
  await who.client.post("server.activateAccount")
  who.records = (await who.client.get("repo.listRecords", { repo: did, collection: NOTE })).records
  return who
}

/** @type {(site: Installation, world: import("./world.mjs").World) => Promise<Record<string, Person>>} */
export async function populate(site, world) {
  const { code: inviteCode } = await admin(site, "server.createInviteCode", { useCount: 20 })
  const people = {}
  for (const name of ["writer", "uploader", "idle", "renamed", "deactivated", "banned", "deleted"]) {
    people[name] = person(site, name, await signUp(site, `the-${name}.test`, { inviteCode, email: `${name}+Tag@Example.com` }))
  }
  people.web = person(site, "web", await signUpWithOwnDid(site, new Map(), inviteCode))
  people.mover = await moveIn(site, "mover", inviteCode)
  const { writer, uploader, renamed, deactivated, banned, deleted, web } = people
  await addRecords(site, writer)
  await addUploads(site, uploader)
  for (const who of [writer, deactivated]) await addPrivateData(site, who)
  for (const who of [renamed, deactivated, banned, deleted]) await put(who, { file: await upload(who, "png") })
  // In S3, the reference cannot store a blob of a DID with a percent sign.
  await put(web, {})
  await writer.client.post("server.requestEmailConfirmation")
  const email = "writer+tag@example.com"
  await writer.client.post("server.confirmEmail", { email, token: await world.code(email) })
  renamed.handle = "renamed.second.example.com"
  await renamed.client.post("identity.updateHandle", { handle: renamed.handle })
  await deactivated.client.post("server.deactivateAccount", { deleteAfter: "2099-01-01T00:00:00.000Z" })
  await takeDown(site, { $type: "com.atproto.admin.defs#repoRef", did: banned.did })
  banned.tokens.appellant = (await new Account(site.url).post("server.createSession", { identifier: banned.did, password: PASSWORD, allowTakendown: true })).accessJwt
  await admin(site, "admin.deleteAccount", { did: deleted.did })
  return people
}

// did:plc accounts against the real directory server, email through SMTP, and moves to and from @atproto/pds.

import assert from "node:assert/strict"
import { globSync, mkdirSync, rmSync } from "node:fs"
import { after, test } from "node:test"
import { Secp256k1Keypair } from "@atproto/crypto"
import { verifyRepoCar } from "@atproto/repo"
import { startReference } from "./start.mjs"
import { Account, PASSWORD, World } from "./world.mjs"

const NOTE = "com.example.note"
const RECORDS = Number(process.env.RECORDS ?? 20_000)
const BLOBS = 200
const world = await World.start()
after(() => world.server.finish())

/** The records of a repository whose commit is signed by the key in the directory. */
async function verifiedRecords(account) {
  const { verificationMethods } = await world.document(account.did)
  const archive = await new Account(account.url).get("sync.getRepo", { did: account.did })
  const { creates } = await verifyRepoCar(archive, account.did, verificationMethods.atproto)
  return creates.map(({ collection, rkey, cid }) => `${collection}/${rkey} ${cid}`).sort()
}

async function assertBlobs(account, expected) {
  for (const [cid, content] of expected) {
    assert.equal(String(await account.get("sync.getBlob", { did: account.did, cid })), content)
  }
}

test("the directory accepts a sign-up, handle changes and a key rotation", async () => {
  const carol = await world.signUp("carol")
  const before = await world.document(carol.did)
  await assert.rejects(carol.post("identity.updateHandle", { handle: "carol.example.com" }), /cannot verify/)
  world.network.txt.set("_atproto.carol.example.com", `did=${carol.did}`)
  await carol.post("identity.updateHandle", { handle: "carol.example.com" })
  assert.deepEqual((await world.document(carol.did)).alsoKnownAs, ["at://carol.example.com"])
  assert.equal((await world.cli(["account", "set-handle", carol.did, "caroline"])).json.handle, "caroline.localhost")
  const { key } = (await world.cli(["account", "rotate-key", "caroline"])).json
  assert.notEqual(key, before.verificationMethods.atproto)
  assert.deepEqual(await world.document(carol.did), { ...before, alsoKnownAs: ["at://caroline.localhost"], verificationMethods: { atproto: key } })
  assert.deepEqual(await verifiedRecords(carol), [])
})

test("emailed codes confirm an address, reset a password and delete an account", async () => {
  const [dave, email, password] = [await world.signUp("dave"), "dave@owner.test", "another password"]
  await dave.post("server.requestEmailConfirmation")
  await dave.post("server.confirmEmail", { email, token: await world.code(email) })
  assert.equal((await dave.get("server.getSession")).emailConfirmed, true)
  world.smtpFailures = 1
  await dave.post("server.requestPasswordReset", { email })
  await dave.post("server.resetPassword", { password, token: await world.code(email) })
  const again = await Account.logIn(world.url, email, password)
  await again.post("server.requestAccountDelete")
  await again.post("server.deleteAccount", { did: dave.did, password, token: await world.code(email) })
  assert.equal((await world.cli(["account", "show", dave.did])).json.state, "erased")
})

test("a repeated import restores a lost account, and never replaces newer records", async () => {
  const folder = `${world.folder}/erin`
  mkdirSync(folder)
  const from = await startReference(world.network, folder, "admin", { emailSmtpUrl: world.smtp, emailFromAddress: "old@owner.test", crawlers: [] })
  const email = "erin@owner.test"
  const old = new Account(from, await new Account(from).post("server.createAccount", { handle: "erin.test", email, password: PASSWORD }))
  const { blob } = await old.raw("repo.uploadBlob", {}, "a file", "text/plain")
  await old.post("repo.createRecord", { repo: old.did, collection: NOTE, record: { file: blob } })
  const [command, expected] = [["account", "import", "erin.test", "--from", from.replace("127.0.0.1", "localhost")], await verifiedRecords(old)]
  const [frank, grace] = [await world.signUp("frank"), await world.signUp("grace")]
  assert.equal((await world.cli(["backup", `${folder}/backup`])).status, 0)
  await old.post("server.updateEmail", { email: "frank@owner.test" })
  assert.match((await world.cli(command)).stderr, /change the address at the old server/)
  await old.post("server.updateEmail", { email })
  assert.equal((await world.cli(command)).status, 5)
  assert.match((await world.cli([...command, "--handle", "other"])).stderr, /already exists here as erin.localhost/)
  assert.equal((await world.cli([...command, "--token", await world.code(email)])).status, 0)
  await frank.post("identity.updateHandle", { handle: "francis.localhost" })
  await grace.post("identity.updateHandle", { handle: "frank.localhost" })
  await frank.post("identity.updateHandle", { handle: "grace.localhost" })

  await world.restore(`${folder}/backup`)
  assert.equal((await frank.get("server.getSession")).handle, "grace.localhost")
  assert.equal((await grace.get("server.getSession")).handle, "frank.localhost")
  const body = JSON.stringify({ did: old.did, from: "https://other.test", password: PASSWORD })
  assert.match(await (await fetch(`${world.server.baseUrl}/v1/pds/reclaim`, { method: "POST", body })).text(), /moved here from/)
  const again = await world.cli(command)
  assert.deepEqual(again.json, { did: old.did, handle: "erin.localhost", records: 1, blobs: 1, missing_blobs: [] }, again.stderr)
  const here = await Account.logIn(world.url, email)
  assert.deepEqual(await verifiedRecords(here), expected)

  await here.post("repo.createRecord", { repo: here.did, collection: NOTE, record: { newer: true } })
  await here.post("server.deactivateAccount", {})
  assert.match((await world.cli(command)).stderr, /nothing was copied/)
  const { activated, indexedRecords } = await here.get("server.checkAccountStatus")
  assert.deepEqual([activated, indexedRecords], [false, 2])
})

test("a move resumes after a password reset, and a repeat reports the blobs that it lacks", async () => {
  const folder = `${world.folder}/hana`
  mkdirSync(folder)
  const from = await startReference(world.network, folder, "admin", { emailSmtpUrl: world.smtp, emailFromAddress: "old@owner.test", crawlers: [] })
  const [email, password] = ["hana@owner.test", "another password"]
  const old = new Account(from, await new Account(from).post("server.createAccount", { handle: "hana.test", email, password: PASSWORD }))
  const { blob } = await old.raw("repo.uploadBlob", {}, "a file", "text/plain")
  await old.post("repo.createRecord", { repo: old.did, collection: NOTE, record: { file: blob } })
  for (const file of globSync(`${folder}/**/${blob.ref.$link}`)) rmSync(file)
  const command = ["account", "import", "hana.test", "--from", from.replace("127.0.0.1", "localhost"), "--skip-missing-blobs"]
  assert.equal((await world.cli(command)).status, 5)
  const here = await Account.logIn(world.url, email)
  const wanted = { ...(await here.get("identity.getRecommendedDidCredentials")), token: await world.code(email) }
  await here.post("identity.submitPlcOperation", await old.post("identity.signPlcOperation", wanted))
  await old.post("server.deactivateAccount", {})
  await here.post("server.resetPassword", { password, token: (await world.cli(["account", "token", email, "reset-password"])).json.token })

  const resumed = await world.cli(command)
  assert.equal(resumed.status, 6, resumed.stderr)
  const moved = await Account.logIn(world.url, email, password)
  assert.equal((await verifiedRecords(moved)).length, 1)
  await moved.post("server.resetPassword", { password: PASSWORD, token: (await world.cli(["account", "token", email, "reset-password"])).json.token })
  assert.equal((await world.cli(command)).status, 6)

  const body = JSON.stringify({ email, two_factor: true })
  const applied = await fetch(`${world.server.baseUrl}/v1/pds/accounts/${old.did}/import-email`, { method: "POST", body })
  assert.equal((await applied.json()).two_factor, true)
  assert.equal((await world.cli(command)).status, 6)
})

test(`${RECORDS} records and ${BLOBS} blobs move from @atproto/pds, killed at each step, and back`, async () => {
  const from = await startReference(world.network, world.folder, "admin", { emailSmtpUrl: world.smtp, emailFromAddress: "old@owner.test", crawlers: [] })
  const [email, recoveryKey] = ["alice@owner.test", (await Secp256k1Keypair.create()).did()]
  const old = new Account(from, await new Account(from).post("server.createAccount", { handle: "alice.test", email, password: PASSWORD, recoveryKey }))
  const [blobs, files] = [new Map(), []]
  for (let n = 0; n < BLOBS; n++) {
    const content = `blob ${n} `.repeat(500)
    files.push((await old.raw("repo.uploadBlob", {}, content, "text/plain")).blob)
    blobs.set(files[n].ref.$link, content)
  }
  for (let first = 0; first < RECORDS; first += 200) {
    const create = (_, n) => ({ $type: "com.atproto.repo.applyWrites#create", collection: NOTE, value: { n: first + n, file: files[first + n] } })
    await old.post("repo.applyWrites", { repo: old.did, writes: Array.from({ length: 200 }, create) })
  }
  const preferences = [{ $type: "app.bsky.actor.defs#adultContentPref", enabled: true }]
  await old.post("app.bsky.actor.putPreferences", { preferences })

  const command = ["account", "import", "alice.test", "--from", from]
  /** Kills the command and the server shortly after a step has begun. */
  async function interrupt(step, delayMs, more = []) {
    const kill = (line, child) => line.includes(step) && setTimeout(() => [child, world.server.process].forEach((one) => one.kill("SIGKILL")), delayMs)
    const { status, stderr } = await world.cli([...command, ...more], kill)
    assert.equal(status, null, `${step}: ${stderr}`)
    await world.server.end("SIGKILL")
    await world.server.restart()
  }
  await interrupt("creating the account", 20)
  await interrupt("copying the repository", 200)
  await interrupt("copying blobs", 300)
  await interrupt("copying the preferences", 0)
  assert.equal((await world.cli(command)).status, 5, "it waits for the code")
  await old.post("repo.createRecord", { repo: old.did, collection: NOTE, record: { late: true } })
  const expected = await verifiedRecords(old)
  assert.equal(expected.length, RECORDS + 1)
  await interrupt("updating the DID document", 0, ["--token", await world.code(email)])
  await old.post("identity.requestPlcOperationSignature")
  await interrupt("deactivating the old account", 0, ["--token", await world.code(email)])
  await interrupt("activating the account", 0)
  const moved = await world.cli(command)
  assert.deepEqual(moved.json, { did: old.did, handle: "alice.localhost", records: RECORDS + 1, blobs: BLOBS, missing_blobs: [] }, moved.stderr)
  const here = await Account.logIn(world.url, email)
  assert.deepEqual(await verifiedRecords(here), expected)
  await assertBlobs(here, blobs)
  assert.equal((await world.document(here.did)).rotationKeys[0], recoveryKey)
  assert.deepEqual((await here.get("app.bsky.actor.getPreferences")).preferences, preferences)
  assert.equal((await old.get("server.checkAccountStatus")).activated, false)
  assert.equal((await world.cli(["backup", `${world.folder}/backup`])).status, 0)

  const { blob } = await here.raw("repo.uploadBlob", {}, "added here", "text/plain")
  blobs.set(blob.ref.$link, "added here")
  await here.post("repo.createRecord", { repo: here.did, collection: NOTE, record: { file: blob } })
  const returning = await verifiedRecords(here)
  await old.raw("repo.importRepo", {}, await here.get("sync.getRepo", { did: here.did }), "application/vnd.ipld.car")
  for (const { cid } of (await old.get("repo.listMissingBlobs")).blobs) {
    await old.raw("repo.uploadBlob", {}, await here.get("sync.getBlob", { did: here.did, cid }), "text/plain")
  }
  await here.post("identity.requestPlcOperationSignature")
  const credentials = await old.get("identity.getRecommendedDidCredentials")
  await old.post("identity.submitPlcOperation", await here.post("identity.signPlcOperation", { ...credentials, token: await world.code(email) }))
  await old.post("server.activateAccount")
  await here.post("server.deactivateAccount", {})
  // The reference keeps the imported commit, and signs with its own key at the next write.
  await old.post("repo.createRecord", { repo: old.did, collection: "com.example.zzz", record: {} })
  assert.deepEqual((await verifiedRecords(old)).slice(0, -1), returning)
  await assertBlobs(old, blobs)

  // A second move in replaces the repository that was active here, and can resume after the DID has changed.
  await old.post("identity.requestPlcOperationSignature")
  await interrupt("deactivating the old account", 0, ["--token", await world.code(email)])
  const back = await world.cli(command)
  assert.equal(back.json.records, returning.length + 1, back.stderr)
})

// Measures a takeover, and then a restore of the same accounts with 50 ms to the PLC directory. Linux only.
// Usage: [HIGHWATER_BIN=PROGRAM] node measure-takeover.mjs [ACCOUNTS [RECORDS_EACH]]
//
// The reference writes one account. The others are copies of its store and key, with their own DIDs and commits.

import assert from "node:assert/strict"
import { cpSync, readFileSync } from "node:fs"
import { Secp256k1Keypair, randomStr } from "@atproto/crypto"
import { cidForLex, decode, encode } from "@atproto/lex-cbor"
import Database from "better-sqlite3"
import { sleep } from "../../server.mjs"
import { Network } from "../network.mjs"
import { Installation, eventually, listen, stop } from "./installation.mjs"
import { Account, PASSWORD } from "./world.mjs"

const [accounts = 1_000, records = 1_000] = process.argv.slice(2).map(Number)
const network = await Network.start()
const site = await Installation.create(network)
const reference = await site.startReference()
const first = new Account(site.url, await new Account(site.url).post("server.createAccount", { handle: "account0.test", email: "0@example.com", password: PASSWORD }))
for (let done = 0; done < records; done += 200) {
  const create = (_, n) => ({ $type: "com.atproto.repo.applyWrites#create", collection: "com.example.note", value: { text: `${done + n} `.padEnd(220, "x") } })
  await first.post("repo.applyWrites", { repo: first.did, writes: Array.from({ length: Math.min(200, records - done) }, create) })
}
await stop(reference)

const handles = new Map([[first.did, first.handle]])
const key = await Secp256k1Keypair.import(readFileSync(`${site.actor(first.did)}/key`))
const template = new Database(`${site.actor(first.did)}/store.sqlite`)
const { rev, data } = decode(template.prepare("SELECT content FROM repo_root JOIN repo_block USING (cid)").get().content)
template.close()
const shared = new Database(`${site.directory}/account.sqlite`)
for (let n = 1; n < accounts; n++) {
  const did = `did:plc:${randomStr(16, "base32").slice(0, 24)}`
  handles.set(did, `account${n}.test`)
  cpSync(site.actor(first.did), site.actor(did), { recursive: true })
  const unsigned = { did, rev, data, prev: null, version: 3 }
  const commit = { ...unsigned, sig: await key.sign(encode(unsigned)) }
  const cid = String(await cidForLex(commit))
  const store = new Database(`${site.actor(did)}/store.sqlite`)
  store.pragma("synchronous = off")
  store.prepare("UPDATE repo_block SET cid = ?, content = ? WHERE cid = (SELECT cid FROM repo_root)").run(cid, encode(commit))
  store.prepare("UPDATE repo_root SET cid = ?, did = ?").run(cid, did)
  store.close()
  shared.prepare("INSERT INTO actor (did, handle, createdAt) VALUES (?, ?, ?)").run(did, handles.get(did), new Date().toISOString())
  shared.prepare("INSERT INTO account (did, email, passwordScrypt) SELECT ?, ?, passwordScrypt FROM account LIMIT 1").run(did, `${n}@example.com`)
}
shared.close()

let [begun, peakKib, cpuTicks] = [Date.now(), 0, 0]
const taken = await site.takeOver([], async (child) => {
  for (; child.exitCode === null && child.signalCode === null; await sleep(50)) {
    peakKib = readFileSync(`/proc/${child.pid}/status`, "utf8").match(/VmHWM:\s*(\d+)/)?.[1] ?? peakKib
    const [user, system] = readFileSync(`/proc/${child.pid}/stat`, "utf8").split(" ").slice(13, 15)
    cpuTicks = Number(user) + Number(system)
  }
})
assert.deepEqual([taken.json.records, taken.json.warnings], [accounts * records, []], taken.stderr)
const cost = `${(Date.now() - begun) / 1_000} s, ${cpuTicks / 100} s of CPU, ${Math.round((peakKib * 1_024) / 1e6)} MB`
console.log(`takeover of ${accounts} accounts with ${accounts * records} records: ${cost} (target for a million: 60 s, 300 MB)`)

const lookups = []
const directory = await listen(async (request, response) => {
  lookups.push(Date.now())
  await sleep(50)
  response.end(JSON.stringify({ ...network.documents.get(`${first.did}/log`), alsoKnownAs: [`at://${handles.get(request.url.split("/")[1])}`] }))
})
const flags = ["--pds-plc-url", `http://127.0.0.1:${directory.port}`]
await stop(await site.serve({ flags }))
assert.equal((await site.cli(["pds", "mark-restored", "--data", site.data])).status, 0)
lookups.length = 0
begun = Date.now()
const server = await site.serve({ flags })
const headers = { authorization: `Bearer ${readFileSync(site.env.HIGHWATER_TOKEN_FILE, "utf8").trim()}` }
await eventually("every account", async () => {
  const counts = (await (await fetch(`${server.admin}/v1/pds/status`, { headers })).json()).accounts
  return counts.active === accounts && counts.unannounced === 0
}, 600)
const took = (Date.now() - begun) / 1_000
const rate = Math.max(...lookups.map((from) => lookups.filter((at) => at >= from && at < from + 1_000).length))
console.log(`restore of ${accounts} accounts: all served ${took} s after the start, ${lookups.length} lookups, at most ${rate} in a second (target for 1,000: 15 s)`)
await stop(server)
process.exit(0)

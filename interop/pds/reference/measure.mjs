// Measures createRecord with DPoP beside a password session, the time and memory of imports, and large accounts. Linux only.
// Usage: [HIGHWATER_BIN=PROGRAM] node measure.mjs [RECORDS...]

import assert from "node:assert/strict"
import { createHash, generateKeyPairSync, randomUUID, sign } from "node:crypto"
import { readFileSync } from "node:fs"
import { measureColdReads, measureUploads } from "./measure-large.mjs"
import { repository } from "./repository.mjs"
import { Account, PASSWORD, World } from "./world.mjs"

const NOTE = "com.example.note"
const WRITES = 3_000
const CLIENTS = 32
const world = await World.start(["--pds-rate-limits", "false"])
const sha256 = (data) => createHash("sha256").update(data).digest()
const base64 = (value) => Buffer.from(JSON.stringify(value)).toString("base64url")

async function seconds(work) {
  const begun = Date.now()
  await work()
  return (Date.now() - begun) / 1_000
}

/** Returns a function that makes the headers of one OAuth request. */
async function oauthHeaders(account) {
  const { privateKey, publicKey } = generateKeyPairSync("ec", { namedCurve: "P-256" })
  const header = base64({ typ: "dpop+jwt", alg: "ES256", jwk: publicKey.export({ format: "jwk" }) })
  const nonce = (await fetch(`${world.url}/oauth/sessions`)).headers.get("dpop-nonce")
  const proof = (path, ath) => {
    const signed = `${header}.${base64({ htm: "POST", htu: world.url + path, iat: Math.floor(Date.now() / 1_000), jti: randomUUID(), nonce, ath })}`
    return `${signed}.${sign("sha256", Buffer.from(signed), { key: privateKey, dsaEncoding: "ieee-p1363" }).toString("base64url")}`
  }
  const [scope, code_verifier, redirect_uri] = ["atproto transition:generic", randomUUID() + randomUUID(), "http://127.0.0.1/"]
  const client_id = `http://localhost?${new URLSearchParams({ scope })}`
  const post = (path, fields, headers) => fetch(world.url + path, { method: "POST", redirect: "manual", headers, body: new URLSearchParams({ client_id, redirect_uri, ...fields }) })
  const challenge = { code_challenge: sha256(code_verifier).toString("base64url"), code_challenge_method: "S256" }
  const { request_uri } = await (await post("/oauth/par", { response_type: "code", scope, ...challenge })).json()
  const page = await fetch(`${world.url}/oauth/authorize?${new URLSearchParams({ client_id, request_uri })}`)
  const fields = { request_uri, csrf: (await page.text()).match(/name="csrf" value="([^"]+)/)[1], decision: "allow", identifier: account.did, password: PASSWORD }
  const granted = await post("/oauth/authorize", fields, { cookie: page.headers.get("set-cookie").split(";")[0] })
  const code = new URL(granted.headers.get("location")).searchParams.get("code")
  const { access_token } = await (await post("/oauth/token", { grant_type: "authorization_code", code, code_verifier }, { dpop: proof("/oauth/token") })).json()
  return () => ({ authorization: `DPoP ${access_token}`, dpop: proof("/xrpc/com.atproto.repo.createRecord", sha256(access_token).toString("base64url")) })
}

/** The server's CPU time, which Linux counts in hundredths of a second. */
function cpuMicroseconds() {
  const [user, system] = readFileSync(`/proc/${world.server.process.pid}/stat`, "utf8").split(" ").slice(13, 15)
  return (Number(user) + Number(system)) * 10_000
}

/** Proofs are signed beforehand, so that the client's signing is not measured. The CPU time shows the cost if the client limits the rate. */
async function measureWrites(account, headersOfOne) {
  const queue = Array.from({ length: WRITES }, () => ({ ...headersOfOne(), "content-type": "application/json" }))
  const body = JSON.stringify({ repo: account.did, collection: NOTE, record: { text: "hello" } })
  const client = async () => {
    while (queue.length > 0) {
      const response = await fetch(`${world.url}/xrpc/com.atproto.repo.createRecord`, { method: "POST", headers: queue.pop(), body })
      assert.equal(response.status, 200, await response.text())
    }
  }
  const cpuBefore = cpuMicroseconds()
  const took = await seconds(() => Promise.all(Array.from({ length: CLIENTS }, client)))
  return { rate: Math.round(WRITES / took), cpu: Math.round((cpuMicroseconds() - cpuBefore) / WRITES) }
}

const writer = await world.signUp("writer")
const kinds = { password: () => ({ authorization: `Bearer ${writer.token}` }), dpop: await oauthHeaders(writer) }
const totals = { password: 0, dpop: 0 }
// A warm-up, which would otherwise count against the first kind.
await measureWrites(writer, kinds.password)
for (const kind of ["password", "dpop", "dpop", "password"]) {
  const { rate, cpu } = await measureWrites(writer, kinds[kind])
  totals[kind] += rate
  console.log(`createRecord, ${kind}: ${rate} per second, ${cpu} µs of server CPU each`)
}
console.log(`createRecord, dpop over password: ${(totals.dpop / totals.password).toFixed(2)} (target: at least 0.5)`)
for (const count of process.argv.length > 2 ? process.argv.slice(2).map(Number) : [250_000, 1_000_000]) {
  const { did } = await world.signUp(`mover-${count}`)
  const archive = repository(did, count, NOTE, (n) => ({ text: `${n} `.padEnd(220, "x") }))
  await world.server.end()
  await world.server.restart()
  const account = await Account.logIn(world.url, did)
  await account.post("server.deactivateAccount", {})
  const took = await seconds(() => account.raw("repo.importRepo", {}, archive, "application/vnd.ipld.car"))
  const peak = readFileSync(`/proc/${world.server.process.pid}/status`, "utf8").match(/VmHWM:\s*(\d+)/)[1] >> 10
  console.log(`importRepo, ${count} records in ${archive.length >> 20} MiB: ${took} s, ${(took * 1e6 / count).toFixed(1)} µs each, peak memory ${peak} MiB (target: under 256)`)
}
await measureColdReads([20_000, 200_000])
await measureUploads()
process.exit(0)

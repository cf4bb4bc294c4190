// The commands that rescue an identity, against the real PLC directory server.

import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer, request } from "node:http"
import { after, test } from "node:test"
import { startReference } from "./start.mjs"
import { Account, PASSWORD, World } from "./world.mjs"

const world = await World.start()
after(() => world.server.finish())
const note = (account) => account.post("repo.createRecord", { repo: account.did, collection: "com.example.note", record: {} })

test("an account that is newer than the backup is recovered", async () => {
  await world.cli(["backup", `${world.folder}/backup`])
  const { did } = await world.signUp("late")
  await world.restore(`${world.folder}/backup`)
  const { json } = await world.cli(["account", "recover", did])
  const late = await Account.logIn(world.url, "late.localhost", json.password)
  await note(late)
  assert.equal((await late.get("server.checkAccountStatus")).validDid, true)
})

test("a document with an earlier address changes only with --from", async () => {
  const ann = await world.signUp("ann")
  const endpoint = "https://before.test"
  const { token } = (await world.cli(["account", "token", "ann", "plc-operation"])).json
  const { operation } = await ann.post("identity.signPlcOperation", { token, services: { atproto_pds: { type: "AtprotoPersonalDataServer", endpoint } } })
  await fetch(`${world.network.plc}/${ann.did}`, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(operation) })
  assert.equal((await world.cli(["repair"])).status, 6)
  assert.match((await world.cli(["status"])).json.warnings[0], /repair --from https:..before.test/)
  assert.deepEqual((await world.cli(["repair", "--from", endpoint])).json.accounts[0].actions, ["published the address"])
  assert.equal((await world.document(ann.did)).services.atproto_pds.endpoint, world.url)
})

test("an import ends active if the old server refuses everything, or is gone, once the DID has moved", async () => {
  const from = await startReference(world.network, world.folder, "admin", { emailSmtpUrl: world.smtp, emailFromAddress: "old@owner.test", crawlers: [] })
  for (const [name, status] of [["refused", 401], ["vanished", 503]]) {
    const email = `${name}@owner.test`
    const old = new Account(from, await new Account(from).post("server.createAccount", { handle: `${name}.test`, email, password: PASSWORD }))
    await note(old)
    const front = createServer(async (incoming, response) => {
      if ((await world.document(old.did)).services.atproto_pds.endpoint === world.url) return response.writeHead(status).end("{}")
      const { method, headers, url } = incoming
      incoming.pipe(request(from + url, { method, headers }, (reply) => reply.pipe(response.writeHead(reply.statusCode, reply.headers))))
    })
    await once(front.listen(0, "127.0.0.1").unref(), "listening")
    const command = ["account", "import", old.did, "--from", `http://127.0.0.1:${front.address().port}`]
    await world.cli(command)
    const result = await world.cli([...command, "--token", await world.code(email)])
    if (status === 401) {
      assert.equal(result.status, 6, result.stderr)
    } else {
      assert.match(result.stderr, /highwater pds repair/)
      assert.deepEqual((await world.cli(["repair"])).json.accounts[0].actions, ["activated"])
    }
    const { activated, validDid, indexedRecords } = await (await Account.logIn(world.url, email)).get("server.checkAccountStatus")
    assert.deepEqual([activated, validDid, indexedRecords], [true, true, 1])
  }
})

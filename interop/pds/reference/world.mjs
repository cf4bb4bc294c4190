// The real PLC directory server, a mail sink and Highwater, all on loopback.

import assert from "node:assert/strict"
import { execFileSync, spawn } from "node:child_process"
import { randomBytes } from "node:crypto"
import { once } from "node:events"
import { mkdtempSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import { text } from "node:stream/consumers"
import plc from "@did-plc/server"
import { SMTPServer } from "smtp-server"
import { HIGHWATER, Server, atExit, sleep } from "../../server.mjs"
import { Network } from "../network.mjs"

export const PASSWORD = "a long password"

/** An XRPC client. Methods without a known prefix are in `com.atproto`. */
export class Account {
  constructor(url, session = {}) {
    Object.assign(this, { url, did: session.did, handle: session.handle, token: session.accessJwt })
  }

  async raw(method, query, body, type) {
    const headers = { ...(this.token && { authorization: `Bearer ${this.token}` }), ...(type && { "content-type": type }) }
    const url = `${this.url}/xrpc/${method.startsWith("app.") ? "" : "com.atproto."}${method}?${new URLSearchParams(query)}`
    const response = await fetch(url, { method: body === undefined ? "GET" : "POST", headers, body })
    const bytes = Buffer.from(await response.arrayBuffer())
    assert.equal(response.status, 200, `${url}: ${response.ok || bytes}`)
    return response.headers.get("content-type")?.startsWith("application/json") ? JSON.parse(bytes) : bytes
  }

  get(method, query = {}) {
    return this.raw(method, query)
  }

  post(method, input) {
    return input ? this.raw(method, {}, JSON.stringify(input), "application/json") : this.raw(method, {}, null)
  }

  static async logIn(url, identifier, password = PASSWORD) {
    return new Account(url, await new Account(url).post("server.createSession", { identifier, password }))
  }
}

export class World {
  mails = []
  /** How many of the next SMTP connections get a temporary error. */
  smtpFailures = 0

  static async start(flags = []) {
    const world = new World()
    world.folder = mkdtempSync(`${tmpdir()}/highwater-identity-`)
    atExit(() => rmSync(world.folder, { recursive: true }))
    world.network = await Network.start()
    const directory = plc.PlcServer.create({ db: plc.Database.mock() }).app.listen(0, "127.0.0.1").unref()
    await once(directory, "listening")
    world.network.plc = `http://127.0.0.1:${directory.address().port}`
    const onData = (stream, { envelope }, done) =>
      text(stream).then((body) => {
        world.mails.push({ to: envelope.rcptTo[0].address, body: body.replaceAll("=\r\n", "") })
        done()
      })
    const onConnect = (_, done) => done(world.smtpFailures-- > 0 ? Object.assign(new Error("try later"), { responseCode: 421 }) : null)
    const sink = new SMTPServer({ authOptional: true, disabledCommands: ["STARTTLS"], disableReverseLookup: true, onConnect, onData }).listen(0, "127.0.0.1").unref()
    await once(sink, "listening")
    world.smtp = `smtp://127.0.0.1:${sink.address().port}`
    writeFileSync(`${world.folder}/smtp`, world.smtp)
    writeFileSync(`${world.folder}/rotation`, randomBytes(32).toString("hex"))
    const files = ["--pds-smtp-url-file", `${world.folder}/smtp`, "--pds-plc-rotation-key-file", `${world.folder}/rotation`]
    const others = ["--pds-email-from", "pds@owner.test", "--pds-outbound-allow", "127.0.0.1"]
    world.server = await Server.start([...world.network.isolation, ...files, ...others, ...flags])
    world.url = `http://localhost:${world.server.port}`
    return world
  }

  /** Runs `highwater pds …`. `onLine` gets each line of progress, and the process. */
  async cli(words, onLine = () => {}) {
    const child = spawn(HIGHWATER, ["pds", ...words, "--url", this.server.baseUrl, "--json"])
    child.stdin.on("error", () => {}).end(PASSWORD)
    let stderr = ""
    child.stderr.on("data", (line) => {
      stderr += line
      onLine(String(line), child)
    })
    const [stdout, [status]] = await Promise.all([text(child.stdout), once(child, "close")])
    return { status, stderr, json: status === 0 && JSON.parse(stdout) }
  }

  /** Replaces the PDS data by a backup, and waits until its accounts are announced. */
  async restore(backup) {
    await this.server.end()
    rmSync(`${this.server.data}/pds`, { recursive: true })
    execFileSync(HIGHWATER, ["pds", "restore", backup, "--data", this.server.data], { stdio: "pipe" })
    await this.server.restart()
    for (let tries = 0; (await this.cli(["status"])).json.accounts.unannounced > 0; tries++) {
      assert.ok(tries < 300, "accounts still wait for the directory")
      await sleep(100)
    }
  }

  async signUp(name) {
    const inviteCode = (await this.cli(["invite"])).json.code
    const input = { handle: `${name}.localhost`, email: `${name}@owner.test`, password: PASSWORD, inviteCode }
    return new Account(this.url, await new Account(this.url).post("server.createAccount", input))
  }

  async document(did) {
    return (await fetch(`${this.network.plc}/${did}/data`)).json()
  }

  /** Waits for an email to this address, removes it, and returns its code. */
  async code(to) {
    for (let waited = 0; !this.mails.some((mail) => mail.to === to); waited += 20) {
      assert.ok(waited < 30_000, `no email to ${to}`)
      await sleep(20)
    }
    const [{ body }] = this.mails.splice(this.mails.findIndex((mail) => mail.to === to), 1)
    return body.match(/[\s>]([A-Z2-7]{5}-[A-Z2-7]{5})[\s<]/)[1]
  }
}

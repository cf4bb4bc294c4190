// A reference PDS that is laid out as its installer does it, and its takeover. Every service is a mock on loopback.

import assert from "node:assert/strict"
import { spawn } from "node:child_process"
import { createHash, randomBytes } from "node:crypto"
import { once } from "node:events"
import { mkdirSync, mkdtempSync, openSync, readFileSync, readdirSync, rmSync, statSync, writeFileSync } from "node:fs"
import { createServer } from "node:http"
import { join } from "node:path"
import { text } from "node:stream/consumers"
import { HIGHWATER, TARGET, atExit, sleep } from "../../server.mjs"
import { APPVIEW } from "../network.mjs"

export const ADMIN = { authorization: `Basic ${btoa("admin:the admin password")}` }

export async function listen(handler, port = 0) {
  const server = createServer(handler).listen(port, "127.0.0.1").unref()
  await once(server, "listening")
  return Object.assign(server, { port: server.address().port })
}

export async function unusedPort() {
  const server = await listen()
  await once(server.close(), "close")
  return server.port
}

/** Repeats `attempt` until it returns a true value without throwing. */
export async function eventually(what, attempt, seconds = 90) {
  let failure = ""
  for (const deadline = Date.now() + seconds * 1_000; Date.now() < deadline; await sleep(100)) {
    try {
      const value = await attempt()
      if (value) return value
    } catch (error) {
      failure = error
    }
  }
  assert.fail(`timed out waiting for ${what} ${failure}`)
}

export async function stop(child, signal = "SIGTERM") {
  if (child.kill(signal)) await once(child, "exit")
}

export class Installation {
  static async create(network, settings = {}) {
    const self = new Installation()
    const folder = mkdtempSync(join(TARGET, "takeover-"))
    const port = await unusedPort()
    const directory = `${folder}/reference`
    const metadata = `http://127.0.0.1:${(await listen((_, response) => response.writeHead(404).end())).port}`
    const env = { PATH: process.env.PATH, AWS_METADATA_ENDPOINT: metadata, AWS_EC2_METADATA_SERVICE_ENDPOINT: metadata }
    Object.assign(self, { network, folder, port, directory, env, children: [], data: `${folder}/data`, url: `http://localhost:${port}` })
    atExit(() => {
      for (const child of self.children) child.kill("SIGKILL")
      rmSync(folder, { recursive: true, maxRetries: 5 })
    })
    const all = {
      HOSTNAME: "localhost",
      PORT: port,
      DEV_MODE: true,
      DATA_DIRECTORY: directory,
      BLOBSTORE_DISK_LOCATION: `${directory}/blocks`,
      BLOB_UPLOAD_LIMIT: 100 << 20,
      JWT_SECRET: randomBytes(16).toString("hex"),
      ADMIN_PASSWORD: '"the admin password"',
      PLC_ROTATION_KEY_K256_PRIVATE_KEY_HEX: randomBytes(32).toString("hex"),
      DID_PLC_URL: network.plc.replace("127.0.0.1", "localhost"),
      BSKY_APP_VIEW_URL: network.appview,
      BSKY_APP_VIEW_DID: APPVIEW,
      INVITE_REQUIRED: false,
      ...settings,
    }
    mkdirSync(directory)
    writeFileSync(`${directory}/pds.env`, Object.entries(all).map(([name, value]) => `PDS_${name}=${value}\n`).join(""))
    return self
  }

  spawn(program, words, stdio) {
    this.children.push(spawn(program, words, { env: this.env, stdio }))
    return this.children.at(-1)
  }

  async startReference() {
    const words = [`--env-file=${this.directory}/pds.env`, `${import.meta.dirname}/serve.mjs`]
    const child = this.spawn(process.execPath, words, ["ignore", "pipe", "inherit"])
    await Promise.race([once(child.stdout, "data"), once(child, "exit")])
    assert.equal(child.exitCode, null)
    return child
  }

  actor(did) {
    return `${this.directory}/actors/${createHash("sha256").update(did).digest("hex").slice(0, 2)}/${did}`
  }

  /** The name, modification time and hash of everything in the reference's directory. */
  contents() {
    return [".", ...readdirSync(this.directory, { recursive: true })].sort().map((name) => {
      const stat = statSync(join(this.directory, name))
      return [name, stat.mtimeMs, stat.isFile() && createHash("sha256").update(readFileSync(join(this.directory, name))).digest("hex")]
    })
  }

  async cli(words, watch = () => {}) {
    const child = this.spawn(HIGHWATER, [...words, "--json"])
    let stderr = ""
    child.stderr.on("data", (chunk) => (stderr += chunk))
    watch(child)
    const [stdout, [status]] = await Promise.all([text(child.stdout), once(child, "close")])
    return { status, stderr, json: stdout && JSON.parse(stdout) }
  }

  takeOver(flags = [], watch) {
    return this.cli(["pds", "takeover", this.directory, "--data", this.data, ...flags], watch)
  }

  /** Starts Highwater with the settings that the takeover wrote, except for the ports. */
  async serve({ data = this.data, port = this.port, flags = [] } = {}) {
    const admin = `127.0.0.1:${await unusedPort()}`
    const written = readFileSync(`${this.data}-config/highwater.toml`, "utf8")
    writeFileSync(`${data}.toml`, written.replace('"127.0.0.1:4437"', `"${admin}"`).replace(`127.0.0.1:${this.port}`, `127.0.0.1:${port}`))
    this.env.HIGHWATER_TOKEN_FILE = `${this.data}-config/admin-key`
    const words = ["serve", "--config", `${data}.toml`, "--data", data, "--pds-name-servers", this.network.dns, ...flags]
    const child = this.spawn(HIGHWATER, words, ["ignore", "ignore", openSync(`${data}.log`, "a")])
    await eventually("the server", async () => child.exitCode !== null || (await fetch(`http://${admin}/readyz`)).ok)
    assert.equal(child.exitCode, null, readFileSync(`${data}.log`, "utf8"))
    return Object.assign(child, { port, admin: `http://${admin}` })
  }
}

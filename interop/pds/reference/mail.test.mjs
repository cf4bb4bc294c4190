// Email over TLS, against an SMTP server on loopback.

import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { once } from "node:events"
import { readFileSync, writeFileSync } from "node:fs"
import { after, test } from "node:test"
import { SMTPServer } from "smtp-server"
import { World } from "./world.mjs"

const LOGIN = { username: "pds@owner.test", password: "p@ss:word/1" }
const USER = `${encodeURIComponent(LOGIN.username)}:${encodeURIComponent(LOGIN.password)}`
const world = await World.start()
const account = await world.signUp("ivy")
after(() => world.server.finish())

const [key, certificate, empty] = ["key.pem", "certificate.pem", "empty.pem"].map((name) => `${world.folder}/${name}`)
const extensions = ["-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE"]
execFileSync("openssl", ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-keyout", key, "-out", certificate, ...extensions], { stdio: "pipe" })
writeFileSync(empty, "")

/** Requests an email through a new SMTP server. Returns whether the request succeeded, and what that server saw. */
async function send(url, options, trusted = certificate) {
  const seen = []
  const onAuth = ({ username, password }, { secure }, done) => {
    seen.push({ username, password, secure })
    done(null, { user: username })
  }
  const onData = (stream, { secure }, done) =>
    stream.resume().on("end", () => {
      seen.push({ secure })
      done()
    })
  const sink = new SMTPServer({ key: readFileSync(key), cert: readFileSync(certificate), disableReverseLookup: true, onAuth, onData, ...options })
  const listener = sink.on("error", () => {}).listen(0, "127.0.0.1").unref()
  await once(listener, "listening")
  writeFileSync(`${world.folder}/smtp`, url.replace("PORT", listener.address().port))
  Object.assign(process.env, { SSL_CERT_FILE: trusted, SSL_CERT_DIR: `${world.folder}/none` })
  await world.server.end()
  await world.server.restart()
  const sent = await account.post("server.requestEmailConfirmation").then(() => true, () => false)
  return { sent, seen }
}

const DELIVERED = { sent: true, seen: [{ ...LOGIN, secure: true }, { secure: true }] }
const WITHHELD = { sent: false, seen: [] }

for (const [name, url, options] of [
  ["implicit TLS", `smtps://${USER}@localhost:PORT`, { secure: true }],
  ["STARTTLS", `smtp://${USER}@localhost:PORT?requireTLS=true`, { allowInsecureAuth: true }],
]) {
  test(`${name} protects the login and the email`, async () => assert.deepEqual(await send(url, options), DELIVERED))
  test(`${name} needs a trusted certificate for the host`, async () => {
    assert.deepEqual(await send(url, options, empty), WITHHELD)
    assert.deepEqual(await send(url.replace("localhost", "127.0.0.1"), options), WITHHELD)
  })
}

test("nothing is sent to a server that lacks STARTTLS", async () => {
  assert.deepEqual(await send(`smtp://${USER}@localhost:PORT?requireTLS=true`, { disabledCommands: ["STARTTLS"] }), WITHHELD)
})

test("a machine without CA certificates can send email", async () => {
  assert.deepEqual(await send("smtp://127.0.0.1:PORT", { authOptional: true }, empty), { sent: true, seen: [{ secure: false }] })
})

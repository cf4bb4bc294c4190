// The manual's nginx configuration, with only addresses and certificate paths changed.

import assert from "node:assert/strict"
import { execFileSync, spawn } from "node:child_process"
import { once } from "node:events"
import { existsSync, readFileSync, writeFileSync } from "node:fs"
import https from "node:https"
import { buffer } from "node:stream/consumers"
import { test } from "node:test"
import tls from "node:tls"
import WebSocket from "ws"
import { operate, start } from "../clients/accounts.mjs"
import { until } from "../clients/bed.mjs"
import { atExit } from "../server.mjs"

const ZONE = "pds.example.com"

async function startNginx({ folder, baseUrl }) {
  const page = readFileSync(new URL("../../docs/pds/deploy.md", import.meta.url), "utf8")
  const site = page.match(/```nginx\n(.*?)```/s)[1]
  const local = site.replace("listen 443", "listen unix:s").replaceAll("/etc/highwater", folder).replace("http://127.0.0.1:8080", baseUrl)
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${kind};`).join(" ")
  writeFileSync(`${folder}/nginx.conf`, `daemon off; master_process off; pid pid; events {} http { access_log off; ${paths} ${local} }`)
  const certificate = `req -x509 -newkey ed25519 -nodes -keyout wildcard.key -out wildcard.pem -subj /CN=test -addext subjectAltName=DNS:${ZONE},DNS:*.${ZONE}`
  execFileSync("openssl", certificate.split(" "), { cwd: folder, stdio: "pipe" })
  const nginx = spawn("/usr/sbin/nginx", ["-e", "stderr", "-p", folder, "-c", "nginx.conf"], { cwd: folder, stdio: ["ignore", "ignore", "inherit"] })
  atExit(() => nginx.kill("SIGKILL"))
  await until("nginx to start", () => existsSync(`${folder}/pid`))
  // A relative path, because socket paths are limited to about 100 bytes.
  process.chdir(folder)
  return ({ host }) => tls.connect({ path: "s", servername: host, ca: readFileSync("wildcard.pem") })
}

test("nginx carries handles, the firehose and a blob of the maximum size", async (t) => {
  const server = await start()
  t.after(() => server.finish())
  const { did, handle, accessJwt } = await operate(server, "account", "create")
  await server.end()
  server.options.push("--behind-proxy", "127.0.0.1")
  await server.restart()
  const createConnection = await startNginx(server)
  const call = async (url, type, body) => {
    const headers = body && { authorization: `Bearer ${accessJwt}`, "content-type": type }
    const [response] = await once(https.request(url, { createConnection, headers, method: body ? "POST" : "GET" }).end(body), "response")
    assert.equal(response.statusCode, 200, url)
    return buffer(response)
  }
  assert.equal(String(await call(`https://${handle}/.well-known/atproto-did`)), did)

  const xrpc = `https://${ZONE}/xrpc/com.atproto`
  const firehose = new WebSocket(`${xrpc}.sync.subscribeRepos`, { createConnection })
  await once(firehose, "open")
  const event = once(firehose, "message")
  const file = Buffer.alloc(51 << 20, "highwater")
  const { blob } = JSON.parse(await call(`${xrpc}.repo.uploadBlob`, "text/plain", file))
  await call(`${xrpc}.repo.createRecord`, "application/json", JSON.stringify({ repo: did, collection: "com.example.file", record: { blob } }))
  assert.ok((await event)[0].includes("com.example.file"))
  assert.ok(file.equals(await call(`${xrpc}.sync.getBlob?did=${did}&cid=${blob.ref.$link}`)))
  firehose.terminate()
})

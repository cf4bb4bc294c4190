// A person signs up through OAuth and stays signed in, in Chromium, while the leader of a cluster is killed.

import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { createHash, randomUUID } from "node:crypto"
import { once } from "node:events"
import { createServer, request } from "node:http"
import { after, test } from "node:test"
import { promisify } from "node:util"
import { chromium } from "playwright-core"
import { HIGHWATER, Server, sleep } from "../../server.mjs"
import { Network } from "../network.mjs"
import { PASSWORD } from "./world.mjs"

let node = 1
// A load balancer, and the app's callback.
const front = createServer((incoming, outgoing) => {
  if (incoming.url.startsWith("/callback")) return outgoing.end("done")
  const relay = (response) => response.pipe(outgoing.writeHead(response.statusCode, response.headers))
  const { method, headers } = incoming
  incoming.pipe(request(lab.urls[node - 1] + incoming.url, { method, headers, agent: false }, relay).on("error", () => outgoing.destroy()))
})
await once(front.listen(0, "127.0.0.1").unref(), "listening")
const { port } = front.address()
const url = `http://localhost:${port}`
const lab = await Server.startLab(1, [...(await Network.start()).isolation, "--pds-zone", `localhost:${port}`])
// Chromium resolves no name but the test's own.
const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"]
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args })
after(() => Promise.all([browser.close(), lab.finish()]))

/** @type {(...words: string[]) => Promise<string>} */
const highwater = async (...words) => (await promisify(execFile)(HIGHWATER, words)).stdout

/** @type {(holds?: (pds: object) => boolean) => Promise<number>} Waits until the PDS serves, and returns its leader. */
async function leader(holds = (pds) => pds.healthy && pds.voters.length === 3) {
  for (let tries = 0; ; tries++) {
    const { pds } = await (await fetch(`${lab.urls[node - 1]}/v1/admin/cluster`)).json()
    if (pds?.leader && holds(pds) && (await fetch(`${url}/account`)).ok) return pds.leader
    assert.ok(tries < 600, "the PDS has no leader")
    await sleep(200)
  }
}

/** @type {(fields?: object) => Promise<string>} Pushes a request with 120 scopes, and returns the URL of its page. */
async function authorize(fields) {
  const scope = ["atproto", ...Array.from({ length: 120 }, (_, n) => `rpc:app.bsky.unspecced.getThing${n}?aud=*`)].join(" ")
  const client_id = `http://localhost?${new URLSearchParams({ redirect_uri: `http://127.0.0.1:${port}/callback`, scope })}`
  const challenge = { code_challenge: createHash("sha256").update(randomUUID()).digest("base64url"), code_challenge_method: "S256" }
  const response = await fetch(`${url}/oauth/par`, { method: "POST", body: new URLSearchParams({ client_id, scope, response_type: "code", ...challenge, ...fields }) })
  assert.equal(response.status, 201)
  return `${url}/oauth/authorize?${new URLSearchParams({ client_id, request_uri: (await response.json()).request_uri })}`
}

for (const [name, viewport] of Object.entries({ laptop: { width: 1280, height: 800 }, phone: { width: 320, height: 640 } })) {
  test(`sign-up, a second login across a failover, and sign-out on a ${name}`, async () => {
    const first = await leader()
    node = (first % 3) + 1
    const page = await browser.newPage({ viewport, isMobile: name === "phone" })
    const press = async (button) => {
      const [width, height] = await page.locator("html").evaluate((root) => [root.scrollWidth, root.scrollHeight])
      assert.ok(width <= viewport.width && height < 1_500, `the page is ${width} by ${height}`)
      await page.getByRole("button", { name: button }).click()
    }
    await page.goto(await authorize({ prompt: "create" }))
    await page.getByLabel("Handle").fill(`my-${name}`)
    await page.getByLabel("Password").fill(PASSWORD)
    await page.getByLabel("Invite code").fill(JSON.parse(await highwater("pds", "invite", "--json", "--url", lab.urls[node - 1])).code)
    await page.getByLabel("Stay signed in").check()
    await press("Create account and allow")
    await page.waitForURL(/callback\?code=/)

    await page.goto(await authorize())
    assert.match(await page.innerText("main"), new RegExp(`Signed in as @my-${name}`))
    await highwater("lab", "kill", String(first), "--dir", lab.data)
    await leader((pds) => pds.leader !== first)
    await press("Allow")
    await page.waitForURL(/callback\?code=/)
    await highwater("lab", "start", String(first), "--dir", lab.data)

    await leader()
    await page.goto(await authorize())
    await press("Sign out")
    await page.waitForSelector("[name=password]")
    await page.goto(await authorize())
    await press("Create an account")
    await page.waitForSelector("[name=invite_code]")
  })
}

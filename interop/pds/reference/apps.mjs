// OAuth apps that log in on the reference's own pages. Each returns a session with `fetchHandler` and `refresh`.

import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { constants, createHash, generateKeyPairSync, randomUUID, sign } from "node:crypto"
import { once } from "node:events"
import { readFileSync } from "node:fs"
import { createServer } from "node:https"
import { JoseKey, NodeOAuthClient, buildAtprotoLoopbackClientMetadata, requestLocalLock } from "@atproto/oauth-client-node"
import { chromium } from "playwright-core"
import { listen } from "./installation.mjs"
import { NOTE } from "./people.mjs"
import { PASSWORD } from "./world.mjs"

/** @typedef {import("./installation.mjs").Installation} Installation */
/** @typedef {{ fetchHandler: (path: string, init?: RequestInit) => Promise<Response>, refresh: () => Promise<unknown> }} Session */
/** @typedef {(metadata: object) => object} Publish Serves an app's metadata, and returns it with its URLs. */

/** The reference takes no client under .test or example.com. Both servers resolve this name to loopback. */
const HOST = "app.example.edu"
const SCOPE = `atproto repo:${NOTE}`

/**
 * Logs in and consents.
 * @param {URL | string} url
 * @returns {Promise<URLSearchParams>} The parameters of the callback.
 */
async function consent(url) {
  const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"]
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args })
  try {
    const page = await browser.newPage({ locale: "en-US" })
    page.setDefaultTimeout(120_000)
    await page.goto(String(url))
    await page.fill("[name=password]", PASSWORD)
    await page.press("[name=password]", "Enter")
    const isCallback = (request) => new URL(request.url()).pathname === "/callback"
    const [callback] = await Promise.all([page.waitForRequest(isCallback), page.getByRole("button", { name: "Authorize" }).click()])
    return new URL(callback.url()).searchParams
  } finally {
    await browser.close()
  }
}

/** @type {(site: Installation, handle: string, options: object) => Promise<Session>} */
async function official(site, handle, options) {
  const store = (map = new Map()) => ({ get: async (key) => map.get(key), set: async (key, value) => void map.set(key, value), del: async (key) => void map.delete(key) })
  const resolvers = { allowHttp: true, plcDirectoryUrl: site.network.plc, handleResolver: site.url }
  const client = new NodeOAuthClient({ stateStore: store(), sessionStore: store(), requestLock: requestLocalLock, ...resolvers, ...options })
  const { session } = await client.callback(await consent(await client.authorize(handle)))
  return { fetchHandler: session.fetchHandler.bind(session), refresh: () => session.getTokenInfo(true) }
}

/** @type {(site: Installation, handle: string) => Promise<Session>} */
export async function publicApp(site, handle) {
  const app = await listen((_, response) => response.end("done"))
  const redirect_uris = [`http://127.0.0.1:${app.port}/callback`]
  return official(site, handle, { clientMetadata: buildAtprotoLoopbackClientMetadata({ scope: SCOPE, redirect_uris }) })
}

/**
 * Starts the HTTPS site of the apps. Call it before the reference starts, which must trust its certificate.
 * @type {(site: Installation) => Promise<Publish>}
 */
export async function appSite(site) {
  const [key, certificate] = [`${site.folder}/app.key`, `${site.folder}/app.pem`]
  const extensions = ["-addext", `subjectAltName=DNS:${HOST}`, "-addext", "basicConstraints=CA:FALSE"]
  execFileSync("openssl", ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", `/CN=${HOST}`, "-keyout", key, "-out", certificate, ...extensions], { stdio: "pipe" })
  Object.assign(site.env, { NODE_EXTRA_CA_CERTS: certificate, SSL_CERT_FILE: certificate })
  site.network.hosts.add(HOST)
  const documents = []
  const serve = (request, response) => response.setHeader("content-type", "application/json").end(JSON.stringify(documents[parseInt(request.url.slice(1))]))
  const server = createServer({ key: readFileSync(key), cert: readFileSync(certificate) }, serve).listen(0, "127.0.0.1").unref()
  await once(server, "listening")
  const origin = `https://${HOST}:${server.address().port}`
  return (metadata) => {
    const urls = { client_id: `${origin}/${documents.length}.json`, redirect_uris: [`${origin}/callback`] }
    documents.push({ ...urls, scope: SCOPE, grant_types: ["authorization_code", "refresh_token"], dpop_bound_access_tokens: true, ...metadata })
    return documents.at(-1)
  }
}

/** @type {(alg: string, key: object) => object} */
const withKey = (alg, key) => ({ token_endpoint_auth_method: "private_key_jwt", token_endpoint_auth_signing_alg: alg, jwks: { keys: [key] } })

/** @type {(site: Installation, handle: string, publish: Publish) => Promise<Session>} */
export async function confidentialApp(site, handle, publish) {
  const key = await JoseKey.generate(["ES256"], "one")
  return official(site, handle, { clientMetadata: publish(withKey("ES256", key.publicJwk)), keyset: [key] })
}

/** @type {(alg: string) => { jwk: object, token: (header: object, claims: object) => string }} */
function signer(alg) {
  const pair = alg.startsWith("ES") ? generateKeyPairSync("ec", { namedCurve: `P-${alg.slice(2)}` }) : generateKeyPairSync("rsa", { modulusLength: 2048 })
  const padding = alg.startsWith("PS") && { padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: constants.RSA_PSS_SALTLEN_DIGEST }
  const token = (header, claims) => {
    const parts = [{ alg, ...header }, { jti: randomUUID(), iat: Math.floor(Date.now() / 1_000), ...claims }]
    const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".")
    return `${signed}.${sign(`sha${alg.slice(2)}`, Buffer.from(signed), { key: pair.privateKey, dsaEncoding: "ieee-p1363", ...padding }).toString("base64url")}`
  }
  return { jwk: pair.publicKey.export({ format: "jwk" }), token }
}

/**
 * An app with algorithms that the official client never picks. It refreshes only when told to, and without
 * `clientAlg` it is public and gets no refresh token.
 * @type {(site: Installation, handle: string, publish: Publish, algorithms: { clientAlg?: string, dpopAlg: string }) => Promise<Session>}
 */
export async function unusualApp(site, handle, publish, { clientAlg, dpopAlg }) {
  const [dpop, key] = [signer(dpopAlg), clientAlg && signer(clientAlg)]
  const { client_id, redirect_uris: [redirect_uri] } = publish(key ? withKey(clientAlg, { ...key.jwk, kid: "one" }) : { token_endpoint_auth_method: "none", grant_types: ["authorization_code"] })
  const digest = (text) => createHash("sha256").update(text).digest("base64url")
  let nonce, tokens
  const send = async (path, init, claims) => {
    const attempt = () => {
      const { method = "GET", headers, body } = init()
      const proof = dpop.token({ typ: "dpop+jwt", jwk: dpop.jwk }, { htm: method, htu: site.url + path.split("?")[0], nonce, ...claims })
      return fetch(site.url + path, { method, body, headers: { ...headers, dpop: proof } })
    }
    const response = await attempt()
    nonce = response.headers.get("dpop-nonce") ?? nonce
    return (await response.clone().text()).includes("use_dpop_nonce") ? attempt() : response
  }
  const form = async (path, fields) => {
    const assertion = () => key && { client_assertion_type: "urn:ietf:params:oauth:client-assertion-type:jwt-bearer", client_assertion: key.token({ kid: "one" }, { iss: client_id, sub: client_id, aud: site.url }) }
    const response = await send(path, () => ({ method: "POST", body: new URLSearchParams({ client_id, ...fields, ...assertion() }) }))
    assert.ok(response.ok, await response.clone().text())
    return response.json()
  }
  const code_verifier = randomUUID() + randomUUID()
  const challenge = { code_challenge: digest(code_verifier), code_challenge_method: "S256" }
  const { request_uri } = await form("/oauth/par", { response_type: "code", redirect_uri, scope: SCOPE, state: "one", login_hint: handle, ...challenge })
  const callback = await consent(`${site.url}/oauth/authorize?${new URLSearchParams({ client_id, request_uri })}`)
  tokens = await form("/oauth/token", { grant_type: "authorization_code", code: callback.get("code"), redirect_uri, code_verifier })
  return {
    fetchHandler: (path, init) => send(path, () => ({ ...init, headers: { ...init?.headers, authorization: `DPoP ${tokens.access_token}` } }), { ath: digest(tokens.access_token) }),
    refresh: async () => key && (tokens = await form("/oauth/token", { grant_type: "refresh_token", refresh_token: tokens.refresh_token })),
  }
}

// What the people and the operator of a reference PDS do before its takeover.

import assert from "node:assert/strict"
import { randomBytes } from "node:crypto"
import { AtpAgent } from "@atproto/api"
import { Secp256k1Keypair } from "@atproto/crypto"
import { createServiceJwt } from "@atproto/xrpc-server"
import { PNG } from "../network.mjs"
import { ADMIN, listen } from "./installation.mjs"
import { PASSWORD } from "./world.mjs"

export const NOTE = "com.example.note"

export async function admin({ url }, method, input) {
  const post = input && { method: "POST", body: JSON.stringify(input) }
  const response = await fetch(`${url}/xrpc/com.atproto.${method}`, { ...post, headers: { ...ADMIN, "content-type": "application/json" } })
  assert.equal(response.status, 200, `${method}: ${await response.clone().text()}`)
  return response.json().catch(() => null)
}

export const takeDown = (site, subject) => admin(site, "admin.updateSubjectStatus", { subject, takedown: { applied: true, ref: "case 7" } })
export const write = async (agent, record = {}) => (await agent.com.atproto.repo.createRecord({ repo: agent.did, collection: NOTE, record })).data
export const upload = async (agent, bytes) => (await agent.uploadBlob(Buffer.concat([PNG, randomBytes(bytes)]), { encoding: "image/png" })).data.blob

export async function signUp({ url }, handle, input = {}, options = {}) {
  const agent = new AtpAgent({ service: url })
  await agent.createAccount({ handle, email: `${handle}@example.com`, password: PASSWORD, ...input }, options)
  return agent
}

/** An account whose did:web document is on its owner's server. */
export async function signUpWithOwnDid(site, keys, inviteCode) {
  const home = await listen((_, response) => {
    const verificationMethod = [{ id: `${did}#atproto`, type: "Multikey", controller: did, publicKeyMultibase: keys.get(did).slice(8) }]
    const service = [{ id: "#atproto_pds", type: "AtprotoPersonalDataServer", serviceEndpoint: site.url }]
    response.setHeader("content-type", "application/json").end(JSON.stringify({ id: did, alsoKnownAs: ["at://wendy.test"], verificationMethod, service }))
  })
  const [did, keypair] = [`did:web:localhost%3A${home.port}`, await Secp256k1Keypair.create()]
  keys.set(did, keypair.did())
  const token = await createServiceJwt({ iss: did, aud: "did:web:localhost", lxm: "com.atproto.server.createAccount", keypair })
  const agent = await signUp(site, "wendy.test", { did, inviteCode }, { headers: { authorization: `Bearer ${token}` } })
  keys.set(did, (await agent.com.atproto.identity.getRecommendedDidCredentials()).data.verificationMethods.atproto)
  await agent.com.atproto.server.activateAccount()
  return agent
}

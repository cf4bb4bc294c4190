// Calls every read method for every account and in every role, and lists how two such observations differ.

import { createHash } from "node:crypto"
import { isDeepStrictEqual } from "node:util"
import { readCar } from "@atproto/repo"
import { ADMIN } from "./installation.mjs"
import { NOTE } from "./people.mjs"

/** @typedef {import("./population.mjs").Person} Person */
/** @typedef {{ status: number, headers: Record<string, string>, body: any }} Seen */
/** @typedef {{ method: string, detail: string, account: string, role: string, seen: Seen }} Observation */
/**
 * @typedef {object} Difference
 * @property {string} method
 * @property {string} detail Which of the method's calls it is.
 * @property {string} account
 * @property {string} role
 * @property {string} path `status`, `headers.NAME` or `body.FIELD…`.
 * @property {any} before
 * @property {any} after
 * @property {Seen} reference
 * @property {Seen} highwater
 */

/** These depend on the moment or the connection. */
const VOLATILE = ["date", "connection", "keep-alive", "transfer-encoding"]

/** @type {(who: Person, chat: string) => [method: string, query?: object, detail?: string, headers?: object][]} */
function calls({ did, handle, records, blobs, since }, chat) {
  const paths = records.map(({ uri, cid }) => ({ uri, cid, collection: uri.split("/")[3], rkey: uri.split("/")[4] }))
  paths.push({ uri: `at://${did}/${NOTE}/none`, collection: NOTE, rkey: "none" })
  const collections = new Set([...paths.map(({ collection }) => collection), "com.example.many"])
  return [
    ...["getRepo", "getCheckout", "getHead", "getLatestCommit", "getRepoStatus", "listBlobs"].map((name) => [`sync.${name}`, { did }]),
    ...(since ? ["getRepo", "listBlobs"] : []).map((name) => [`sync.${name}`, { did, since }, "since"]),
    ["sync.listBlobs", { did, limit: 1 }, "page"],
    ["repo.describeRepo", { repo: did }],
    ["repo.describeRepo", { repo: handle }, "by handle"],
    ["identity.resolveHandle", { handle }],
    ["admin.getAccountInfo", { did }],
    ["admin.getAccountInfos", { dids: did }],
    ["admin.getSubjectStatus", { did }],
    ...[...collections].flatMap((collection) => [
      ["repo.listRecords", { repo: did, collection }, collection],
      ["repo.listRecords", { repo: handle, collection, reverse: true, limit: 2, cursor: "3" }, `${collection} reversed`],
    ]),
    ...paths.flatMap(({ uri, cid, collection, rkey }) => [
      ["repo.getRecord", { repo: did, collection, rkey }, rkey],
      ["sync.getRecord", { did, collection, rkey }, rkey],
      ["admin.getSubjectStatus", { uri }, `record ${rkey}`],
      ...(cid ? [["sync.getBlocks", { did, cids: cid }, rkey]] : []),
    ]),
    ...Object.entries(blobs).flatMap(([name, cid]) => [
      ["sync.getBlob", { did, cid }, name],
      ["admin.getSubjectStatus", { did, blob: cid }, `blob ${name}`],
    ]),
    ...["getSession", "checkAccountStatus", "listAppPasswords", "getAccountInviteCodes"].map((name) => [`server.${name}`]),
    ["server.getServiceAuth", { aud: "did:web:video.example.com", lxm: "com.example.method" }],
    ["repo.listMissingBlobs"],
    ["identity.getRecommendedDidCredentials"],
    ["temp.checkSignupQueue"],
    ["app.bsky.actor.getPreferences"],
    ["app.bsky.actor.getProfile", { actor: did }],
    ["app.bsky.feed.getTimeline"],
    ["chat.bsky.actor.exportAccountData", {}, "", { "atproto-proxy": chat }],
  ]
}

const SERVER_CALLS = [["server.describeServer"], ["sync.listRepos"], ["sync.listRepos", { limit: 2 }, "page"], ["admin.getInviteCodes"]]

/** @type {(token: string) => object} The claims that do not change from call to call. */
export function stableClaims(token) {
  const { iss, aud, lxm, iat, exp } = JSON.parse(Buffer.from(token.split(".")[1], "base64url"))
  return { iss, aud, lxm, seconds: exp - iat }
}

/** @type {(response: Response) => Promise<Seen>} */
async function read(response) {
  const headers = Object.fromEntries([...response.headers].filter(([name]) => !VOLATILE.includes(name)))
  const [type = "", bytes] = [headers["content-type"], Buffer.from(await response.arrayBuffer())]
  let body = { sha256: createHash("sha256").update(bytes).digest("hex") }
  if (type.startsWith("application/json")) body = JSON.parse(bytes)
  if (body.token) body.token = stableClaims(body.token)
  if (type === "application/vnd.ipld.car") {
    // Reading verifies each block against its CID. The format leaves the order of blocks open.
    const { roots, blocks } = await readCar(bytes)
    body = { roots: roots.join(), blocks: blocks.cids().map(String).sort().join() }
  }
  return { status: response.status, headers, body }
}

/** @type {(url: string, people: Record<string, Person>, chat: string) => Promise<Observation[]>} */
export async function observe(url, people, chat) {
  const bearer = (token) => ({ authorization: `Bearer ${token}` })
  const observations = []
  for (const who of [...Object.values(people), null]) {
    const own = Object.entries(who?.tokens ?? {}).map(([role, token]) => [role, bearer(token)])
    const stranger = who === people.idle ? people.web : people.idle
    const roles = [...own, ["stranger", bearer(stranger.tokens.owner)], ["anonymous", {}], ["admin", ADMIN]]
    for (const [method, query, detail = "", more] of who ? calls(who, chat) : SERVER_CALLS) {
      const target = `${url}/xrpc/${method.includes(".bsky.") ? "" : "com.atproto."}${method}?${new URLSearchParams(query)}`
      for (const [role, headers] of roles) {
        const seen = await read(await fetch(target, { headers: { origin: "https://app.example.com", ...headers, ...more } }))
        observations.push({ method, detail, account: who?.name ?? "", role, seen })
      }
    }
  }
  return observations
}

/** @type {(before: any, after: any, path: string) => { path: string, before: any, after: any }[]} */
function compare(before, after, path) {
  if (isDeepStrictEqual(before, after)) return []
  const isMap = (value) => value?.constructor === Object
  const isPair = Array.isArray(before) && before.length === after?.length
  if (!isPair && !(isMap(before) && isMap(after))) return [{ path, before, after }]
  return Object.keys({ ...before, ...after }).flatMap((key) => compare(before[key], after[key], `${path}.${key}`))
}

/**
 * Responses with different statuses have nothing else to compare.
 * @type {(before: Observation[], after: Observation[]) => Difference[]}
 */
export function differences(before, after) {
  return before.flatMap(({ seen: reference, ...call }, index) => {
    const highwater = after[index].seen
    const parts = reference.status === highwater.status ? ["headers", "body"] : ["status"]
    return parts.flatMap((part) => compare(reference[part], highwater[part], part)).map((found) => ({ ...call, ...found, reference, highwater }))
  })
}

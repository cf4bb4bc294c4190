// Loopback stand-ins for the rest of the AT Protocol network: an AppView, a PLC directory, a relay and a name server.

import { createSocket } from "node:dgram"
import { once } from "node:events"
import http from "node:http"
import { text } from "node:stream/consumers"
import { verifyJwt } from "@atproto/xrpc-server"
import WebSocket from "ws"

export const APPVIEW = "did:web:appview.test"
export const CHAT = `did:plc:${"c".repeat(24)}`
export const FRIEND = { did: `did:plc:${"f".repeat(24)}`, handle: "friend.example.com" }
export const CID = "bafyreiclp443lavogvhj3d2ob2cxbfuscni2k5jk7bebjzg7khl3esabwq"
/** Enough of a PNG file for its type to be detected. */
export const PNG = Buffer.from("89504e470d0a1a0a0000000d49484452000000010000000108060000001f15c4890000000049444154", "hex")

/** Serves `handle(url, request, body)`, which returns a status, a JSON value and optional headers. */
async function serve(handle) {
  const server = http.createServer(async (request, response) => {
    const [status, body, headers] = await handle(new URL(request.url, "http://localhost"), request, await text(request))
    response.writeHead(status, { "content-type": "application/json", ...headers }).end(JSON.stringify(body))
  })
  await once(server.listen(0, "127.0.0.1").unref(), "listening")
  return `http://127.0.0.1:${server.address().port}`
}

/** Responds with the TXT record in `records`, with the loopback address for one of `hosts`, or with no record. */
async function nameServer(records, hosts) {
  const socket = createSocket("udp4", (query, { port, address }) => {
    const labels = []
    let at = 12
    for (; query[at] > 0; at += query[at] + 1) labels.push(query.toString("ascii", at + 1, at + 1 + query[at]))
    const value = records.get(labels.join("."))
    const address4 = query[at + 2] === 1 && hosts.has(labels.join(".")) ? [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, 1] : []
    const record = value ? [0xc0, 12, 0, 16, 0, 1, 0, 0, 0, 0, 0, value.length + 1, value.length, ...Buffer.from(value)] : address4
    const head = [query[0], query[1], 0x81, 0x80, 0, 1, 0, record.length > 0 ? 1 : 0, 0, 0, 0, 0]
    socket.send(Buffer.from([...head, ...query.subarray(12, at + 5), ...record]), port, address)
  })
  await once(socket.bind(0, "127.0.0.1").unref(), "listening")
  return `127.0.0.1:${socket.address().port}`
}

function plcDocument(id, { alsoKnownAs = [], verificationMethods = {}, services }) {
  const key = ([name, did]) => ({ id: `${id}#${name}`, type: "Multikey", controller: id, publicKeyMultibase: did.slice(8) })
  const service = Object.entries(services).map(([name, one]) => ({ id: `#${name}`, type: one.type, serviceEndpoint: one.endpoint }))
  return { id, alsoKnownAs, verificationMethod: Object.entries(verificationMethods).map(key), service }
}

export class Network {
  /** The URL of the PDS under test. */
  pds = ""
  txt = new Map([[`_atproto.${FRIEND.handle}`, `did=${FRIEND.did}`]])
  hosts = new Set()
  documents = new Map()
  /** The claims of every service token that passed verification. */
  verified = []
  /** Firehose frames that the relay has read. */
  frames = []
  /** Functions from a query to the AppView's status and body, by method, and the revision that it reports with them. */
  views = new Map()
  rev = ""

  static async start() {
    const network = new Network()
    network.appview = await serve((...request) => network.#service(APPVIEW, ...request))
    network.plc = await serve((...request) => network.#directory(...request))
    network.relay = await serve((url) => network.#crawler(url))
    network.dns = await nameServer(network.txt, network.hosts)
    const endpoint = await serve((...request) => network.#service(CHAT, ...request))
    network.documents.set(CHAT, plcDocument(CHAT, { services: { bsky_chat: { type: "BskyChatService", endpoint } } }))
    return network
  }

  /** Flags that keep every lookup of `highwater serve` on this machine. */
  get isolation() {
    return ["--pds-plc-url", this.plc, "--pds-name-servers", this.dns]
  }

  get flags() {
    const appview = ["--pds-appview-url", this.appview, "--pds-appview-did", APPVIEW]
    return [...this.isolation, ...appview, "--pds-relays", this.relay, "--pds-outbound-allow", "127.0.0.1"]
  }

  async #describe(repo) {
    return (await fetch(`${this.pds}/xrpc/com.atproto.repo.describeRepo?${new URLSearchParams({ repo })}`)).json()
  }

  async #service(audience, url, request, body) {
    const method = url.pathname.slice("/xrpc/".length)
    if (method === "com.atproto.identity.resolveHandle") {
      const known = url.searchParams.get("handle") === FRIEND.handle
      return known ? [200, { did: FRIEND.did }] : [400, { error: "InvalidRequest", message: "unknown handle" }]
    }
    if (method === "com.atproto.repo.getRecord") {
      const value = { $type: "app.bsky.feed.generator", did: FRIEND.did, displayName: "Feed", createdAt: new Date().toISOString() }
      return [200, { uri: `at://${FRIEND.did}/app.bsky.feed.generator/a`, cid: CID, value }]
    }
    const key = async (did) => `did:key:${(await this.#describe(did)).didDoc.verificationMethod[0].publicKeyMultibase}`
    const expected = method === "app.bsky.feed.getFeed" ? [FRIEND.did, `${method}Skeleton`] : [audience, method]
    try {
      this.verified.push(await verifyJwt(request.headers.authorization.slice("Bearer ".length), ...expected, key))
    } catch (error) {
      return [401, { error: "BadJwt", message: error.message }]
    }
    if (this.views.has(method)) return [...this.views.get(method)(url.searchParams), { "atproto-repo-rev": this.rev }]
    const now = new Date().toISOString()
    switch (method) {
      case "app.bsky.actor.getProfile": {
        const { did, handle } = await this.#describe(url.searchParams.get("actor"))
        return [200, { did, handle }]
      }
      case "app.bsky.notification.listNotifications": {
        const record = { $type: "app.bsky.graph.follow", subject: this.verified.at(-1).iss, createdAt: now }
        const uri = `at://${FRIEND.did}/app.bsky.graph.follow/3kznmn7xqxl22`
        return [200, { notifications: [{ uri, cid: CID, author: FRIEND, reason: "follow", record, isRead: false, indexedAt: now }] }]
      }
      case "app.bsky.feed.getTimeline":
      case "app.bsky.feed.getFeed":
        return [200, { feed: [] }]
      case "chat.bsky.convo.listConvos":
        return [200, { convos: [] }]
      case "app.bsky.notification.updateSeen":
        return [200, JSON.parse(body)]
      default:
        return [Number(url.searchParams.get("status") ?? 501), { error: "FromService", message: method }]
    }
  }

  #directory(url, request, body) {
    const [, did, part] = decodeURIComponent(url.pathname).split("/")
    if (request.method === "POST") {
      this.documents.set(`${did}/log`, JSON.parse(body))
      this.documents.set(did, plcDocument(did, JSON.parse(body))).set(`${did}/data`, { did, ...JSON.parse(body) })
    }
    const document = this.documents.get(part ? `${did}/${part}` : did)
    return document ? [200, document] : [404, { message: "DID not registered" }]
  }

  #crawler(url) {
    if (url.pathname.endsWith("getHostStatus")) return [404, { error: "HostNotFound" }]
    const socket = new WebSocket(`${this.pds}/xrpc/com.atproto.sync.subscribeRepos?cursor=0`)
    socket.on("message", (frame) => this.frames.push(frame)).on("error", () => socket.terminate())
    return [200, {}]
  }
}

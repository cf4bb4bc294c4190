// Three published bot SDKs and `@atproto/sync` on each node of a cluster, while the leader of the PDS is killed.

import assert from "node:assert/strict"
import { execFile, spawn } from "node:child_process"
import { createInterface } from "node:readline"
import { test } from "node:test"
import { fileURLToPath } from "node:url"
import { promisify } from "node:util"
import { AtpAgent } from "@atproto/api"
import { Firehose } from "@atproto/sync"
import { Bot } from "@skyware/bot"
import { operate } from "../clients/accounts.mjs"
import { until } from "../clients/bed.mjs"
import { HIGHWATER, PYTHON, Server, sleep } from "../server.mjs"
import { Network } from "./network.mjs"

/**
 * Calls `post` until the returned function is called. Every bot is paced by this event loop, which also verifies the commits.
 * One that posted on its own would outrun the consumers on a busy machine, and their backlog would stall the other bots.
 */
function keepPosting(post, posted) {
  let isStopped = false
  const done = (async () => {
    while (!isStopped) {
      await post().then(({ uri }) => posted.push(uri), () => {})
      await sleep(200)
    }
  })()
  return () => {
    isStopped = true
    return done
  }
}

/**
 * Each logs in once, and returns a function that makes one post.
 * After a login the SDKs go to the URL in the DID document, where production has a load balancer. Here each keeps its node.
 */
const BOTS = {
  async "@atproto/api"(service, { handle, password }) {
    const agent = new AtpAgent({ service })
    await agent.login({ identifier: handle, password })
    agent.sessionManager.pdsUrl = new URL(service)
    return () => agent.post({ text: "Still here" })
  },

  async "@skyware/bot"(service, { handle, password }) {
    const bot = new Bot({ service, emitEvents: false })
    await bot.login({ identifier: handle, password })
    bot.handler.session.pdsUri = service
    return () => bot.post({ text: "Still here" })
  },

  async "PyPI atproto"(service, { handle, password }, t) {
    const script = fileURLToPath(new URL("failover_bot.py", import.meta.url))
    const bot = spawn(PYTHON, [script, service, handle, password], { stdio: ["pipe", "pipe", "inherit"] })
    t.after(() => bot.stdin.end())
    const lines = createInterface(bot.stdout)[Symbol.asyncIterator]()
    assert.equal((await lines.next()).value, "ready")
    return async () => {
      bot.stdin.write("\n")
      const { value: uri } = await lines.next()
      assert.match(uri, /^at:/)
      return { uri }
    }
  },
}

/** Verifies every commit from the start of the stream, and reconnects with its cursor. */
function follow(url, keys) {
  const seen = { events: [], invalid: [] }
  let queue = Promise.resolve()
  const firehose = new Firehose({
    idResolver: { did: { resolveAtprotoKey: async (did) => keys.get(did) } },
    service: url.replace("http", "ws"),
    unauthenticatedHandles: true,
    excludeIdentity: true,
    runner: { getCursor: () => seen.events.at(-1)?.seq ?? 0, trackEvent: (_did, _seq, handle) => (queue = queue.then(handle)) },
    subscriptionReconnectDelay: 100,
    handleEvent: (event) => seen.events.push(event),
    // An error without an event is a broken connection.
    onError: (error) => error.event && seen.invalid.push(error),
  })
  firehose.start()
  return { seen, stop: () => firehose.destroy() }
}

test("bots and consumers on every node continue when the leader is killed", async (t) => {
  const network = await Network.start()
  const lab = await Server.startLab(1, network.isolation)
  t.after(() => lab.finish())
  const act = (action, node) => promisify(execFile)(HIGHWATER, ["lab", action, String(node), "--dir", lab.data])
  const leader = async () => {
    const { pds } = await (await fetch(`${lab.baseUrl}/v1/admin/cluster`)).json()
    return pds?.healthy && pds.voters.length === 3 && pds.leader
  }
  await until("three replicas", leader)

  const keys = new Map()
  const accounts = new Map()
  for (const sdk of Object.keys(BOTS)) {
    const account = await operate(lab, "account", "create")
    const { data } = await new AtpAgent({ service: lab.baseUrl }).com.atproto.repo.describeRepo({ repo: account.did })
    keys.set(account.did, `did:key:${data.didDoc.verificationMethod[0].publicKeyMultibase}`)
    accounts.set(sdk, account)
  }
  const firstSeq = (await operate(lab, "status")).stream.newest
  const consumers = lab.urls.map((url) => follow(url, keys))
  const loggedIn = []
  for (const [sdk, logIn] of Object.entries(BOTS)) {
    const onNode = async (url) => ({ name: `${sdk} on ${url}`, post: await logIn(url, accounts.get(sdk), t), posted: [] })
    loggedIn.push(...(await Promise.all(lab.urls.map(onNode))))
  }
  const bots = loggedIn.map(({ name, post, posted }) => ({ name, posted, stop: keepPosting(post, posted) }))
  const morePosts = async () => {
    const goals = bots.map(({ posted }) => posted.length + 2)
    for (const [index, { name, posted }] of bots.entries()) {
      await until(`posts by ${name}`, () => posted.length >= goals[index])
    }
  }

  await morePosts()
  const victim = await until("a healthy leader", leader)
  await act("kill", victim)
  const survivor = { baseUrl: lab.urls[victim % 3] }
  const seqAfterKill = (await operate(survivor, "status")).stream.newest
  await until("posts without the leader", async () => (await operate(survivor, "status")).stream.newest > seqAfterKill)
  await act("start", victim)
  await morePosts()
  await Promise.all(bots.map(({ stop }) => stop()))

  const lastSeq = (await operate(lab, "status")).stream.newest
  const expected = Array.from({ length: lastSeq - firstSeq }, (_, index) => [firstSeq + 1 + index, "create"])
  for (const { seen, stop } of consumers) {
    await until("the last event", () => seen.events.at(-1)?.seq === lastSeq)
    await stop()
    const events = seen.events.filter(({ seq }) => seq > firstSeq)
    assert.deepEqual(events.map(({ seq, event }) => [seq, event]), expected)
    assert.deepEqual(seen.invalid, [])
    const uris = new Set(events.map(({ uri }) => uri.toString()))
    assert.deepEqual(bots.flatMap(({ posted }) => posted).filter((uri) => !uris.has(uri)), [])
  }
})

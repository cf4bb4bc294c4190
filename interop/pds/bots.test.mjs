// Bots on three published clients, with only the server URL changed.

import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { once } from "node:events"
import { after, before, describe, test } from "node:test"
import { fileURLToPath } from "node:url"
import { promisify } from "node:util"
import { AtpAgent, RichText } from "@atproto/api"
import { Bot } from "@skyware/bot"
import { operate } from "../clients/accounts.mjs"
import { until } from "../clients/bed.mjs"
import { PYTHON, Server } from "../server.mjs"
import { CHAT, FRIEND, Network, PNG } from "./network.mjs"

async function logIn({ service, handle, password }) {
  const agent = new AtpAgent({ service })
  await agent.login({ identifier: handle, password })
  return agent
}

/** Each returns the reasons of the account's notifications. */
const QUICKSTARTS = {
  async "@atproto/api"(account) {
    const agent = await logIn(account)
    const rich = new RichText({ text: `Hello @${FRIEND.handle}` })
    await rich.detectFacets(agent)
    const { data } = await agent.uploadBlob(PNG, { encoding: "image/png" })
    const embed = { $type: "app.bsky.embed.images", images: [{ image: data.blob, alt: "A dot" }] }
    const post = await agent.post({ text: rich.text, facets: rich.facets, embed })
    assert.equal(post.validationStatus, "valid")
    await agent.like(post.uri, post.cid)
    await agent.deletePost((await agent.post({ text: "A mistake" })).uri)
    await agent.follow(FRIEND.did)
    await agent.setAdultContentEnabled(true)
    assert.equal((await agent.getPreferences()).moderationPrefs.adultContentEnabled, true)
    return (await agent.listNotifications()).data.notifications.map((one) => one.reason)
  },

  async "@skyware/bot"({ service, handle, password }, online) {
    const bot = new Bot({ service })
    // It polls until the process ends, which is after the server has stopped.
    bot.on("error", () => {})
    await bot.login({ identifier: handle, password })
    const images = [{ data: new Blob([PNG], { type: "image/png" }), alt: "A dot" }]
    await bot.like(await bot.post({ text: `Hello @${FRIEND.handle}`, images }))
    await (await bot.post({ text: "A mistake" })).delete()
    await bot.follow(FRIEND.did)
    if (online) assert.equal((await once(bot, "follow"))[0].user.did, FRIEND.did)
    const { data } = await bot.agent.get("app.bsky.notification.listNotifications", { params: {} })
    return data.notifications.map((one) => one.reason)
  },

  async "PyPI atproto"({ service, handle, password }) {
    const script = fileURLToPath(new URL("quickstart.py", import.meta.url))
    const { stdout } = await promisify(execFile)(PYTHON, [script, service, handle, password, FRIEND.handle, PNG.toString("hex")])
    return JSON.parse(stdout)
  },
}

for (const online of [true, false]) {
  describe(online ? "with an AppView" : "without an AppView", { concurrency: true }, () => {
    let network, server
    before(async () => {
      network = await Network.start()
      server = await Server.start(online ? network.flags : network.isolation)
      network.pds = server.baseUrl
    })
    after(() => server.finish())

    for (const [client, quickstart] of Object.entries(QUICKSTARTS)) {
      test(`${client} logs in, posts an image and a mention, deletes a post, likes, follows and reads notifications`, async () => {
        const account = await operate(server, "account", "create")
        assert.deepEqual(await quickstart(account, online), online ? ["follow"] : [])
        const reader = new AtpAgent({ service: server.baseUrl }).com.atproto
        const stored = async (collection) => (await reader.repo.listRecords({ repo: account.did, collection })).data.records[0]
        const post = await stored("app.bsky.feed.post")
        assert.notEqual(post.value.text, "A mistake")
        assert.equal(post.value.facets[0].features[0].did, FRIEND.did)
        const image = await reader.sync.getBlob({ did: account.did, cid: post.value.embed.images[0].image.ref.toString() })
        assert.deepEqual(Buffer.from(image.data), PNG)
        assert.equal((await stored("app.bsky.feed.like")).value.subject.uri, post.uri)
        assert.equal((await stored("app.bsky.graph.follow")).value.subject, FRIEND.did)
        assert.equal(network.verified.some((token) => token.iss === account.did), online)
        if (online) await until("the relay to read the post", () => network.frames.some((frame) => frame.includes(post.uri.slice(-13))))
      })
    }

    test(online ? "feeds and chat are proxied" : "a service on a private address is rejected by default", async () => {
      const agent = await logIn(await operate(server, "account", "create"))
      const chat = agent.withProxy("bsky_chat", CHAT).chat.bsky.convo.listConvos()
      if (!online) return assert.rejects(chat, /private or reserved address/)
      assert.deepEqual((await chat).data.convos, [])
      assert.deepEqual((await agent.getTimeline()).data.feed, [])
      assert.deepEqual((await agent.app.bsky.feed.getFeed({ feed: `at://${FRIEND.did}/app.bsky.feed.generator/a` })).data.feed, [])
    })

    test("a handle on the owner's domain works once DNS names the account", async () => {
      await assert.rejects(operate(server, "account", "create", "--handle", "WWW"), /is reserved/)
      const account = await operate(server, "account", "create", "--handle", "@Bot.Owner.test")
      const { txt_name, txt_value } = account.verification
      const activate = () => operate(server, "account", "activate", "bot.owner.test")
      const anyone = new AtpAgent({ service: server.baseUrl })
      await assert.rejects(activate(), /no TXT record.*_atproto\.bot\.owner\.test/)
      await assert.rejects(anyone.resolveHandle({ handle: account.handle }), { error: "HandleNotFound" })
      network.txt.set(txt_name, `did=${FRIEND.did}`)
      await assert.rejects(activate(), /it resolves to did:plc:/)
      await assert.rejects(logIn(account), { error: "AccountDeactivated" })
      network.txt.set(txt_name, txt_value)
      await activate()
      const { data } = await (await logIn(account)).com.atproto.repo.describeRepo({ repo: account.did })
      assert.deepEqual([data.didDoc.alsoKnownAs, data.handleIsCorrect], [["at://bot.owner.test"], true])
      await assert.rejects(operate(server, "account", "create", "--handle", account.handle), /is taken/)
    })
  })
}

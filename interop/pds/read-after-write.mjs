// The part of the comparison in which the AppView lags. Besides shapes, it records where each text appears.

import assert from "node:assert/strict"
import { sleep } from "../server.mjs"
import { CID, FRIEND, PNG } from "./network.mjs"

const POST = "app.bsky.feed.post"

/** @type {(value: unknown, path?: string) => string[]} */
function texts(value, path = "") {
  if (value && typeof value === "object") return Object.entries(value).flatMap(([key, inner]) => texts(inner, `${path}.${key}`))
  return /\.(text|displayName|description|\$type)$/.test(path) ? [`${path}=${value}`] : []
}

/** @type {(c: object, network: import("./network.mjs").Network) => Promise<void>} */
export async function readAfterWrite(c, network) {
  const createdAt = "2020-01-01T00:00:00.000Z"
  const me = { did: c.did, handle: c.login.identifier }
  const foreign = (collection) => ({ uri: `at://${FRIEND.did}/${collection}/3kznmn7xqxl22`, cid: CID })
  const view = (text, author, indexedAt = createdAt) => ({ ...foreign(POST), author, indexedAt, record: { $type: POST, text, createdAt } })
  const thread = { $type: "app.bsky.feed.defs#threadViewPost", post: view("root", FRIEND) }
  const post = async (text, fields, input) => {
    await sleep(5)
    const { uri, cid } = await c.create(`post ${text}`, POST, { text, createdAt, ...fields }, input)
    return { uri, cid }
  }
  const catchUp = async () => (network.rev = (await c.create("indexed", "com.example.note", {})).commit.rev)
  const serve = (method, body) => network.views.set(`app.bsky.${method}`, typeof body === "function" ? body : () => [200, body])
  const read = async (label, method, query, body) => {
    serve(method, body)
    for (const text of texts(await c.get(label, `app.bsky.${method}`, query))) c.results.get(label).add(text)
    assert.ok(c.results.get(label).has("200"), `${label} failed, and so compares nothing`)
  }
  const timeline = (label, ...posts) => read(label, "feed.getTimeline", {}, { feed: posts.map((post) => ({ post })) })

  await post("indexed, with a future key", {}, { rkey: "7kznmn7xqxl22" })
  await catchUp()
  await post("old key", {}, { rkey: "3aznmn7xqxl22" })
  await sleep(5)
  const between = view("between", FRIEND, new Date().toISOString())
  const { uri } = await post("deleted")
  await c.post("delete a post", "repo.deleteRecord", { repo: c.did, collection: POST, rkey: uri.split("/").at(-1) })
  await post("newest")
  await timeline("posts by time", between, view("last", FRIEND))
  await timeline("post of the next page", between)
  await read("own feed", "feed.getAuthorFeed", { actor: c.did }, { feed: [{ post: view("own", me) }] })
  await read("foreign feed", "feed.getAuthorFeed", { actor: FRIEND.did }, { feed: [{ post: between }] })
  for (let n = 0; n < 10; n++) await post(`number ${n}`)
  await timeline("more than ten posts")

  await catchUp()
  const { blob } = await c.post("image", "repo.uploadBlob", PNG, { "content-type": "image/png" })
  const images = { $type: "app.bsky.embed.images", images: [{ image: blob, alt: "", aspectRatio: { width: 1, height: 2 } }] }
  const quote = (collection) => ({ $type: "app.bsky.embed.record", record: foreign(collection) })
  const link = { $type: "app.bsky.embed.external", external: { uri: "https://a.test", title: "", description: "link", thumb: blob } }
  const quotes = [POST, "app.bsky.feed.generator", "app.bsky.graph.list", "com.example.note"].map(quote)
  for (const embed of [images, link, ...quotes, { $type: "app.bsky.embed.recordWithMedia", record: quote(POST), media: images }]) await post("embed", { embed })
  const owned = { ...foreign(POST), creator: FRIEND, indexedAt: createdAt }
  serve("feed.getPosts", { posts: [view("quoted", FRIEND)] })
  serve("feed.getFeedGenerator", { view: { ...owned, did: FRIEND.did, displayName: "feed" }, isOnline: true, isValid: true })
  serve("graph.getList", { list: { ...owned, name: "list", purpose: "app.bsky.graph.defs#curatelist" }, items: [] })
  await timeline("embeds")

  await catchUp()
  const root = foreign(POST)
  const reply = await post("reply", { reply: { root, parent: root } })
  await post("nested", { reply: { root, parent: reply } })
  await post("sibling", { reply: { root, parent: root } })
  await read("replies", "feed.getPostThread", { uri: root.uri }, { thread })
  const onlyRoot = (query) => (query.get("uri") === root.uri ? [200, { thread }] : [400, { error: "NotFound", message: "not indexed" }])
  await read("thread of a new reply", "feed.getPostThread", { uri: reply.uri }, onlyRoot)

  const record = { displayName: "new", description: "new", avatar: blob, banner: blob }
  await c.post("profile", "repo.putRecord", { repo: c.did, collection: "app.bsky.actor.profile", rkey: "self", record })
  await read("new profile", "actor.getProfiles", { actors: c.did }, { profiles: [me, FRIEND] })
  await read("new profile in likes", "feed.getActorLikes", { actor: c.did }, { feed: [{ post: view("own", me) }] })
  await catchUp()
  await post("after the profile")
  await read("indexed profile", "actor.getProfile", { actor: c.did }, { ...me, displayName: "indexed" })
  await timeline("author of a new post")
  network.views.clear()
}

// Measures the bytes that cold requests of a large account read, and the memory of large uploads. Linux only.

import { readFileSync } from "node:fs"
import { sleep } from "../../server.mjs"
import { CID } from "../network.mjs"
import { recordKey, repository } from "./repository.mjs"
import { World } from "./world.mjs"

const collection = "app.bsky.feed.like"

/** @type {(n: number) => object} */
const like = (n) => ({ subject: { uri: `at://did:web:friend.test/app.bsky.feed.post/${recordKey(n)}`, cid: CID }, createdAt: "2026-01-01T00:00:00Z" })

/** @type {(world: World, file: string, name: string) => number} */
const counter = (world, file, name) => Number(readFileSync(`/proc/${world.server.process.pid}/${file}`, "utf8").match(`${name}:\\s*(\\d+)`)[1])

/** @type {(count: number) => Promise<Map<string, number>>} The bytes that each request reads in an account of so many likes. */
async function coldReads(count) {
  const world = await World.start()
  const account = await world.signUp("large")
  const archive = repository(account.did, count, collection, like)
  // The idle connection may have timed out meanwhile.
  await world.server.end()
  await world.server.restart()
  await account.post("server.deactivateAccount", {})
  await account.raw("repo.importRepo", {}, archive, "application/vnd.ipld.car")
  await account.post("server.activateAccount")
  const query = { did: account.did, repo: account.did, collection, rkey: recordKey(count >> 1) }
  const create = (n) => account.post("repo.createRecord", { repo: account.did, collection, record: like(n) })
  const costs = new Map()
  const measure = async (name, request) => {
    const before = counter(world, "io", "rchar")
    await request()
    costs.set(name, counter(world, "io", "rchar") - before)
  }
  await measure("a like right after the import", () => create(count))
  // The counter includes the compaction that follows an import, so let that finish.
  for (let before = 0; counter(world, "io", "rchar") > before + 100_000; await sleep(10_000)) before = counter(world, "io", "rchar")
  const { cid } = await account.get("repo.getRecord", query)
  const methods = ["repo.getRecord", "repo.listRecords", "repo.describeRepo", "sync.getRecord", "sync.getBlocks", "server.checkAccountStatus"]
  const reads = methods.map((method) => [method, () => account.get(method, { ...query, cids: cid })])
  for (const [name, request] of [["a like", () => create(count + 1)], ...reads]) {
    await world.server.end()
    await world.server.restart()
    await measure(`${name} after a restart`, request)
  }
  await world.server.finish()
  return costs
}

/** @type {(counts: [number, number]) => Promise<void>} */
export async function measureColdReads([few, many]) {
  const small = await coldReads(few)
  for (const [name, bytes] of await coldReads(many)) {
    const ratio = (bytes / small.get(name)).toFixed(1)
    console.log(`${name}, ${many} records: reads ${Math.round(bytes / 1e3)} kB (target: 5,000), ${ratio} times as much as at ${few} (target: 2)`)
  }
}

/** @type {() => Promise<void>} */
export async function measureUploads() {
  for (const megabytes of [10, 100, 300]) {
    const world = await World.start()
    const account = await world.signUp("uploader")
    await account.raw("repo.uploadBlob", {}, Buffer.alloc(megabytes * 1e6, "video"), "video/mp4")
    console.log(`uploadBlob, ${megabytes} MB: peak memory ${counter(world, "status", "VmHWM") >> 10} MiB`)
    await world.server.finish()
  }
}

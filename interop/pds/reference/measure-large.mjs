// Measures the bytes that cold requests of a large account read, and the memory of large uploads. Linux only.

import { readFileSync, readdirSync } from "node:fs"
import { sleep } from "../../server.mjs"
import { CID } from "../network.mjs"
import { recordKey, repository } from "./repository.mjs"
import { World } from "./world.mjs"

const collection = "app.bsky.feed.like"

/** @type {(n: number) => object} */
const like = (n) => ({ subject: { uri: `at://did:web:friend.test/app.bsky.feed.post/${recordKey(n)}`, cid: CID }, createdAt: "2026-01-01T00:00:00Z" })

/** @type {(world: World, file: string, name: string) => number} */
const counter = (world, file, name) => Number(readFileSync(`/proc/${world.server.process.pid}/${file}`, "utf8").match(`${name}:\\s*(\\d+)`)[1])

/** @type {(world: World) => Map<string, number>} The bytes read by each thread, except those of the scrub and of compaction. */
function foregroundReads(world) {
  const tasks = `/proc/${world.server.process.pid}/task`
  const reads = new Map()
  for (const id of readdirSync(tasks)) {
    try {
      if (!/scrub|compactor/.test(readFileSync(`${tasks}/${id}/comm`, "utf8"))) reads.set(id, counter(world, `task/${id}/io`, "rchar"))
    } catch (error) {
      // An idle thread has just ended.
      if (!["ENOENT", "ESRCH"].includes(error.code)) throw error
    }
  }
  return reads
}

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
    const before = foregroundReads(world)
    await request()
    costs.set(name, [...foregroundReads(world)].reduce((sum, [id, bytes]) => sum + bytes - (before.get(id) ?? 0), 0))
  }
  await measure("a like right after the import", () => create(count))
  // Waits for the compaction that follows an import.
  for (let before = 0; counter(world, "io", "rchar") > before + 100_000; await sleep(10_000)) before = counter(world, "io", "rchar")
  const { cid } = await account.get("repo.getRecord", query)
  const methods = ["repo.getRecord", "repo.listRecords", "repo.describeRepo", "sync.getRecord", "sync.getBlocks", "server.checkAccountStatus"]
  const reads = methods.map((method) => [method, () => account.get(method, { ...query, cids: cid })])
  for (const [name, request] of [["a like", () => create(count + 1)], ...reads]) {
    await world.server.end()
    await world.server.restart()
    // The start goes on to load the system's CA certificates, which are larger than what a request reads.
    for (let before = 0; counter(world, "io", "rchar") > before + 1_000; await sleep(1_000)) before = counter(world, "io", "rchar")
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

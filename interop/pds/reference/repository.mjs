// Builds large repositories for the benchmarks.

import { createHash } from "node:crypto"
import { encode } from "@ipld/dag-cbor"

/** @type {(data: Uint8Array | string) => Buffer} */
const sha256 = (data) => createHash("sha256").update(data).digest()

/** @type {(n: number) => string} The key of record `n`, a TID. */
export const recordKey = (n) => n.toString(32).padStart(13, "0").replace(/./g, (digit) => "234567abcdefghijklmnopqrstuvwxyz"[parseInt(digit, 32)])

/**
 * A CAR file. The tree is built bottom-up, since inserting a million keys takes too long.
 * @type {(did: string, count: number, collection: string, record: (n: number) => object) => Buffer}
 */
export function repository(did, count, collection, record) {
  const sections = []
  const varint = (n) => (n < 128 ? [n] : [(n & 127) | 128, ...varint(n >> 7)])
  const put = (value) => {
    const block = encode(value)
    const bytes = Buffer.concat([Buffer.from([1, 0x71, 0x12, 32]), sha256(block)])
    sections.push(Buffer.concat([Buffer.from(varint(36 + block.length)), bytes, block]))
    const cid = { code: 0x71, version: 1, multihash: {}, bytes }
    return Object.assign(cid, { asCID: cid })
  }
  const node = (leaves, layer) => {
    const [entries, gaps] = [[], [[]]]
    for (const leaf of leaves) {
      if (leaf.layer < layer) {
        gaps.at(-1).push(leaf)
      } else {
        entries.push(leaf)
        gaps.push([])
      }
    }
    const below = (gap) => (gap.length > 0 ? node(gap, layer - 1) : null)
    const entry = ({ key, n }, index) => {
      let p = 0
      while (index > 0 && entries[index - 1].key[p] === key[p]) p++
      return { p, k: Buffer.from(key.slice(p)), v: put({ $type: collection, ...record(n) }), t: below(gaps[index + 1]) }
    }
    return put({ l: below(gaps[0]), e: entries.map(entry) })
  }
  const leaves = Array.from({ length: count }, (_, n) => {
    const key = `${collection}/${recordKey(n)}`
    return { key, n, layer: Math.clz32(sha256(key).readUInt32BE()) >> 1 }
  })
  const data = node(leaves, leaves.reduce((top, { layer }) => Math.max(top, layer), 0))
  const header = encode({ roots: [put({ did, rev: "3kznmn7xqxl22", sig: Buffer.alloc(64), data, prev: null, version: 3 })], version: 1 })
  return Buffer.concat([Buffer.from(varint(header.length)), header, ...sections.reverse()])
}

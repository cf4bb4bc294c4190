// Runs the scenario against @atproto/pds and Highwater. Fails unless they differ exactly as differences.txt says.

import assert from "node:assert/strict"
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import { Server, atExit } from "../server.mjs"
import { Network } from "./network.mjs"
import { startReference } from "./reference/start.mjs"
import { run } from "./scenario.mjs"

const folder = mkdtempSync(`${tmpdir()}/highwater-compare-`)
atExit(() => rmSync(folder, { recursive: true }))
const password = crypto.randomUUID()
writeFileSync(`${folder}/admin`, password)

writeFileSync(`${folder}/rotation`, "01".repeat(32))
const network = await Network.start()
network.pds = await startReference(network, folder, password)
const theirs = await run(network, password)
network.pds = (await Server.start([...network.flags, "--pds-admin-password-file", `${folder}/admin`, "--pds-plc-rotation-key-file", `${folder}/rotation`])).baseUrl
const ours = await run(network, password)

const only = (one, other) => [...one.difference(other)].sort().join(" ") || "-"
const found = [...theirs]
  .map(([label, result]) => `${label} | ${only(result, ours.get(label))} | ${only(ours.get(label), result)}`)
  .filter((line) => !line.endsWith("| - | -"))
console.log(`request | only the reference | only Highwater\n${found.join("\n")}\n${found.length} of ${theirs.size} responses differ`)
const listed = readFileSync(new URL("differences.txt", import.meta.url), "utf8").split("\n")
assert.deepEqual(found.sort(), listed.filter((line) => line && !line.startsWith("#")).sort())
process.exit(0)

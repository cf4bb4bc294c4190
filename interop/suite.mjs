// Runs the published conformance suite against a server of this tree. Every test must pass.
//
//   node suite.mjs [PATTERN]   only the tests whose names match the regular expression
//   node suite.mjs --cluster   through each of three nodes

import { spawn } from "node:child_process"
import { once } from "node:events"
import { existsSync, readFileSync } from "node:fs"
import { join } from "node:path"
import { fileURLToPath } from "node:url"
import { Server, atExit } from "./server.mjs"

/** What the pinned version of the suite holds; another count means that tests were lost. */
const TESTS = 338

/** The runner's default of 5 s is too short on a busy machine: some tests compare 100,000 bytes one at a time. */
const TEST_TIMEOUT_MS = 60_000

/** How many of the slowest tests are named. */
const SLOWEST = 5

const here = fileURLToPath(new URL(".", import.meta.url))

/** The first lines of a failure, and where in the suite's source it arose. */
function explain(messages) {
  const lines = messages.join("\n").split("\n")
  const said = lines.filter((line) => !/^\s*at /.test(line) && line.trim() !== "").slice(0, 4)
  const place = /server-conformance-tests\/(dist\/[^):]+:\d+)/.exec(lines.join("\n"))?.[1]
  return [...said, ...(place === undefined ? [] : [`at ${place}`])].join("\n    ")
}

/** Every test as `{ name, group, state, ms, message }`, in the suite's order. */
async function results(server, pattern) {
  const report = join(server.folder, "report.json")
  const words = ["run", "--root", here, "--pool=threads", "--reporter=json", `--outputFile=${report}`]
  words.push(`--testTimeout=${TEST_TIMEOUT_MS}`)
  if (pattern !== undefined) {
    words.push("-t", pattern)
  }
  const environment = { ...process.env, SUITE_BASE_URL: server.baseUrl, CI: "true" }
  const vitest = [join(here, "node_modules/vitest/vitest.mjs"), ...words, "suite.test.mjs"]
  const run = spawn(process.execPath, vitest, { stdio: ["ignore", "pipe", "pipe"], env: environment })
  const forget = atExit(() => run.kill("SIGKILL"))
  let said = ""
  run.stdout.on("data", (text) => (said += text))
  run.stderr.on("data", (text) => (said += text))
  await once(run, "close")
  forget()
  if (!existsSync(report)) {
    throw new Error(`the suite left no report:\n${said}`)
  }
  const tests = JSON.parse(readFileSync(report, "utf8")).testResults.flatMap((file) => file.assertionResults)
  if (tests.length !== TESTS) {
    throw new Error(`the suite has ${tests.length} tests, not ${TESTS}:\n${said}`)
  }
  return tests.map((test) => ({
    name: [...test.ancestorTitles, test.title].join(" > "),
    group: test.ancestorTitles[0],
    state: test.status,
    ms: Math.round(test.duration ?? 0),
    message: explain(test.failureMessages ?? []),
  }))
}

/** One line for each group of the suite: passed of all, seconds. */
function printGroups(tests) {
  const groups = new Map()
  for (const test of tests) {
    const group = groups.get(test.group) ?? { passed: 0, all: 0, ms: 0 }
    group.passed += test.state === "passed" ? 1 : 0
    group.all += 1
    group.ms += test.ms
    groups.set(test.group, group)
  }
  for (const [name, { passed, all, ms }] of groups) {
    console.log(`  ${name.padEnd(36)} ${String(passed).padStart(3)} of ${String(all).padStart(3)}  ${(ms / 1000).toFixed(1)} s`)
  }
}

function printSlowest(tests) {
  const slowest = tests.toSorted((a, b) => b.ms - a.ms).slice(0, SLOWEST)
  console.log(`slowest: ${slowest.map((test) => `${test.name} (${(test.ms / 1000).toFixed(1)} s)`).join("; ")}`)
}

/** Prints the tests that failed, and returns how many did. */
function judge(tests) {
  const failed = tests.filter((test) => test.state !== "passed")
  for (const test of failed) {
    console.log(`FAILED ${test.name}\n    ${test.message}`)
  }
  return failed.length
}

const words = process.argv.slice(2)
const pattern = words.find((word) => word !== "--cluster")
for (const node of words.includes("--cluster") ? [1, 2, 3] : [undefined]) {
  const begun = Date.now()
  const through = node === undefined ? "" : ` through node ${node}`
  const server = await (node === undefined ? Server.start() : Server.startLab(node))
  try {
    const tests = (await results(server, pattern)).filter((test) => pattern === undefined || !["pending", "skipped", "todo"].includes(test.state))
    printGroups(tests)
    printSlowest(tests)
    const wrong = judge(tests)
    const passed = tests.filter((test) => test.state === "passed").length
    console.log(`${passed} of ${tests.length} tests of the suite pass${through}, in ${((Date.now() - begun) / 1000).toFixed(0)} s`)
    console.log(`${tests.length - wrong} passed, ${wrong} failed`)
    process.exitCode ||= wrong === 0 && tests.length > 0 ? 0 : 1
  } finally {
    await server.finish()
  }
}

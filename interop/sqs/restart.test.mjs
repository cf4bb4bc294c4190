// A Celery worker on a single node that restarts.

import assert from "node:assert/strict"
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs"
import { join } from "node:path"
import { test } from "node:test"
import { numbers, until } from "../clients/bed.mjs"
import { awsEnvironment, celeryWorker, launch, lines, manual, python } from "../clients/sqs.mjs"
import { HIGHWATER, Server, TARGET, freePort, sleep } from "../server.mjs"

const RESTARTS = 3
const TASKS = 5
const ANY_CREDENTIAL = { accessKeyId: "local", secretAccessKey: "local" }

/** Publishes tasks, and waits until the worker has run them. */
async function runTasks(worker, env) {
  writeFileSync(env.EXECUTED, "")
  await python(["sqs_celery.py", "celery", String(TASKS)], env).finish()
  await until("the worker to run the tasks", () => {
    assert.ok(!worker.hasExited(), worker.output)
    return new Set(lines(env.EXECUTED)).size === TASKS
  })
  assert.deepEqual([...new Set(lines(env.EXECUTED))].sort(), numbers(0, TASKS))
}

function environment(url, folder) {
  return { ...awsEnvironment(url, ANY_CREDENTIAL), EXECUTED: join(folder, "executed"), ACCEPTED: join(folder, "accepted") }
}

/** Waits until every task is acked, so that none of this round runs again in the next. */
function untilEmpty(url) {
  return until("the acks", async () => {
    const { ready, leased } = await (await fetch(`${url}/v1/queues/celery/stats`)).json()
    return ready + leased === 0
  })
}

test("with socket activation, an unchanged worker outlives restarts", async (t) => {
  const folder = mkdtempSync(join(TARGET, "interop-"))
  const address = `127.0.0.1:${await freePort()}`
  const url = `http://${address}`
  // The loop keeps the socket and starts the server again, as systemd does.
  const serve = `echo $$ > pid; LISTEN_PID=$$ exec "$0" serve --data data --listen ${address}`
  const loop = `while sh -c '${serve}' "$0"; do sleep 1; done`
  const manager = launch("systemd-socket-activate", ["--listen", address, "sh", "-c", loop, HIGHWATER], { PATH: process.env.PATH }, folder)
  t.after(manager.stop)
  await until("the socket", () => manager.output.includes("Listening on"))
  const env = environment(url, folder)
  const worker = celeryWorker("celery", env)
  t.after(worker.stop)
  t.after(() => rmSync(folder, { recursive: true, force: true, maxRetries: 3 }))

  await runTasks(worker, env)
  const pid = () => readFileSync(join(folder, "pid"), "utf8")
  for (let restart = 0; restart < RESTARTS; restart += 1) {
    await untilEmpty(url)
    const before = pid()
    process.kill(Number(before), "SIGTERM")
    await until("the next process", () => ![before, ""].includes(pid()))
    await runTasks(worker, env)
  }
  assert.doesNotMatch(worker.output, /Traceback/)
})

test("with the manual's lines, a worker outlives crashes and refused connections", async (t) => {
  const server = await Server.start()
  t.after(() => server.finish())
  const patch = manual("python").find((block) => block.includes("_on_messages_ready"))
  writeFileSync(join(server.folder, "patch.py"), patch)
  const env = { ...environment(server.baseUrl, server.folder), PYTHONPATH: server.folder }
  const worker = celeryWorker("celery", env, "--include", "patch")
  t.after(worker.stop)

  await runTasks(worker, env)
  for (const signal of ["SIGKILL", "SIGTERM"]) {
    await untilEmpty(server.baseUrl)
    await server.end(signal)
    await sleep(2_000)
    await server.restart()
    await runTasks(worker, env)
  }
})

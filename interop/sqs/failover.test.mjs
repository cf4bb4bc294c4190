// Celery on three nodes behind the manual's nginx configuration, while the spool's primary is killed and wiped.

import assert from "node:assert/strict"
import { execFileSync } from "node:child_process"
import { existsSync, writeFileSync } from "node:fs"
import { join } from "node:path"
import { test } from "node:test"
import { bearer, numbers, until } from "../clients/bed.mjs"
import { QUEUE_SCOPES, awsEnvironment, celeryWorker, certificate, launch, lines, manual, operator, python } from "../clients/sqs.mjs"
import { HIGHWATER, Server, freePort, sleep } from "../server.mjs"

const QUEUES = ["standard", "ordered.fifo"]
const TASKS_PER_QUEUE = 1_000
/** As in `sqs_celery.py`. */
const GROUPS = 10

async function startNginx(folder, urls) {
  const port = await freePort()
  const site = manual("nginx")[0]
    .replace("listen 443", `listen 127.0.0.1:${port}`)
    .replaceAll("/etc/highwater", folder)
    .replace(/10\.0\.0\.(\d):4437/g, (_, node) => new URL(urls[node - 1]).host)
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${kind};`).join(" ")
  writeFileSync(`${folder}/nginx.conf`, `daemon off; master_process off; pid pid; events {} http { access_log off; ${paths} ${site} }`)
  const nginx = launch("/usr/sbin/nginx", ["-e", "stderr", "-p", folder, "-c", "nginx.conf"], process.env, folder)
  await until("nginx to start", () => existsSync(`${folder}/pid`))
  return { nginx, endpoint: `https://127.0.0.1:${port}` }
}

test("every accepted task runs, and FIFO groups keep their order", async (t) => {
  const lab = await Server.startLab(1)
  t.after(() => lab.finish())
  const admin = operator(lab.baseUrl)
  const { pem } = certificate(lab.folder)
  const { nginx, endpoint } = await startNginx(lab.folder, lab.urls)
  t.after(nginx.stop)
  const environment = { ...awsEnvironment(endpoint, admin.credential(QUEUE_SCOPES)), AWS_CA_BUNDLE: pem }

  const runs = QUEUES.map((queue) => {
    const env = { ...environment, EXECUTED: join(lab.folder, `${queue}.executed`), ACCEPTED: join(lab.folder, `${queue}.accepted`) }
    // A worker pauses for a second whenever it has prefetched its limit.
    const worker = celeryWorker(queue, env, "--prefetch-multiplier", "100")
    t.after(worker.stop)
    return { queue, env, worker }
  })
  const get = (path) => fetch(`${lab.baseUrl}/v1/${path}`, { headers: bearer(admin.token) })
  for (const queue of QUEUES) {
    await until(`a worker to create ${queue}`, async () => (await get(`queues/${queue}`)).ok)
  }
  const publishers = runs.map(({ queue, env }) => python(["sqs_celery.py", queue, String(TASKS_PER_QUEUE)], env))
  t.after(() => publishers.forEach((publisher) => publisher.stop()))
  const executed = ({ env }) => [...new Set(lines(env.EXECUTED))]
  const untilExecuted = async (count) => {
    while (runs.some((run) => executed(run).length < count)) {
      t.signal.throwIfAborted()
      for (const { worker } of runs) assert.ok(!worker.hasExited(), worker.output)
      await sleep(100)
    }
  }

  await untilExecuted(50)
  const spool = await (await get("spools/default")).json()
  const acceptedBefore = runs.map(({ env }) => lines(env.ACCEPTED).length)
  execFileSync(HIGHWATER, ["lab", "wipe", String(spool.primary), "--dir", lab.data])
  assert.ok(Math.min(...acceptedBefore) < TASKS_PER_QUEUE, "the failover must interrupt a publisher")

  await Promise.all(publishers.map((publisher) => publisher.finish()))
  await untilExecuted(TASKS_PER_QUEUE)
  for (const run of runs) {
    assert.deepEqual(executed(run).sort((a, b) => a - b), numbers(0, TASKS_PER_QUEUE))
    t.diagnostic(`${run.queue}: ${lines(run.env.EXECUTED).length - TASKS_PER_QUEUE} tasks ran again`)
  }
  for (let group = 0; group < GROUPS; group += 1) {
    const inGroup = (number) => number % GROUPS === group
    assert.deepEqual(executed(runs[1]).filter(inGroup), numbers(0, TASKS_PER_QUEUE).filter(inGroup))
  }
})

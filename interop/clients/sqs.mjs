// Credentials, certificates and processes for the SQS tests.

import assert from "node:assert/strict"
import { execFileSync, spawn } from "node:child_process"
import { once } from "node:events"
import { existsSync, readFileSync } from "node:fs"
import { join } from "node:path"
import { fileURLToPath } from "node:url"
import { HIGHWATER, PYTHON, atExit } from "../server.mjs"

const CLIENTS = fileURLToPath(new URL(".", import.meta.url))

export const QUEUE_SCOPES = "send,receive,manage"

/** The code blocks of the manual's SQS guide and reference in one language. */
export function manual(language) {
  const read = (path) => readFileSync(new URL(`../../docs/${path}`, import.meta.url), "utf8")
  const page = read("queues/sqs.md") + read("reference/sqs.md")
  return [...page.matchAll(new RegExp(`\`\`\`${language}\n(.*?)\`\`\``, "gs"))].map((match) => match[1])
}

/** This process's environment without any AWS or proxy setting, so that an SDK can reach only `endpoint`. */
export function awsEnvironment(endpoint, { accessKeyId, secretAccessKey }) {
  const inherited = Object.entries(process.env).filter(([name]) => !/^(AWS_|MOTO_|HIGHWATER_)|_proxy$/i.test(name))
  return {
    ...Object.fromEntries(inherited),
    AWS_EC2_METADATA_DISABLED: "true",
    AWS_CONFIG_FILE: "/dev/null",
    AWS_SHARED_CREDENTIALS_FILE: "/dev/null",
    AWS_ENDPOINT_URL: endpoint,
    AWS_REGION: "eu-west-1",
    AWS_DEFAULT_REGION: "eu-west-1",
    AWS_ACCESS_KEY_ID: accessKeyId,
    AWS_SECRET_ACCESS_KEY: secretAccessKey,
  }
}

/** Closes an open server with an admin key. `credential` creates another key and its SQS credential. */
export function operator(url) {
  const env = { PATH: process.env.PATH, HIGHWATER_URL: url }
  const run = (...words) => JSON.parse(execFileSync(HIGHWATER, [...words, "--json"], { env, stdio: "pipe" }))
  env.HIGHWATER_TOKEN = run("key", "create", "--scopes", "admin").key
  const credential = (scopes, ...options) => {
    const { id } = run("key", "create", "--scopes", scopes, ...options)
    const created = run("key", "sqs", id)
    return { id, accessKeyId: created.sqs_access_key_id, secretAccessKey: created.sqs_secret_access_key }
  }
  return { token: env.HIGHWATER_TOKEN, run, credential }
}

/** Writes `tls.pem` and `tls.key` for the loopback address, and returns their paths. */
export function certificate(folder) {
  const words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -keyout tls.key -out tls.pem"
  const subject = ["-subj", "/CN=highwater", "-addext", "subjectAltName=IP:127.0.0.1"]
  execFileSync("openssl", [...words.split(" "), ...subject], { cwd: folder, stdio: "pipe" })
  return { pem: join(folder, "tls.pem"), key: join(folder, "tls.key") }
}

/** Starts a program in its own process group. `finish` waits for a clean exit, and `stop` kills the group. */
export function launch(program, words, env, cwd = CLIENTS) {
  const child = spawn(program, words, { env, cwd, detached: true, stdio: ["ignore", "pipe", "pipe"] })
  const closed = once(child, "close")
  const running = {
    output: "",
    hasExited: () => child.exitCode !== null || child.signalCode !== null,
    stop() {
      if (!running.hasExited()) process.kill(-child.pid, "SIGKILL")
    },
    async finish() {
      const [status] = await closed
      assert.equal(status, 0, running.output)
      return running.output
    },
  }
  for (const stream of [child.stdout, child.stderr]) {
    stream.on("data", (text) => (running.output += text))
  }
  atExit(running.stop)
  return running
}

export const python = (words, env) => launch(PYTHON, ["-B", ...words], env)

export function celeryWorker(queue, env, ...options) {
  return python(["-m", "celery", "-A", "sqs_celery", "worker", "--concurrency", "1", "--queues", queue, ...options], env)
}

export const lines = (path) => (existsSync(path) ? readFileSync(path, "utf8").split("\n").slice(0, -1) : [])

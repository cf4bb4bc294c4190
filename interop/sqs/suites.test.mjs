// The SQS tests in moto's and kombu's source packages. `exceptions.txt` lists those that cannot pass, and why.

import { execFileSync } from "node:child_process"
import { existsSync, mkdirSync, readFileSync } from "node:fs"
import { join } from "node:path"
import { test } from "node:test"
import { fileURLToPath } from "node:url"
import { awsEnvironment, launch } from "../clients/sqs.mjs"
import { Server, TARGET } from "../server.mjs"

const HERE = fileURLToPath(new URL(".", import.meta.url))
const PYTHON = join(TARGET, "sqs-venv", "bin", "python")
const SOURCES = join(TARGET, "sqs-sources")

/** Unpacks the source package of the version that `requirements.txt` names, and returns its folder. */
function source(name) {
  const [requirement] = readFileSync(join(HERE, "requirements.txt"), "utf8").match(new RegExp(`^${name}==.*`, "m"))
  const folder = join(SOURCES, requirement.replace("==", "-"))
  if (!existsSync(folder)) {
    mkdirSync(SOURCES, { recursive: true })
    execFileSync(PYTHON, ["-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", name, requirement], { cwd: SOURCES })
    execFileSync("tar", ["xf", `${folder}.tar.gz`], { cwd: SOURCES })
  }
  return folder
}

async function pytest(t, name, words) {
  const folder = source(name)
  const server = await Server.start()
  t.after(() => server.finish())
  const env = {
    ...awsEnvironment(server.baseUrl, { accessKeyId: "local", secretAccessKey: "local" }),
    AWS_REGION: "us-east-1",
    AWS_DEFAULT_REGION: "us-east-1",
    PYTHONPATH: HERE,
    TEST_SERVER_MODE: "true",
    TEST_SERVER_MODE_ENDPOINT: server.baseUrl,
    SQS_HOST: "127.0.0.1",
    SQS_PORT: String(server.port),
  }
  const options = ["-q", "--tb=short", "--color=no", "--disable-warnings", "-p", "no:cacheprovider", "-p", "listed_exceptions"]
  const output = await launch(PYTHON, ["-B", "-m", "pytest", ...options, ...words], env, folder).finish()
  t.diagnostic(output.trim().split("\n").at(-1))
}

test("moto", (t) => {
  const files = ["test_sqs.py", "test_sqs_message_attributes.py"].map((file) => `tests/test_sqs/${file}`)
  return pytest(t, "moto", ["-p", "moto_adapter", "--noconftest", ...files])
})

test("kombu", (t) => pytest(t, "kombu", ["t/integration/test_sqs.py"]))

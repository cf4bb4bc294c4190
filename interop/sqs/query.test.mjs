// The SQS clients that Debian 12 ships, which speak the Query protocol.

import assert from "node:assert/strict"
import { after, test } from "node:test"
import { QUEUE_SCOPES, awsEnvironment, launch, operator } from "../clients/sqs.mjs"
import { Server } from "../server.mjs"

const server = await Server.start()
after(() => server.finish())
const admin = operator(server.baseUrl)
const env = { ...awsEnvironment(server.baseUrl, admin.credential(QUEUE_SCOPES)), ADMIN_KEY: admin.token }

test("boto3", async () => {
  assert.match(await launch("/usr/bin/python3", ["-B", "sqs_boto3.py"], env).finish(), /Ran [1-9]\d* tests/)
})

test("Ruby", async () => {
  assert.match(await launch("ruby", ["../sqs/query.rb"], env).finish(), /^<a & é>,b,c; 0 left; missing$/m)
})

test("Symfony Messenger", async () => {
  const output = await launch("php", ["../sqs/query.php"], env).finish()
  assert.equal(output, "symfony: <a & é> job, 0 left\nsymfony.fifo: <a & é> job, 0 left\n")
})

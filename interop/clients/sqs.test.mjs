// boto3, @aws-sdk/client-sqs, sqs-consumer and Celery at their default settings, with real signatures.

import assert from "node:assert/strict"
import { join } from "node:path"
import { after, test } from "node:test"
import { SQS } from "@aws-sdk/client-sqs"
import { Consumer } from "sqs-consumer"
import { Server } from "../server.mjs"
import { bearer, numbers, until } from "./bed.mjs"
import { QUEUE_SCOPES, awsEnvironment, celeryWorker, certificate, launch, lines, manual, operator, python } from "./sqs.mjs"

const server = await Server.start()
after(() => server.finish())
const admin = operator(server.baseUrl)
const credentials = admin.credential(QUEUE_SCOPES)
const environment = awsEnvironment(server.baseUrl, credentials)
process.env = environment

const client = (credentials, options) => new SQS({ endpoint: server.baseUrl, region: "eu-west-1", credentials, ...options })
const sqs = client(credentials)
const create = async (QueueName) => (await sqs.createQueue({ QueueName })).QueueUrl
const fails = (promise, Code) => assert.rejects(promise, { Code })

async function metric(name) {
  const response = await fetch(`${server.baseUrl}/metrics`, { headers: bearer(admin.token) })
  return Number(new RegExp(`^${name} (\\d+)`, "m").exec(await response.text())[1])
}

test("boto3", async () => {
  assert.match(await python(["sqs_boto3.py"], { ...environment, ADMIN_KEY: admin.token }).finish(), /Ran [1-9]\d* tests/)
})

test("the manual's examples run on an open server with any credential", async (t) => {
  const open = await Server.start()
  t.after(() => open.finish())
  const env = awsEnvironment(open.baseUrl, { accessKeyId: "local", secretAccessKey: "local" })
  assert.match(await python(["-c", manual("python")[0]], env).finish(), /resize photo 1/)
  assert.match(await launch(process.execPath, ["--input-type=module", "-e", manual("js")[0]], env).finish(), /resize photo 2/)
})

test("sqs-consumer handles and deletes every message", async (t) => {
  const QueueUrl = await create("consumed")
  await sqs.sendMessageBatch({ QueueUrl, Entries: numbers(0, 10).map((Id) => ({ Id, MessageBody: Id })) })
  const handled = []
  const errors = []
  const handleMessage = async (message) => {
    handled.push(message.Body)
    return message
  }
  const consumer = Consumer.create({ queueUrl: QueueUrl, sqs, handleMessage })
  consumer.on("error", (error) => errors.push(error))
  consumer.start()
  t.after(() => consumer.stop({ abort: true }))
  await until("ten deletions", async () => {
    const { Attributes } = await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["All"] })
    return handled.length === 10 && Attributes.ApproximateNumberOfMessagesNotVisible === "0"
  })
  assert.deepEqual(handled, numbers(0, 10))
  assert.deepEqual(errors, [])
})

test("a request needs a current signature over its action and body", async () => {
  const QueueUrl = await create("signed")
  const send = (sender) => sender.sendMessage({ QueueUrl, MessageBody: "one" })
  const altered = (change) => {
    const sender = client(credentials)
    const afterSigning = (next) => (call) => {
      change(call.request)
      return next(call)
    }
    sender.middlewareStack.add(afterSigning, { step: "deserialize" })
    return sender
  }
  await fails(send(client({ ...credentials, secretAccessKey: "wrong" })), "SignatureDoesNotMatch")
  await fails(send(client({ ...credentials, accessKeyId: "UNKNOWN" })), "InvalidClientTokenId")
  await fails(send(altered((request) => (request.body = JSON.stringify({ QueueUrl, MessageBody: "two" })))), "SignatureDoesNotMatch")
  await fails(send(altered((request) => (request.headers["x-amz-target"] = "AmazonSQS.PurgeQueue"))), "SignatureDoesNotMatch")
  await fails(send(altered((request) => delete request.headers.authorization)), "MissingAuthenticationToken")
  await fails(send(client(credentials, { systemClockOffset: -16 * 60_000, maxAttempts: 1 })), "RequestExpired")
  assert.equal((await sqs.receiveMessage({ QueueUrl })).Messages, undefined)
  await send(client(credentials, { systemClockOffset: 14 * 60_000, maxAttempts: 1 }))
})

test("a credential has its key's scopes, prefixes, account and revocation", async () => {
  const [own, other] = [await create("app-jobs"), await create("other")]
  const limited = admin.credential("receive,manage", "--prefix", "app")
  const app = client(limited)
  assert.deepEqual((await app.listQueues({})).QueueUrls, [own])
  await fails(app.sendMessage({ QueueUrl: own, MessageBody: "x" }), "AccessDenied")
  await fails(app.receiveMessage({ QueueUrl: other }), "AccessDenied")
  const RedrivePolicy = JSON.stringify({ deadLetterTargetArn: "arn:aws:sqs:eu-west-1:000000000000:other" })
  await fails(app.setQueueAttributes({ QueueUrl: own, Attributes: { RedrivePolicy } }), "AccessDenied")

  const poll = fails(app.receiveMessage({ QueueUrl: own, WaitTimeSeconds: 20 }), "InvalidClientTokenId")
  await app.getQueueUrl({ QueueName: "app-jobs" })
  admin.run("key", "revoke", limited.id)
  await poll

  admin.run("plan", "create", "tiny", "--requests-per-second", "1", "--requests-burst", "2")
  admin.run("account", "create", "tenant", "--plan", "tiny")
  const tenant = client(admin.credential(QUEUE_SCOPES, "--account", "tenant"), { maxAttempts: 1 })
  await fails(tenant.getQueueUrl({ QueueName: "other" }), "AWS.SimpleQueueService.NonExistentQueue")
  const { QueueUrl } = await tenant.createQueue({ QueueName: "other" })
  await until("throttling", () => tenant.listQueues({}).then(() => false, (error) => error.Code === "RequestThrottled"))
  await until("an empty response in place of throttling", async () => {
    await tenant.receiveMessage({ QueueUrl, WaitTimeSeconds: 0 })
    return (await metric("highwater_sqs_degraded_receives_total")) > 0
  })
})

test("a shutdown ends a long poll without an error, and old handles delete after it", async () => {
  const QueueUrl = await create("restarted")
  await sqs.sendMessage({ QueueUrl, MessageBody: "x" })
  const [{ ReceiptHandle }] = (await sqs.receiveMessage({ QueueUrl })).Messages
  await sqs.sendMessage({ QueueUrl, MessageBody: "later", DelaySeconds: 900 })
  await until("the end of earlier polls", async () => (await metric("highwater_live_reads")) === 0)
  const poll = sqs.receiveMessage({ QueueUrl, WaitTimeSeconds: 20 })
  // A receive that is not waiting yet gets an error that clients retry.
  await until("a waiting poll", async () => (await metric("highwater_live_reads")) > 0)
  await server.end()
  assert.equal((await poll).Messages, undefined)
  await server.restart()
  await sqs.deleteMessage({ QueueUrl, ReceiptHandle })
  assert.equal((await sqs.receiveMessage({ QueueUrl })).Messages, undefined)
})

test("a Celery worker runs tasks over TLS", async (t) => {
  const { pem, key } = certificate(server.folder)
  await server.end()
  server.options.push("--tls-certificate", pem, "--tls-key", key)
  server.baseUrl = server.baseUrl.replace("http", "https")
  await server.restart()
  const files = { EXECUTED: join(server.folder, "executed"), ACCEPTED: join(server.folder, "accepted") }
  const env = { ...awsEnvironment(server.baseUrl, credentials), AWS_CA_BUNDLE: pem, ...files }
  const worker = celeryWorker("celery", env)
  t.after(worker.stop)
  await python(["sqs_celery.py", "celery", "10"], env).finish()
  await until("ten tasks", () => {
    assert.ok(!worker.hasExited(), worker.output)
    return lines(files.EXECUTED).length === 10
  })
  assert.deepEqual(lines(files.EXECUTED).sort(), numbers(0, 10))
})

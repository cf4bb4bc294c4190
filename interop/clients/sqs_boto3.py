"""boto3 at its default settings, against the server and with the credential of the environment."""

import hashlib
import json
import os
import time
import unittest
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable
from typing import Any

import boto3
from botocore.exceptions import ClientError

NO_QUEUE = "AWS.SimpleQueueService.NonExistentQueue"
TRACE_ID = ("X-Amzn-Trace-Id", "Root=request")
# Releases that speak the Query protocol do not read the endpoint from the environment.
ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
sqs = boto3.client("sqs", endpoint_url=ENDPOINT)
SYSTEM_NAMES = "AttributeNames" if sqs.meta.service_model.protocol == "query" else "MessageSystemAttributeNames"
needs_move_tasks = unittest.skipUnless(hasattr(sqs, "start_message_move_task"), "this boto3 has no move tasks")


def create(suffix: str = "", **attributes: str) -> str:
    return str(sqs.create_queue(QueueName=uuid.uuid4().hex + suffix, Attributes=attributes)["QueueUrl"])


def create_fifo(**attributes: str) -> str:
    return create(".fifo", FifoQueue="true", **attributes)


def name_of(url: str) -> str:
    return url.rsplit("/", 1)[1]


def attribute(url: str, name: str) -> Any:
    return sqs.get_queue_attributes(QueueUrl=url, AttributeNames=[name]).get("Attributes", {}).get(name)


def receive(url: str, **options: Any) -> Any:
    return sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, **options).get("Messages", [])


def bodies(messages: Any) -> list[str]:
    return [message["Body"] for message in messages]


def native(path: str, body: object, method: str = "POST") -> Any:
    headers = {"Authorization": f"Bearer {os.environ['ADMIN_KEY']}"}
    url = f"{os.environ['AWS_ENDPOINT_URL']}/v1/queues/{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), headers, method=method)
    with urllib.request.urlopen(request) as response:
        return json.load(response)


class Sqs(unittest.TestCase):
    def fails(self, code: str, call: Callable[..., object], **parameters: Any) -> None:
        with self.assertRaises(ClientError) as caught:
            call(**parameters)
        self.assertEqual(caught.exception.response["Error"]["Code"], code, parameters.keys())

    def test_queues_are_created_listed_changed_and_deleted(self) -> None:
        urls = [sqs.create_queue(QueueName=f"listed-{n}", tags={"a": "1"})["QueueUrl"] for n in range(3)]
        first = sqs.list_queues(QueueNamePrefix="listed", MaxResults=2)
        rest = sqs.list_queues(QueueNamePrefix="listed", MaxResults=2, NextToken=first["NextToken"])
        self.assertEqual(first["QueueUrls"] + rest["QueueUrls"], urls)
        self.assertNotIn("NextToken", rest)
        url = urls[0]
        self.assertEqual(attribute(url, "QueueArn"), "arn:aws:sqs:eu-west-1:000000000000:listed-0")
        self.assertAlmostEqual(int(attribute(url, "CreatedTimestamp")), time.time(), delta=300)
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"VisibilityTimeout": "0"})
        self.assertEqual(attribute(url, "VisibilityTimeout"), "0")
        self.assertEqual(sqs.create_queue(QueueName="listed-0")["QueueUrl"], url)
        self.fails("QueueAlreadyExists", sqs.create_queue, QueueName="listed-0", Attributes={"DelaySeconds": "1"})
        sqs.tag_queue(QueueUrl=url, Tags={"b": "2", "c": "3"})
        sqs.untag_queue(QueueUrl=url, TagKeys=["b"])
        self.assertEqual(sqs.list_queue_tags(QueueUrl=url)["Tags"], {"a": "1", "c": "3"})
        sqs.send_message(QueueUrl=url, MessageBody="x")
        sqs.purge_queue(QueueUrl=url)
        self.assertEqual(receive(url), [])
        sqs.delete_queue(QueueUrl=url)
        with self.assertRaises(sqs.exceptions.QueueDoesNotExist):
            sqs.get_queue_url(QueueName="listed-0")
        self.fails(NO_QUEUE, sqs.receive_message, QueueUrl=url)

    def test_unenforced_protection_is_rejected(self) -> None:
        for name, value in [
            ("Policy", "{}"),
            ("KmsMasterKeyId", "alias/jobs"),
            ("SqsManagedSseEnabled", "true"),
            ("RedriveAllowPolicy", '{"redrivePermission": "denyAll"}'),
        ]:
            self.fails("InvalidAttributeValue", sqs.create_queue, QueueName="guarded", Attributes={name: value})
        self.fails(NO_QUEUE, sqs.get_queue_url, QueueName="guarded")
        unsupported = "AWS.SimpleQueueService.UnsupportedOperation"
        self.fails(unsupported, sqs.remove_permission, QueueUrl=create(), Label="a")

    def test_attributes_keep_their_types_and_have_digests(self) -> None:
        url = create()
        attributes = {
            "app.count": {"DataType": "Number", "StringValue": "1.5"},
            "blob": {"DataType": "Binary.png", "BinaryValue": b"\x00\xff"},
        }
        trace = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}}
        sent = sqs.send_message(
            QueueUrl=url, MessageBody="é🙂", MessageAttributes=attributes, MessageSystemAttributes=trace
        )
        [message] = receive(url, MessageAttributeNames=["All"], AttributeNames=["All"], VisibilityTimeout=0)
        self.assertEqual(uuid.UUID(message["MessageId"]), uuid.UUID(sent["MessageId"]))
        self.assertEqual(message["MD5OfBody"], hashlib.md5("é🙂".encode()).hexdigest())
        self.assertEqual(message["MessageAttributes"], attributes)
        self.assertEqual(message["MD5OfMessageAttributes"], sent["MD5OfMessageAttributes"])
        self.assertEqual(message["Attributes"]["AWSTraceHeader"], "Root=1")

        [message] = receive(url, MessageAttributeNames=["app.*"], VisibilityTimeout=0)
        encoded = b"\0\0\0\x09app.count\0\0\0\x06Number\x01\0\0\0\x031.5"
        self.assertEqual(message["MD5OfMessageAttributes"], hashlib.md5(encoded).hexdigest())
        [message] = receive(url, **{SYSTEM_NAMES: ["ApproximateReceiveCount"]}, VisibilityTimeout=0)
        self.assertEqual(message["Attributes"], {"ApproximateReceiveCount": "3"})
        self.assertFalse({"MessageAttributes", "MD5OfMessageAttributes"} & set(message))

        [message] = native(f"{name_of(url)}/receive", {"waitSeconds": 5})["messages"]
        self.assertEqual(message["attributes"], {"app.count": "1.5", "blob": "AP8="})
        native(f"{name_of(url)}/messages", {"body": "AP8=", "encoding": "base64", "attributes": {"a": "b"}})
        [message] = receive(url, MessageAttributeNames=["All"])
        self.assertEqual(message["Body"], "AP8=")
        self.assertEqual(message["MessageAttributes"], {"a": {"DataType": "String", "StringValue": "b"}})

    def test_invalid_sends_store_nothing(self) -> None:
        url = create()
        self.fails("InvalidMessageContents", sqs.send_message, QueueUrl=url, MessageBody="\0")
        self.fails("InvalidParameterValue", sqs.send_message, QueueUrl=url, MessageBody="x" * (2**20 + 1))
        self.fails("InvalidParameterValue", sqs.send_message, QueueUrl=url, MessageBody="x", DelaySeconds=901)
        for code, ids, size in [
            ("EmptyBatchRequest", "", 1),
            ("TooManyEntriesInBatchRequest", "abcdefghijk", 1),
            ("BatchEntryIdsNotDistinct", "aa", 1),
            ("InvalidBatchEntryId", "a.", 1),
            ("BatchRequestTooLong", "ab", 2**19 + 1),
        ]:
            entries = [{"Id": entry_id, "MessageBody": "x" * size} for entry_id in ids]
            self.fails(f"AWS.SimpleQueueService.{code}", sqs.send_message_batch, QueueUrl=url, Entries=entries)
        self.assertEqual(attribute(url, "ApproximateNumberOfMessages"), "0")
        sqs.send_message(QueueUrl=url, MessageBody="x" * 2**20)
        self.assertEqual(bodies(receive(url)), ["x" * 2**20])

    def test_batch_entries_fail_singly(self) -> None:
        url = create(MaximumMessageSize="1024")
        texts = {"a": "first", "large": "x" * 1025, "control": "\x01", "b": "second"}
        sent = sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": k, "MessageBody": v} for k, v in texts.items()])
        self.assertEqual([entry["Id"] for entry in sent["Successful"]], ["a", "b"])
        self.assertEqual({entry["Id"] for entry in sent["Failed"]}, {"large", "control"})
        first, second = receive(url)
        changes = [{"Id": "b", "ReceiptHandle": second["ReceiptHandle"], "VisibilityTimeout": 0}]
        sqs.change_message_visibility_batch(QueueUrl=url, Entries=changes)
        handles = [{"Id": "a", "ReceiptHandle": first["ReceiptHandle"]}, {"Id": "bad", "ReceiptHandle": "bad"}]
        deleted = sqs.delete_message_batch(QueueUrl=url, Entries=handles)
        self.assertEqual(deleted["Successful"], [{"Id": "a"}])
        self.assertEqual([entry["Code"] for entry in deleted["Failed"]], ["ReceiptHandleIsInvalid"])
        self.assertEqual(bodies(receive(url)), ["second"])

    def test_fifo_deduplicates_and_blocks_a_group_in_flight(self) -> None:
        url = create_fifo()
        self.fails("MissingParameter", sqs.send_message, QueueUrl=url, MessageBody="x", MessageDeduplicationId="1")
        self.fails("InvalidParameterValue", sqs.send_message, QueueUrl=url, MessageBody="x", MessageGroupId="g")
        entries = [{"Id": "a", "MessageBody": "x", "MessageGroupId": "g"}]
        self.fails("InvalidParameterValue", sqs.send_message_batch, QueueUrl=url, Entries=entries)

        def send(body: str, key: str) -> Any:
            return sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="g", MessageDeduplicationId=key)

        self.assertEqual(send("one", "1")["MessageId"], send("other", "1")["MessageId"])
        send("two", "2")
        run = receive(url, ReceiveRequestAttemptId="attempt")
        self.assertEqual(bodies(run), ["one", "two"])
        self.assertEqual(receive(url, ReceiveRequestAttemptId="attempt"), run)
        send("three", "3")
        for message in run:
            self.assertEqual(receive(url), [])
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        self.assertEqual(bodies(receive(url)), ["three"])

        url = create_fifo(ContentBasedDeduplication="true")
        for body in "aab":
            sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="g")
        self.assertEqual(bodies(receive(url)), ["a", "b"])

    def test_an_old_handle_deletes_unless_a_fifo_message_is_in_flight_again(self) -> None:
        for url, remaining in [(create(), "0"), (create_fifo(ContentBasedDeduplication="true"), "1")]:
            sqs.send_message(QueueUrl=url, MessageBody="x", MessageGroupId="g")
            [message] = receive(url, VisibilityTimeout=0)
            self.assertEqual(bodies(receive(url, WaitTimeSeconds=5)), ["x"])
            old = {"QueueUrl": url, "ReceiptHandle": message["ReceiptHandle"]}
            if url.endswith(".fifo"):
                self.fails("InvalidParameterValue", sqs.change_message_visibility, **old, VisibilityTimeout=5)
                self.fails("InvalidParameterValue", sqs.delete_message, **old)
            else:
                sqs.change_message_visibility(**old, VisibilityTimeout=0)
                self.assertEqual(bodies(receive(url)), ["x"])
                sqs.delete_message(**old)
                sqs.delete_message(**old)
            self.assertEqual(attribute(url, "ApproximateNumberOfMessagesNotVisible"), remaining)

    def test_a_handle_works_only_on_its_queue(self) -> None:
        url = create()
        sqs.send_message(QueueUrl=url, MessageBody="x")
        handle = receive(url)[0]["ReceiptHandle"]
        self.fails("ReceiptHandleIsInvalid", sqs.delete_message, QueueUrl=create(), ReceiptHandle=handle)
        # The form that a cluster issues during a rolling upgrade.
        sqs.delete_message(QueueUrl=url, ReceiptHandle=handle.rsplit("_", 1)[0])
        self.assertEqual(attribute(url, "ApproximateNumberOfMessagesNotVisible"), "0")

    def test_an_expired_fifo_handle_deletes_nothing(self) -> None:
        url = create_fifo(ContentBasedDeduplication="true")
        sqs.send_message(QueueUrl=url, MessageBody="x", MessageGroupId="g")
        [message] = receive(url, VisibilityTimeout=0)
        self.fails("InvalidParameterValue", sqs.delete_message, QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        self.assertEqual(bodies(receive(url)), ["x"])

    def test_a_scheduled_fifo_message_has_a_group_and_a_deduplication_id(self) -> None:
        for given, expected in [({}, "highwater.ungrouped"), ({"group": "reports"}, "reports")]:
            url = create_fifo()
            native(f"{name_of(url)}/schedules/tick", {"cron": "* * * * * *", "body": "x", **given}, "PUT")
            message = receive(url, WaitTimeSeconds=20, AttributeNames=["All"])[0]
            self.assertEqual(message["Attributes"]["MessageGroupId"], expected)
            self.assertEqual(message["Attributes"]["MessageDeduplicationId"], message["MessageId"])
            sqs.delete_queue(QueueUrl=url)

    def test_a_message_takes_the_trace_header_of_its_request(self) -> None:
        url = create()
        traced = boto3.client("sqs", endpoint_url=ENDPOINT)
        traced.meta.events.register("before-sign", lambda request, **_: request.headers.add_header(*TRACE_ID))
        own = {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=own"}}
        self.assertNotIn("MD5OfMessageSystemAttributes", traced.send_message(QueueUrl=url, MessageBody="a"))
        entries = [{"Id": "b", "MessageBody": "b"}, {"Id": "c", "MessageBody": "c", "MessageSystemAttributes": own}]
        traced.send_message_batch(QueueUrl=url, Entries=entries)
        headers = [message["Attributes"]["AWSTraceHeader"] for message in receive(url, AttributeNames=["All"])]
        self.assertEqual(headers, ["Root=request", "Root=request", "Root=own"])

    def test_attribute_names_may_have_letters_outside_ascii(self) -> None:
        url = create()
        value = {"DataType": "String", "StringValue": "x"}
        sqs.send_message(QueueUrl=url, MessageBody="x", MessageAttributes={"größe.名前": value})
        self.assertEqual(receive(url, MessageAttributeNames=["größe.*"])[0]["MessageAttributes"], {"größe.名前": value})
        send = {"QueueUrl": url, "MessageBody": "x", "MessageAttributes": {"€": value}}
        self.fails("InvalidParameterValue", sqs.send_message, **send)

    @needs_move_tasks
    def test_dead_letters_are_moved_back(self) -> None:
        dead = create()
        arn = attribute(dead, "QueueArn")
        url = create(RedrivePolicy=json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": "2"}))
        self.assertEqual(sqs.list_dead_letter_source_queues(QueueUrl=dead)["queueUrls"], [url])
        sqs.send_message(QueueUrl=url, MessageBody="x")
        for _ in range(2):
            [message] = receive(url, WaitTimeSeconds=5)
            sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
        [message] = receive(dead, WaitTimeSeconds=20, AttributeNames=["All"], VisibilityTimeout=0)
        self.assertEqual(message["Attributes"]["DeadLetterQueueSourceArn"], attribute(url, "QueueArn"))
        self.assertEqual(message["Attributes"]["ApproximateReceiveCount"], "3")
        self.fails("InvalidParameterValue", sqs.start_message_move_task, SourceArn=attribute(url, "QueueArn"))
        handle = sqs.start_message_move_task(SourceArn=arn)["TaskHandle"]
        self.assertEqual(bodies(receive(url, WaitTimeSeconds=20)), ["x"])
        [task] = sqs.list_message_move_tasks(SourceArn=arn)["Results"]
        self.assertEqual((task["Status"], task["ApproximateNumberOfMessagesMoved"]), ("COMPLETED", 1))
        self.fails("ResourceNotFoundException", sqs.cancel_message_move_task, TaskHandle=handle)
        sqs.delete_queue(QueueUrl=dead)
        self.assertIsNone(attribute(url, "RedrivePolicy"))

    @needs_move_tasks
    def test_a_running_move_task_is_cancelled(self) -> None:
        dead = create()
        arn = attribute(dead, "QueueArn")
        url = create(RedrivePolicy=json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1}))
        native(f"{name_of(url)}/messages/batch", {"messages": [{"body": "x"}] * 100})
        leased = native(f"{name_of(url)}/receive", {"max": 100})["messages"]
        native(f"{name_of(url)}/settle", {"operations": [{"lease": m["lease"], "op": "nack"} for m in leased]})
        handle = sqs.start_message_move_task(SourceArn=arn, MaxNumberOfMessagesPerSecond=1)["TaskHandle"]
        self.fails("InvalidParameterValue", sqs.start_message_move_task, SourceArn=arn)
        self.assertLess(sqs.cancel_message_move_task(TaskHandle=handle)["ApproximateNumberOfMessagesMoved"], 100)
        self.assertEqual(sqs.list_message_move_tasks(SourceArn=arn)["Results"][0]["Status"], "CANCELLED")

    def test_a_receive_waits_as_long_as_its_queue_says(self) -> None:
        url = create(ReceiveMessageWaitTimeSeconds="20")
        self.assertEqual(receive(url, WaitTimeSeconds=0), [])
        sqs.send_message(QueueUrl=url, MessageBody="late", DelaySeconds=1)
        self.assertEqual(bodies(receive(url)), ["late"])

    def test_an_unsigned_query_request_gets_an_xml_error(self) -> None:
        headers = {"X-Amz-Date": "20260101T000000Z"}
        with self.assertRaises(urllib.error.HTTPError) as caught:
            urllib.request.urlopen(urllib.request.Request(sqs.meta.endpoint_url, b"Action=ListQueues", headers))
        self.assertIn("<Code>MissingAuthenticationToken</Code>", caught.exception.read().decode())

    def test_accepted_attributes_come_back(self) -> None:
        accepted = {"RedriveAllowPolicy": '{"redrivePermission":"allowAll"}', "KmsDataKeyReusePeriodSeconds": "600"}
        url = create(**accepted)
        self.assertEqual({name: attribute(url, name) for name in accepted}, accepted)
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedriveAllowPolicy": ""})
        self.assertIsNone(attribute(url, "RedriveAllowPolicy"))


if __name__ == "__main__":
    unittest.main()

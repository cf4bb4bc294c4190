"""Moves queues and their messages between the SQS endpoints of two AWS profiles."""

import argparse
import json
import sys
from typing import Any

import boto3
from botocore.exceptions import BotoCoreError, ClientError

SETTINGS = {
    "DelaySeconds",
    "MaximumMessageSize",
    "MessageRetentionPeriod",
    "ReceiveMessageWaitTimeSeconds",
    "VisibilityTimeout",
}
FIFO_SETTINGS = {"FifoQueue", "ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit"}
COUNTS = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible", "ApproximateNumberOfMessagesDelayed"]
VISIBILITY_SECONDS = 30


def url_of(sqs: Any, name: str) -> str:
    try:
        return str(sqs.get_queue_url(QueueName=name)["QueueUrl"])
    except sqs.exceptions.QueueDoesNotExist:
        raise LookupError(f"{sqs.meta.endpoint_url} has no queue {name}") from None


def attributes_of(sqs: Any, name: str) -> dict[str, str]:
    return dict(sqs.get_queue_attributes(QueueUrl=url_of(sqs, name), AttributeNames=["All"])["Attributes"])


def exists(sqs: Any, name: str) -> bool:
    try:
        url_of(sqs, name)
    except LookupError:
        return False
    return True


def create(source: Any, target: Any, name: str) -> None:
    attributes = attributes_of(source, name)
    if exists(target, name):
        return
    copied = SETTINGS | FIFO_SETTINGS if name.endswith(".fifo") else SETTINGS
    settings = {key: value for key, value in attributes.items() if key in copied}
    if "RedrivePolicy" in attributes:
        policy = json.loads(attributes["RedrivePolicy"])
        dead_letters = policy["deadLetterTargetArn"].rpartition(":")[2]
        if not exists(target, dead_letters):
            raise LookupError(f"name the dead-letter queue {dead_letters} before {name}")
        policy["deadLetterTargetArn"] = attributes_of(target, dead_letters)["QueueArn"]
        settings["RedrivePolicy"] = json.dumps(policy)
    tags = source.list_queue_tags(QueueUrl=url_of(source, name)).get("Tags", {})
    target.create_queue(QueueName=name, Attributes=settings, tags=tags)


def copy_of(message: dict[str, Any], fifo: bool) -> dict[str, Any]:
    copy = {"MessageBody": message["Body"], "MessageAttributes": message.get("MessageAttributes", {})}
    if group := message["Attributes"].get("MessageGroupId"):
        copy["MessageGroupId"] = group
    if trace := message["Attributes"].get("AWSTraceHeader"):
        copy["MessageSystemAttributes"] = {"AWSTraceHeader": {"DataType": "String", "StringValue": trace}}
    if fifo:
        # With its original dedup ID, a message that moves back within five minutes would be dropped.
        copy["MessageDeduplicationId"] = f"moved-{message['MessageId']}"
    else:
        copy["DelaySeconds"] = 0
    return copy


def move_visible(source: Any, target: Any, name: str) -> None:
    source_url = url_of(source, name)
    target_url = url_of(target, name)
    fifo = name.endswith(".fifo")
    moved = 0
    while True:
        received = source.receive_message(
            QueueUrl=source_url,
            # After an interruption, several messages of a group could become visible at different times.
            MaxNumberOfMessages=1 if fifo else 10,
            WaitTimeSeconds=1,
            VisibilityTimeout=VISIBILITY_SECONDS,
            AttributeNames=["All"],
            MessageAttributeNames=["All"],
        )
        if not received.get("Messages"):
            return
        for message in received["Messages"]:
            target.send_message(QueueUrl=target_url, **copy_of(message, fifo))
            source.delete_message(QueueUrl=source_url, ReceiptHandle=message["ReceiptHandle"])
            moved += 1
        print(f"{name}: moved {moved}", flush=True)


def remaining(sqs: Any, name: str) -> int:
    attributes = attributes_of(sqs, name)
    return sum(int(attributes[count]) for count in COUNTS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", help="the profile to move from")
    parser.add_argument("target", help="the profile to move to")
    parser.add_argument("queues", nargs="+", help="queue names, dead-letter queues first")
    parser.add_argument("--create-only", action="store_true", help="move no messages")
    arguments = parser.parse_args()
    source = boto3.Session(profile_name=arguments.source).client("sqs")
    target = boto3.Session(profile_name=arguments.target).client("sqs")
    if source.meta.endpoint_url == target.meta.endpoint_url:
        parser.error("both profiles have the same endpoint; unset AWS_ENDPOINT_URL and AWS_ENDPOINT_URL_SQS")
    for name in arguments.queues:
        create(source, target, name)
    if arguments.create_only:
        return
    while True:
        # Dead-letter queues come last, because a receive can add to them.
        for name in reversed(arguments.queues):
            move_visible(source, target, name)
        left = sum(remaining(source, name) for name in reversed(arguments.queues))
        print(f"{left} messages left", flush=True)
        if left == 0:
            return


if __name__ == "__main__":
    try:
        main()
    except (BotoCoreError, ClientError, LookupError) as error:
        sys.exit(f"move_sqs.py: {error}")

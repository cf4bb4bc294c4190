import json
import re
import shutil
import subprocess
from pathlib import Path

import boto3
import pytest
from conftest import ROOT, blocks, shell
from moto.server import ThreadedMotoServer

PAGE = "queues/sqs.md"
ATTRIBUTES = {"n": {"DataType": "Number", "StringValue": "7"}, "b": {"DataType": "Binary", "BinaryValue": b"\0\xff"}}


@pytest.fixture
def endpoints(server):
    """moto in place of AWS, and Highwater with keys, through the page's profile."""
    moto = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    moto.start()
    moto_url = f"http://127.0.0.1:{moto.get_host_and_port()[1]}"
    credential = shell(
        "export HIGHWATER_TOKEN=$(highwater key create --scopes admin)\n"
        "highwater key sqs $(highwater key create --scopes send,receive,manage | cut -c 4-15)"
    )
    key_id, secret = re.findall(r"=(\S+)", credential)
    [profile] = blocks(PAGE, "ini")
    profile = profile.replace("KEY_ID", key_id).replace("SECRET", secret).replace("http://127.0.0.1:4437", server.url)
    Path("config").write_text(profile + profile.replace("highwater]", "aws]").replace(server.url, moto_url))
    shutil.copy(ROOT / "packaging/move_sqs.py", ".")
    resources = [boto3.Session(profile_name=name).resource("sqs") for name in ("aws", "highwater")]
    assert [resource.meta.client.meta.endpoint_url for resource in resources] == [moto_url, server.url]
    yield resources
    moto.stop()


def consume(sqs, name, limit=1000):
    queue, messages = sqs.get_queue_by_name(QueueName=name), []
    while len(messages) < limit and (received := queue.receive_messages(MessageAttributeNames=["All"])):
        messages.append((received[0].body, received[0].message_attributes))
        received[0].delete()
    return messages


def assert_fails(command, text):
    result = subprocess.run(command.split(), capture_output=True, text=True, timeout=60)
    assert result.returncode != 0 and text in result.stderr and "Traceback" not in result.stderr, result.stderr


def test_move_and_go_back(endpoints):
    aws, highwater = endpoints
    move, go_back = blocks(PAGE, "bash")
    failed = aws.create_queue(QueueName="failed")
    policy = json.dumps({"deadLetterTargetArn": failed.attributes["QueueArn"], "maxReceiveCount": 5})
    settings = {"RedrivePolicy": policy, "VisibilityTimeout": "77"}
    jobs = aws.create_queue(QueueName="jobs", Attributes=settings, tags={"team": "shop"})
    orders = aws.create_queue(QueueName="orders.fifo", Attributes={"FifoQueue": "true"})
    failed.send_message(MessageBody="dead")
    bodies = [f"é {number:02}" for number in range(25)]
    bodies[13] += "x" * 2000
    for number, body in enumerate(bodies):
        jobs.send_message(MessageBody=body, MessageAttributes=ATTRIBUTES)
        orders.send_message(MessageBody=body, MessageGroupId="one", MessageDeduplicationId=str(number))

    assert_fails("python3 move_sqs.py aws aws jobs", "the same endpoint")
    assert_fails("python3 move_sqs.py aws highwater typo", "has no queue typo")
    assert_fails("python3 move_sqs.py aws highwater jobs", "failed before jobs")
    shell(f"{move.strip()} --create-only")
    new_jobs, new_orders = (highwater.get_queue_by_name(QueueName=name) for name in ("jobs", "orders.fifo"))
    assert new_jobs.attributes["VisibilityTimeout"] == "77"
    assert int(json.loads(new_jobs.attributes["RedrivePolicy"])["maxReceiveCount"]) == 5
    assert highwater.meta.client.list_queue_tags(QueueUrl=new_jobs.url)["Tags"] == {"team": "shop"}
    assert consume(highwater, "jobs") == []

    # The target rejects one message, which interrupts the move and leaves it in flight.
    new_orders.set_attributes(Attributes={"MaximumMessageSize": "1024"})
    assert_fails(move, "SendMessage")
    new_orders.set_attributes(Attributes={"MaximumMessageSize": "4096"})
    jobs.send_message(MessageBody="delayed", DelaySeconds=10, MessageAttributes=ATTRIBUTES)
    assert shell(move).endswith("\n0 messages left\n")
    assert [consume(aws, name) for name in ("failed", "jobs", "orders.fifo")] == [[], [], []]

    done_jobs, done_orders = consume(highwater, "jobs", 5), consume(highwater, "orders.fifo", 5)
    assert len(done_jobs) == len(done_orders) == 5
    new_orders.send_message(MessageBody="new", MessageGroupId="one", MessageDeduplicationId="new")
    jobs.delete()
    shell(go_back)
    assert [consume(highwater, name) for name in ("failed", "jobs", "orders.fifo")] == [[], [], []]
    assert sorted(done_jobs + consume(aws, "jobs")) == [(body, ATTRIBUTES) for body in ["delayed", *bodies]]
    assert [body for body, _ in done_orders + consume(aws, "orders.fifo")] == [*bodies, "new"]
    assert consume(aws, "failed") == [("dead", None)]

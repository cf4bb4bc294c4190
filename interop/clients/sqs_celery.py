"""A Celery application whose task appends a line to a file. As a script, it publishes COUNT tasks to QUEUE."""

import os
import sys
from urllib.parse import urlsplit

import kombu.asynchronous.aws.connection
from celery import Celery

GROUPS = 10

endpoint = urlsplit(os.environ["AWS_ENDPOINT_URL"])
app = Celery("sqs_celery", broker=f"sqs://{endpoint.netloc}")
if endpoint.scheme == "https":
    app.conf.broker_transport_options = {"is_secure": True}
    # The poller ignores AWS_CA_BUNDLE.
    kombu.asynchronous.aws.connection.get_cert_path = lambda verify: os.environ["AWS_CA_BUNDLE"]


def append(variable: str, number: int) -> None:
    with open(os.environ[variable], "a") as file:
        file.write(f"{number}\n")


def record(number: int) -> None:
    append("EXECUTED", number)


task = app.task(record, name="record", acks_late=True)

if __name__ == "__main__":
    queue, count = sys.argv[1:]
    for number in range(int(count)):
        fifo = {"MessageGroupId": str(number % GROUPS), "MessageDeduplicationId": str(number)}
        task.apply_async([number], queue=queue, **(fifo if queue.endswith(".fifo") else {}))
        append("ACCEPTED", number)

"""A worker process for test_inbox.py: inbox_worker.py KIND STREAM_URL PATH QUEUE QUEUE_URL.

Its handler writes, prints its lease and waits for a line of input.
"""

import asyncio
import sys

import highwater_db

kind, stream_url, path, name, queue_url = sys.argv[1:]


def handle(message: highwater_db.Message, db: highwater_db.Connection) -> None:
    db.execute("INSERT INTO applied VALUES (?)", [message.body])
    db.enqueue(f"{name}-next", message.body)
    print(message.lease, flush=True)
    sys.stdin.readline()


inbox = highwater_db.open(stream_url, path=path)
if kind == "async":
    asyncio.run(highwater_db.AsyncQueue(name, queue_url).work(handle, inbox=inbox, until_empty=True))
else:
    highwater_db.Queue(name, queue_url).work(handle, inbox=inbox, until_empty=True)

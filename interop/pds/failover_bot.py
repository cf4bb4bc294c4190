"""A bot on PyPI's atproto. Posts until its standard input ends, and prints the URI of each post, or why it failed."""

import select
import sys
import time

import httpx
from atproto import Client
from atproto.exceptions import AtProtocolError

service, handle, password = sys.argv[1:]
client = Client(service)
client.login(handle, password)
client.update_base_url(service)
while not select.select([sys.stdin], [], [], 0)[0]:
    try:
        print(client.send_post("Still here").uri, flush=True)
    except (AtProtocolError, httpx.HTTPError) as error:
        print(type(error).__name__, flush=True)
    time.sleep(0.2)

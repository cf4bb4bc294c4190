"""A bot on PyPI's atproto. Posts once for each line of its standard input, and prints the URI or the failure."""

import sys

import httpx
from atproto import Client
from atproto.exceptions import AtProtocolError

service, handle, password = sys.argv[1:]
client = Client(service)
client.login(handle, password)
client.update_base_url(service)
print("ready", flush=True)
for _ in sys.stdin:
    try:
        print(client.send_post("Still here").uri, flush=True)
    except (AtProtocolError, httpx.HTTPError) as error:
        print(type(error).__name__, flush=True)

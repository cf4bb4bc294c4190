"""A bot on PyPI's atproto with default settings. Prints the reasons of its notifications."""

import json
import sys

from atproto import Client

service, handle, password, friend, image = sys.argv[1:]
client = Client(service)
client.login(handle, password)
text = f"Hello @{friend}"
post = client.send_image(text, bytes.fromhex(image), "A dot", facets=client.detect_facets(text))
client.like(post.uri, post.cid)
client.delete_post(client.send_post("A mistake").uri)
client.follow(client.resolve_handle(friend).did)
notifications = client.app.bsky.notification.list_notifications().notifications
print(json.dumps([notification.reason for notification in notifications]))

"""The Django application of the off-site test. It places orders until it is killed, or runs a management command."""

import os
import sys
import time
from importlib import import_module

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction


def main(database: str, *command: str) -> None:
    options = {"url": f"{os.environ['HIGHWATER_URL']}/v1/stream/shop/main"}
    settings.configure(
        INSTALLED_APPS=["highwater_db.django", "orders"],
        DATABASES={"default": {"ENGINE": "highwater_db.django", "NAME": database, "OPTIONS": options}},
        TASKS={"default": {"BACKEND": "highwater_db.django.tasks.OutboxBackend", "QUEUES": ["receipts"]}},
    )
    django.setup()
    if command:
        call_command(*command)
        return
    place_order = import_module("orders.tasks").place_order
    while True:
        with transaction.atomic():
            place_order(time.time_ns() // 1000)
        time.sleep(0.05)


if __name__ == "__main__":
    main(*sys.argv[1:])

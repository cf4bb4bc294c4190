"""The application of the rolling deploy. Each line on standard input is a request to create a user.

It responds only after the commit is acknowledged, as a handler of an important request would.
"""

import sys

import django
from django.contrib.auth import get_user_model
from django.db import connection


def main() -> None:
    django.setup()
    users = get_user_model().objects
    # A health check reads the database. That does not take it from the running instance.
    print(f"ready {users.count()}", flush=True)
    for line in sys.stdin:
        users.create(username=line.strip())
        connection.synced(20)
        print("created", flush=True)


if __name__ == "__main__":
    main()

import os
import socket
import sqlite3
import subprocess
import sys
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from fixture import TOKEN, Case, highwater

SITE = """
import os
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path

def visit(request):
    connection.cursor().execute("INSERT INTO visit VALUES (%s)", [os.getpid()])
    return HttpResponse(os.getpid())

urlpatterns = [path("", visit)]
application = get_wsgi_application()
# With --preload this attaches the master before it forks.
connection.cursor().execute("CREATE TABLE IF NOT EXISTS visit (pid)")
connection.close()
"""


class Gunicorn(Case):
    def serve_and_migrate(self, *options):
        database = {"ENGINE": "highwater_db.django", "NAME": "site.db"}
        database["OPTIONS"] = {"url": self.url, "token": TOKEN, "transaction_mode": "IMMEDIATE"}
        settings = {
            "DATABASES": {"default": database},
            "MIDDLEWARE": ["highwater_db.django.SyncedMiddleware"],
            "INSTALLED_APPS": ["django.contrib.auth", "django.contrib.contenttypes"],
            "ROOT_URLCONF": "web",
            "ALLOWED_HOSTS": ["*"],
            "SECRET_KEY": "test",
        }
        (self.folder / "settings.py").write_text(f"globals().update({settings})")
        (self.folder / "web.py").write_text(SITE)
        place = {"cwd": self.folder, "env": {**os.environ, "DJANGO_SETTINGS_MODULE": "settings"}}
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        command = [sys.executable, "-m", "gunicorn", "-w", "4", "-b", f"fd://{listener.fileno()}", *options, "web"]
        server = self.enterContext(subprocess.Popen(command, pass_fds=[listener.fileno()], **place))
        self.addCleanup(server.terminate)
        served, migrated = [], threading.Event()

        def visit():
            with urllib.request.urlopen(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=60) as response:
                served.append(int(response.read()))

        def keep_visiting():
            while not migrated.is_set() or len(served) < 200 or (len(set(served)) < 4 and len(served) < 20_000):
                visit()

        visit()
        with ThreadPoolExecutor(6) as pool:
            visitors = [pool.submit(keep_visiting) for _ in range(6)]
            migration = subprocess.run([sys.executable, "-m", "django", "migrate", "-v0"], **place)
            migrated.set()
        self.assertEqual([visitor.exception() for visitor in visitors], [None] * 6)
        self.assertEqual((migration.returncode, len(set(served))), (0, 4))
        highwater("db", "restore", "--detached", self.url, self.folder / "copy.db")
        with closing(sqlite3.connect(self.folder / "copy.db")) as copy:
            self.assertEqual([pid for (pid,) in copy.execute("SELECT pid FROM visit ORDER BY 1")], sorted(served))
            self.assertEqual(copy.execute("SELECT count(*) > 0 FROM auth_permission").fetchone(), (1,))

    def test_four_workers_and_a_migration_fail_no_request(self):
        self.serve_and_migrate()

    def test_the_same_with_preload(self):
        self.serve_and_migrate("--preload")

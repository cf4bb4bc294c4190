import os
import subprocess
import sys

from fixture import TOKEN, Case


class Django(Case):
    def manage(self, *arguments):
        command = [sys.executable, "-m", "django", *arguments[:1], "--settings=settings", *arguments[1:]]
        paths = os.pathsep.join([os.path.dirname(__file__), os.environ["PYTHONPATH"]])
        environment = {**os.environ, "PYTHONPATH": paths}
        ran = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, timeout=120)
        self.assertEqual(ran.returncode, 0, ran.stderr)

    def test_commands_and_views_replicate_and_test_databases_do_not(self):
        options = {"url": self.url, "token": TOKEN, "transaction_mode": "IMMEDIATE", "max_pending_bytes": 200_000}
        database = {"ENGINE": "highwater_db.django", "NAME": "site.db", "OPTIONS": options, "TEST": {"NAME": "test.db"}}
        settings = {
            "DATABASES": {"default": database},
            "MIDDLEWARE": ["highwater_db.django.SyncedMiddleware"],
            "INSTALLED_APPS": ["django.contrib.sessions"],
            "ROOT_URLCONF": "site_under_test",
            "ALLOWED_HOSTS": ["*"],
            "SECRET_KEY": "test",
        }
        (self.folder / "settings.py").write_text(f"globals().update({settings})")
        self.manage("dbshell", "--", "CREATE TABLE t AS SELECT 'shell' AS x")
        self.assertEqual(self.open("1.db").execute("SELECT x FROM t").fetchall(), [("shell",)])
        self.manage("migrate")
        self.assertEqual(self.open("2.db").execute("SELECT app FROM django_migrations").fetchall(), [("sessions",)])
        self.manage("test", "site_under_test")
        self.manage("shell", "-c", "import site_under_test; site_under_test.check_middleware()")
        self.assertEqual(self.open().execute("SELECT x FROM t").fetchall(), [("shell",)] + [("view",)] * 5)

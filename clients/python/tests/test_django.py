import os
import subprocess
import sys

from fixture import TOKEN, Case, eventually
from highwater_db import Queue


class Django(Case):
    def manage(self, *arguments, status=0):
        command = [sys.executable, "-m", "django", *arguments[:1], "--settings=settings", *arguments[1:]]
        paths = os.pathsep.join([os.path.dirname(__file__), os.environ["PYTHONPATH"]])
        environment = {**os.environ, "PYTHONPATH": paths}
        ran = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, timeout=120)
        self.assertEqual(ran.returncode, status, ran.stderr)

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

    def test_errors_are_those_of_django_and_keep_their_code(self) -> None:
        database = {"ENGINE": "highwater_db.django", "NAME": "site.db", "OPTIONS": {"url": self.url}}
        (self.folder / "settings.py").write_text(f"DATABASES = {dict(default=database)}")
        self.manage("shell", "-c", "import site_under_test; site_under_test.check_errors()")

    def test_a_cookie_carries_the_position(self):
        database = {"ENGINE": "highwater_db.django", "NAME": "site.db"}
        database["OPTIONS"] = {"url": self.url, "token": TOKEN, "role": "single"}
        settings = {
            "DATABASES": {"default": database},
            "MIDDLEWARE": ["highwater_db.django.ReadYourWritesMiddleware"],
            "ROOT_URLCONF": "site_under_test",
            "ALLOWED_HOSTS": ["*"],
            "SECRET_KEY": "test",
        }
        (self.folder / "settings.py").write_text(f"globals().update({settings})")
        self.manage("shell", "-c", "import site_under_test; site_under_test.check_cookie()")

    def test_runner_sends_jobs_to_its_own_server(self):
        options = {"url": self.url, "token_file": "missing"}
        database = {"ENGINE": "highwater_db.django", "NAME": "site.db", "OPTIONS": options}
        settings = {
            "DATABASES": {"default": database, "mirror": {**database, "TEST": {"MIRROR": "default"}}},
            "TASKS": {"default": {"BACKEND": "highwater_db.django.tasks.OutboxBackend"}},
            "INSTALLED_APPS": ["django.contrib.auth", "django.contrib.contenttypes", "highwater_db.django"],
            "TEST_RUNNER": "highwater_db.django.testing.Runner",
            "USE_TZ": True,
        }
        (self.folder / "settings.py").write_text(f"globals().update({settings})")
        self.manage("test", "runner_under_test", "--parallel=2")
        self.assertEqual(list(self.folder.glob("*.db*")), [])

    def test_tasks_follow_their_transaction_and_run_once(self) -> None:
        (self.folder / "key").write_text(TOKEN)
        database = {"ENGINE": "highwater_db.django", "NAME": "site.db"}
        database["OPTIONS"] = {"url": self.url, "token_file": "key"}
        backend = {"BACKEND": "highwater_db.django.tasks.OutboxBackend", "QUEUES": [self.name, f"{self.name}-new"]}
        settings = {
            "DATABASES": {"default": database},
            "TASKS": {"default": backend},
            "INSTALLED_APPS": ["django.contrib.sessions", "highwater_db.django"],
            "USE_TZ": True,
        }
        (self.folder / "settings.py").write_text(f"globals().update({settings})")
        queue = self.enterContext(Queue(self.name, token=TOKEN))
        queue.create(retry_delay=(0, 0))

        def done(copy: str) -> list[str]:
            return [text for (text,) in self.open(copy).execute("SELECT text FROM done WHERE text != 'held'")]

        self.manage("test", "tasks_under_test")
        migrate = "from django.core.management import call_command; call_command('migrate')"
        self.manage("shell", "-c", f"{migrate}; import tasks_under_test; tasks_under_test.enqueue_all()")
        self.assertEqual((queue.stats()["sent"], queue.stats()["delayed"]), (6, 1))
        held = f"tasks_under_test.plain.using(queue_name='{self.name}-new').enqueue('held')"
        self.manage("shell", "-c", f"import tasks_under_test; {held}")
        self.manage("highwater_worker", "--until-empty")
        self.assertEqual(Queue(f"{self.name}-new", token=TOKEN).stats()["acked"], 1)
        self.manage("shell", "-c", "import tasks_under_test; tasks_under_test.crash_after_commit.enqueue()")
        queue.update(lease_seconds=1)
        self.manage("highwater_worker", "--until-empty", self.name, status=3)
        queue.update(lease_seconds=30)
        eventually(lambda: queue.stats()["leased"] == 0)
        self.manage("highwater_worker", "--until-empty", "--concurrency=2", "--timeout-seconds=60")
        ordered = ["urgent", "normal", "async atomic=True", "outside atomic=False", "attempt 3"]
        self.assertEqual(done("1.db")[:5], ordered)
        self.assertCountEqual(done("1.db")[5:], ["after attempt 3", "crash"])
        self.assertEqual((queue.stats()["sent"], queue.stats()["acked"]), (8, 7))
        self.manage("shell", "-c", "import tasks_under_test; tasks_under_test.callback_fails.enqueue()")
        self.manage("highwater_worker", "--until-empty")
        self.assertIn("on_commit callback raised ZeroDivisionError", queue.browse("dead")[0].reason)

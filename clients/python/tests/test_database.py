import asyncio
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing

import highwater_db
import sqlalchemy
from fixture import TOKEN, Case, highwater, outage


class Database(Case):
    def owner(self, name="app.db", **options):
        db = self.open(name, isolation_level=None, **options)
        db.execute("CREATE TABLE t (x)")
        db.synced(30)
        return db

    def test_the_command_finds_the_installed_extension(self):
        self.assertTrue(highwater_db.loadable_path().startswith(sys.prefix))
        self.assertTrue(os.path.samefile(highwater("extension", "path").strip(), highwater_db.loadable_path()))

    def test_a_killed_writer_loses_its_files_and_no_synced_commit(self):
        writer = """if True:
            import highwater_db, os, sys
            with highwater_db.gate(highwater_db.open(sys.argv[1], "lost/app.db", token=sys.argv[2])) as db:
                db.execute("CREATE TABLE t (x)")
                db.execute("INSERT INTO t VALUES ('kept')")
            os.kill(os.getpid(), 9)"""
        self.assertEqual(subprocess.call([sys.executable, "-c", writer, self.url, TOKEN], cwd=self.folder), -9)
        shutil.rmtree(self.folder / "lost")
        self.assertEqual(self.open("lost/app.db").execute("SELECT x FROM t").fetchall(), [("kept",)])

    def test_output_to_closed_standard_descriptors_reaches_no_database_file(self):
        self.owner().close()
        daemon = """if True:
            import contextlib, highwater_db, os, sqlite3, sys
            loader = sqlite3.connect(":memory:")
            loader.enable_load_extension(True)
            loader.load_extension(highwater_db.loadable_path())
            os.closerange(0, 3)
            db = sqlite3.connect("file:copy/app.db?vfs=highwater", uri=True, isolation_level=None)
            db.execute("INSERT INTO t VALUES (1)")
            for descriptor in range(3):
                with contextlib.suppress(OSError):
                    os.write(descriptor, b"a log line")
            os._exit(0)"""
        (self.folder / "copy").mkdir()
        highwater("db", "restore", self.url, self.folder / "copy/app.db")
        subprocess.check_call([sys.executable, "-c", daemon], cwd=self.folder)
        files = [path for path in (self.folder / "copy").rglob("*") if path.is_file()]
        self.assertEqual([path.name for path in files if b"a log line" in path.read_bytes()], [])
        self.assertEqual(self.open("copy/app.db").execute("SELECT x FROM t").fetchall(), [(1,)])

    def test_processes_that_start_together_bind_or_restore_once(self):
        script = """if True:
            import highwater_db, sys
            with highwater_db.gate(highwater_db.open(*sys.argv[1:3], token=sys.argv[3], timeout=30), 30) as db:
                db.executescript("BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (1)")
            db.close()"""
        for name in ("bound.db", "restored.db"):
            command = [sys.executable, "-c", script, self.url, self.folder / name, TOKEN]
            self.assertEqual([worker.wait() for worker in [subprocess.Popen(command) for _ in range(4)]], [0] * 4)
        self.assertEqual(self.open().execute("SELECT count(*) FROM t").fetchone(), (8,))

    def test_an_existing_file_is_bound_but_never_overwritten(self):
        for name in ("first", "second"):
            with closing(sqlite3.connect(self.folder / name)) as plain:
                plain.execute(f"CREATE TABLE {name} (x)")
        before = (self.folder / "second").read_bytes()
        self.open("first").synced(30)
        with self.fails("not_empty"):
            self.open("second")
        with self.fails("unauthorized"):
            self.open(token="wrong")
        self.assertEqual((self.folder / "second").read_bytes(), before)
        self.assertEqual(self.open().execute("SELECT name FROM sqlite_schema").fetchall(), [("first",)])

    def test_an_outage_allows_reopening_and_fills_the_backlog(self):
        db = self.owner()
        db.close()
        self.assertRaises(sqlite3.ProgrammingError, db.synced)
        with outage():
            db = self.open(max_pending_bytes=50_000, isolation_level=None)
            db.execute("INSERT INTO t VALUES (randomblob(100000))")
            for target in (db, db.cursor()):
                with self.fails("backlog_full"):
                    target.execute("INSERT INTO t VALUES (1)")
            with self.fails("synced_timeout"):
                db.synced(0.15)
            self.assertEqual(db.status()["commits"]["pending"], 1)
            self.assertEqual(db.execute("SELECT count(*) FROM t").fetchone(), (1,))
        db.synced(30)
        self.assertEqual(db.status()["commits"]["pending_bytes"], 0)

    def test_an_idle_owner_waits_for_the_server_without_blocking_the_loop(self):
        async def scenario(db):
            with outage():
                cancelled, *waits = [asyncio.create_task(db.asynced()) for _ in range(50)]
                with self.assertRaises(TimeoutError):
                    await db.asynced(0.3)
                self.assertFalse(any(wait.done() for wait in waits))
                cancelled.cancel()
            await asyncio.wait_for(asyncio.gather(*waits), 30)
            self.assertTrue(cancelled.cancelled())
            async with highwater_db.agate(db):
                db.executescript("BEGIN; INSERT INTO t VALUES (1)")

        asyncio.run(scenario(self.owner()))
        self.assertEqual(self.open("copy.db").execute("SELECT x FROM t").fetchall(), [(1,)])

    def test_a_fenced_owner_gets_the_code_everywhere(self):
        db = self.owner()
        with highwater_db.gate(self.open("successor.db")) as successor:
            successor.execute("INSERT INTO t VALUES (1)")
        for use in (db.synced, lambda: asyncio.run(db.asynced()), lambda: db.execute("SELECT * FROM t")):
            with self.fails("fenced"):
                use()

    def test_open_catches_up_and_only_a_write_takes_over(self):
        step = "import highwater_db, sys; db = highwater_db.open(*sys.argv[1:3], token=sys.argv[3]); "
        step += "db.executescript(sys.argv[4]); db.synced(30)"
        for name, sql in [("a.db", "CREATE TABLE t (x)"), ("b.db", "INSERT INTO t VALUES (1)")]:
            subprocess.check_call([sys.executable, "-c", step, self.url, self.folder / name, TOKEN, sql])
        owner = self.open("b.db", isolation_level=None)
        returned = self.open("a.db", isolation_level=None)
        self.assertEqual(returned.execute("SELECT x FROM t").fetchall(), [(1,)])
        returned.synced(30)
        for db, value in [(owner, 2), (returned, 3)]:
            db.execute("INSERT INTO t VALUES (?)", [value])
            db.synced(30)
        self.assertEqual(self.open().execute("SELECT x FROM t").fetchall(), [(1,), (2,), (3,)])

    def test_trouble_is_logged_once_each(self):
        script = """if True:
            import highwater_db, sys
            db = highwater_db.open(*sys.argv[1:3], token=sys.argv[3], isolation_level=None)
            db.synced(30)
            print(flush=True)
            for line in sys.stdin:
                db.execute(line)"""
        command = [sys.executable, "-c", script, self.url, self.folder / "app.db", TOKEN]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as application:
            application.stdout.readline()
            with outage():
                print("CREATE TABLE a (x)", file=application.stdin, flush=True)
                self.assertIn("replication is blocked", application.stderr.readline())
            self.assertIn("replication has resumed", application.stderr.readline())
            with outage():
                log = application.communicate("CREATE TABLE b (x)")[1]
            self.assertRegex(log, r"^highwater: .*app.db: exiting with 1 unsent commit.*\n$")

    def test_ctrl_c_ends_a_wait_and_a_restore(self):
        db = self.owner()
        signal.signal(signal.SIGINT, signal.default_int_handler)
        with outage():
            for wait in (db.synced, lambda: self.open("copy.db")):
                with self.assertRaises(KeyboardInterrupt):
                    threading.Timer(0.1, os.kill, [os.getpid(), signal.SIGINT]).start()
                    wait()
        self.assertEqual(self.open("copy.db").execute("SELECT x FROM t").fetchall(), [])

    def test_a_python_without_extensions_is_told_what_to_install(self):
        with self.assertRaisesRegex(highwater_db.Error, "apt-get install python3"):
            highwater_db.load(object())

    def test_the_sqlalchemy_recipe(self):
        def connect():
            return self.open(check_same_thread=False)

        db = connect()
        engine = sqlalchemy.create_engine("sqlite://", creator=connect, poolclass=sqlalchemy.QueuePool)
        with engine.begin() as connection:
            connection.execute(sqlalchemy.text("CREATE TABLE t AS SELECT 7"))
        db.synced()
        self.assertEqual(self.open("copy.db").execute("SELECT * FROM t").fetchall(), [(7,)])

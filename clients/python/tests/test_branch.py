import time
from datetime import datetime

import highwater_db
from fixture import TOKEN, Case, eventually


class Branches(Case):
    def test_a_branch_starts_at_the_last_commit_or_an_earlier_one(self) -> None:
        db = self.open("app.db", isolation_level=None)
        db.execute("CREATE TABLE t AS SELECT 1 AS x")
        db.synced(30)
        first = highwater_db.branch(self.url, self.url + "-first", token=TOKEN)
        time.sleep(0.005)
        db.execute("UPDATE t SET x = 2")
        db.synced(30)
        by_commit = highwater_db.branch(self.url, self.url + "-commit", commit=first.commit, token=TOKEN)
        by_time = highwater_db.branch(self.url, self.url + "-time", at=first.time, token=TOKEN)
        self.assertEqual([by_commit.commit, by_time.commit], [first.commit] * 2)

        preview = self.open("preview.db", by_time.url, isolation_level=None)
        preview.execute("UPDATE t SET x = x + 10")
        preview.synced(30)
        db.synced(30)
        self.assertEqual([each.execute("SELECT x FROM t").fetchone() for each in (db, preview)], [(2,), (11,)])

        with self.assertRaises(highwater_db.Error) as raised:
            highwater_db.branch(self.url, first.url, token=TOKEN)
        self.assertEqual(raised.exception.code, "exists")
        replaced = highwater_db.branch(self.url, first.url, replace=True, expires_seconds=3600, token=TOKEN)
        self.assertEqual((replaced.commit, first.expires_at), (first.commit + 1, None))
        self.assertAlmostEqual(replaced.expires_at.timestamp(), time.time() + 3600, delta=60)
        with self.assertRaisesRegex(ValueError, "time zone"):
            highwater_db.branch(self.url, "x", at=datetime(2026, 3, 1))

    def test_a_branch_sends_no_jobs_until_its_outbox_is_enabled(self) -> None:
        queue = self.enterContext(highwater_db.Queue(self.name, token=TOKEN))
        queue.create()
        db = self.open("app.db", isolation_level=None)
        db.enqueue(self.name, "production")
        eventually(queue.browse)
        url = highwater_db.branch(self.url, self.url + "-preview", token=TOKEN).url
        preview = self.open("preview.db", url, isolation_level=None)
        preview.enqueue(self.name, "preview")
        preview.synced(30)
        eventually(lambda: (preview.status()["outbox"] or {}).get("enabled") is False)
        self.assertEqual([message.body for message in queue.browse()], ["production"])
        with self.assertRaisesRegex(highwater_db.Error, "^branch: "):
            queue.work(lambda message, db: None, inbox=preview, until_empty=True)

        preview.enable_outbox()
        self.assertEqual(preview.execute("SELECT body FROM highwater_outbox").fetchall(), [("preview",)])
        eventually(lambda: len(queue.browse()) > 1)
        self.assertEqual([message.body for message in queue.browse()], ["production", "preview"])
        queue.work(lambda message, db: None, inbox=preview, until_empty=True)
        self.assertEqual(queue.browse(), [])

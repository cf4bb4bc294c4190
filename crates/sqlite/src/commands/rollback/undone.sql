-- The commits that rollbacks have undone, and how many of their jobs the inbox has skipped.
CREATE TABLE IF NOT EXISTS main.highwater_undone (
    source TEXT NOT NULL,
    first_commit INTEGER NOT NULL,
    last_commit INTEGER NOT NULL,
    skipped INTEGER NOT NULL,
    PRIMARY KEY (source, first_commit, last_commit)
) WITHOUT ROWID;

-- As the Python and Node.js packages create it.
CREATE TABLE IF NOT EXISTS main.highwater_inbox (
    queue TEXT NOT NULL,
    message TEXT NOT NULL,
    processed_at INTEGER NOT NULL,
    PRIMARY KEY (queue, message)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS main.highwater_inbox_age ON highwater_inbox (processed_at);

-- A job's marker is SOURCE/COMMIT/ROW. Workers of every release treat one that is not inserted as a duplicate.
CREATE TRIGGER IF NOT EXISTS main.highwater_inbox_undone BEFORE INSERT ON highwater_inbox BEGIN
    UPDATE highwater_undone SET skipped = skipped + 1
    WHERE source = substr(NEW.message, 1, 32)
        AND CAST(substr(NEW.message, 34) AS INTEGER) BETWEEN first_commit AND last_commit;
    SELECT RAISE(IGNORE) WHERE changes() > 0;
END;

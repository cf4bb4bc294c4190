-- Rows become queue messages. The relay reads the first four columns often, so they precede the body.
CREATE TABLE IF NOT EXISTS main.highwater_outbox (
    id INTEGER PRIMARY KEY,
    queue TEXT,
    stamp TEXT DEFAULT (highwater_stamp()),
    created_at INTEGER DEFAULT (unixepoch()),
    "key" TEXT,
    "group" TEXT,
    priority INTEGER,
    delay_seconds NUMERIC,
    not_before NUMERIC,
    ttl_seconds INTEGER,
    attributes TEXT,
    body TEXT
);

-- Not constraints: INSERT OR IGNORE would drop a bad row silently, and stock SQLite could not run integrity_check.
CREATE TRIGGER IF NOT EXISTS main.highwater_outbox_check AFTER INSERT ON highwater_outbox BEGIN
    SELECT highwater_check_message(
        NEW.id, (SELECT max(id) FROM highwater_outbox), NEW.stamp,
        NEW.queue, NEW."key", NEW."group", NEW.priority, NEW.delay_seconds,
        CASE WHEN NEW.not_before IS NOT NULL THEN coalesce(unixepoch(NEW.not_before, 'auto'), '') END,
        NEW.ttl_seconds, NEW.attributes, NEW.body
    );
END;

CREATE TRIGGER IF NOT EXISTS main.highwater_outbox_fixed BEFORE UPDATE ON highwater_outbox BEGIN
    SELECT RAISE(ABORT, 'invalid_message: an outbox row cannot be changed; delete it and insert another');
END;

-- The relay never writes, so the application's own inserts delete the sent rows.
CREATE TRIGGER IF NOT EXISTS main.highwater_outbox_prune AFTER INSERT ON highwater_outbox
WHEN highwater_prune_due(NEW.id) BEGIN
    DELETE FROM highwater_outbox WHERE id IN (
        SELECT id FROM highwater_outbox
        WHERE id BETWEEN (SELECT highwater_prune_from()) AND (SELECT highwater_prune_to())
            AND id < NEW.id AND highwater_sent(id, queue, stamp)
        LIMIT 512
    );
END;

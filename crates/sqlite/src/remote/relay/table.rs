//! Reads the outbox table on the relay's own SQLite connection. It never writes.

use crate::local::engine::Engine;
use crate::local::outbox::machine::{Batch, Table};
use crate::local::outbox::message::{MESSAGE_BYTES_MAX, Message};
use crate::local::outbox::schema::{Row, Stamp};
use crate::sys::ffi::api::{OwnConnection, SqlError, background_uri};
use crate::sys::ffi::{Api, code};
use highwater_api::messages::UNDONE_RANGES_MAX;
use std::ffi::CStr;
use std::ops::RangeInclusive;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The URI parameter that marks the relay's connection for our VFS.
pub(crate) const PARAMETER: &CStr = c"highwater_relay";

const HAS_TABLE: &CStr = c"SELECT 1 FROM main.sqlite_schema WHERE name = ?1";
const IS_ENABLED: &CStr = c"SELECT 1 FROM main.highwater_outbox_enabled WHERE stream = ?1";
const ROWS: &CStr = c"SELECT id, queue, stamp, created_at FROM highwater_outbox
    WHERE id BETWEEN ?1 AND ?2 AND (?4 IS NULL OR queue = ?4) ORDER BY id LIMIT ?3";
/// The columns that [`Message::parse`] takes, then `not_before` in RFC 3339.
const MESSAGES: &CStr = c"SELECT queue, \"key\", \"group\", priority, delay_seconds, unixepoch(not_before, 'auto'),
    ttl_seconds, attributes, body,
    CASE WHEN unixepoch(not_before, 'auto') > 0 THEN strftime('%Y-%m-%dT%H:%M:%fZ', not_before, 'auto') END
    FROM highwater_outbox WHERE id >= ?1 AND queue = ?2 ORDER BY id";

/// The latest commits that rollbacks have undone. Those of the sending source come first, since only its jobs are merged
/// by their unique keys.
const UNDONE: &CStr = c"SELECT source || ':' || first_commit || '-' || last_commit FROM main.highwater_undone
    WHERE length(source) = 32 AND source NOT GLOB '*[^0-9a-f]*' AND typeof(first_commit) = 'integer'
        AND typeof(last_commit) = 'integer' AND first_commit BETWEEN 0 AND last_commit
    ORDER BY source = ?2 DESC, last_commit DESC LIMIT ?1";

/// A batch for the queue API.
pub(super) struct Request {
    pub body: Vec<u8>,
    /// The commits whose jobs must not suppress those of the batch, as their header lists them.
    pub undone: Option<String>,
}

/// Held while a relay is inside SQLite. A child that was forked then would inherit SQLite's mutexes locked.
static IN_SQLITE: RwLock<()> = RwLock::new(());

/// Keeps the relays out of SQLite across a fork.
pub(crate) fn freeze() -> RwLockWriteGuard<'static, ()> {
    IN_SQLITE.write().unwrap_or_else(PoisonError::into_inner)
}

/// Delays forks while a background thread uses SQLite.
pub(crate) fn enter() -> RwLockReadGuard<'static, ()> {
    IN_SQLITE.read().unwrap_or_else(PoisonError::into_inner)
}

/// The relay's connection. It stays open, because opening one parses the whole schema.
#[derive(Default)]
pub(super) struct Reader(Option<OwnConnection>);

// SAFETY: a thread-safe SQLite lets a connection move between threads, and the relay starts only on such a build.
unsafe impl Send for Reader {}

impl Reader {
    /// Calls `read` on one snapshot of the table. `branch` is the stream's path if the database is a branch.
    pub fn snapshot<T>(
        &mut self,
        (api, vfs): (Api, &CStr),
        engine: &Engine,
        branch: Option<&str>,
        read: impl FnOnce(&Snapshot<'_>) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        let _in_sqlite = enter();
        let connection = match self.0.take() {
            Some(connection) => connection,
            None => open(api, vfs, engine)?,
        };
        let connection = self.0.insert(connection);
        connection.execute("BEGIN")?;
        let result = Snapshot::take(connection, engine, branch).and_then(|snapshot| read(&snapshot));
        // It fails only if an error has already ended the transaction.
        drop(connection.execute("ROLLBACK"));
        result
    }

    pub fn close(&mut self) {
        let _in_sqlite = enter();
        self.0 = None;
    }
}

fn open(api: Api, vfs: &CStr, engine: &Engine) -> Result<OwnConnection, SqlError> {
    let uri = background_uri(&engine.layout().database, PARAMETER);
    let connection = api.open(&uri, vfs).map_err(|(code, text)| SqlError { code, text })?;
    // Each commit of the application empties the page cache anyway.
    connection.execute("PRAGMA busy_timeout = 1000; PRAGMA cache_size = -256")?;
    Ok(connection)
}

/// Whether rows may be sent. `branch` is the stream's path if the database is a branch.
pub(crate) fn is_enabled(connection: &OwnConnection, branch: Option<&str>) -> Result<bool, SqlError> {
    let Some(path) = branch else { return Ok(true) };
    Ok(has_row(connection, HAS_TABLE, "highwater_outbox_enabled")? && has_row(connection, IS_ENABLED, path)?)
}

fn has_row(connection: &OwnConnection, sql: &CStr, parameter: &str) -> Result<bool, SqlError> {
    let mut query = connection.prepare(sql)?;
    query.start(&[], Some(parameter))?;
    query.step()
}

/// An open read transaction.
pub(super) struct Snapshot<'a> {
    connection: &'a OwnConnection,
    has_table: bool,
    enabled: bool,
    commit: u64,
}

impl<'a> Snapshot<'a> {
    fn take(connection: &'a OwnConnection, engine: &Engine, branch: Option<&str>) -> Result<Self, SqlError> {
        let has_table = has_row(connection, HAS_TABLE, "highwater_outbox")?;
        let enabled = is_enabled(connection, branch)?;
        // Only now, because the first read has fixed the snapshot.
        Ok(Self { connection, has_table, enabled, commit: engine.visible_lsn() })
    }

    /// Encodes the request for a batch of this snapshot, and shortens the batch to the rows that fit.
    pub fn request(&self, queue: &str, batch: &mut Batch) -> Result<Request, SqlError> {
        let mut query = self.connection.prepare(MESSAGES)?;
        query.start(&[batch.rows.first().map_or(0, |row| row.id)], Some(queue))?;
        let mut request = Vec::from(br#"{"messages":["#);
        let mut count = 0;
        let mut bytes = 0;
        let mut has_keys = false;
        for row in &batch.rows {
            query.step()?;
            let columns = std::array::from_fn(|at| query.column(at as i32));
            let message = Message::parse(columns).map_err(|invalid| malformed(row.id, &invalid.0))?;
            bytes += message.size();
            if bytes > MESSAGE_BYTES_MAX {
                break;
            }
            if count > 0 {
                request.push(b',');
            }
            message.append_json(row, query.column(9).text(), &mut request);
            has_keys |= message.has_key();
            count += 1;
        }
        request.extend_from_slice(b"]}");
        batch.truncate(count);
        let undone = match batch.rows.last() {
            Some(row) if has_keys => self.undone(&row.stamp.source)?,
            _ => None,
        };
        Ok(Request { body: request, undone })
    }

    fn undone(&self, source: &str) -> Result<Option<String>, SqlError> {
        if !has_row(self.connection, HAS_TABLE, "highwater_undone")? {
            return Ok(None);
        }
        let mut query = self.connection.prepare(UNDONE)?;
        query.start(&[UNDONE_RANGES_MAX as i64], Some(source))?;
        let mut ranges = Vec::new();
        while query.step()? {
            ranges.extend(query.column(0).text().map(str::to_owned));
        }
        Ok((!ranges.is_empty()).then(|| ranges.join(",")))
    }
}

/// The triggers reject such a row, so something has dropped them.
fn malformed(id: i64, problem: &str) -> SqlError {
    SqlError { code: code::ERROR, text: format!("row {id} is malformed, and must be deleted: {problem}") }
}

impl Table for Snapshot<'_> {
    type Error = SqlError;

    fn rows(&self, ids: RangeInclusive<i64>, queue: Option<&str>, limit: usize) -> Result<Vec<Row>, SqlError> {
        let mut rows = Vec::new();
        if !self.has_table {
            return Ok(rows);
        }
        let mut query = self.connection.prepare(ROWS)?;
        query.start(&[*ids.start(), *ids.end(), limit as i64], queue)?;
        while query.step()? {
            let id = query.column(0).integer().unwrap_or_default();
            let queue = query.column(1).text().ok_or_else(|| malformed(id, "it has no queue"))?.to_owned();
            let stamp =
                query.column(2).text().and_then(Stamp::parse).ok_or_else(|| malformed(id, "it has no stamp"))?;
            let created_at = query.column(3).integer().unwrap_or_default().max(0).unsigned_abs();
            rows.push(Row { id, queue, stamp, created_at });
        }
        Ok(rows)
    }

    fn commit(&self) -> u64 {
        self.commit
    }

    fn is_enabled(&self) -> bool {
        self.enabled
    }
}

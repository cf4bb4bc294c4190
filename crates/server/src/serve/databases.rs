//! Implements `DatabaseFormat` with the SQLite extension's stream format, so that the HTTP server can describe and
//! branch databases.

use bytes::Bytes;
use highwater_api::databases::Contents;
use highwater_base::Offset;
use highwater_http::database_format::{BranchPoint, BranchStart, Commit, DatabaseFormat, StoredDatabase, Writer};
use highwater_sqlite::batch::Until;
use highwater_sqlite::catalog::Stored;
use serde_json::{Value, json};
use std::io;

/// Reads the streams of SQLite databases for `/v1/databases`.
#[derive(Debug)]
pub struct Sqlite;

fn stored<'a>(database: &StoredDatabase<'a>) -> Stored<'a> {
    Stored { retained: database.retained, next: database.next, manifest: database.manifest, read: database.read }
}

impl DatabaseFormat for Sqlite {
    fn describe(&self, database: &StoredDatabase<'_>) -> io::Result<Value> {
        Ok(json!(Contents::from(stored(database).describe()?)))
    }

    fn branch_start(&self, database: &StoredDatabase<'_>, point: BranchPoint) -> io::Result<BranchStart> {
        let start = stored(database).branch_start(until(point))?;
        let (commit, time) = start.last;
        Ok(BranchStart { commit, time, offset: start.offset, body: start.body.into() })
    }

    fn branch_manifest(&self, database: &StoredDatabase<'_>, commit: u64) -> io::Result<(Offset, Bytes)> {
        let (offset, manifest) = stored(database).branch_manifest(commit)?;
        Ok((offset, manifest.into()))
    }

    fn commits(&self, database: &StoredDatabase<'_>, last: BranchPoint, limit: usize) -> io::Result<Vec<Commit>> {
        let commits = stored(database).commits(until(last), limit)?.into_iter().map(|commit| Commit {
            commit: commit.lsn,
            time_ms: commit.time.map(|time| time.0),
            pages: commit.pages,
            bytes: commit.bytes,
        });
        Ok(commits.collect())
    }

    fn writers(&self, database: &StoredDatabase<'_>, branch_paths: &[String]) -> io::Result<Vec<Writer>> {
        let writers = stored(database).writers(branch_paths)?.into_iter().map(|writer| Writer {
            epoch: writer.epoch,
            claimed_ms: writer.claimed_at.map(|time| time.0),
            lineage: writer.lineage,
        });
        Ok(writers.collect())
    }
}

fn until(point: BranchPoint) -> Until {
    Until { lsn: point.commit.unwrap_or(Until::END.lsn), time: point.time.unwrap_or(Until::END.time) }
}

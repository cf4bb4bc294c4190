//! The `DatabaseFormat` trait, through which the database routes interpret a stream of SQLite commits.
//!
//! The format belongs to the SQLite extension, which the server's crates do not depend on. The binary supplies the
//! implementation.

use bytes::Bytes;
use highwater_base::{Millis, Offset};
use serde::{Deserialize, Serialize};
use std::fmt::Debug;
use std::io;

/// A database's stream at one moment.
pub struct StoredDatabase<'a> {
    /// Its first readable offset.
    pub retained: Offset,
    /// Its end.
    pub next: Offset,
    /// Its snapshot's manifest, or the first bytes of a snapshot that has no chunks.
    pub manifest: Option<&'a [u8]>,
    /// Reads up to this many bytes from an offset on. It blocks.
    pub read: &'a dyn Fn(Offset, u64) -> io::Result<Bytes>,
}

/// The last commit of a branch. With neither field, it is the source's last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BranchPoint {
    /// This commit.
    pub commit: Option<u64>,
    /// The last commit made by this time.
    pub time: Option<Millis>,
}

/// Where a branch leaves its source.
#[derive(Debug, Clone)]
pub struct BranchStart {
    /// Its last commit.
    pub commit: u64,
    /// The time of that commit, if known.
    pub time: Option<Millis>,
    /// The fork offset.
    pub offset: Offset,
    /// The branch's first own bytes.
    pub body: Bytes,
}

/// One commit in a database's history.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Commit {
    /// Its number.
    pub commit: u64,
    /// When it was made, by the writer's clock.
    pub time_ms: Option<u64>,
    /// Pages that it wrote.
    pub pages: u32,
    /// The size of its record.
    pub bytes: u64,
}

/// A copy of a database that has owned its stream.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Writer {
    /// The epoch of its latest claim.
    pub epoch: u64,
    /// The ID of its commit log, and the `origin.source` of its outbox's messages.
    pub lineage: String,
    /// The server's time at that claim, if known.
    pub claimed_ms: Option<u64>,
}

/// Reads databases. An error of the kind `NotFound` means that the stream has no such commit.
pub trait DatabaseFormat: Debug + Send + Sync {
    /// The fields of a listing that come from the stream, as a serialized [`highwater_api::databases::Contents`].
    /// # Errors
    /// The stream is unreadable or malformed.
    fn describe(&self, database: &StoredDatabase<'_>) -> io::Result<serde_json::Value>;

    /// Finds the end of a commit.
    /// # Errors
    /// As [`Self::describe`], or `NotFound`.
    fn branch_start(&self, database: &StoredDatabase<'_>, point: BranchPoint) -> io::Result<BranchStart>;

    /// The offset and the manifest of the snapshot of a branch that ends with `commit`.
    /// # Errors
    /// As [`Self::branch_start`].
    fn branch_manifest(&self, database: &StoredDatabase<'_>, commit: u64) -> io::Result<(Offset, Bytes)>;

    /// Up to `limit` commits that can be restored, from `last` backwards.
    /// # Errors
    /// As [`Self::describe`].
    fn commits(&self, _database: &StoredDatabase<'_>, _last: BranchPoint, _limit: usize) -> io::Result<Vec<Commit>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The latest writers, newest first. For a branch, `branch_paths` has the spellings of its URL path.
    /// # Errors
    /// As [`Self::describe`].
    fn writers(&self, _database: &StoredDatabase<'_>, _branch_paths: &[String]) -> io::Result<Vec<Writer>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

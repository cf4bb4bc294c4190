//! The request and result types of the PDS runtime's account, record and status calls.

use bytes::Bytes;
use highwater_repo::key::Curve;
use highwater_repo::syntax::Handle;
use highwater_repo::{Cid, Tid};

/// A request to create an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewAccount {
    /// A handle within the zone. One is generated if absent.
    pub handle: Option<Handle>,
    /// The password hash as a PHC string. Without one, the account cannot log in.
    pub password_hash: Option<String>,
    /// The curve of the signing key.
    pub curve: Curve,
    /// Whether to activate the account immediately.
    pub activate: bool,
}

/// An operation on a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Create the record. It must not exist.
    Create,
    /// Create or replace the record. Identical bytes are a no-op.
    Put,
    /// Replace the record. It must exist.
    Update,
    /// Delete the record. It must exist.
    Delete,
    /// Delete the record if it exists.
    Remove,
}

/// One write of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordWrite {
    /// The operation.
    pub action: Action,
    /// The collection's NSID.
    pub collection: String,
    /// The record key. A create without one gets a TID.
    pub rkey: Option<String>,
    /// The record in canonical DAG-CBOR, or `None` for a delete.
    pub record: Option<Bytes>,
    /// The expected CID of the current record. `Some(None)` requires that there is no record.
    pub swap_record: Option<Option<Cid>>,
}

/// Writes that are applied atomically as one commit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteBatch {
    /// The writes, up to 200.
    pub writes: Vec<RecordWrite>,
    /// The expected CID of the latest commit.
    pub swap_commit: Option<Cid>,
}

/// The result of one write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteResult {
    /// The path, `collection/record-key`.
    pub path: String,
    /// The record's CID after the write.
    pub cid: Option<Cid>,
}

/// The result of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    /// The commit and its revision; none if nothing changed.
    pub commit: Option<(Cid, Tid)>,
    /// One for each write, in their order.
    pub results: Vec<WriteResult>,
}

/// A record in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Its key in the collection.
    pub rkey: String,
    /// Its CID.
    pub cid: Cid,
    /// The record in canonical DAG-CBOR.
    pub record: Bytes,
}

/// Records of a collection, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The records.
    pub records: Vec<Listed>,
    /// Whether the page reached a limit, so that more records may follow.
    pub full: bool,
}

/// A request to list a collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List {
    /// The collection.
    pub collection: String,
    /// Start after this key, in the order of the listing.
    pub behind: Option<String>,
    /// The maximum number of records.
    pub limit: usize,
    /// The page ends once its records reach this size. The last record may exceed it.
    pub bytes_max: usize,
    /// Whether to list in ascending key order.
    pub ascending: bool,
}

/// The result of a complete scrub.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Scrub {
    /// When it ended, in milliseconds since 1970.
    pub ended_ms: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Faults found.
    pub faults: u64,
    /// The first of them, each with its file.
    pub listed: Vec<String>,
}

/// The size of the in-memory frame buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct InMemory {
    /// The number of frames.
    pub frames: u64,
    /// Their total size.
    pub bytes: u64,
}

//! Encodes firehose messages. Each is a DAG-CBOR header followed by a DAG-CBOR body.
//!
//! Source: atproto event stream specification; lexicon `com.atproto.sync.subscribeRepos`.

use crate::account::Position;
use crate::sequence::Seq;
use crate::time::Micros;
use bytes::Bytes;
use highwater_repo::data::{Encoder, Map, Value};
use highwater_repo::syntax::{Did, Handle};
use highwater_repo::write::{Operation, Prepared};
use highwater_repo::{Cid, Tid};
use std::ops::Range;

/// The message size limit. Relays drop the connection on a larger one.
pub const FRAME_BYTES_MAX: usize = 5_000_000;

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Records changed.
    Commit,
    /// A repository was reset to a commit.
    Sync,
    /// A name or a key may have changed.
    Identity,
    /// An account's status changed.
    Account,
}

impl Kind {
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Commit => 1,
            Self::Sync => 2,
            Self::Identity => 3,
            Self::Account => 4,
        }
    }

    pub(crate) fn of_code(code: u8) -> Option<Self> {
        [Self::Commit, Self::Sync, Self::Identity, Self::Account].into_iter().find(|kind| kind.code() == code)
    }
}

/// A message encoded except for its sequence number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unnumbered {
    /// Its type.
    pub kind: Kind,
    before: Vec<u8>,
    after: Vec<u8>,
    /// The offset of the CAR file in `after`.
    archive: usize,
}

impl Unnumbered {
    /// The maximum size of the finished message.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.before.len() + NUMBER_BYTES_MAX + self.after.len()
    }

    /// Appends the message with its sequence number. Returns the offset of the CAR file in a `#commit` or `#sync`.
    pub fn write(&self, seq: Seq, out: &mut Vec<u8>) -> usize {
        let start = out.len();
        let mut number = Encoder::with_capacity(NUMBER_BYTES_MAX);
        number.integer(seq.0 as i64);
        out.extend_from_slice(&self.before);
        out.extend_from_slice(&number.into_vec());
        let after = out.len();
        out.extend_from_slice(&self.after);
        after + self.archive - start
    }
}

/// The maximum size of an encoded sequence number.
const NUMBER_BYTES_MAX: usize = 9;

fn header(kind: &str, out: &mut Encoder) {
    out.map(2).text("t").text(kind).text("op").integer(1);
}

/// A `#commit` message: the operations, and the blocks needed to verify them.
///
/// `since` and `previous` are the previous commit's revision and tree root. The first commit has neither.
#[must_use]
pub fn commit(prepared: &Prepared, since: Option<Tid>, previous: Option<Cid>, at: Micros) -> Unnumbered {
    let commit = &prepared.commit;
    let mut before = Encoder::with_capacity(512);
    header("#commit", &mut before);
    before.map(if previous.is_some() { 12 } else { 11 }).text("ops").list(prepared.operations.len());
    prepared.operations.iter().for_each(|done| operation(done, &mut before));
    before.text("rev").text(&commit.rev.to_string()).text("seq");
    let mut after = Encoder::with_capacity(512 + prepared.archive.len());
    after.text("repo").text(commit.did.as_str()).text("time").text(&at.to_string()).text("blobs").list(0);
    after.text("since");
    match since {
        Some(since) => after.text(&since.to_string()),
        None => after.null(),
    };
    let archive = after.text("blocks").bytes(&prepared.archive).len() - prepared.archive.len();
    after.text("commit").link(&prepared.cid).text("rebase").bool(false).text("tooBig").bool(false);
    if let Some(previous) = &previous {
        after.text("prevData").link(previous);
    }
    Unnumbered { kind: Kind::Commit, before: before.into_vec(), after: after.into_vec(), archive }
}

fn operation(done: &Operation, out: &mut Encoder) {
    out.map(if done.previous.is_some() { 4 } else { 3 }).text("cid").optional_link(done.cid.as_ref());
    out.text("path").text(&done.path);
    if let Some(previous) = &done.previous {
        out.text("prev").link(previous);
    }
    out.text("action").text(match (&done.previous, &done.cid) {
        (None, _) => "create",
        (Some(_), Some(_)) => "update",
        (Some(_), None) => "delete",
    });
}

/// A `#sync` message, which resets a repository to a commit. `archive` holds only the commit block.
#[must_use]
pub fn sync(did: &Did, rev: Tid, archive: &[u8], at: Micros) -> Unnumbered {
    let mut before = Encoder::with_capacity(128);
    header("#sync", &mut before);
    before.map(5).text("did").text(did.as_str()).text("rev").text(&rev.to_string()).text("seq");
    let mut after = Encoder::with_capacity(128 + archive.len());
    let end = after.text("time").text(&at.to_string()).text("blocks").bytes(archive).len();
    let archive = end - archive.len();
    Unnumbered { kind: Kind::Sync, before: before.into_vec(), after: after.into_vec(), archive }
}

/// An `#identity` message, which makes consumers resolve the account again.
#[must_use]
pub fn identity(did: &Did, handle: &Handle, at: Micros) -> Unnumbered {
    let mut before = Encoder::with_capacity(128);
    header("#identity", &mut before);
    before.map(4).text("did").text(did.as_str()).text("seq");
    let mut after = Encoder::with_capacity(128);
    after.text("time").text(&at.to_string()).text("handle").text(handle.as_str());
    Unnumbered { kind: Kind::Identity, before: before.into_vec(), after: after.into_vec(), archive: 0 }
}

/// An `#account` message, which announces the account's status.
#[must_use]
pub fn account(did: &Did, position: Position, at: Micros) -> Unnumbered {
    let mut before = Encoder::with_capacity(128);
    header("#account", &mut before);
    before.map(if position == Position::Active { 4 } else { 5 }).text("did").text(did.as_str()).text("seq");
    let mut after = Encoder::with_capacity(128);
    after.text("time").text(&at.to_string()).text("active").bool(position == Position::Active);
    if let Position::Inactive(status) = position {
        after.text("status").text(status.as_str());
    }
    Unnumbered { kind: Kind::Account, before: before.into_vec(), after: after.into_vec(), archive: 0 }
}

/// A message that another server issued at `at`, from its fields other than `seq` and `time`.
#[must_use]
pub fn copied(kind: Kind, mut fields: Map, at: Micros) -> Unnumbered {
    fields.insert("time", Value::Text(at.to_string()));
    fields.insert("seq", Value::Null);
    let (mut before, mut after) = (Encoder::default(), Encoder::default());
    let name = match kind {
        Kind::Commit => "#commit",
        Kind::Sync => "#sync",
        Kind::Identity => "#identity",
        Kind::Account => "#account",
    };
    header(name, &mut before);
    let mut out = before.map(fields.len());
    for (key, value) in fields.iter() {
        out.text(key);
        if key == "seq" {
            out = &mut after;
        } else {
            out.value(value);
        }
    }
    Unnumbered { kind, before: before.into_vec(), after: after.into_vec(), archive: 0 }
}

/// The `#info` message for a cursor older than the retained events. It has no sequence number.
#[must_use]
pub fn outdated_cursor(message: &str) -> Bytes {
    let mut out = Encoder::with_capacity(128);
    header("#info", &mut out);
    out.map(2).text("name").text("OutdatedCursor").text("message").text(message);
    out.into_vec().into()
}

/// An error message. The connection closes after it.
#[must_use]
pub fn error(name: &str, message: &str) -> Bytes {
    let mut out = Encoder::with_capacity(128);
    out.map(1).text("op").integer(-1);
    out.map(2).text("error").text(name).text("message").text(message);
    out.into_vec().into()
}

/// Converts a range within a message's CAR file to a range within the message.
#[must_use]
pub fn stored(archive: usize, stored: &Range<usize>) -> Range<usize> {
    archive + stored.start..archive + stored.end
}

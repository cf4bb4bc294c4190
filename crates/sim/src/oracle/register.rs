//! Records every write that the simulated clients send: its intended effect, whether it may have been applied, and
//! where it was found in a stream.

use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::WriteId;
use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{Digest, Incarnation, Millis, Offset, Random};
use highwater_node::{Unavailable, WriteAnswer};
use highwater_stream::{Expiry, Outcome, Receipt, SnapshotHead};
use std::collections::BTreeMap;

/// The size of the header in a raw write's body. It holds the write's ID and length, so a stream can be parsed into
/// writes.
pub const BODY_HEAD_BYTES: usize = 12;

/// A producer's key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The producer.
    pub producer: String,
    /// Its epoch.
    pub epoch: u64,
    /// The number in the epoch.
    pub seq: u64,
}

/// What a write would do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteIntent {
    /// Create a stream with this incarnation ID and optional expiry.
    Create(Incarnation, Option<Expiry>),
    /// Append under a key.
    Keyed(Key),
    /// Append.
    Keyless,
    /// Delete the stream.
    Delete,
    /// Stage a part under this ID, if it is free.
    Stage(Incarnation),
    /// Remove all staged parts.
    Discard,
    /// Publish a snapshot.
    Publish {
        /// The fields that identify it.
        head: SnapshotHead,
        /// Whether its digest is correct.
        honest: bool,
        /// The parts that it is made of, if they were staged.
        parts: Vec<Incarnation>,
    },
    /// Trim the stream below an offset.
    Retain(Offset),
}

impl WriteIntent {
    /// Whether its bytes are appended to the stream.
    #[must_use]
    pub fn appends(&self) -> bool {
        matches!(self, Self::Create(..) | Self::Keyed(_) | Self::Keyless)
    }
}

/// Where a write's bytes are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteLocation {
    /// The stream's incarnation ID.
    pub token: Incarnation,
    /// The first byte.
    pub start: Offset,
    /// The end.
    pub end: Offset,
}

/// One write.
#[derive(Debug, Clone)]
pub struct WriteRecord {
    /// The stream.
    pub path: String,
    /// What it would do.
    pub deed: WriteIntent,
    /// The incarnation ID that it requires.
    pub token: Option<Incarnation>,
    /// Whether it closes the stream.
    pub closes: bool,
    /// Its bytes.
    pub body: Bytes,
    /// Whether any response confirmed it.
    pub applied: bool,
    /// Executions with an unknown outcome.
    pub undecided: u32,
    /// Where it was found.
    pub place: Option<WriteLocation>,
    /// The wall clock when it first reached the server.
    pub at: Option<Millis>,
    /// The number of server restarts before it last arrived.
    pub life: u64,
}

impl WriteRecord {
    /// Whether it may have been applied.
    #[must_use]
    pub fn possible(&self) -> bool {
        self.applied || self.undecided > 0
    }
}

/// All writes.
#[derive(Debug, Clone, Default)]
pub struct Register {
    writes: Vec<WriteRecord>,
    by_digest: BTreeMap<(String, Digest), WriteId>,
}

impl Register {
    /// The number that the next write gets, for its body.
    #[must_use]
    pub fn next(&self) -> WriteId {
        WriteId(self.writes.len())
    }

    /// Adds a write that may be sent.
    pub fn add(
        &mut self,
        path: &str,
        deed: WriteIntent,
        token: Option<Incarnation>,
        closes: bool,
        body: Bytes,
    ) -> WriteId {
        let id = self.next();
        self.by_digest.insert((path.to_owned(), Digest::of(&body)), id);
        let path = path.to_owned();
        let (applied, undecided, place, at, life) = (false, 0, None, None, 0);
        self.writes.push(WriteRecord { path, deed, token, closes, body, applied, undecided, place, at, life });
        id
    }

    /// The write with this number.
    #[must_use]
    pub fn get(&self, id: WriteId) -> Option<&WriteRecord> {
        self.writes.get(id.0)
    }

    /// The last write to a path with a body of this digest.
    #[must_use]
    pub fn by_digest(&self, path: &str, digest: Digest) -> Option<WriteId> {
        self.by_digest.get(&(path.to_owned(), digest)).copied()
    }

    /// All writes to a path.
    pub fn of_path<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a WriteRecord> {
        self.writes.iter().filter(move |record| record.path == path)
    }

    /// A request with this write reached the server.
    pub fn arrived(&mut self, id: WriteId, wall: Millis, life: u64) {
        let record = &mut self.writes[id.0];
        record.undecided += 1;
        record.at.get_or_insert(wall);
        record.life = life;
    }

    /// Resolves the snapshot operations of earlier server runs, once their effects were looked for. Appends are
    /// resolved when they are found in a stream.
    pub fn settle_snapshots(&mut self, path: &str, life: u64) {
        let settles = |record: &WriteRecord| {
            let snapshots = matches!(
                record.deed,
                WriteIntent::Stage(_) | WriteIntent::Discard | WriteIntent::Publish { .. } | WriteIntent::Retain(_)
            );
            snapshots && record.path == path && record.life < life
        };
        self.writes.iter_mut().filter(|record| settles(record)).for_each(|record| record.undecided = 0);
    }

    /// Rolls back to the state at which `earlier` was taken. Requests sent since then may still arrive.
    pub fn rewind(&mut self, earlier: &Self) {
        for (index, record) in self.writes.iter_mut().enumerate() {
            match earlier.writes.get(index) {
                Some(earlier) => *record = earlier.clone(),
                None => (record.applied, record.undecided, record.place) = (false, 0, None),
            }
        }
    }

    /// Records a reply to one request for this write.
    /// # Errors
    /// `RepeatHasTheReceipt` if the write was applied twice.
    pub fn answered(&mut self, id: WriteId, answer: &Result<WriteAnswer, Unavailable>) -> Checked {
        let record = &mut self.writes[id.0];
        let decided = match answer {
            Ok(WriteAnswer { result: Ok(outcome), .. }) => {
                let newly_applied = matches!(outcome, Outcome::Applied(_));
                hold(Invariant::RepeatHasTheReceipt, !(newly_applied && record.applied), || {
                    format!("{:?} on {} applied twice", record.deed, record.path)
                })?;
                record.applied = true;
                true
            }
            Ok(WriteAnswer { result: Err(_), .. }) => true,
            Err(Unavailable::OutcomeUnknown { .. } | Unavailable::Internal(_)) => false,
            Err(_) => true,
        };
        record.undecided -= u32::from(decided);
        Ok(())
    }

    /// A write was found in a stream.
    /// # Errors
    /// `NothingUnwritten` if it cannot have been applied; `RepeatHasTheReceipt` if it is there twice;
    /// `DeletedStaysDeleted` if it was meant for another history.
    pub fn record_location(&mut self, id: WriteId, place: WriteLocation) -> Checked {
        let record = &mut self.writes[id.0];
        let what = || format!("write {} ({:?}) at {} of {}", id.0, record.deed, place.start, record.path);
        let appended = record.possible() && record.deed.appends();
        hold(Invariant::NothingUnwritten, appended, || format!("{} was refused, or never sent", what()))?;
        hold(Invariant::DeletedStaysDeleted, record.token.is_none_or(|token| token == place.token), || {
            format!("{} was meant for the history {:?} and is in {}", what(), record.token, place.token)
        })?;
        if let Some(before) = record.place {
            return violated(Invariant::RepeatHasTheReceipt, format!("{} is also at {}", what(), before.start));
        }
        record.place = Some(place);
        Ok(())
    }

    /// Checks a receipt against where the write was found.
    /// # Errors
    /// `RepeatHasTheReceipt` if the ranges differ.
    pub fn receipt(&self, id: WriteId, receipt: &Receipt) -> Checked {
        let record = &self.writes[id.0];
        let Some(place) = record.place.filter(|place| place.token == receipt.incarnation) else { return Ok(()) };
        hold(Invariant::RepeatHasTheReceipt, (place.start, place.end) == (receipt.start, receipt.next), || {
            format!(
                "write {} is at {}..{}, its receipt says {}..{}",
                id.0, place.start, place.end, receipt.start, receipt.next
            )
        })
    }
}

/// The body of a raw write: its number, its length and a filler derived from both.
#[must_use]
pub fn body(id: WriteId, bytes: usize) -> Bytes {
    let length = bytes.max(BODY_HEAD_BYTES);
    let mut body = Vec::with_capacity(length);
    body.extend_from_slice(&(id.0 as u64).to_le_bytes());
    body.extend_from_slice(&(length as u32).to_le_bytes());
    let mut random = SplitMix::new(id.0 as u64);
    while body.len() < length {
        let word = random.next_u64().to_le_bytes();
        body.extend_from_slice(&word[..word.len().min(length - body.len())]);
    }
    body.into()
}

/// The number and length that a raw write's first bytes state.
#[must_use]
pub fn body_head(bytes: &[u8]) -> Option<(WriteId, usize)> {
    let head = bytes.first_chunk::<BODY_HEAD_BYTES>()?;
    let (mut id, mut length) = ([0; 8], [0; 4]);
    id.copy_from_slice(&head[..8]);
    length.copy_from_slice(&head[8..]);
    Some((WriteId(usize::try_from(u64::from_le_bytes(id)).ok()?), u32::from_le_bytes(length) as usize))
}

#[doc(hidden)]
pub use self::WriteIntent as Deed;

#[doc(hidden)]
pub use self::WriteLocation as Place;

#[doc(hidden)]
pub use self::WriteRecord as Fact;

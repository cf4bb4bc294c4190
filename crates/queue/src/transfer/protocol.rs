//! The requests and replies of a live move, which copies queues from a source spool to a target spool while they are in
//! use. Their contents are opaque outside this crate.
//!
//! The target builds *arriving* queues, which clients cannot see until they are activated.

use crate::chunk::Chunk;
use crate::dedup::{DedupKey, DroppedIds, RetiredSource};
use crate::format::{since_4, since_5, since_6};
use crate::queue::Stored;
use crate::task::Attempt;
use bytes::Bytes;
use highwater_base::wire;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// A request to the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export(pub(crate) ExportStep);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ExportStep {
    /// Begins an attempt, and ends any earlier one. `Manifest`.
    Open { spool: u32, task: u64 },
    /// `Page`. Asking for a page confirms the one before; asking for the same one again is harmless.
    Read { attempt: Attempt, translation: Translation, page: u64 },
    /// Stops requests to the queues. The response comes once their state is final.
    Freeze(Attempt),
    /// Logs that the target's copy is complete. `Task`.
    Switch(Attempt),
    /// `Task`, once every earlier record is confirmed. A new primary may have applied an unconfirmed switch.
    Confirm(u64),
    /// Ends an attempt for this reason, which unfreezes the queues.
    Close(Attempt, String),
}

/// A request to the target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    pub(crate) attempt: Attempt,
    pub(crate) step: ImportStep,
    /// The new bytes of a page's chunks, one after another.
    #[serde(with = "wire::bytes")]
    pub(crate) payload: Bytes,
}

/// The order of the variants is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ImportStep {
    /// Creates empty arriving queues, in place of those of earlier attempts. `Translation`.
    Begin(Manifest),
    Page(Page),
    /// Makes the complete arriving queues take requests.
    Activate(Vec<String>),
    /// Deletes the arriving queues of every attempt of the move.
    Discard,
}

/// A reply of either spool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply(pub(crate) ReplyKind);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReplyKind {
    Manifest(Attempt, Manifest),
    Translation(Translation),
    Page {
        page: Page,
        /// Whether the source has nothing more to send for now.
        caught_up: bool,
        /// Where the new bytes of the page's chunks are in the source's store.
        stored: Vec<(u64, Range<u64>)>,
        #[serde(with = "wire::bytes")]
        payload: Bytes,
    },
}

/// What the target must know before the first page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// Each queue's number at the source, its name, and whether it is ordered.
    pub queues: Vec<(u64, String, bool)>,
    /// The ranges of message IDs that the source uses or may use during the attempt, in order.
    pub ids: Vec<Range<u64>>,
    /// The source's log time.
    pub now: u64,
}

/// Maps the source's queue numbers, message IDs and log time to the target's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Translation {
    pub queues: BTreeMap<u64, u64>,
    /// For each ID range of the manifest: its first ID, and what is added to its IDs.
    pub id_offsets: Vec<(u64, u64)>,
    pub time_offset: i64,
}

impl Translation {
    /// 0 for a queue that does not move.
    pub fn queue(&self, number: u64) -> u64 {
        self.queues.get(&number).copied().unwrap_or(0)
    }

    pub fn id(&self, id: u64) -> u64 {
        let runs_begun = self.id_offsets.partition_point(|(first, _)| *first <= id);
        let (_, offset) = self.id_offsets[..runs_begun].last().expect("the manifest covers every chunk");
        id + offset
    }

    /// 0 means no time, and is unchanged.
    pub fn time(&self, time: u64) -> u64 {
        if time == 0 { 0 } else { time.saturating_add_signed(self.time_offset) }
    }
}

/// Part of the queues' state, already translated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub number: u64,
    pub chunks: Vec<ChunkCopy>,
    /// Each with its queue.
    pub keys: Vec<(u64, DedupKey)>,
    pub leases: Vec<LeaseCopy>,
    /// Only in the last page: each queue's settings and counters.
    pub queues: Vec<(u64, Stored)>,
    /// Whether the source is at format version 4, so that the page may hold fields which earlier versions leave out.
    #[serde(with = "since_4")]
    pub needs_version_4: bool,
    /// Each with its queue.
    #[serde(with = "since_4")]
    pub retired: Vec<(u64, RetiredSource)>,
    #[serde(with = "since_5")]
    pub needs_version_5: bool,
    #[serde(with = "since_6")]
    pub needs_version_6: bool,
    #[serde(with = "crate::format::since_7")]
    pub needs_version_7: bool,
    /// Each with its queue.
    #[serde(with = "crate::format::since_7")]
    pub dropped: Vec<(u64, DroppedIds)>,
}

/// The current state of a chunk. It replaces any earlier copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChunkCopy {
    pub key: u64,
    /// `None` if it has no message of the moving queues any more.
    pub chunk: Option<Chunk>,
    /// How many of its bytes are in this page's payload: the last ones.
    pub new_bytes: u32,
}

/// A lease that goes on at the target, unless the primary changes there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseCopy {
    pub queue: u64,
    pub id: u64,
    pub token: String,
    pub attempts: u64,
    pub remaining_ms: u64,
    #[serde(with = "crate::format::since_4")]
    pub strict: bool,
}

impl Page {
    /// Every queue that it changes, with repeats.
    pub fn queue_numbers(&self) -> impl Iterator<Item = u64> {
        let chunks = || self.chunks.iter().filter_map(|copy| copy.chunk.as_ref());
        let owners = chunks()
            .filter(|chunk| chunk.has_plain() || chunk.has_delayed() || !chunk.unique_keys.is_empty())
            .map(|chunk| chunk.queue);
        let details = chunks().flat_map(Chunk::details).map(|(_, detail)| detail.queue);
        let keys = self.keys.iter().map(|(queue, _)| *queue).chain(self.retired.iter().map(|(queue, _)| *queue));
        let keys = keys.chain(self.dropped.iter().map(|(queue, _)| *queue));
        let leases = self.leases.iter().map(|lease| lease.queue);
        owners.chain(details).chain(keys).chain(leases).chain(self.queues.iter().map(|(queue, _)| *queue))
    }
}

impl Export {
    pub(crate) fn is_logged(&self) -> bool {
        matches!(self.0, ExportStep::Freeze(_) | ExportStep::Switch(_) | ExportStep::Confirm(_))
    }
}

impl Import {
    pub(crate) fn stored_bytes(&self) -> Option<u64> {
        matches!(self.step, ImportStep::Page(_)).then_some(self.payload.len() as u64)
    }
}

impl ImportStep {
    pub fn payload_bytes(&self) -> u64 {
        match self {
            Self::Page(page) => page.chunks.iter().map(|copy| u64::from(copy.new_bytes)).sum(),
            _ => 0,
        }
    }
}

impl Reply {
    pub(crate) fn stored_ranges(&self) -> Vec<(u64, Range<u64>)> {
        match &self.0 {
            ReplyKind::Page { stored, .. } => stored.clone(),
            _ => Vec::new(),
        }
    }

    pub(crate) fn fill(&mut self, ranges: &[Bytes]) {
        if let ReplyKind::Page { payload, .. } = &mut self.0 {
            *payload = ranges.concat().into();
        }
    }
}

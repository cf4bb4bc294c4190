//! What decides whether a send may be merged into an earlier message with the same unique key or dedup key.
//!
//! The oldest pending message with a unique key is its *holder*. Later ones are *follow-ups*, and wait for those before
//! them. A job that a database has committed is merged only into a message that will still do the work:
//!
//! - It was never delivered. Otherwise its handler may have read the older data, and an inbox may hold its marker.
//! - It is from a direct send, or from a commit of the same source that no rollback has undone. An inbox skips the jobs
//!   of undone commits, and a later rollback that undoes an earlier commit of a source undoes this one too.
//!
//! A dedup key drops a committed job only if the earlier message is pending or was acked, and its commit is not undone.

use crate::hashing::{hash, hash_words};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

const COMMIT_BITS: u32 = 40;
const COMMIT_MAX: u64 = (1 << COMMIT_BITS) - 1;

/// The commit that enqueued a message: 24 bits of the hash of its source, then its number. 0 for a direct send.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CommitTag(u64);

impl CommitTag {
    pub const DIRECT: Self = Self(0);

    pub fn new(source: &str, commit: u64) -> Self {
        let [word, _] = hash_words(&hash(source.as_bytes()));
        Self(((word >> COMMIT_BITS).max(1) << COMMIT_BITS) | commit.min(COMMIT_MAX))
    }

    fn has_source_of(self, other: Self) -> bool {
        self.0 >> COMMIT_BITS == other.0 >> COMMIT_BITS
    }
}

/// Commits of one source that a rollback of their database has undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoneCommits {
    first: CommitTag,
    last: CommitTag,
}

impl UndoneCommits {
    /// `commits` are the first numbers of the source's sequences.
    #[must_use]
    pub fn new(source: &str, commits: RangeInclusive<u64>) -> Self {
        Self { first: CommitTag::new(source, *commits.start()), last: CommitTag::new(source, *commits.end()) }
    }
}

/// The conditions under which a message is merged. A message without them is merged into any pending one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Merging {
    /// Messages up to this ID may have been delivered. The primary sets it, because leases are not logged.
    pub delivered_up_to: u64,
    /// What the sender's database has undone.
    pub undone: Vec<UndoneCommits>,
}

impl Merging {
    pub fn is_undone(&self, commit: CommitTag) -> bool {
        self.undone.iter().any(|undone| (undone.first..=undone.last).contains(&commit))
    }

    /// Whether a message of the commit `own` may be merged into the one with this ID, of the commit `earlier`.
    pub fn allows(&self, own: CommitTag, (id, earlier): (u64, CommitTag)) -> bool {
        let survives_with_own = earlier == CommitTag::DIRECT || earlier.has_source_of(own) && !self.is_undone(earlier);
        id > self.delivered_up_to && survives_with_own
    }
}

//! Status and statistics of a running PDS.

pub use crate::types::InMemory;

use crate::host::Host;
use crate::slot::lock;
use highwater_pds::{Micros, Position, boot};
use highwater_store::StoreStatus;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The oldest retained event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Oldest {
    /// Its sequence number.
    pub seq: u64,
    /// Its timestamp.
    pub at: Micros,
}

/// The progress of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreStats {
    /// Its ID.
    pub id: u64,
    /// The number of accounts announced.
    pub accounts: u64,
    /// Whether it has finished.
    pub done: bool,
}

/// The status of a PDS.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// The reason why the PDS stopped accepting writes, if it has.
    pub ended: Option<String>,
    /// Account counts by AT Protocol status. `none` counts accounts that are not announced yet.
    pub accounts: BTreeMap<&'static str, u64>,
    /// The latest sequence number, or 0 before the first event.
    pub seq: u64,
    /// The highest sequence number that could have been issued.
    pub ceiling: u64,
    /// The oldest retained event.
    pub oldest: Option<Oldest>,
    /// The total size of the retained events.
    pub events_bytes: u64,
    /// The frames buffered in memory.
    pub ring: InMemory,
    /// Frames published since startup.
    pub frames_sent: u64,
    /// The subscribers, oldest first.
    pub subscribers: Vec<Subscriber>,
    /// The last WAL record.
    pub lsn: u64,
    /// WAL statistics.
    pub log: highwater_wal::Metrics,
    /// Store statistics.
    pub store: StoreStatus,
    /// Checkpoints since startup.
    pub checkpoints: u64,
    /// Why the last checkpoint failed, if it did.
    pub checkpoint_error: Option<String>,
    /// Repository compactions since startup.
    pub compactions: u64,
    /// Unreferenced blobs that have expired since startup.
    pub blobs_expired: u64,
    /// Accounts whose current state has not been announced to relays.
    pub unannounced: u64,
    /// Transactions rejected since startup, mostly for lack of space.
    pub turns_refused: u64,
    /// Memory used by cached trees and block indexes at the last trim.
    pub memory_bytes: u64,
    /// The latest restore.
    pub restore: Option<RestoreStats>,
    /// Whether relays must be asked to crawl.
    pub relay_poke_pending: bool,
    /// The path of the external witness file, if configured.
    pub witness: Option<PathBuf>,
    /// Why the last write of a witness file failed. A restore cannot rely on a stale witness.
    pub witness_error: Option<String>,
    /// The timestamp of the last WAL record.
    pub newest: Micros,
    /// Free disk space.
    pub disk_free_bytes: Option<u64>,
}

/// A firehose subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subscriber {
    /// Its [`crate::Subscription::id`].
    pub id: u64,
    /// The sequence number of the last event it received or skipped. Initially its cursor.
    pub at: u64,
    /// Its lag in events.
    pub behind: u64,
    /// Whether it has finished replaying from disk.
    pub live: bool,
}

impl Host {
    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> Status {
        let shared = &self.shared;
        let mut status = Status::default();
        {
            let state = shared.state();
            for account in state.by_did_order() {
                let word = match account.position() {
                    None => "none",
                    Some(Position::Active) => "active",
                    Some(Position::Inactive(status)) => status.as_str(),
                };
                *status.accounts.entry(word).or_default() += 1;
            }
            status.seq = state.events.newest.map_or(0, |seq| seq.0);
            status.ceiling = state.sequence.ceiling();
            status.oldest = state.events.oldest().map(|point| Oldest { seq: point.seq.0, at: point.at });
            status.events_bytes = state.events.oldest().map_or(0, |point| state.events.end - point.offset);
            status.restore = state.restore.as_ref().map(|restore| RestoreStats {
                id: restore.id,
                accounts: restore.progress.len() as u64,
                done: restore.done,
            });
            status.relay_poke_pending = state.poke_pending;
            status.unannounced = boot::due(&state).count() as u64;
            status.newest = state.newest;
        }
        if let Some(link) = shared.storage.link() {
            status.log = link.metrics();
            link.inspect(|replica| {
                status.store = replica.store.status();
                status.lsn = replica.applied;
                status.checkpoints = replica.checkpoints;
                status.checkpoint_error = replica.checkpoint_error.map(str::to_owned);
            });
        }
        (status.ring, status.frames_sent) = shared.ring.stats();
        let subscribers = shared.ring.subscribers().into_iter();
        status.subscribers = subscribers
            .map(|(id, reached, behind)| Subscriber { id, at: reached.seq, behind, live: reached.live })
            .collect();
        let stats = lock(&shared.stats).clone();
        status.compactions = stats.compactions;
        status.blobs_expired = stats.blobs_expired;
        status.turns_refused = stats.turns_refused;
        status.memory_bytes = stats.memory_bytes;
        status.witness = shared.options.witness_path.clone();
        status.witness_error = shared.witnesses.failed();
        status.ended = shared.queue.ended();
        status.disk_free_bytes = shared.disk.free_bytes(&shared.paths.directory).ok();
        status
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::RestoreStats as RestoreFigures;

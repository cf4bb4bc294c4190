//! Lets an idle database cost almost nothing in a process that has many.
//!
//! Each timer of a database wakes a thread. An idle one therefore has none. One task of the process compares a few words
//! of its shared memory instead, to notice what other processes do, and polls it now and then.

use crate::local::engine::Engine;
use crate::local::shared::{Text, Word};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Time without a change after which a database is idle.
const IDLE_AFTER_MS: u64 = 10_000;

/// Whether one database is idle.
#[derive(Default)]
pub(super) struct Idle {
    /// Only a database that the process's task watches may be idle.
    pub is_watched: AtomicBool,
    is_idle: AtomicBool,
    /// [`change_count`] at the last poll, and when it last changed.
    changes: AtomicU64,
    changed_at_ms: AtomicU64,
}

/// Changes with everything that can give a process work. `Progress` covers acknowledgements and stops.
fn change_count(engine: &Engine) -> u64 {
    let shared = &engine.shared;
    let words = [Word::Progress, Word::SyncRequested, Word::Writer, Word::OutboxCommit, Word::OutboxVersion];
    let others = engine.last_lsn() + shared.version(Text::Corruption);
    words.into_iter().map(|word| shared.get(word)).fold(others, u64::wrapping_add)
}

impl Idle {
    /// Called before each poll.
    pub fn observe(&self, engine: &Engine, now_ms: u64) {
        let changes = change_count(engine);
        // An undecided commit needs polls, because its process can die without any change here.
        if self.changes.swap(changes, SeqCst) != changes || engine.shared.get(Word::Writer) != 0 {
            self.changed_at_ms.store(now_ms, SeqCst);
        }
    }

    /// Called after each run. Returns whether the database is idle, and then releases what it does not need.
    pub fn update(&self, engine: &Engine, has_work: bool, now_ms: u64) -> bool {
        let is_idle =
            !has_work && self.is_watched.load(SeqCst) && now_ms >= self.changed_at_ms.load(SeqCst) + IDLE_AFTER_MS;
        self.is_idle.store(is_idle, SeqCst);
        if is_idle {
            engine.release_idle_resources();
        }
        is_idle
    }

    pub fn is_idle(&self) -> bool {
        self.is_idle.load(SeqCst)
    }

    /// Whether anything has happened since the last poll.
    pub fn has_changed(&self, engine: &Engine) -> bool {
        self.changes.load(SeqCst) != change_count(engine)
    }
}

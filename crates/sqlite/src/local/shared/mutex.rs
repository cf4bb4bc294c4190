//! Mutexes in shared memory, between threads and processes. Each is a word that holds the ID of the process that locked
//! it, so the lock of a dead process can be taken over.

use super::memory::{LOCKS, Shared};
use highwater_disk::memory;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// How often a waiter checks that the holder is alive.
const POLL: Duration = Duration::from_millis(10);
/// Set when a thread waits. The other bits are the holder's ID.
const CONTENDED: u64 = 1;

/// The shared locks, in the order in which they may be taken.
#[derive(Clone, Copy)]
pub(crate) enum Lock {
    Snapshot,
    /// The right to send to the stream.
    Replicator,
    /// Writers wait while a checkpoint catches up.
    PauseWriters,
    Status,
    Checkpoint,
    Commit,
    Release,
    Sync,
    Meta,
    Once,
    /// The right to relay the outbox. It is only ever tried, and so may be held around any other.
    Relay,
    /// The right to follow the stream live. It is only ever tried too.
    Follower,
    /// Writers wait while the database takes its stream over or hands it over. It is only ever tried.
    Handover,
    /// Senders wait while the owner steps down on request. It is only ever tried.
    StepDown,
}

pub(crate) struct Guard<'a>(&'a Shared, Lock);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.0.unlock(self.1);
    }
}

impl Shared {
    fn mutex(&self, lock: Lock) -> &AtomicU64 {
        &self.header()[LOCKS + lock as usize]
    }

    pub fn is_locked(&self, lock: Lock) -> bool {
        let seen = self.mutex(lock).load(SeqCst);
        seen != 0 && self.is_alive(seen >> 1)
    }

    /// Takes the lock until [`Self::unlock`], if it is free or its holder is dead.
    pub fn try_acquire(&self, lock: Lock) -> bool {
        let take = |seen: u64| (seen == 0 || !self.is_alive(seen >> 1)).then_some(self.id << 1 | seen & CONTENDED);
        self.mutex(lock).try_update(SeqCst, SeqCst, take).is_ok()
    }

    pub fn unlock(&self, lock: Lock) {
        // A thread that outlives its detach may have lost the lock.
        let released = self.mutex(lock).try_update(SeqCst, SeqCst, |seen| (seen >> 1 == self.id).then_some(0));
        if released.is_ok_and(|seen| seen & CONTENDED != 0) {
            memory::wake(self.mutex(lock));
        }
    }

    pub fn try_lock(&self, lock: Lock) -> Option<Guard<'_>> {
        self.try_acquire(lock).then(|| Guard(self, lock))
    }

    pub fn lock(&self, lock: Lock) -> Guard<'_> {
        while !self.try_acquire(lock) {
            if let Ok(seen) =
                self.mutex(lock).try_update(SeqCst, SeqCst, |seen| (seen != 0).then_some(seen | CONTENDED))
            {
                memory::wait(self.mutex(lock), seen | CONTENDED, POLL);
            }
        }
        Guard(self, lock)
    }
}

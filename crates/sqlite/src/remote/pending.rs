//! Decides which databases without a connection a process keeps attached, so that all their work is sent with a bounded
//! number of descriptors.
//!
//! A few recently closed databases stay attached. One that is detached with unsent commits or outbox rows is *resumed*
//! later: attached again for one turn. Turns are taken in order, a few at a time, until nothing is unsent.
//!
//! This is a pure state machine, which `vfs::registry` and the simulator drive.

use crate::local::outbox::machine::{Backlog, Machine as Outbox};
use crate::remote::replicator::machine::{Condition, Snapshot};
use highwater_base::planted::{self, Bug};
use std::collections::{BTreeMap, VecDeque};

/// The pause before a database is resumed. A failed turn holds its slot meanwhile, which limits attempts in an outage.
const PAUSE_MS: u64 = 2_000;
/// The longest turn. It has room for a claim and an append on a slow link, which every turn must repeat.
const TURN_MS_MAX: u64 = 120_000;
/// Consecutive failed requests that end a turn. Finding a proxy's size limit takes up to five.
const ATTEMPTS_MAX: u32 = 7;

/// The state of a database's unsent work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Work {
    /// Nothing is unsent.
    Done,
    /// Sending may succeed without a pause.
    Sending,
    /// The server does not respond.
    Unavailable,
    /// The server rejects it until something is changed.
    Rejected,
}

impl Work {
    /// The state of a database's commits.
    #[must_use]
    pub fn of_commits(pending_commits: u64, replication: &Snapshot) -> Self {
        match replication.condition {
            _ if pending_commits == 0 => Self::Done,
            Some((condition, _)) if condition != Condition::Retrying => Self::Rejected,
            _ if replication.attempts >= ATTEMPTS_MAX => Self::Unavailable,
            _ => Self::Sending,
        }
    }

    /// Adds the state of the outbox, whose rows wait for the commits. `changed_commit` is the last commit that may
    /// have inserted rows.
    #[must_use]
    pub fn and_outbox(self, outbox: &Outbox, changed_commit: u64) -> Self {
        if self != Self::Done || planted::active(Bug::ForgetDetachedJobs) {
            return self;
        }
        let backlogs = || outbox.backlogs().values();
        let is_rejected = |backlog: &Backlog| backlog.failure.as_ref().is_some_and(|failure| failure.cause.rejected);
        if outbox.failure().is_some() {
            Self::Rejected
        } else if outbox.last_id_at(changed_commit).is_none() {
            Self::Sending
        } else if !outbox.is_enabled() || outbox.backlogs().is_empty() {
            Self::Done
        } else if backlogs().any(|backlog| backlog.failure.is_none()) {
            Self::Sending
        } else if backlogs().all(is_rejected) {
            Self::Rejected
        } else {
            Self::Unavailable
        }
    }
}

/// How many databases are attached without a connection.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Those whose last connection closed recently.
    pub idle_max: usize,
    /// Those that are resumed.
    pub resumed_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        // Each holds up to nine descriptors.
        Self { idle_max: 32, resumed_max: 8 }
    }
}

#[derive(Debug)]
struct Paused<K> {
    key: K,
    until_ms: u64,
    holds_slot: bool,
}

/// The databases of one process that have no connection, by key.
#[derive(Debug)]
pub struct Scheduler<K> {
    limits: Limits,
    /// Attached, and closed in this order.
    idle: VecDeque<K>,
    /// The work at the last detach. Each of these keys is in one of `paused`, `ready` and `resumed`.
    unsent: BTreeMap<K, Work>,
    paused: VecDeque<Paused<K>>,
    ready: VecDeque<K>,
    /// When each turn began.
    resumed: BTreeMap<K, u64>,
}

impl<K: Ord + Clone> Scheduler<K> {
    /// A process without databases.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            idle: VecDeque::new(),
            unsent: BTreeMap::new(),
            paused: VecDeque::new(),
            ready: VecDeque::new(),
            resumed: BTreeMap::new(),
        }
    }

    /// The application has opened a database, which now sends whatever was unsent.
    pub fn opened(&mut self, key: &K) {
        self.remove(key);
    }

    /// A database's last connection has closed. Returns a database to detach, if too many are idle.
    pub fn closed(&mut self, key: K) -> Option<K> {
        self.idle.retain(|other| *other != key);
        self.idle.push_back(key);
        if self.idle.len() > self.limits.idle_max { self.idle.pop_front() } else { None }
    }

    /// A database was detached for any reason, or could not be resumed.
    pub fn detached(&mut self, key: K, work: Work, now_ms: u64) {
        let holds_slot = self.resumed.contains_key(&key);
        self.remove(&key);
        if work != Work::Done && !planted::active(Bug::ForgetDetached) {
            self.unsent.insert(key.clone(), work);
            self.paused.push_back(Paused { key, until_ms: now_ms + PAUSE_MS, holds_slot });
        }
    }

    fn remove(&mut self, key: &K) {
        self.idle.retain(|other| other != key);
        if self.unsent.remove(key).is_some() && self.resumed.remove(key).is_none() {
            self.paused.retain(|paused| paused.key != *key);
            self.ready.retain(|other| other != key);
        }
    }

    /// Starts a turn if one is due. The caller attaches that database, or else reports it as detached.
    pub fn resume_next(&mut self, now_ms: u64) -> Option<K> {
        while let Some(paused) = self.paused.pop_front_if(|paused| paused.until_ms <= now_ms) {
            self.ready.push_back(paused.key);
        }
        let held_slots = self.paused.iter().filter(|paused| paused.holds_slot).count();
        if self.resumed.len() + held_slots >= self.limits.resumed_max {
            return None;
        }
        let key = self.ready.pop_front()?;
        self.resumed.insert(key.clone(), now_ms);
        Some(key)
    }

    /// The databases that are taking a turn.
    #[must_use]
    pub fn resumed(&self) -> Vec<K> {
        self.resumed.keys().cloned().collect()
    }

    /// Whether the caller must detach a resumed database.
    #[must_use]
    pub fn is_turn_over(&self, key: &K, work: Work, now_ms: u64) -> bool {
        self.resumed.get(key).is_some_and(|began_ms| work != Work::Sending || now_ms >= began_ms + TURN_MS_MAX)
    }

    /// When the next pause ends.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.paused.front().map(|paused| paused.until_ms)
    }

    /// The process is about to exit: every database gets another turn as soon as possible.
    pub fn hurry(&mut self) {
        self.ready.extend(self.paused.drain(..).map(|paused| paused.key));
        for work in self.unsent.values_mut() {
            *work = Work::Sending;
        }
    }

    /// Whether there is no point in waiting: all work is sent or rejected.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.unsent.values().all(|work| *work == Work::Rejected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_unsent(count: u32) -> Scheduler<u32> {
        let mut scheduler = Scheduler::new(Limits { idle_max: 1, resumed_max: 2 });
        for key in 0..count {
            scheduler.detached(key, Work::Unavailable, 0);
        }
        scheduler
    }

    fn resume_all(scheduler: &mut Scheduler<u32>, now_ms: u64) -> Vec<u32> {
        std::iter::from_fn(|| scheduler.resume_next(now_ms)).collect()
    }

    #[test]
    fn failed_turn_holds_its_slot_and_goes_last() {
        let mut scheduler = with_unsent(4);
        assert_eq!(scheduler.resume_next(PAUSE_MS - 1), None);
        assert_eq!(resume_all(&mut scheduler, PAUSE_MS), [0, 1]);
        scheduler.detached(0, Work::Rejected, PAUSE_MS);
        assert_eq!(scheduler.resume_next(PAUSE_MS), None);
        scheduler.detached(1, Work::Done, PAUSE_MS);
        assert_eq!(resume_all(&mut scheduler, PAUSE_MS), [2]);
        scheduler.detached(2, Work::Done, PAUSE_MS);
        assert_eq!(resume_all(&mut scheduler, 2 * PAUSE_MS), [3, 0]);
    }

    #[test]
    fn database_that_the_application_opens_is_not_resumed_or_detached() {
        let mut scheduler = with_unsent(2);
        assert_eq!(scheduler.resume_next(PAUSE_MS), Some(0));
        scheduler.opened(&0);
        scheduler.opened(&1);
        assert!(!scheduler.is_turn_over(&0, Work::Done, PAUSE_MS));
        assert_eq!(scheduler.resume_next(PAUSE_MS), None);
    }

    #[test]
    fn endless_turn_is_ended() {
        let mut scheduler = with_unsent(1);
        assert_eq!(scheduler.resume_next(PAUSE_MS), Some(0));
        assert!(!scheduler.is_turn_over(&0, Work::Sending, PAUSE_MS + TURN_MS_MAX - 1));
        assert!(scheduler.is_turn_over(&0, Work::Sending, PAUSE_MS + TURN_MS_MAX));
    }

    #[test]
    fn exit_tries_rejected_work_once_more() {
        let mut scheduler = with_unsent(0);
        scheduler.detached(7, Work::Rejected, 0);
        scheduler.hurry();
        assert!(!scheduler.is_drained());
        assert_eq!(scheduler.resume_next(0), Some(7));
        scheduler.detached(7, Work::Rejected, 0);
        assert!(scheduler.is_drained());
    }
}

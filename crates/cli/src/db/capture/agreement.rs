//! Lets several starts claim their streams only if none of them is refused.

use std::cell::Cell;
use std::sync::{Condvar, Mutex, PoisonError};

pub(super) struct Agreement {
    /// How many starts have yet to vote, or `None` once one has failed.
    undecided: Mutex<Option<usize>>,
    changed: Condvar,
}

/// One start's part. Dropping it without a vote counts as a failure, so that a panic leaves no other start waiting.
pub(super) struct Voter<'a> {
    agreement: &'a Agreement,
    has_voted: Cell<bool>,
}

impl Agreement {
    pub fn among(starts: usize) -> Self {
        Self { undecided: Mutex::new(Some(starts)), changed: Condvar::new() }
    }

    pub fn voter(&self) -> Voter<'_> {
        Voter { agreement: self, has_voted: Cell::new(false) }
    }
}

impl Voter<'_> {
    /// Only the first vote counts.
    pub fn vote(&self, is_ready: bool) {
        if self.has_voted.replace(true) {
            return;
        }
        let mut undecided = self.agreement.undecided.lock().unwrap_or_else(PoisonError::into_inner);
        *undecided = undecided.filter(|_| is_ready).map(|count| count - 1);
        self.agreement.changed.notify_all();
    }

    /// Votes to go on, and returns whether every other start does.
    pub fn await_all(&self) -> bool {
        self.vote(true);
        let Agreement { undecided, changed } = self.agreement;
        let undecided = undecided.lock().unwrap_or_else(PoisonError::into_inner);
        let decided = changed.wait_while(undecided, |undecided| undecided.is_some_and(|count| count > 0));
        decided.unwrap_or_else(PoisonError::into_inner).is_some()
    }
}

impl Drop for Voter<'_> {
    fn drop(&mut self) {
        self.vote(false);
    }
}

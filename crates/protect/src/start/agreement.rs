//! Lets several starts claim their streams only if none of them is refused, and limits how many work at a time.

use highwater_base::Lock as _;
use std::cell::Cell;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// Each start may restore a database, with its own buffers and connections.
const WORKING_MAX: usize = 16;

pub(super) struct Agreement {
    state: Mutex<State>,
    decided: Condvar,
    has_room: Condvar,
}

struct State {
    /// How many starts have yet to vote, or `None` once one has failed.
    undecided: Option<usize>,
    working: usize,
}

/// One start's part. Dropping it without a vote counts as a failure, so that a panic leaves no other start waiting.
pub(super) struct Voter<'a> {
    agreement: &'a Agreement,
    has_voted: Cell<bool>,
}

impl Agreement {
    pub fn among(starts: usize) -> Self {
        let state = Mutex::new(State { undecided: Some(starts), working: 0 });
        Self { state, decided: Condvar::new(), has_room: Condvar::new() }
    }

    /// Waits until one more start may work. `None` if another has failed.
    pub fn voter(&self) -> Option<Voter<'_>> {
        let is_open = self.enter(self.state());
        // Dropping it frees its turn.
        let voter = Voter { agreement: self, has_voted: Cell::new(false) };
        is_open.then_some(voter)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    /// Returns whether no start has failed.
    fn enter(&self, state: MutexGuard<'_, State>) -> bool {
        let state = self.has_room.wait_while(state, |state| state.working >= WORKING_MAX);
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        state.working += 1;
        state.undecided.is_some()
    }

    fn leave(&self) -> MutexGuard<'_, State> {
        let mut state = self.state();
        state.working -= 1;
        self.has_room.notify_one();
        state
    }
}

impl Voter<'_> {
    /// Only the first vote counts.
    pub fn vote(&self, is_ready: bool) {
        if self.has_voted.replace(true) {
            return;
        }
        let mut state = self.agreement.state();
        state.undecided = if is_ready { state.undecided.map(|count| count - 1) } else { None };
        if state.undecided.is_none_or(|count| count == 0) {
            self.agreement.decided.notify_all();
        }
    }

    /// Votes to go on, and returns whether every other start does.
    pub fn await_all(&self) -> bool {
        self.vote(true);
        let agreement = self.agreement;
        let state =
            agreement.decided.wait_while(agreement.leave(), |state| state.undecided.is_some_and(|count| count > 0));
        agreement.enter(state.unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for Voter<'_> {
    fn drop(&mut self) {
        self.vote(false);
        drop(self.agreement.leave());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failure_among_many_starts_lets_none_go_on() {
        const STARTS: usize = 3 * WORKING_MAX;
        for failing in [None, Some(0), Some(STARTS - 1)] {
            let agreement = Agreement::among(STARTS);
            let start = |n| agreement.voter().is_some_and(|voter| Some(n) != failing && voter.await_all());
            let results = std::thread::scope(|scope| {
                let threads = Vec::from_iter((0..STARTS).map(|n| scope.spawn(move || start(n))));
                Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
            });
            assert_eq!(results, [failing.is_none(); STARTS]);
        }
    }
}

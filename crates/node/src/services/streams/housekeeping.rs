//! Commands that a group proposes itself: what must come before it serves, and what keeps expiry.

use super::Streams;
use super::cache::Parked;
use super::wait::Waiter;
use crate::runtime::input::{Answer, Now, Output};
use crate::runtime::service::Context;

use crate::api::GroupState;
use crate::data_dir::restore_marker::Mark;
use highwater_base::Millis;

use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_store::Residence;
use highwater_stream::{Applied, Command, Due, Operation, Outcome, Refusal};
use std::collections::BTreeSet;

/// Streams of one group that one sweep looks at; the rest is a tenth of a second later.
const SWEEP_STREAMS_MAX: usize = 256;

/// What a group owes before it serves, and what it is about.
#[derive(Default)]
pub(super) struct Own {
    /// The mark of a restored directory, whose history event comes before everything else.
    mark: Option<Mark>,
    /// The term in which what must come first was proposed, and the entry of the last of it.
    asked: Option<(u64, u64)>,

    /// Streams that were reached by a reader or a writer, and may have to be told so.
    reached: BTreeSet<String>,
    /// Those whose touch is proposed.
    touching: BTreeSet<String>,
    /// Streams with a sliding expiry that somebody waits for.
    waited_for: BTreeSet<String>,
}

impl Own {
    pub fn new(mark: Option<Mark>) -> Self {
        Self { mark, ..Self::default() }
    }
}

impl<T> Streams<T> {
    /// Orders a command of the group's own; nobody waits for its answer.
    fn propose_own(&mut self, path: String, operation: Operation, at: Millis, uncommitted: &mut u64) -> Option<u64> {
        let record = Command { at, path, operation }.encode_behind(&[0; ENTRY_HEADER_BYTES]);
        self.partition.propose(record, &mut None, uncommitted)
    }

    /// Proposes what a new leader owes: the history event of a restored directory, and the grace period of sliding
    /// expiries. Returns whether these are applied.
    pub fn prepare_to_lead(&mut self, term: u64, now: Now, uncommitted: &mut u64) -> bool {
        if let Some((_, index)) = self.own.asked.filter(|(asked, _)| *asked == term) {
            return self.partition.replication.standing().applied >= index;
        }
        let event =
            self.own.mark.filter(|_| !self.history_recorded()).map(|Mark { nonce }| Operation::History { nonce });
        let grace = (self.state.machine.streams_sliding() > 0).then_some(Operation::Lead);
        let owes = event.is_some() || grace.is_some();
        for operation in event.into_iter().chain(grace) {
            self.own.asked =
                self.propose_own(String::new(), operation, now.wall, uncommitted).map(|index| (term, index));
        }
        !owes
    }

    /// Whether the history event of the directory's mark is behind this group; true where there is no mark.
    pub fn history_recorded(&self) -> bool {
        self.own.mark.is_none_or(|mark| self.state.machine.history_nonce() == Some(mark.nonce))
    }

    /// Notes that a request reached a stream, so that one whose expiry slides lives on.
    pub fn reached(&mut self, path: &str) {
        if !self.own.touching.contains(path) {
            self.own.reached.insert(path.to_owned());
        }
    }

    /// Whether there is a stream to be told that it was reached.
    pub fn has_reached(&self) -> bool {
        !self.own.reached.is_empty()
    }

    /// Notes that somebody begins to wait for a stream whose expiry slides.
    pub fn waited_for(&mut self, path: &str) {
        self.own.waited_for.insert(path.to_owned());
    }

    /// Proposes the touches of streams that were reached, as far as they are worth it; whether there were some.
    pub fn touch_reached(&mut self, now: Now, may: bool, uncommitted: &mut u64) -> bool {
        let reached = std::mem::take(&mut self.own.reached);
        let mut proposed = false;
        for path in reached.into_iter().filter(|_| may) {
            if self.lacks(&path) {
                // It left memory while somebody waits for it, and lives on all the same.
                self.own.reached.insert(path);
                continue;
            }
            let token = self.state.machine.touch_due(&path, now.wall);
            let Some(incarnation) = token.filter(|_| !self.own.touching.contains(&path)) else { continue };
            if self.propose_own(path.clone(), Operation::Touch { incarnation }, now.wall, uncommitted).is_some() {
                self.own.touching.insert(path);
                proposed = true;
            }
        }
        proposed
    }

    /// Proposes what expiry asks for: touches for those who wait, and the end of what is over.
    pub fn sweep(&mut self, cx: &mut Context<'_, T>) {
        // Followers sweep too, which drops their entries for deleted streams. They cannot propose.
        let prepares = self.partition.serving.is_none()
            && self.partition.replication.standing().role == highwater_consensus::Role::Leader;
        if self.partition.state != GroupState::Serving || prepares {
            return;
        }
        let waiters = &self.waiters;
        self.own.waited_for.retain(|path| waiters.any(path));
        self.own.reached.extend(self.own.waited_for.iter().cloned());
        if !cx.may_expire {
            return;
        }
        let stored = |object| self.partition.store.residence(object) == Residence::Stored;
        let mut missing = Vec::new();
        let due = self.state.machine.take_due(cx.now.wall, SWEEP_STREAMS_MAX, &stored, &mut missing);
        self.hot.sweep_waits |= !missing.is_empty();
        self.hot.want(missing);
        let cleanups = self.state.machine.take_cleanups();
        if self.partition.serving.is_some() && !cleanups.is_empty() {
            cx.out.push(Output::Cleanup(cleanups));
        }
        for Due { path, incarnation } in due {
            self.propose_own(path, Operation::Expire { incarnation }, cx.now.wall, cx.uncommitted);
        }
    }

    /// Notes what an applied command means for expiry.
    pub fn note_applied(&mut self, path: &str, applied: &Applied) {
        self.own.touching.remove(path);
        if reached_only(applied) {
            self.reached(path);
        }
        if matches!(applied.result, Ok(Outcome::Expired { stream: true })) {
            tracing::debug!(group = %self.partition.owner, path, "deleted an expired stream");
        }
    }

    /// The proposals of this leadership may be lost: touches are asked for anew.
    pub fn forget_touches(&mut self) {
        self.own.touching.clear();
    }

    /// Looks at every stream on behalf of those who wait: the group has a new history, which none of them asked for.
    pub fn wake_all(&mut self, at: Millis, out: &mut Vec<Output<T>>) {
        tracing::debug!(group = %self.partition.owner, "every stream of the group has a new incarnation ID");
        for Waiter { token, request, deadline } in self.waiters.take_all() {
            self.wake_one(Waiter { token, request, deadline }, at, out);
        }
    }
}

/// Whether an append changed nothing and yet reached its stream: then its window begins anew all the same.
fn reached_only(applied: &Applied) -> bool {
    applied.effects.is_empty()
        && match &applied.result {
            Ok(outcome) => {
                matches!(outcome, Outcome::Appended { .. } | Outcome::Repeated(_) | Outcome::Evicted { .. })
            }
            Err(refusal) => !matches!(
                refusal,
                Refusal::StreamNotFound
                    | Refusal::AlreadyExists
                    | Refusal::Fork(_)
                    | Refusal::IncarnationMismatch { .. }
            ),
        }
}

impl<T> Streams<T> {
    /// Answers one who waits, or lets them wait on.
    pub(super) fn wake_one(&mut self, waiter: Waiter<T>, at: Millis, out: &mut Vec<Output<T>>) {
        if self.lacks(&waiter.request.path) {
            return self.hot.park(Parked::Woken(waiter));
        }
        let Waiter { token, request, deadline } = waiter;
        match self.evaluate(request, at) {
            super::read::Evaluated::Answer(answer) => out.push(Output::Answer(token, answer)),
            super::read::Evaluated::Wait(request, _) => self.waiters.add(Waiter { token, request, deadline }),
        }
    }

    /// Whether an answer to a read means that the read reached its stream.
    pub(super) fn note_read(&mut self, path: &str, answer: &Answer, at: Millis) {
        let found = matches!(
            answer,
            Answer::Read(Ok(
                Ok(_) | Err(Refusal::Gone { .. } | Refusal::Inherited(_) | Refusal::OffsetOutOfRange { .. })
            ))
        );
        if found && self.state.machine.streams_sliding() > 0 {
            let due = self.state.machine.touch_due(path, at).is_some();
            if due {
                self.reached(path);
            }
        }
    }
}

//! Makes a standby with the role `single` the owner at its first commit.
//!
//! The transaction has already read, so catching up cannot help it: it commits only if the stream has nothing that it
//! did not see. If the server does not respond, it goes ahead only if the stream was idle, and the replicator claims
//! later. If an owner was active, this file probably lacks commits, and a local commit would get it fenced.

use super::claim::{CLAIM_TIMEOUT_MS, ClaimReply, Claiming};
use super::{FileState, Lsns};
use crate::local::engine::{ClaimWon, Role};
use crate::remote::handover::policy::{ROUND_BYTES, Step, Turn};
use highwater_api::copies::{Report, View};
use highwater_base::Offset;

/// Why the running transaction must not commit: the stream has, or probably has, commits that it did not see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stale(pub &'static str);

pub(super) const MISSED_COMMIT: Stale =
    Stale("stale: another machine committed during this transaction, which was rolled back; run it again");

pub(in crate::remote::handover) const OWNER_UNKNOWN: Stale = Stale(
    "stale: the server does not respond, and another machine was writing just before; the transaction was rolled back",
);

pub(in crate::remote::handover) const NOT_CLAIMED: Stale = Stale(
    "stale: this machine is not the writer, so the transaction was rolled back. The server is down, or another \
     writer or a rollback is still sending; see its status",
);

pub(super) const HELD: Stale =
    Stale("stale: a rollback holds the database, so the transaction was rolled back; run it again");

/// The result of the last output.
#[derive(Debug, Clone)]
pub(crate) enum Input {
    Start,
    /// The end of the stream.
    Head(Offset),
    /// The stream was deleted, replaced or rolled back.
    Discontinued,
    /// `None` if the server does not track the database.
    Turn(Option<View>),
    Claimed(ClaimReply),
    Failed,
}

/// What the driver does next. It holds the write lock throughout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    /// Results in `Head`, `Discontinued` or `Failed`.
    ReadHead {
        retry_ms: u64,
    },
    /// Results in `Turn` or `Failed`.
    RequestTurn,
    /// Results in `Claimed` or `Failed`.
    Claim {
        epoch: u64,
        retry_ms: u64,
    },
    /// Store the epoch, and stop being a standby.
    BecomeOwner(ClaimWon),
    /// Stop being a standby, and leave the claim to the replicator.
    LeaveStandby,
    Done(Result<(), Stale>),
}

#[derive(Debug, Clone, Copy)]
enum State {
    New,
    ReadingHead,
    RequestingTurn { head: Offset },
    Claiming { head: Offset, claim: Claiming },
    Done,
}

/// The takeover by one commit.
#[derive(Debug)]
pub(crate) struct FirstCommit {
    state: State,
    identity: Report,
    /// The end of all retries.
    deadline_ms: u64,
    turn: Turn,
    lsns: Lsns,
}

impl FirstCommit {
    pub fn new(identity: Report, now_ms: u64) -> Self {
        let deadline_ms = now_ms + CLAIM_TIMEOUT_MS;
        Self { state: State::New, identity, deadline_ms, turn: Turn::new(now_ms), lsns: Lsns::default() }
    }

    /// # Panics
    /// If `input` is not a result of the last output.
    pub fn step(&mut self, now_ms: u64, input: Input, file: &FileState) -> Vec<Output> {
        self.lsns.advance(file);
        match (self.state, input) {
            // A file with a role must have claimed before its transaction began.
            (State::New, Input::Start) if file.role != Role::Single => self.refuse(NOT_CLAIMED),
            (State::New, Input::Start) => {
                self.state = State::ReadingHead;
                vec![Output::ReadHead { retry_ms: self.deadline_ms.saturating_sub(now_ms) }]
            }
            (State::ReadingHead, Input::Head(head)) => self.on_head(now_ms, head, file),
            // The replicator finds the same, and stops or keeps the commit.
            (State::ReadingHead, Input::Discontinued) => self.commit_after(Output::LeaveStandby),
            (State::ReadingHead, Input::Failed) => self.decide_without_server(file),
            (State::RequestingTurn { head }, Input::Turn(view)) => {
                match self.turn.next(&self.identity, view.as_ref(), now_ms) {
                    Step::Wait => vec![Output::RequestTurn],
                    Step::GiveUp => self.refuse(HELD),
                    Step::Claim => self.claim(now_ms, head, Claiming::above(0, self.deadline_ms)),
                }
            }
            // The turn is only a courtesy to the owner.
            (State::RequestingTurn { head }, Input::Failed) => {
                self.claim(now_ms, head, Claiming::above(0, self.deadline_ms))
            }
            (State::Claiming { claim, .. }, Input::Claimed(ClaimReply::Won { start, end })) => {
                // The old owner is fenced now, so the next attempt finds no further commits.
                if start != file.progress.stream_end {
                    return self.refuse(MISSED_COMMIT);
                }
                self.commit_after(Output::BecomeOwner(claim.won(start, end, file)))
            }
            (State::Claiming { head, claim }, Input::Claimed(ClaimReply::Taken { epoch })) => match claim.next(epoch) {
                Some(next) => self.claim(now_ms, head, next),
                None => self.on_failed_claim(head, file),
            },
            (State::Claiming { head, .. }, Input::Claimed(ClaimReply::Unlocated) | Input::Failed) => {
                self.on_failed_claim(head, file)
            }
            (state, input) => panic!("a first commit cannot take {input:?} in {state:?}"),
        }
    }

    fn on_head(&mut self, now_ms: u64, head: Offset, file: &FileState) -> Vec<Output> {
        let progress = file.progress;
        // The old owner keeps the stream until this file is nearly current.
        if head.since(progress.stream_end) > ROUND_BYTES || progress.last_lsn > progress.acknowledged_lsn {
            return self.refuse(MISSED_COMMIT);
        }
        self.turn = Turn::new(now_ms);
        self.state = State::RequestingTurn { head };
        vec![Output::RequestTurn]
    }

    fn claim(&mut self, now_ms: u64, head: Offset, claim: Claiming) -> Vec<Output> {
        self.state = State::Claiming { head, claim };
        vec![Output::Claim { epoch: claim.epoch, retry_ms: claim.retry_ms(now_ms) }]
    }

    fn on_failed_claim(&mut self, head: Offset, file: &FileState) -> Vec<Output> {
        if head > file.progress.stream_end { self.refuse(MISSED_COMMIT) } else { self.decide_without_server(file) }
    }

    fn decide_without_server(&mut self, file: &FileState) -> Vec<Output> {
        if file.is_standby && file.has_seen_owner {
            return self.refuse(OWNER_UNKNOWN);
        }
        self.commit_after(Output::LeaveStandby)
    }

    fn commit_after(&mut self, output: Output) -> Vec<Output> {
        self.state = State::Done;
        vec![output, Output::Done(Ok(()))]
    }

    fn refuse(&mut self, why: Stale) -> Vec<Output> {
        self.state = State::Done;
        vec![Output::Done(Err(why))]
    }
}

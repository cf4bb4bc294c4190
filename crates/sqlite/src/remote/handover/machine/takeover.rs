//! Makes a standby the owner before a transaction has read anything.
//!
//! ```text
//!   catch up --> request the turn --> claim --> apply the old owner's last commits --> owner
//!      ^   |             |              |                       |
//!      +---+-------------+--------------+-----------------------+  not done yet, or a temporary failure
//! ```

use super::claim::{CLAIM_TIMEOUT_MS, ClaimReply, Claiming};
use super::{FileState, Lsns};
use crate::local::engine::ClaimWon;
use crate::remote::handover::policy::{Step, Turn, WAIT_MS_MAX};
use highwater_api::copies::{Report, View};
use highwater_base::Offset;

/// How long the server holds a request for the turn. The standby catches up between two of them.
pub const TURN_POLL_MS: u64 = 250;
/// The least pause after a failure.
pub(crate) const RETRY_MS: u64 = 200;
/// The age of an outage up to which a takeover waits for its end.
const OUTAGE_MS_MAX: u64 = 7_000;
/// No attempt begins later. It allows for catching up, and for the longest wait for the turn.
const TOTAL_MS_MAX: u64 = 2 * WAIT_MS_MAX;

/// The result of the last output.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Input {
    Start,
    /// Whether a round of catching up reached its end.
    Applied {
        is_complete: bool,
    },
    /// `None` if the server does not track the database.
    Turn(Option<View>),
    Claimed(ClaimReply),
    /// A request failed, and the status shows that.
    Failed {
        cause: Cause,
        /// How long the status has shown failures, also those before this takeover.
        outage_ms: u64,
        /// The pause that the server or the local disk needs.
        pause_ms: u64,
    },
    Woke,
}

/// Why a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The server is unreachable or unavailable.
    Temporary,
    /// The API key lacks a scope.
    Forbidden,
    Other,
}

/// What the driver does next. It holds the write lock throughout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// Run one round towards the stream's head. Results in `Applied` or `Failed`.
    CatchUp,
    /// Report the intent to write, and wait up to [`TURN_POLL_MS`]. Results in `Turn` or `Failed`.
    RequestTurn,
    /// Append a claim, and retry it for `retry_ms`. Results in `Claimed` or `Failed`.
    Claim {
        epoch: u64,
        retry_ms: u64,
    },
    /// Apply every commit up to `end`, and retry requests for `retry_ms`. Results in `Applied` or `Failed`.
    ApplyUpTo {
        end: Offset,
        retry_ms: u64,
    },
    /// Show in the status that another machine claims too. Results in a temporary `Failed`.
    ReportContention,
    /// Results in `Woke`.
    Sleep {
        ms: u64,
    },
    /// Remove an earlier failure from the status.
    ClearFailure,
    /// Store the epoch, and stop being a standby.
    BecomeOwner(ClaimWon),
    Done(Result<(), NotAcquired>),
}

/// Why a standby has not become the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotAcquired {
    Forbidden,
    Unavailable,
}

#[derive(Debug, Clone, Copy)]
enum State {
    New,
    CatchingUp,
    RequestingTurn,
    Claiming(Claiming),
    /// The claim has ended the previous epoch, so the commits before it are that epoch's last.
    Claimed {
        claim: Claiming,
        start: Offset,
        end: Offset,
    },
    Sleeping,
    Done,
}

/// One takeover.
#[derive(Debug)]
pub struct Takeover {
    state: State,
    identity: Report,
    began_ms: u64,
    turn: Turn,
    failures: u64,
    lsns: Lsns,
}

impl Takeover {
    /// `identity` is what this copy reports to the server.
    #[must_use]
    pub fn new(identity: Report, now_ms: u64) -> Self {
        let turn = Turn::new(now_ms);
        Self { state: State::New, identity, began_ms: now_ms, turn, failures: 0, lsns: Lsns::default() }
    }

    /// # Panics
    /// If `input` is not a result of the last output.
    pub fn step(&mut self, now_ms: u64, input: Input, file: &FileState) -> Vec<Output> {
        self.lsns.advance(file);
        match (self.state, input) {
            (State::New, Input::Start) | (State::Sleeping, Input::Woke) => vec![self.begin_attempt(now_ms, file)],
            (State::CatchingUp, Input::Applied { is_complete: true }) => {
                self.state = State::RequestingTurn;
                vec![Output::RequestTurn]
            }
            // The owner keeps the stream until this file is current.
            (State::CatchingUp | State::Claimed { .. }, Input::Applied { is_complete: false }) => {
                self.repeat_attempt(now_ms, file)
            }
            (State::RequestingTurn, Input::Turn(view)) => self.on_turn(now_ms, view.as_ref(), file),
            (State::Claiming(claim), Input::Claimed(reply)) => self.on_claim(now_ms, claim, reply, file),
            (State::Claimed { claim, start, end }, Input::Applied { is_complete: true }) => {
                // A stream that has lost data can put the claim below this file's end. Catching up reports that.
                if file.progress.stream_end != end {
                    return self.repeat_attempt(now_ms, file);
                }
                self.become_owner(claim.won(start, end, file))
            }
            (
                State::CatchingUp | State::RequestingTurn | State::Claiming(_) | State::Claimed { .. },
                Input::Failed { cause, outage_ms, pause_ms },
            ) => vec![self.on_failure(cause, outage_ms, pause_ms)],
            (state, input) => panic!("a takeover cannot take {input:?} in {state:?}"),
        }
    }

    fn begin_attempt(&mut self, now_ms: u64, file: &FileState) -> Output {
        if file.is_stopped || now_ms >= self.began_ms + TOTAL_MS_MAX {
            return self.end(Err(NotAcquired::Unavailable));
        }
        self.state = State::CatchingUp;
        Output::CatchUp
    }

    /// Only a whole attempt clears a failure. Otherwise a server that serves only reads would never look down for long.
    fn repeat_attempt(&mut self, now_ms: u64, file: &FileState) -> Vec<Output> {
        vec![Output::ClearFailure, self.begin_attempt(now_ms, file)]
    }

    fn on_turn(&mut self, now_ms: u64, view: Option<&View>, file: &FileState) -> Vec<Output> {
        match self.turn.next(&self.identity, view, now_ms) {
            Step::Wait => self.repeat_attempt(now_ms, file),
            Step::GiveUp => vec![Output::ClearFailure, self.end(Err(NotAcquired::Unavailable))],
            Step::Claim => {
                let current_epoch = view.map_or(0, |view| view.epoch);
                vec![self.claim(now_ms, Claiming::above(current_epoch, now_ms + CLAIM_TIMEOUT_MS))]
            }
        }
    }

    fn claim(&mut self, now_ms: u64, claim: Claiming) -> Output {
        self.state = State::Claiming(claim);
        Output::Claim { epoch: claim.epoch, retry_ms: claim.retry_ms(now_ms) }
    }

    fn on_claim(&mut self, now_ms: u64, claim: Claiming, reply: ClaimReply, file: &FileState) -> Vec<Output> {
        match reply {
            ClaimReply::Won { start, end } if start == file.progress.stream_end => {
                self.become_owner(claim.won(start, end, file))
            }
            ClaimReply::Won { start, end } => {
                self.state = State::Claimed { claim, start, end };
                vec![Output::ApplyUpTo { end, retry_ms: claim.retry_ms(now_ms) }]
            }
            ClaimReply::Taken { epoch } => match claim.next(epoch) {
                Some(next) => vec![self.claim(now_ms, next)],
                None => vec![Output::ReportContention],
            },
            ClaimReply::Unlocated => vec![Output::ReportContention],
        }
    }

    fn become_owner(&mut self, claim: ClaimWon) -> Vec<Output> {
        vec![Output::BecomeOwner(claim), Output::ClearFailure, self.end(Ok(()))]
    }

    fn on_failure(&mut self, cause: Cause, outage_ms: u64, pause_ms: u64) -> Output {
        self.failures += 1;
        let outage_ms = outage_ms.max(self.failures * RETRY_MS);
        let pause_ms = pause_ms.max(RETRY_MS);
        match cause {
            Cause::Temporary if outage_ms.saturating_add(pause_ms) <= OUTAGE_MS_MAX => {
                self.state = State::Sleeping;
                Output::Sleep { ms: pause_ms }
            }
            Cause::Temporary | Cause::Other => self.end(Err(NotAcquired::Unavailable)),
            Cause::Forbidden => self.end(Err(NotAcquired::Forbidden)),
        }
    }

    fn end(&mut self, result: Result<(), NotAcquired>) -> Output {
        self.state = State::Done;
        Output::Done(result)
    }
}

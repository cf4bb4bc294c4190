//! A firehose consumer that verifies every event against the sync specification and keeps each account's records.
//!
//! The follower does no I/O. [`Follower::step`] takes the time and an input, and returns findings and requests.
//! [`Follower::follow`] serves those requests from a [`Source`]:
//!
//! ```
//! # use highwater_base::Millis;
//! # use highwater_consumer::follower::{Follower, Input, Output, Options, Source};
//! # fn example(messages: Vec<bytes::Bytes>, source: &mut dyn Source, now: Millis) {
//! let mut follower = Follower::new(Options::default());
//! // The socket is opened with the cursor that the follower names.
//! let cursor = follower.cursor();
//! follower.follow(now, Input::Connected { cursor }, source);
//! for message in messages {
//!     for found in follower.follow(now, Input::Message(message), source) {
//!         assert!(!matches!(found, Output::Violation { .. }), "{found:?}");
//!     }
//! }
//! # }
//! ```
//!
//! Source: atproto sync specification, "Firehose"; atproto event stream specification, "Sequence Numbers".

mod account;
mod verify;

pub use account::{Account, Head, Lacks, Record, Unverified};
pub(crate) use verify::unverified_commit;

use crate::frame::{ErrorFrame, Frame, Position};
use crate::violation::Violation;
use account::Context;
use bytes::Bytes;
use highwater_base::Millis;
use highwater_repo::key::PublicKey;
use highwater_repo::syntax::{Did, Handle};
use highwater_repo::write::Operation;
use highwater_repo::{Cid, Tid};
use std::collections::{BTreeMap, VecDeque};

/// How far a revision may be ahead of the clock. This matches the network's relay.
pub const AHEAD_MS_MAX: u64 = 5 * 60_000;

/// Follower options.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Whether to keep record contents as well as their CIDs.
    pub bytes_kept: bool,
    /// How far a revision may be ahead of the clock.
    pub ahead_ms_max: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { bytes_kept: false, ahead_ms_max: AHEAD_MS_MAX }
    }
}

/// An input to the follower.
#[derive(Debug, Clone)]
pub enum Input {
    /// A connection was opened with this cursor.
    Connected {
        /// `None` for live events only.
        cursor: Option<u64>,
    },
    /// A binary message arrived.
    Message(Bytes),
    /// The response to [`Output::Resolve`].
    Key {
        /// The account.
        did: Did,
        /// The signing key in its DID document, or `None` if it is unavailable.
        key: Option<PublicKey>,
    },
    /// The response to [`Output::GetRepo`], or an initial repository.
    Repo {
        /// The account.
        did: Did,
        /// The CAR file, or `None` if it is unavailable.
        archive: Option<Bytes>,
    },
}

/// Why the local copy of a repository is out of sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// There is no local copy, and the commit is not the first.
    Unknown,
    /// A commit does not follow the local head.
    Chain,
    /// A commit's operations are incomplete or wrong.
    Broken,
    /// A `#sync` names another tree.
    Sync,
}

/// A finding or a request from the follower.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// The account's signing key is needed. Respond with [`Input::Key`].
    Resolve {
        /// The account.
        did: Did,
    },
    /// The whole repository is needed from `getRepo`. Respond with [`Input::Repo`].
    GetRepo {
        /// The account.
        did: Did,
    },
    /// An account's status changed.
    Account {
        /// The event's number.
        sequence: u64,
        /// The account.
        did: Did,
        /// The new status.
        position: Position,
    },
    /// An account's identity may have changed. Its key will be resolved again before it is used.
    Identity {
        /// The event's number.
        sequence: u64,
        /// The account.
        did: Did,
        /// Its handle.
        handle: Option<Handle>,
    },
    /// A commit was verified and applied.
    Committed {
        /// The event's number.
        sequence: u64,
        /// The account.
        did: Did,
        /// Its revision now.
        rev: Tid,
        /// The root of its tree now.
        data: Cid,
        /// Its operations.
        operations: Vec<Operation>,
    },
    /// A `#sync` matched the local tree, so only the revision changed.
    Advanced {
        /// The event's number.
        sequence: u64,
        /// The account.
        did: Did,
        /// Its revision now.
        rev: Tid,
    },
    /// An event's revision is not newer than the local one.
    Ignored {
        /// The event's number.
        sequence: u64,
        /// The account.
        did: Did,
        /// The event's revision.
        rev: Tid,
        /// The local revision.
        held: Tid,
        /// Whether this is expected because a fetched repository was ahead of the stream.
        fetched: bool,
    },
    /// The local copy is out of sync, and the whole repository is being requested.
    Desynchronized {
        /// The number of the event that shows it.
        sequence: u64,
        /// The account.
        did: Did,
        /// Why.
        cause: Cause,
    },
    /// The local copy is in sync again.
    Resynchronized {
        /// The account.
        did: Did,
        /// Its revision now.
        rev: Tid,
    },
    /// The stream continues after a gap.
    Outdated,
    /// The server sent an error and is closing the connection.
    Refused(ErrorFrame),
    /// The server violated the protocol. The offending event was not applied.
    Violation {
        /// The event's number, if it has one.
        sequence: Option<u64>,
        /// The account, if it is about one.
        did: Option<Did>,
        /// The violation.
        violation: Violation,
    },
}

/// Serves a follower's requests.
pub trait Source {
    /// Returns the signing key in an account's DID document.
    fn key(&mut self, did: &Did) -> Option<PublicKey>;
    /// Returns an account's repository from `getRepo`.
    fn repo(&mut self, did: &Did) -> Option<Bytes>;
}

/// A verifying firehose consumer.
#[derive(Debug, Clone, Default)]
pub struct Follower {
    options: Options,
    accounts: BTreeMap<Did, Account>,
    /// The number of the last event.
    cursor: Option<u64>,
    /// The next sequence number on this connection must be above this.
    last: u64,
    /// Whether the connection ended with an error.
    has_ended: bool,
}

impl Follower {
    /// Creates a follower with no accounts.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options, ..Self::default() }
    }

    /// The number of the last event: the cursor to connect with.
    #[must_use]
    pub fn cursor(&self) -> Option<u64> {
        self.cursor
    }

    /// The local state of an account.
    #[must_use]
    pub fn account(&self, did: &Did) -> Option<&Account> {
        self.accounts.get(did)
    }

    /// All known accounts, in DID order.
    pub fn accounts(&self) -> impl ExactSizeIterator<Item = (&Did, &Account)> {
        self.accounts.iter()
    }

    /// Accounts whose repository could not be fetched, in DID order. Their next event retries. To retry sooner, fetch
    /// the repository and pass [`Input::Repo`].
    #[must_use]
    pub fn lost(&self) -> Vec<Did> {
        let lost = self.accounts.iter().filter(|(_, account)| account.is_given_up());
        lost.map(|(did, _)| did.clone()).collect()
    }

    /// Accounts with unverified events, in DID order. Their next event requests what is missing again. To retry sooner,
    /// pass [`Input::Key`] or [`Input::Repo`].
    pub fn unverified(&self) -> impl Iterator<Item = (&Did, Unverified)> {
        self.accounts.iter().filter_map(|(did, account)| Some((did, account.unverified()?)))
    }

    /// Processes one input, and returns the findings and requests in order.
    pub fn step(&mut self, now: Millis, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        match input {
            Input::Connected { cursor } => self.connected(cursor),
            Input::Message(message) => self.message(now, message, &mut out),
            Input::Key { did, key } => {
                self.with_account(now, did, |account, context| account.key(context, key, &mut out))
            }
            Input::Repo { did, archive } => {
                self.with_account(now, did, |account, context| account.repo(context, archive, &mut out));
            }
        }
        out
    }

    /// Like [`Self::step`], but serves requests from `source` and returns only the findings.
    pub fn follow(&mut self, now: Millis, input: Input, source: &mut dyn Source) -> Vec<Output> {
        let (mut inputs, mut found) = (VecDeque::from([input]), Vec::new());
        while let Some(input) = inputs.pop_front() {
            for output in self.step(now, input) {
                match output {
                    Output::Resolve { did } => inputs.push_back(Input::Key { key: source.key(&did), did }),
                    Output::GetRepo { did } => inputs.push_back(Input::Repo { archive: source.repo(&did), did }),
                    other => found.push(other),
                }
            }
        }
        found
    }

    fn connected(&mut self, cursor: Option<u64>) {
        self.last = cursor.unwrap_or_default();
        self.has_ended = false;
        if cursor.is_none() {
            // Events between the two connections will not be sent.
            self.record_gap();
        }
    }

    /// Records a gap, after which a broken chain is not the server's fault.
    fn record_gap(&mut self) {
        self.accounts.values_mut().for_each(Account::record_gap);
    }

    fn with_account(&mut self, now: Millis, did: Did, act: impl FnOnce(&mut Account, &Context<'_>)) {
        let options = self.options;
        let account = self.accounts.entry(did.clone()).or_default();
        act(account, &Context { did: &did, now, options });
    }

    fn message(&mut self, now: Millis, message: Bytes, out: &mut Vec<Output>) {
        let frame = match Frame::decode(message) {
            Ok(frame) => frame,
            Err(error) => return out.push(violation(None, None, error.into())),
        };
        let (sequence, did) = (frame.sequence(), frame.did().cloned());
        if self.has_ended {
            return out.push(violation(sequence, did, Violation::AfterError(frame.kind())));
        }
        if let Some(number) = sequence {
            if number <= self.last {
                return out.push(violation(sequence, did, Violation::Sequence { last: self.last, told: number }));
            }
            self.last = number;
            self.cursor = sequence;
        }
        match frame {
            Frame::Outdated(_) => {
                self.record_gap();
                out.push(Output::Outdated);
            }
            Frame::Error(error) => {
                self.has_ended = true;
                out.push(Output::Refused(error));
            }
            event => {
                if let Some(did) = did {
                    self.with_account(now, did, |account, context| account.take(context, event, out));
                }
            }
        }
    }
}

fn violation(sequence: Option<u64>, did: Option<Did>, violation: Violation) -> Output {
    Output::Violation { sequence, did, violation }
}

//! A model of the network's relay reading one PDS, in virtual time.
//!
//! It reproduces the relay's limits, workers and reconnection behaviour, but forwards nothing. [`Relay::step`] takes
//! the time and an input, and [`Relay::due`] gives the next timer. The driver acts as the network: it delivers
//! messages, pongs and disconnects in order, and holds them back while [`Relay::reads`] is false. Only the
//! [follower](crate::follower) verifies signatures.
//!
//! Source: the relay of bluesky-social/indigo at `4b983a7`, `cmd/relay`: `slurper.go`, `crawl.go`, `ingest.go`, `verify.go`,
//! `account.go`, `stream/consumer.go` and `stream/schedulers/parallel`.

mod accounts;
mod connection;
mod limits;
mod workers;

pub use accounts::{Dropped, Held, Verdict};
pub use limits::Limits;

use crate::frame::Position;
use accounts::Accounts;
use bytes::Bytes;
use connection::{Connection, Incoming};
use highwater_base::Millis;
use highwater_repo::syntax::Did;

/// The relay's default limit on accounts per host.
pub const ACCOUNTS_DEFAULT: u64 = 100;
/// The interval at which the cursor is stored.
const PERSIST_MS: u64 = 4_000;
/// The delay after the second to tenth failed dial; the first is retried immediately. The real relay chooses up to a
/// second at random.
const SHORT_BACKOFF_MS: u64 = 500;
/// The number of failed dials after which the long delay replaces the short one.
const SHORT_BACKOFF_FAILURES: u32 = 10;
/// The delay after later failures.
const LONG_BACKOFF_MS: u64 = 30_000;
/// The number of failures at which the relay gives up.
const FAILURES_MAX: u32 = 16;

/// The relay's status for the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostStatus {
    /// The relay is reading the host or trying to.
    Active,
    /// The host sent `FutureCursor`, and is no longer dialed.
    Idle,
    /// The host was unreachable too often, and is no longer dialed.
    Offline,
}

/// An input to the relay.
#[derive(Debug, Clone)]
pub enum Input {
    /// A `requestCrawl` call.
    RequestCrawl,
    /// Whether [`Output::DescribeServer`] found a PDS.
    Described(bool),
    /// Whether [`Output::Dial`] succeeded.
    Dialed(bool),
    /// A binary message arrived.
    Message(Bytes),
    /// A pong arrived.
    Pong,
    /// The host closed the connection.
    Closed,
    /// The response to [`Output::GetRepoStatus`].
    RepoStatus {
        /// The account.
        did: Did,
        /// Its `active` and `status` fields, or `None` for an error. This is not a position in the event stream.
        position: Option<Position>,
    },
    /// The relay restarted from its stored state.
    Restart,
    /// Time passed.
    Tick,
}

/// An action of the relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Call `describeServer`. Respond with [`Input::Described`].
    DescribeServer,
    /// Open a connection. Respond with [`Input::Dialed`].
    Dial {
        /// The cursor, or `None` for live events only.
        cursor: Option<u64>,
    },
    /// It sends a ping.
    Ping,
    /// It closes the socket.
    Close,
    /// Call `getRepoStatus`. Respond with [`Input::RepoStatus`].
    GetRepoStatus {
        /// The account.
        did: Did,
    },
    /// A worker is done with an event.
    Processed {
        /// Its number.
        sequence: u64,
        /// The account.
        did: Did,
        /// The outcome.
        verdict: Verdict,
    },
    /// The host's status changed.
    Host(HostStatus),
}

/// A subscription's connection state.
#[derive(Debug)]
enum Link {
    /// Waiting to dial at this time.
    Waiting(u64),
    /// A dial is in progress.
    Dialing,
    /// Connected.
    Open(Box<Connection>),
}

/// A subscription to the host, from a crawl request until the relay gives up.
#[derive(Debug)]
struct Subscription {
    /// The cursor for the next dial, or 0 for none.
    cursor: u64,
    /// All events up to this number were processed, as last reported by the workers.
    last: u64,
    /// Failures since the cursor moved.
    failures: u32,
    limits: Limits,
    link: Link,
}

/// A relay subscribed to one host.
#[derive(Debug)]
pub struct Relay {
    now: u64,
    status: HostStatus,
    /// The stored cursor.
    stored: u64,
    persist_at: u64,
    accounts: Accounts,
    subscription: Option<Subscription>,
    /// The number of connections opened.
    connections: u64,
}

impl Relay {
    /// Creates a relay that does not know the host yet.
    #[must_use]
    pub fn new(now: Millis, account_limit: u64) -> Self {
        Self {
            now: now.0,
            status: HostStatus::Active,
            stored: 0,
            persist_at: now.0 + PERSIST_MS,
            accounts: Accounts::new(account_limit),
            subscription: None,
            connections: 0,
        }
    }

    /// Creates a relay that restarts with a stored cursor and dials immediately.
    #[must_use]
    pub fn resuming(now: Millis, account_limit: u64, cursor: u64) -> Self {
        let mut relay = Self { stored: cursor, ..Self::new(now, account_limit) };
        relay.subscribe();
        relay
    }

    /// The `getHostStatus` response: the host's status and the stored cursor.
    #[must_use]
    pub fn host(&self) -> (HostStatus, u64) {
        (self.status, self.stored)
    }

    /// Whether it is connected or redialing. A crawl request then has no effect.
    #[must_use]
    pub fn is_subscribed(&self) -> bool {
        self.subscription.is_some()
    }

    /// The number of connections opened.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.connections
    }

    /// What the relay holds for an account: its status, its latest commit, and whether it is throttled.
    #[must_use]
    pub fn account(&self, did: &Did) -> Option<&Held> {
        self.accounts.get(did)
    }

    /// The number of accounts seen, including those over the limit.
    #[must_use]
    pub fn account_count(&self) -> u64 {
        self.accounts.count()
    }

    /// Changes the account limit, and the event limits that depend on it.
    pub fn set_account_limit(&mut self, account_limit: u64) {
        self.accounts.set_limit(account_limit);
        if let Some(subscription) = &mut self.subscription {
            subscription.limits.set(account_limit);
        }
    }

    /// Whether the relay is reading from the socket. While it is not, even pongs wait.
    #[must_use]
    pub fn reads(&self) -> bool {
        matches!(&self.subscription, Some(Subscription { link: Link::Open(connection), .. }) if connection.reads())
    }

    /// The time of its next timer.
    #[must_use]
    pub fn due(&self) -> Option<Millis> {
        let subscription = self.subscription.as_ref()?;
        let due = match &subscription.link {
            Link::Waiting(until) => *until,
            Link::Dialing => self.persist_at,
            Link::Open(connection) => connection.due(self.now).min(self.persist_at),
        };
        Some(Millis(due.min(self.persist_at)))
    }

    /// Processes one input and returns the actions in order. `now` must not decrease.
    pub fn step(&mut self, now: Millis, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        self.run_timers(now, &mut out);
        match input {
            Input::RequestCrawl => out.push(Output::DescribeServer),
            Input::Described(true) => self.subscribe(),
            Input::Described(false) | Input::Tick => {}
            Input::Dialed(opened) => self.dialed(opened, &mut out),
            Input::Message(message) => self.incoming(Incoming::Message(message)),
            Input::Pong => self.incoming(Incoming::Pong),
            Input::Closed => self.incoming(Incoming::End),
            Input::RepoStatus { did, position } => self.receive_status(&did, position, &mut out),
            Input::Restart => {
                self.subscription = None;
                if self.status == HostStatus::Active && self.stored > 0 {
                    self.subscribe();
                }
            }
        }
        self.run_timers(now, &mut out);
        out
    }

    /// Advances time, firing each timer in turn.
    fn run_timers(&mut self, now: Millis, out: &mut Vec<Output>) {
        while let Some(Millis(at)) = self.due().filter(|at| *at <= now) {
            self.now = self.now.max(at);
            self.advance(out);
        }
        self.now = self.now.max(now.0);
        if self.subscription.is_none() {
            // The cursor is not stored while there is no subscription.
            self.persist_at = self.persist_at.max(self.now);
        }
    }

    fn advance(&mut self, out: &mut Vec<Output>) {
        if self.persist_at <= self.now {
            self.persist_at = self.now + PERSIST_MS;
            self.persist(out);
        }
        let (now, accounts) = (self.now, &mut self.accounts);
        let Some(subscription) = &mut self.subscription else { return };
        match &mut subscription.link {
            Link::Waiting(until) if *until <= now => {
                subscription.link = Link::Dialing;
                out.push(Output::Dial { cursor: Some(subscription.cursor).filter(|cursor| *cursor > 0) });
            }
            Link::Waiting(_) | Link::Dialing => {}
            Link::Open(connection) => {
                let ended = connection.advance(now, &mut subscription.limits, accounts, out);
                // A connection is cancelled when the host sends `FutureCursor`. The relay then unsubscribes.
                if connection.is_cancelled() && self.status != HostStatus::Idle {
                    self.status = HostStatus::Idle;
                    out.push(Output::Host(HostStatus::Idle));
                }
                if ended {
                    self.ended(out);
                }
            }
        }
    }

    /// Stores the cursor and marks the host active, as the relay does for every subscribed host.
    fn persist(&mut self, out: &mut Vec<Output>) {
        let Some(subscription) = &mut self.subscription else { return };
        subscription.record_progress();
        let cancelled = matches!(&subscription.link, Link::Open(connection) if connection.is_cancelled());
        if subscription.last > 0 && !cancelled {
            self.stored = subscription.last;
            if self.status != HostStatus::Active {
                self.status = HostStatus::Active;
                out.push(Output::Host(HostStatus::Active));
            }
        }
    }

    fn subscribe(&mut self) {
        if self.subscription.is_none() {
            let limits = Limits::new(self.accounts.limit());
            let link = Link::Waiting(self.now);
            let cursor = self.stored;
            self.subscription = Some(Subscription { cursor, last: cursor, failures: 0, limits, link });
        }
    }

    fn dialed(&mut self, opened: bool, out: &mut Vec<Output>) {
        let Some(subscription) = self.subscription.as_mut().filter(|it| matches!(it.link, Link::Dialing)) else {
            return;
        };
        if opened {
            self.connections += 1;
            subscription.link = Link::Open(Box::new(Connection::new(self.now)));
            return;
        }
        let wait_ms = match subscription.failures {
            0 => 0,
            failures if failures < SHORT_BACKOFF_FAILURES => SHORT_BACKOFF_MS,
            _ => LONG_BACKOFF_MS,
        };
        subscription.failures += 1;
        subscription.link = Link::Waiting(self.now + wait_ms);
        if subscription.failures == FAILURES_MAX {
            self.subscription = None;
            self.status = HostStatus::Offline;
            out.push(Output::Host(HostStatus::Offline));
        }
    }

    fn incoming(&mut self, incoming: Incoming) {
        if let Some(Subscription { link: Link::Open(connection), .. }) = &mut self.subscription {
            connection.push(incoming);
        }
    }

    fn receive_status(&mut self, did: &Did, position: Option<Position>, out: &mut Vec<Output>) {
        if let Some(Subscription { link: Link::Open(connection), .. }) = &mut self.subscription {
            connection.receive_status(self.now, did, position, &mut self.accounts, out);
        }
    }

    /// Handles the end of a connection once its workers are done. The next one resumes after the events that they
    /// processed.
    fn ended(&mut self, out: &mut Vec<Output>) {
        out.push(Output::Close);
        let Some(subscription) = &mut self.subscription else { return };
        subscription.record_progress();
        let cancelled = matches!(&subscription.link, Link::Open(connection) if connection.is_cancelled());
        subscription.link = Link::Waiting(self.now);
        let moved = subscription.last > subscription.cursor;
        if moved {
            subscription.cursor = subscription.last;
            subscription.failures = 0;
            self.stored = subscription.last;
        }
        if cancelled {
            self.subscription = None;
        }
    }
}

impl Subscription {
    /// Records the workers' progress.
    fn record_progress(&mut self) {
        if let Link::Open(connection) = &self.link
            && connection.processed() > 0
        {
            self.last = connection.processed();
        }
    }
}

//! A simulated firehose consumer that reads slowly, disconnects and resumes from its cursor.

use super::server::Server;
use crate::invariants::{Checked, Invariant, violated};
use bytes::Bytes;
use highwater_base::Millis;
use highwater_consumer::follower::{Follower, Input, Options, Output, Source};
use highwater_consumer::{Frame, Violation};
use highwater_host::{CursorRefused, Delivery, Host, Subscription};
use highwater_pds::AccountId;
use highwater_repo::Tid;
use highwater_repo::key::PublicKey;
use highwater_repo::syntax::Did;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A consumer.
#[derive(Default)]
pub struct Observer {
    /// The state machine that verifies events and tracks each account.
    pub follower: Follower,
    /// Each account's revision at a consumer that resynchronizes only on `#sync`, and whether its commits since then formed a
    /// chain. The follower also repairs a broken chain, which would hide a missing or stale `#sync`.
    chains: BTreeMap<Did, (Tid, bool)>,
    subscription: Option<Subscription>,
    /// Messages sent but not yet read.
    socket: VecDeque<Bytes>,
    /// Whether a fetch failed, so that it is waiting for the next event to retry.
    pub missed: bool,
    /// Whether events may have expired unseen, leaving account statuses unknown until they change.
    partial: bool,
    /// Accounts that were erased while it read, whose events may have been omitted.
    omitted: BTreeSet<Did>,
    /// Accounts of `omitted` that a restore brought back. Their next commit will not follow the last one that it saw.
    revived: BTreeSet<Did>,
    /// The number of `OutdatedCursor` messages received.
    pub outdated: u64,
    /// The number of repository fetches.
    pub fetched: u64,
}

/// Fetches keys and repositories from the server while it runs.
struct Fetcher<'a> {
    host: Option<&'a Host>,
    missed: bool,
    fetched: u64,
}

/// Finds an account by DID.
#[must_use]
pub fn account_of(host: &Host, did: &Did) -> Option<AccountId> {
    host.state(|state| state.by_did(did.as_str()).map(|account| account.id))
}

/// Exports an account's repository, or returns `None` if it is not served.
/// # Errors
/// [`Invariant::BlocksAreThere`] if the export fails.
pub fn repository(host: &Host, account: AccountId) -> Checked<Option<Bytes>> {
    use highwater_host::ReadError;
    let broken = |error: ReadError| violated(Invariant::BlocksAreThere, format!("account {}: {error}", account.0));
    let mut export = match host.export(account) {
        Ok(export) => export,
        Err(ReadError::Account(_)) => return Ok(None),
        Err(error) => return broken(error),
    };
    let mut archive = Vec::new();
    loop {
        match export.chunk() {
            Ok(Some(chunk)) => archive.extend_from_slice(&chunk),
            Ok(None) => return Ok(Some(archive.into())),
            Err(error) => return broken(error),
        }
    }
}

impl Source for Fetcher<'_> {
    fn key(&mut self, did: &Did) -> Option<PublicKey> {
        let key = self.host.and_then(|host| {
            host.state(|state| state.by_did(did.as_str()).and_then(|row| PublicKey::parse(&row.key.public).ok()))
        });
        self.missed |= key.is_none();
        key
    }

    fn repo(&mut self, did: &Did) -> Option<Bytes> {
        self.fetched += 1;
        // A read failure may be a one-off disk fault, so treat it as unavailable.
        let archive = self.host.and_then(|host| repository(host, account_of(host, did)?).ok()?);
        self.missed |= archive.is_none();
        archive
    }
}

impl Observer {
    /// A disconnected consumer that has seen no events.
    #[must_use]
    pub fn new() -> Self {
        Self { follower: Follower::new(Options::default()), ..Self::default() }
    }

    /// Whether it has a connection.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.subscription.is_some()
    }

    /// Whether events may have expired unseen.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.partial
    }

    /// Disconnects and discards unread messages.
    pub fn disconnect(&mut self) {
        self.subscription = None;
        self.socket.clear();
    }

    /// Records that a restore brought back accounts that were erased after the backup.
    pub fn revive(&mut self, erased: &BTreeSet<Did>) {
        self.revived.extend(self.omitted.intersection(erased).cloned());
        self.omitted.clear();
    }

    fn note_erased(&mut self, host: &Host) {
        host.state(|state| {
            let erased = state.accounts.values().filter(|account| account.standing.erased);
            self.omitted.extend(erased.map(|account| account.did.clone()));
        });
    }

    /// Connects at its cursor. A new consumer starts at the oldest event if `from_start`, and otherwise live.
    /// # Errors
    /// [`Invariant::CursorsAreKnown`].
    pub fn connect(&mut self, host: &Host, from_start: bool, now: Millis) -> Checked {
        self.disconnect();
        let cursor = self.follower.cursor().or(from_start.then_some(0));
        let oldest = host.state(|state| state.events.oldest());
        self.partial |= match cursor {
            None => true,
            Some(0) => oldest.is_some_and(|oldest| oldest.ordinal > 0),
            Some(cursor) => oldest.is_some_and(|oldest| cursor + 1 < oldest.seq.0),
        };
        match host.subscribe(cursor) {
            Ok(subscription) => self.subscription = Some(subscription),
            Err(CursorRefused::Stopped(_)) => return Ok(()),
            Err(error @ CursorRefused::Future { .. }) => {
                return violated(Invariant::CursorsAreKnown, error.to_string());
            }
        }
        let mut fetcher = Fetcher { host: Some(host), missed: false, fetched: 0 };
        self.follower.follow(now, Input::Connected { cursor }, &mut fetcher);
        Ok(())
    }

    /// Reads up to `most` messages and returns the count.
    /// # Errors
    /// [`Invariant::FollowersFindNoFault`].
    pub fn read(&mut self, server: &Server, most: usize) -> Checked<usize> {
        self.read_from(server.host(), Millis(server.clocks.true_ms()), most)
    }

    pub(crate) fn read_from(&mut self, host: Option<&Host>, now: Millis, most: usize) -> Checked<usize> {
        if let Some(host) = host {
            self.note_erased(host);
        }
        let mut read = 0;
        while read < most {
            if self.socket.is_empty() {
                match self.subscription.as_mut().and_then(Subscription::take) {
                    Some(Delivery::Frames(frames)) => self.socket.extend(frames),
                    Some(Delivery::TooSlow) => {
                        return violated(Invariant::FollowersFindNoFault, "a consumer was disconnected as too slow");
                    }
                    Some(Delivery::Ended(_)) => {
                        self.disconnect();
                        break;
                    }
                    None => break,
                }
            }
            let Some(message) = self.socket.pop_front() else { break };
            self.handle_message(host, message, now)?;
            read += 1;
        }
        Ok(read)
    }

    /// The revision that it reached through `#sync` and an unbroken chain of commits.
    pub(crate) fn chained_rev(&self, did: &Did) -> Option<Tid> {
        self.chains.get(did).and_then(|(rev, intact)| intact.then_some(*rev))
    }

    fn extend_chain(&mut self, message: Bytes) {
        let (intact, did, rev) = match Frame::decode(message) {
            Ok(Frame::Sync(sync)) => (true, sync.did, sync.rev),
            Ok(Frame::Commit(commit)) => {
                let held = self.chains.get(&commit.did).copied();
                (held == commit.since.map(|since| (since, true)), commit.did, commit.rev)
            }
            _ => return,
        };
        if self.chains.get(&did).is_none_or(|(held, _)| rev > *held) {
            self.chains.insert(did, (rev, intact));
        }
    }

    fn handle_message(&mut self, host: Option<&Host>, message: Bytes, now: Millis) -> Checked {
        self.extend_chain(message.clone());
        let mut fetcher = Fetcher { host, missed: false, fetched: 0 };
        let outputs = self.follower.follow(now, Input::Message(message), &mut fetcher);
        self.missed |= fetcher.missed;
        self.fetched += fetcher.fetched;
        for output in outputs {
            match output {
                // It missed the earlier commits and must fetch the repository. Allow this once.
                Output::Violation { did: Some(did), violation: Violation::Since { .. }, .. }
                    if self.revived.remove(&did) => {}
                Output::Violation { .. } | Output::Refused(_) => {
                    return violated(Invariant::FollowersFindNoFault, format!("{output:?}"));
                }
                Output::Outdated => {
                    self.outdated += 1;
                    // After a gap, any chain may be broken.
                    self.revived.clear();
                }
                Output::Resynchronized { did, .. } => drop(self.revived.remove(&did)),
                _ => {}
            }
        }
        Ok(())
    }
}

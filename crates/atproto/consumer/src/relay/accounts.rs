//! The relay's per-account state, and its handling of each event.

use crate::follower::{AHEAD_MS_MAX, unverified_commit};
use crate::frame::{AccountFrame, CommitFrame, Frame, Position, SyncFrame};
use highwater_repo::syntax::Did;
use highwater_repo::{Cid, Tid};
use std::collections::BTreeMap;

/// The relay's state for an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// Whether the account is over the host's limit, so that its repository events are dropped.
    pub throttled: bool,
    /// Its last known status.
    pub position: Position,
    /// The revision of its latest commit.
    pub rev: Option<Tid>,
    /// The root of the tree at that commit.
    pub data: Option<Cid>,
}

/// The outcome of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It was forwarded.
    Forwarded,
    /// It was forwarded with a warning that it does not follow the previous commit.
    Warned,
    /// It was dropped.
    Dropped(Dropped),
    /// It was an informational message.
    Noted,
    /// It was `FutureCursor`, so the relay unsubscribes.
    Cancelled,
}

/// Why an event was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dropped {
    /// The account is over the host's limit.
    Throttled,
    /// The account is inactive, and its host confirms this or does not respond.
    Inactive,
    /// The revision is not newer than the stored one.
    Old,
    /// The revision is too far ahead of the clock.
    Future,
    /// The commit block is missing or does not match the event.
    Broken,
    /// A commit other than the first has no `prevData`.
    NoPreviousData,
}

/// The next step for an event.
pub(super) enum Next {
    Done(Verdict),
    /// Ask the host for the account's status.
    QueryStatus(Did),
}

/// The accounts of one host.
#[derive(Debug)]
pub(super) struct Accounts {
    limit: u64,
    held: BTreeMap<Did, Held>,
    /// In order of arrival, which is the order in which a raised limit admits them.
    order: Vec<Did>,
}

impl Accounts {
    pub fn new(limit: u64) -> Self {
        Self { limit, held: BTreeMap::new(), order: Vec::new() }
    }

    pub fn limit(&self) -> u64 {
        self.limit
    }

    pub fn count(&self) -> u64 {
        self.order.len() as u64
    }

    pub fn get(&self, did: &Did) -> Option<&Held> {
        self.held.get(did)
    }

    pub fn set_limit(&mut self, limit: u64) {
        let mut free_slots = limit.saturating_sub(self.limit);
        self.limit = limit;
        for did in &self.order {
            let held = self.held.get_mut(did).expect("every account in the order is held");
            if free_slots > 0 && held.throttled && held.position.is_active() {
                held.throttled = false;
                free_slots -= 1;
            }
        }
    }

    fn entry(&mut self, did: &Did) -> &mut Held {
        let throttled = self.count() >= self.limit;
        if !self.held.contains_key(did) {
            self.order.push(did.clone());
        }
        let fresh = Held { throttled, position: Position::ACTIVE, rev: None, data: None };
        self.held.entry(did.clone()).or_insert(fresh)
    }

    /// Processes an event. `status_response` is the host's status response, if one was requested.
    pub fn process(&mut self, now: u64, frame: &Frame, status_response: Option<Option<Position>>) -> Next {
        Next::Done(match frame {
            Frame::Account(AccountFrame { did, position, .. }) => {
                self.entry(did).position = *position;
                Verdict::Forwarded
            }
            Frame::Identity(frame) => {
                self.entry(&frame.did);
                Verdict::Forwarded
            }
            Frame::Outdated(_) => Verdict::Noted,
            Frame::Error(error) if error.error == "FutureCursor" => Verdict::Cancelled,
            Frame::Error(_) => Verdict::Noted,
            Frame::Commit(CommitFrame { did, .. }) | Frame::Sync(SyncFrame { did, .. }) => {
                let held = self.entry(did);
                if !held.throttled && !held.position.is_active() {
                    match status_response {
                        None => return Next::QueryStatus(did.clone()),
                        Some(Some(position)) => held.position = position,
                        Some(None) => {}
                    }
                }
                match held.process_repo_event(now, frame) {
                    Ok(verdict) => verdict,
                    Err(dropped) => Verdict::Dropped(dropped),
                }
            }
        })
    }
}

impl Held {
    fn process_repo_event(&mut self, now: u64, frame: &Frame) -> Result<Verdict, Dropped> {
        if self.throttled {
            return Err(Dropped::Throttled);
        }
        if !self.position.is_active() {
            return Err(Dropped::Inactive);
        }
        let (rev, blocks) = match frame {
            Frame::Commit(frame) => (frame.rev, &frame.blocks),
            Frame::Sync(frame) => (frame.rev, &frame.blocks),
            _ => return Ok(Verdict::Noted),
        };
        // A #sync is accepted at any revision.
        if matches!(frame, Frame::Commit(_)) && self.rev.is_some_and(|held| rev <= held) {
            return Err(Dropped::Old);
        }
        let commit = unverified_commit(blocks).filter(|commit| Some(&commit.did) == frame.did() && commit.rev == rev);
        let commit = commit.ok_or(Dropped::Broken)?;
        if (rev.micros() / 1_000).saturating_sub(now) > AHEAD_MS_MAX {
            return Err(Dropped::Future);
        }
        let verdict = match frame {
            Frame::Commit(frame) => self.check_chain(frame)?,
            _ => Verdict::Forwarded,
        };
        self.rev = Some(rev);
        self.data = Some(commit.data);
        Ok(verdict)
    }

    /// A broken chain only causes a warning. A missing `prevData` drops the commit.
    fn check_chain(&self, frame: &CommitFrame) -> Result<Verdict, Dropped> {
        let Some(rev) = self.rev else { return Ok(Verdict::Forwarded) };
        if frame.previous_data.is_none() {
            return Err(Dropped::NoPreviousData);
        }
        let follows = frame.previous_data == self.data && frame.since == Some(rev);
        Ok(if follows { Verdict::Forwarded } else { Verdict::Warned })
    }
}

//! The follower's state for one account, and how events change it.
//!
//! Events are queued while the account's signing key is being resolved. If the local copy falls out of sync, the whole
//! repository is fetched again, and the newer queued commits are applied to it.

use super::verify::{self, BlockMap};
use super::{Cause, Options, Output};
use crate::frame::{AccountFrame, CommitFrame, Frame, IdentityFrame, Position, Status, SyncFrame};
use crate::violation::Violation;
use bytes::Bytes;
use highwater_base::Millis;
use highwater_repo::key::PublicKey;
use highwater_repo::syntax::{Did, Handle};
use highwater_repo::{Cid, Commit, Tid};
use std::collections::{BTreeMap, VecDeque};

/// The limit on events queued while waiting for a key or a repository. Later ones are dropped and detected as a gap.
const WAITING_MAX: usize = 1_000;

/// The account, time and options of the current step.
pub(super) struct Context<'a> {
    pub did: &'a Did,
    pub now: Millis,
    pub options: Options,
}

/// The latest verified commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// Its revision.
    pub rev: Tid,
    /// Its CID.
    pub commit: Cid,
    /// The root of its tree.
    pub data: Cid,
}

/// A record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Its CID.
    pub cid: Cid,
    /// Its bytes, if they are kept.
    pub bytes: Option<Bytes>,
}

/// What is missing to verify an account's events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lacks {
    /// The signing key.
    Key,
    /// The whole repository.
    Repository,
}

/// An account's events that could not be verified yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unverified {
    /// What is missing.
    pub lacks: Lacks,
    /// The number of events.
    pub events: u64,
}

/// The state of a repository that is out of sync.
#[derive(Debug, Clone, Default)]
struct Desync {
    /// The minimum revision for the fetched repository: that of a `#sync`, or of the commit that revealed the problem.
    wanted_rev: Option<Tid>,
    /// While a fetch is pending, the value of `wanted_rev` when it was requested.
    requested: Option<Option<Tid>>,
    /// Commits received since.
    waiting: VecDeque<CommitFrame>,
}

/// The follower's state for one account.
#[derive(Debug, Clone, Default)]
pub struct Account {
    position: Option<Position>,
    handle: Option<Handle>,
    head: Option<Head>,
    /// `None` until a complete repository is known, and after the account is deleted.
    records: Option<BTreeMap<String, Record>>,
    key: Option<PublicKey>,
    /// Whether the key has been requested.
    resolving: bool,
    /// Events waiting for the key, and all later events.
    waiting: VecDeque<Frame>,
    /// Events dropped because the queue was full.
    dropped: u64,
    /// A repository that waits for the key.
    archive: Option<Bytes>,
    desync: Option<Desync>,
    /// Whether events may have been missed since the last one that was applied.
    gap: bool,
    /// The revision of the last fetched repository.
    fetched: Option<Tid>,
}

impl Account {
    /// The status from the latest `#account`.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.position
    }

    /// The handle from the latest `#identity`.
    #[must_use]
    pub fn handle(&self) -> Option<&Handle> {
        self.handle.as_ref()
    }

    /// The latest verified commit.
    #[must_use]
    pub fn head(&self) -> Option<Head> {
        self.head
    }

    /// The records by path, or `None` if they are unknown or the account was deleted.
    #[must_use]
    pub fn records(&self) -> Option<&BTreeMap<String, Record>> {
        self.records.as_ref()
    }

    /// Whether the local copy matches everything the server has sent.
    #[must_use]
    pub fn is_synchronized(&self) -> bool {
        self.desync.is_none() && self.waiting.is_empty()
    }

    pub(super) fn is_given_up(&self) -> bool {
        self.desync.as_ref().is_some_and(|desync| desync.requested.is_none())
    }

    /// The events that could not be verified for lack of a key or a repository.
    pub(super) fn unverified(&self) -> Option<Unverified> {
        let waiting = (self.waiting.len() as u64).saturating_add(self.dropped);
        if waiting > 0 {
            return Some(Unverified { lacks: Lacks::Key, events: waiting });
        }
        // Count at least one, because a `#sync` that revealed the problem is not queued.
        let desync = self.desync.as_ref()?;
        Some(Unverified { lacks: Lacks::Repository, events: (desync.waiting.len() as u64).max(1) })
    }

    pub(super) fn record_gap(&mut self) {
        self.gap = true;
    }

    /// Handles an event. If it needs the key, it and all later events wait for that.
    pub(super) fn take(&mut self, context: &Context<'_>, event: Frame, out: &mut Vec<Output>) {
        let of_repository = matches!(event, Frame::Commit(_) | Frame::Sync(_));
        if !self.waiting.is_empty() || of_repository && self.key.is_none() {
            if of_repository && self.waiting.len() >= WAITING_MAX {
                self.dropped = self.dropped.saturating_add(1);
                return self.resolve(context, out);
            }
            self.waiting.push_back(event);
            return self.resolve(context, out);
        }
        match event {
            Frame::Account(frame) => self.set_status(context, &frame, out),
            Frame::Identity(frame) => self.identify(context, frame, out),
            Frame::Commit(frame) => self.commit(context, frame, out),
            Frame::Sync(frame) => self.sync(context, &frame, out),
            Frame::Outdated(_) | Frame::Error(_) => {}
        }
    }

    fn resolve(&mut self, context: &Context<'_>, out: &mut Vec<Output>) {
        if !self.resolving {
            self.resolving = true;
            out.push(Output::Resolve { did: context.did.clone() });
        }
    }

    /// Handles the response to a key request.
    pub(super) fn key(&mut self, context: &Context<'_>, key: Option<PublicKey>, out: &mut Vec<Output>) {
        self.resolving = false;
        self.key = key.or(self.key);
        if self.key.is_none() {
            return;
        }
        if let Some(archive) = self.archive.take() {
            self.repo(context, Some(archive), out);
        }
        for event in std::mem::take(&mut self.waiting) {
            self.take(context, event, out);
        }
        // Record the gap only now, because the queued events were contiguous.
        if std::mem::take(&mut self.dropped) > 0 {
            self.record_gap();
        }
    }

    fn set_status(&mut self, context: &Context<'_>, frame: &AccountFrame, out: &mut Vec<Output>) {
        let AccountFrame { sequence, position, .. } = *frame;
        self.position = Some(position);
        if position.status() == Some(Status::Deleted) {
            // Keep the revision, so that older commits are still rejected.
            self.records = None;
            self.desync = None;
        }
        out.push(Output::Account { sequence, did: context.did.clone(), position });
    }

    fn identify(&mut self, context: &Context<'_>, frame: IdentityFrame, out: &mut Vec<Output>) {
        let IdentityFrame { sequence, handle, .. } = frame;
        self.key = None;
        self.handle = handle.clone().or(self.handle.take());
        out.push(Output::Identity { sequence, did: context.did.clone(), handle });
    }

    /// Checks the account's status and the revision before a repository event is applied.
    fn check_status_and_rev(&self, context: &Context<'_>, sequence: u64, rev: Tid, out: &mut Vec<Output>) -> bool {
        if let Some(position) = self.position.filter(|position| !position.is_active()) {
            if !self.gap {
                out.push(violation_of(context, sequence, Violation::Inactive(position)));
            }
            return false;
        }
        if let Some(held) = self.head.map(|head| head.rev).filter(|held| rev <= *held) {
            let fetched = self.fetched.is_some_and(|fetched| rev <= fetched);
            out.push(Output::Ignored { sequence, did: context.did.clone(), rev, held, fetched });
            return false;
        }
        let ahead_ms = (rev.micros() / 1_000).saturating_sub(context.now.0);
        if ahead_ms > context.options.ahead_ms_max {
            out.push(violation_of(context, sequence, Violation::Future { rev, ahead_ms }));
            return false;
        }
        true
    }

    fn commit(&mut self, context: &Context<'_>, frame: CommitFrame, out: &mut Vec<Output>) {
        let (sequence, rev) = (frame.sequence, frame.rev);
        let Some(key) = self.key.filter(|_| self.check_status_and_rev(context, sequence, rev, out)) else { return };
        let (commit, blocks) = match verify::commit(&frame, &key) {
            Ok(verified) => verified,
            Err(violation) => return out.push(violation_of(context, sequence, violation)),
        };
        if self.desync.is_some() {
            return self.request_repo(context, Some(frame), out);
        }
        if let Err(violation) = verify::operations(&frame, &commit, &blocks) {
            out.push(violation_of(context, sequence, violation));
            return self.desynchronize(context, sequence, Cause::Broken, Some(frame), out);
        }
        match self.check_chain(&frame) {
            Ok(()) => self.apply(context, &frame, &commit, &blocks, out),
            Err((cause, violation)) => {
                out.extend(violation.filter(|_| !self.gap).map(|violation| violation_of(context, sequence, violation)));
                self.desynchronize(context, sequence, cause, Some(frame), out);
            }
        }
    }

    /// Checks that a commit follows the local head.
    fn check_chain(&self, frame: &CommitFrame) -> Result<(), (Cause, Option<Violation>)> {
        let (since, previous) = (frame.since, frame.previous_data);
        match self.head {
            None if since.is_none() => Ok(()),
            None => Err((Cause::Unknown, None)),
            Some(head) if since != Some(head.rev) => {
                Err((Cause::Chain, Some(Violation::Since { held: Some(head.rev), told: since })))
            }
            Some(head) if previous != Some(head.data) => {
                Err((Cause::Chain, Some(Violation::PreviousData { held: head.data, told: previous })))
            }
            Some(_) if self.records.is_none() => Err((Cause::Unknown, None)),
            Some(_) => Ok(()),
        }
    }

    fn apply(
        &mut self,
        context: &Context<'_>,
        frame: &CommitFrame,
        commit: &Commit,
        blocks: &BlockMap,
        out: &mut Vec<Output>,
    ) {
        let records = self.records.get_or_insert_default();
        for operation in &frame.operations {
            match operation.cid {
                Some(cid) => {
                    let bytes = blocks.get(&cid).filter(|_| context.options.bytes_kept).cloned();
                    records.insert(operation.path.clone(), Record { cid, bytes });
                }
                None => drop(records.remove(&operation.path)),
            }
        }
        self.advance(Head { rev: commit.rev, commit: frame.commit, data: commit.data });
        out.push(Output::Committed {
            sequence: frame.sequence,
            did: context.did.clone(),
            rev: commit.rev,
            data: commit.data,
            operations: frame.operations.clone(),
        });
    }

    fn advance(&mut self, head: Head) {
        self.head = Some(head);
        self.gap = false;
    }

    fn sync(&mut self, context: &Context<'_>, frame: &SyncFrame, out: &mut Vec<Output>) {
        let (sequence, rev, did) = (frame.sequence, frame.rev, context.did.clone());
        let Some(key) = self.key.filter(|_| self.check_status_and_rev(context, sequence, rev, out)) else { return };
        let (commit, cid) = match verify::sync(frame, &key) {
            Ok(verified) => verified,
            Err(violation) => return out.push(violation_of(context, sequence, violation)),
        };
        let head = Head { rev, commit: cid, data: commit.data };
        if let Some(desync) = &mut self.desync {
            desync.wanted_rev = desync.wanted_rev.max(Some(rev));
            return self.request_repo(context, None, out);
        }
        let held = self.head.map(|head| head.data).filter(|_| self.records.is_some());
        if held == Some(head.data) {
            self.advance(head);
            out.push(Output::Advanced { sequence, did, rev });
        } else if head.data == verify::empty_root() {
            self.records = Some(BTreeMap::new());
            self.advance(head);
            out.push(Output::Resynchronized { did, rev });
        } else {
            self.desync = Some(Desync { wanted_rev: Some(rev), ..Desync::default() });
            self.desynchronize(context, sequence, Cause::Sync, None, out);
        }
    }

    fn desynchronize(
        &mut self,
        context: &Context<'_>,
        sequence: u64,
        cause: Cause,
        frame: Option<CommitFrame>,
        out: &mut Vec<Output>,
    ) {
        out.push(Output::Desynchronized { sequence, did: context.did.clone(), cause });
        // The server's repository always includes every commit it has sent.
        let desync = self.desync.get_or_insert_default();
        desync.wanted_rev = desync.wanted_rev.max(frame.as_ref().map(|frame| frame.rev));
        self.request_repo(context, frame, out);
    }

    /// Queues an event, and requests the repository unless a request is pending.
    fn request_repo(&mut self, context: &Context<'_>, frame: Option<CommitFrame>, out: &mut Vec<Output>) {
        let desync = self.desync.get_or_insert_default();
        if desync.waiting.len() < WAITING_MAX {
            desync.waiting.extend(frame);
        }
        if desync.requested.is_none() {
            desync.requested = Some(desync.wanted_rev);
            out.push(Output::GetRepo { did: context.did.clone() });
        }
    }

    /// Handles the response to a repository request. After a failure, the next event or the caller retries.
    pub(super) fn repo(&mut self, context: &Context<'_>, archive: Option<Bytes>, out: &mut Vec<Output>) {
        if self.position.is_some_and(|position| position.status() == Some(Status::Deleted)) {
            return;
        }
        let Some(archive) = archive else {
            if let Some(desync) = &mut self.desync {
                desync.requested = None;
            }
            return;
        };
        let Some(key) = self.key else {
            self.archive = Some(archive);
            return self.resolve(context, out);
        };
        let requested = self.desync.as_mut().and_then(|desync| desync.requested.take()).flatten();
        let rev_min = requested.max(self.head.map(|head| head.rev));
        let verified = verify::repository(&archive, context.did, &key).and_then(|verified| match rev_min {
            Some(rev_min) if verified.commit.rev < rev_min => {
                Err(Violation::Stale { told: rev_min, found: verified.commit.rev })
            }
            _ => Ok(verified),
        });
        match verified {
            Ok(verified) => self.resynchronize(context, verified, out),
            Err(violation) => {
                out.push(Output::Violation { sequence: None, did: Some(context.did.clone()), violation });
            }
        }
    }

    fn resynchronize(&mut self, context: &Context<'_>, verified: verify::VerifiedRepo, out: &mut Vec<Output>) {
        let rev = verified.commit.rev;
        if self.desync.as_ref().is_some_and(|desync| desync.wanted_rev > Some(rev)) {
            // A #sync arrived after the repository was requested.
            return self.request_repo(context, None, out);
        }
        let kept = |bytes: Bytes| context.options.bytes_kept.then_some(bytes);
        let records =
            verified.records.into_iter().map(|(path, (cid, bytes))| (path, Record { cid, bytes: kept(bytes) }));
        self.records = Some(records.collect());
        self.fetched = Some(rev);
        self.advance(Head { rev, commit: verified.cid, data: verified.commit.data });
        out.push(Output::Resynchronized { did: context.did.clone(), rev });
        for frame in self.desync.take().map(|desync| desync.waiting).unwrap_or_default() {
            if frame.rev > rev {
                self.commit(context, frame, out);
            }
        }
    }
}

/// Reports a violation by an event.
fn violation_of(context: &Context<'_>, sequence: u64, violation: Violation) -> Output {
    Output::Violation { sequence: Some(sequence), did: Some(context.did.clone()), violation }
}

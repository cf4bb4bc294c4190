//! The simulator's model of each PDS account: its acknowledged state, and the states that are possible while requests
//! are unacknowledged. The server's results and its stored account (the *row*) are checked against it.

use crate::invariants::{Checked, Invariant, hold, violated};
use highwater_host::{Action, CommitError, Pending, Refused, WriteRefused, Written};
use highwater_pds::lifecycle::{Announce, Change};
use highwater_pds::{Account, StatusFlags};
use highwater_repo::syntax::Did;
use highwater_repo::{Blocks, Cid, Tid, Tree};
use std::collections::{BTreeMap, VecDeque};

/// The collection of all records.
pub(super) const COLLECTION: &str = "app.example.note";

/// An account's expected state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccountState {
    /// Its status flags.
    pub standing: StatusFlags,
    /// Its records.
    pub records: BTreeMap<String, Cid>,
    /// Its password's hash.
    pub password: Option<String>,
}

/// One write of a batch.
#[derive(Debug, Clone)]
pub struct ModelWrite {
    /// The operation.
    pub action: Action,
    /// The record's path.
    pub path: String,
    /// The new record's CID, or `None` to delete it.
    pub cid: Option<Cid>,
    /// The expected current record: `None` for no check, and `Some(None)` if it must not exist.
    pub swap: Option<Option<Cid>>,
}

/// A request to an account.
#[derive(Debug, Clone)]
pub enum PendingRequest {
    /// A status change.
    Change(Change),
    /// A batch of writes, and whether its `swapCommit` can never match.
    Write(Vec<ModelWrite>, bool),
    /// A password change.
    Password(String),
}

impl AccountState {
    /// A new account.
    #[must_use]
    pub fn new(activate: Option<Announce>) -> Self {
        let expected = Self::default();
        activate
            .and_then(|announce| expected.after(&PendingRequest::Change(Change::Activate(announce))))
            .unwrap_or(expected)
    }

    /// The state after a request, or `None` if it must be rejected.
    #[must_use]
    pub fn after(&self, request: &PendingRequest) -> Option<Self> {
        let mut after = self.clone();
        match request {
            PendingRequest::Password(_) if self.standing.erased => return None,
            PendingRequest::Password(hash) => after.password = Some(hash.clone()),
            PendingRequest::Change(change) => {
                after.standing = changed(self.standing, *change)?;
                if after.standing.erased {
                    after.password = None;
                }
            }
            PendingRequest::Write(_, wrong) if *wrong || !self.standing.may_write() => return None,
            PendingRequest::Write(wanted, _) => {
                for ModelWrite { action, path, cid, swap } in wanted {
                    let current = self.records.get(path).copied();
                    let refused = match action {
                        Action::Create => current.is_some(),
                        Action::Update | Action::Delete => current.is_none(),
                        Action::Put | Action::Remove => false,
                    };
                    if refused || swap.is_some_and(|swap| swap != current) {
                        return None;
                    }
                    match cid {
                        Some(cid) => after.records.insert(path.clone(), *cid),
                        None => after.records.remove(path),
                    };
                }
                // An update with identical content still creates a commit.
                let commits =
                    after.records != self.records || wanted.iter().any(|wanted| wanted.action == Action::Update);
                after.standing.until_first_write &= !commits;
            }
        }
        Some(after)
    }

    /// The root CID of its records.
    #[must_use]
    pub fn data(&self) -> Cid {
        let (mut tree, nothing) = (Tree::new(), BTreeMap::new());
        let blocks: &dyn Blocks = &nothing;
        for (path, cid) in &self.records {
            tree.put(path, *cid, blocks).expect("all of the tree is in memory");
        }
        tree.seal().0
    }

    /// Checks that a row matches this state.
    /// # Errors
    /// The difference.
    pub fn check_row(&self, row: &Account) -> Result<(), String> {
        if row.standing != self.standing {
            return Err(format!("its flags are {:?}, and should be {:?}", row.standing, self.standing));
        }
        if row.credentials.password != self.password {
            return Err(format!("its password is {:?}, and should be {:?}", row.credentials.password, self.password));
        }
        match row.head {
            _ if self.standing.erased => Ok(()),
            None if self.records.is_empty() && !self.standing.activated => Ok(()),
            None => Err("it has no repository".to_owned()),
            Some(head) if head.data == self.data() => Ok(()),
            Some(head) => Err(format!("its tree at {} is not that of its {} records", head.rev, self.records.len())),
        }
    }
}

/// The status flags after a change, or `None` if it must be rejected.
///
/// Source: atproto account specification; what an operator may do is decided in docs/pds/accounts.md.
fn changed(before: StatusFlags, change: Change) -> Option<StatusFlags> {
    let mut after = before;
    match change {
        Change::Erase => after.erased = true,
        _ if before.erased => return None,
        Change::Activate(_) | Change::Deactivate | Change::Reactivate if before.decommissioned => return None,
        Change::Deactivate | Change::Reactivate if !before.activated => return None,
        Change::Activate(announce) => {
            after.until_first_write |= !before.activated && announce == Announce::OnFirstWrite;
            after.activated = true;
        }
        Change::Lock => after.suspended = true,
        Change::Lift => after.suspended = false,
        Change::TakeDown => after.taken_down = true,
        Change::Restore => after.taken_down = false,
        Change::Deactivate => after.deactivated = true,
        Change::Reactivate => after.deactivated = false,
        Change::Decommission => after.decommissioned = true,
    }
    Some(after)
}

/// A request's pending result.
pub enum PendingResult {
    /// For a status change.
    Change(Pending<Result<bool, Refused>>),
    /// For a write.
    Write(Pending<Result<Written, WriteRefused>>),
    /// For a `Fact`, which here is a password change.
    Fact(Pending<Result<(), Refused>>),
    /// The result has arrived, ahead of that of an earlier request.
    Answered(RequestOutcome),
    /// The process ended before it arrived.
    Lost,
}

/// A request's outcome.
pub enum RequestOutcome {
    /// It succeeded, with the result if it was a write.
    Done(Option<Written>),
    /// It was rejected.
    Refused(String),
    /// It was not applied, for a transient reason such as a full disk.
    Undone,
    /// The outcome is unknown.
    Unknown,
}

impl PendingResult {
    fn take(&mut self) -> Option<RequestOutcome> {
        let unsettled = |why: &CommitError| match why {
            CommitError::Stopped(_) => RequestOutcome::Unknown,
            CommitError::Full
            | CommitError::Overtaken
            | CommitError::Busy
            | CommitError::Numbers
            | CommitError::NotLeader => RequestOutcome::Undone,
        };
        let refused = |refused: Refused| match &refused {
            Refused::Unsettled(why) => unsettled(why),
            // The data it builds on could not be read.
            Refused::Read(_) => RequestOutcome::Undone,
            other => RequestOutcome::Refused(other.to_string()),
        };
        match self {
            Self::Lost => None,
            Self::Answered(_) => match std::mem::replace(self, Self::Lost) {
                Self::Answered(outcome) => Some(outcome),
                _ => None,
            },
            Self::Change(pending) => {
                pending.try_take().map(|result| result.map_or_else(refused, |_| RequestOutcome::Done(None)))
            }
            Self::Fact(pending) => {
                pending.try_take().map(|result| result.map_or_else(refused, |()| RequestOutcome::Done(None)))
            }
            Self::Write(pending) => pending.try_take().map(|result| match result {
                Ok(written) => RequestOutcome::Done(Some(written)),
                Err(WriteRefused::Unsettled(why)) => unsettled(&why),
                Err(WriteRefused::Read(_)) => RequestOutcome::Undone,
                Err(other) => RequestOutcome::Refused(other.to_string()),
            }),
        }
    }
}

/// The model of one account.
pub struct AccountModel {
    /// Its DID.
    pub did: Did,
    /// Its acknowledged state.
    pub settled: AccountState,
    /// Its unacknowledged requests, in order.
    pub asked: VecDeque<(PendingRequest, PendingResult)>,
    /// The latest durable revision.
    pub rev: Option<Tid>,
    /// Whether it has changed since the last check.
    pub changed: bool,
}

impl AccountModel {
    /// A model with no pending requests.
    #[must_use]
    pub fn new(did: Did, settled: AccountState) -> Self {
        Self { did, settled, asked: VecDeque::new(), rev: None, changed: true }
    }

    /// The state if all pending requests succeed.
    #[must_use]
    pub fn projected_state(&self) -> AccountState {
        self.asked
            .iter()
            .fold(self.settled.clone(), |expected, (request, _)| expected.after(request).unwrap_or(expected))
    }

    /// A copy for a backup, in which all pending results are lost.
    #[must_use]
    pub fn for_backup(&self) -> Self {
        let pending = self.asked.iter().map(|(request, _)| (request.clone(), PendingResult::Lost)).collect();
        Self { did: self.did.clone(), settled: self.settled.clone(), asked: pending, rev: self.rev, changed: true }
    }

    /// Applies the results that have arrived.
    /// # Errors
    /// [`Invariant::AccountsStay`] if one contradicts an earlier acknowledgement.
    pub fn apply_results(&mut self) -> Checked {
        while let Some((request, waiting)) = self.asked.front_mut() {
            let Some(outcome) = waiting.take() else { break };
            let after = self.settled.after(request);
            self.changed = true;
            let seen = |what: &str| format!("{}: {request:?} was {what}, and it is {:?}", self.did, self.settled);
            match (outcome, after) {
                (RequestOutcome::Done(written), Some(after)) => {
                    let matches_request = written.as_ref().is_none_or(|written| {
                        written.results.iter().all(|result| after.records.get(&result.path).copied() == result.cid)
                    });
                    hold(Invariant::AccountsStay, matches_request, || {
                        format!("{}: {written:?} does not match the request", self.did)
                    })?;
                    self.settled = after;
                }
                (RequestOutcome::Refused(_), None) | (RequestOutcome::Undone, _) => {}
                (RequestOutcome::Unknown, _) => {
                    *waiting = PendingResult::Lost;
                    break;
                }
                (RequestOutcome::Done(_), None) => return violated(Invariant::AccountsStay, seen("done")),
                (RequestOutcome::Refused(why), Some(_)) => {
                    return violated(Invariant::AccountsStay, seen(&format!("refused: {why}")));
                }
            }
            self.asked.pop_front();
        }
        self.check_pending()
    }

    /// Checks results that overtook earlier requests. Such a result must be a rejection that follows from the
    /// acknowledged state, since a power failure can undo anything newer.
    /// # Errors
    /// [`Invariant::AnswersAreDurable`].
    fn check_pending(&mut self) -> Checked {
        for (request, waiting) in self.asked.iter_mut().skip(1) {
            let Some(outcome) = waiting.take() else { continue };
            let early = match &outcome {
                RequestOutcome::Done(_) => Some("done".to_owned()),
                RequestOutcome::Refused(why) if self.settled.after(request).is_some() => {
                    Some(format!("refused: {why}"))
                }
                RequestOutcome::Refused(_) | RequestOutcome::Undone | RequestOutcome::Unknown => None,
            };
            hold(Invariant::AnswersAreDurable, early.is_none(), || {
                format!("{}: {request:?} was {}, and it is {:?}", self.did, early.unwrap_or_default(), self.settled)
            })?;
            *waiting = PendingResult::Answered(outcome);
        }
        Ok(())
    }

    /// Marks pending results as lost after the process ends, and drops requests known to have failed.
    pub fn mark_results_lost(&mut self) {
        self.asked.retain(|(_, waiting)| {
            !matches!(waiting, PendingResult::Answered(RequestOutcome::Refused(_) | RequestOutcome::Undone))
        });
        self.asked.iter_mut().for_each(|(_, waiting)| *waiting = PendingResult::Lost);
        self.changed = true;
    }

    /// After startup, checks that the row is the acknowledged state plus a prefix of the pending requests.
    /// # Errors
    /// [`Invariant::AccountsStay`] if no prefix matches.
    pub fn resolve(&mut self, row: &Account) -> Checked<usize> {
        let mut expected = self.settled.clone();
        let differs = expected.check_row(row).err();
        let mut found = differs.is_none().then(|| (0, expected.clone()));
        for (count, (request, _)) in self.asked.iter().enumerate() {
            if found.is_some() {
                break;
            }
            if let Some(after) = expected.after(request) {
                expected = after;
            }
            if expected.check_row(row).is_ok() {
                found = Some((count + 1, expected.clone()));
            }
        }
        let pending = self.asked.len();
        self.asked.clear();
        self.changed = true;
        let rev = row.head.map(|head| head.rev);
        hold(Invariant::AccountsStay, rev >= self.rev, || {
            format!("{} went from {:?} back to {rev:?}", self.did, self.rev)
        })?;
        match found {
            Some((survived, expected)) => {
                self.settled = expected;
                Ok(survived)
            }
            None => violated(
                Invariant::AccountsStay,
                format!("{}: {differs:?}, nor does it match a prefix of {pending} pending requests", self.did),
            ),
        }
    }
}

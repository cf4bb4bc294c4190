//! Builds the transactions that log an account's commits together with their firehose events.
//!
//! To *announce* a status or a commit is to send its event to relays. Events that relays have missed go ahead of the
//! next commit. A *fresh commit* signs unchanged data at a new revision, and the *head* is the account's latest commit.

use crate::account::{Account, Position};
use crate::blob;
use crate::draft::{Draft, Part};
use crate::frame::{self, FRAME_BYTES_MAX};
use crate::record::Fact;
use crate::time::Micros;
use bytes::Bytes;
use highwater_base::planted::{Bug, active};
use highwater_repo::commit::{self, Fresh};
use highwater_repo::key::SigningKey;
use highwater_repo::write::{OPERATIONS_MAX, Prepared, RECORD_BYTES_MAX};
use highwater_repo::{Cid, Commit, Tid, Tree, car, write};
use thiserror::Error;

/// The most bytes in a `#commit` apart from its CAR file and operations: a 2,048-byte DID, keys, numbers and links.
const COMMIT_OVERHEAD_BYTES_MAX: usize = 4_096;
/// The most bytes in an operation apart from its path: two links and the field names.
const OPERATION_BYTES_MAX: usize = 128;

// Every valid write fits in a frame, so a signed commit is never rejected for its frame size.
const _: () = assert!(
    write::COMMIT_BLOCKS_BYTES_MAX
        + OPERATIONS_MAX * (highwater_repo::mst::KEY_BYTES_MAX + OPERATION_BYTES_MAX)
        + COMMIT_OVERHEAD_BYTES_MAX
        <= FRAME_BYTES_MAX
);
const _: () = assert!(RECORD_BYTES_MAX < write::COMMIT_BLOCKS_BYTES_MAX);

/// Why a transaction was rejected. Nothing changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Refused {
    /// The account has not been activated.
    #[error("the account was not activated")]
    NotActivated,
    /// The account's status forbids writes.
    #[error("the account is {}", .0.as_str())]
    Inactive(crate::account::Status),
    /// The account was erased.
    #[error("the account was erased; its DID and handle cannot be reused")]
    Erased,
    /// The account moved to another server or was retired.
    #[error("the account was decommissioned")]
    Decommissioned,
    /// The account has a newer commit by now.
    #[error("the commit's revision {0} is not newer than the account's latest; retry the write")]
    Stale(Tid),
    /// The latest commit's block is required, but is missing or wrong.
    #[error("the block {0} of the account's newest commit is missing")]
    HeadBlock(Cid),
    /// The message would exceed the relays' size limit.
    #[error("the firehose event would be {0} bytes, over the limit of {FRAME_BYTES_MAX}; write less at once")]
    FrameTooLarge(usize),
}

/// Signs an account's commits and chooses their revisions.
#[derive(Debug, Clone, Copy)]
pub struct Signer<'a> {
    /// The account's key.
    pub key: &'a SigningKey,
    /// The 10-bit TID clock ID.
    pub clock_id: u16,
    /// Every revision is above this one: [`crate::State::rev_min`].
    pub rev_min: Option<Tid>,
}

impl Signer<'_> {
    /// The next revision: the current time, raised above the account's latest revision and `rev_min` if necessary.
    #[must_use]
    pub fn rev(&self, account: &Account, at: Micros) -> Tid {
        let newest = account.head.map(|head| head.rev);
        Tid::after(newest.max(self.rev_min), at.0, self.clock_id)
    }

    /// Signs a fresh commit: the same data at a new revision. Returns `None` if the account has no commit yet.
    #[must_use]
    pub fn fresh(&self, account: &Account, at: Micros) -> Option<Fresh> {
        let head = account.head?;
        let rev = if active(Bug::RepeatRevision) { head.rev } else { self.rev(account, at) };
        Some(commit::fresh(account.did.clone(), rev, head.data, self.key))
    }

    /// Signs an account's first commit, with an empty tree.
    #[must_use]
    pub fn genesis(&self, account: &Account, at: Micros) -> Prepared {
        let mut tree = Tree::new();
        let (data, made) = tree.seal();
        let commit = Commit::sign(account.did.clone(), self.rev(account, at), data, self.key);
        let (cid, block) = commit.block();
        let mut archive = car::header(&cid);
        let start = archive.len();
        car::put_block(&mut archive, &cid, &block);
        for (cid, block) in &made {
            car::put_block(&mut archive, cid, block);
        }
        let stored = start..archive.len();
        Prepared { commit, cid, block, archive: archive.into(), stored, tree, operations: Vec::new(), made }
    }
}

/// Builds the transaction for a write: a `#commit`, preceded by any events that relays have missed.
///
/// For an account announced on its first write, those are `#identity`, `#account` and a `#sync` of the previous state.
/// After a status change whose events did not fit, they are that change's events. `head_block` is required if
/// [`Account::unannounced_head`] returns a commit.
///
/// Source: atproto sync specification; lexicon `com.atproto.sync.subscribeRepos`, `commit`.
/// # Errors
/// [`Refused`].
pub fn commit(
    account: &Account,
    prepared: &Prepared,
    blob_changes: Vec<blob::Change>,
    head_block: Option<&Bytes>,
    at: Micros,
) -> Result<Draft, Refused> {
    may_write(account)?;
    let rev = prepared.commit.rev;
    if account.head.is_some_and(|head| rev <= head.rev) {
        return Err(Refused::Stale(rev));
    }
    let draft = announce_identity(Draft::new(at), account);
    let draft = catch_up(draft, account, head_block)?;
    let mut draft = announce_commit(draft, account, prepared)?;
    for change in blob_changes {
        draft = draft.fact(Fact::Blob(account.id, change));
    }
    Ok(draft)
}

/// Checks that an account may write.
/// # Errors
/// The status that prevents it.
pub fn may_write(account: &Account) -> Result<(), Refused> {
    match account.standing {
        flags if flags.may_write() => Ok(()),
        flags if flags.erased => Err(Refused::Erased),
        flags if !flags.activated => Err(Refused::NotActivated),
        flags => match flags.position_from_flags() {
            Position::Inactive(status) => Err(Refused::Inactive(status)),
            Position::Active => Ok(()),
        },
    }
}

/// Adds `#identity` if this is the first write of an account whose announcement was deferred.
fn announce_identity(draft: Draft, account: &Account) -> Draft {
    if !account.standing.until_first_write {
        return draft;
    }
    let flags = crate::StatusFlags { until_first_write: false, ..account.standing };
    let identity = frame::identity(&account.did, &account.handle, draft.at);
    draft.fact(Fact::Standing(account.id, flags)).frame(account.id, identity)
}

/// Adds the events that relays have missed for an active account.
pub(crate) fn catch_up(mut draft: Draft, account: &Account, head_block: Option<&Bytes>) -> Result<Draft, Refused> {
    if account.announced != Some(Position::Active) {
        draft = announce_status(draft, account, Position::Active);
    }
    match account.head.filter(|head| !head.sent) {
        Some(head) => announce_head(draft, account, head.commit, head_block),
        None => Ok(draft),
    }
}

/// Adds `#account`, and records the status as announced.
pub(crate) fn announce_status(draft: Draft, account: &Account, position: Position) -> Draft {
    let frame = frame::account(&account.did, position, draft.at);
    let draft = draft.frame(account.id, frame);
    if active(Bug::ForgetAnnounced) { draft } else { draft.fact(Fact::Announced(account.id, position)) }
}

/// Adds an `#account` that hides an account which is unannounced here, and has or is about to have `flags`.
pub(crate) fn withdraw(draft: Draft, account: &Account, flags: crate::StatusFlags) -> Draft {
    let position = Position::Inactive(flags.withdrawn_status());
    // Until a `did:plc` account counts as announced, an import may replace its repository.
    if account.is_plc() && account.announced.is_none() {
        let frame = frame::account(&account.did, position, draft.at);
        return draft.frame(account.id, frame);
    }
    announce_status(draft, account, position)
}

/// Adds `#sync` for the existing head. Nothing is signed.
pub(crate) fn announce_head(
    draft: Draft,
    account: &Account,
    commit: Cid,
    block: Option<&Bytes>,
) -> Result<Draft, Refused> {
    let head = account.head.filter(|head| head.commit == commit).ok_or(Refused::HeadBlock(commit))?;
    let block = block.filter(|block| commit.names(block)).ok_or(Refused::HeadBlock(commit))?;
    let frame = frame::sync(&account.did, head.rev, &commit::sync_archive(&commit, block), draft.at);
    let draft = draft.frame(account.id, frame);
    Ok(if head.sent { draft } else { draft.fact(Fact::HeadSent(account.id, head.rev)) })
}

/// Adds `#sync` for a fresh commit.
pub(crate) fn announce_fresh(draft: Draft, account: &Account, fresh: &Fresh) -> Draft {
    let frame = frame::sync(&account.did, fresh.commit.rev, &fresh.archive, draft.at);
    let head = head_of(&fresh.commit, fresh.cid, true);
    draft.frame(account.id, frame).part(Part::Sent { account: account.id, head, stored: fresh.stored.clone() })
}

/// Adds `#commit`.
pub(crate) fn announce_commit(draft: Draft, account: &Account, prepared: &Prepared) -> Result<Draft, Refused> {
    let (since, previous) = (account.head.map(|head| head.rev), account.head.map(|head| head.data));
    let frame = frame::commit(prepared, since, previous, draft.at);
    let bytes = frame.bytes_max();
    if bytes > FRAME_BYTES_MAX {
        return Err(Refused::FrameTooLarge(bytes));
    }
    let head = head_of(&prepared.commit, prepared.cid, true);
    Ok(draft.frame(account.id, frame).part(Part::Sent { account: account.id, head, stored: prepared.stored.clone() }))
}

pub(crate) fn head_of(commit: &Commit, cid: Cid, sent: bool) -> crate::Head {
    crate::Head { commit: cid, rev: commit.rev, data: commit.data, sent }
}

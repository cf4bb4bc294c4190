//! The steps of the first startup after the PDS was restored from a backup.
//!
//! A restored directory looks like any other, so the operator leaves a marker file in it. Startup then raises the
//! *sequence floor*, skipping the firehose sequence numbers that the *lost run* (the server after the backup was taken)
//! may have issued. It sends `#account` for every announced account. Active accounts also get `#sync` with a *fresh
//! commit* (the same data at a new revision), which makes consumers discard what the lost run had written.
//!
//! Each account's events and its progress entry are one WAL record, so an interrupted restore resumes without repeating
//! an event or signing twice.

use crate::account::{Account, AccountId, Position};
use crate::draft::{Draft, Part};
use crate::record::{Fact, Restore};
use crate::sequence::{Exhausted, PASSED_MICROS_MAX, SEQ_MAX};
use crate::state::State;
use crate::time::Micros;
use crate::transaction::{Signer, announce_fresh, announce_status, head_of};
use crate::witness::Witness;
use highwater_base::planted::{Bug, active};
use highwater_repo::{Cid, Tid};
use std::fmt;
use thiserror::Error;

/// The marker's name in the data directory.
pub const MARKER_NAME: &str = "pds.restored";
/// How far a revision may be ahead of the clock before relays reject it.
pub const REV_AHEAD_MICROS_MAX: u64 = 5 * 60 * 1_000_000;
const DAY_MICROS: u64 = 86_400 * 1_000_000;
/// The start of 2026, in microseconds since 1970: no directory is older.
const OLDEST_MICROS: u64 = 1_767_225_600_000_000;
/// The age limit for an empty directory. Thirty years use a tenth of all sequence numbers, even if the clock is decades
/// ahead.
const EMPTY_MICROS_MAX: u64 = 30 * 365 * DAY_MICROS;
/// The size limit of a marker.
pub const MARKER_BYTES_MAX: usize = 256;

/// The contents of the restore marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Marker {
    /// The restore's ID. A manually created marker has none, and startup assigns one first.
    pub id: Option<u64>,
    /// New revisions must be above this one, regardless of the clock and witness files.
    pub rev_min: Option<Tid>,
    /// The highest sequence number that the operator knows the lost run issued.
    pub seq_min: Option<u64>,
}

/// A malformed restore marker.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "{MARKER_NAME} has an invalid or repeated line {line:?} (expected `id=`, `min_rev=` or `min_seq=`); nothing was \
     sent. Run `highwater pds mark-restored` again, or remove the file if this directory was not restored"
)]
pub struct MarkerError {
    /// The offending line.
    pub line: String,
}

impl Marker {
    /// Parses a marker. An empty file is valid and starts a new restore.
    /// # Errors
    /// [`MarkerError`].
    pub fn parse(bytes: &[u8]) -> Result<Self, MarkerError> {
        let bad = |line: &str| MarkerError { line: line.chars().take(80).collect() };
        let text = std::str::from_utf8(bytes.get(..=MARKER_BYTES_MAX).unwrap_or(bytes));
        let text = text.map_err(|_| bad("invalid UTF-8"))?;
        if text.len() > MARKER_BYTES_MAX {
            return Err(bad(text));
        }
        let mut marker = Self::default();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            match line.split_once('=') {
                Some(("id", digits)) if marker.id.is_none() => {
                    marker.id = Some(parse_id(digits).ok_or_else(|| bad(line))?);
                }
                Some(("min_rev", rev)) if marker.rev_min.is_none() => {
                    marker.rev_min = Some(rev.parse().map_err(|_| bad(line))?);
                }
                Some(("min_seq", digits)) if marker.seq_min.is_none() => {
                    marker.seq_min = Some(parse_seq(digits).ok_or_else(|| bad(line))?);
                }
                _ => return Err(bad(line)),
            }
        }
        Ok(marker)
    }
}

/// Parses exactly sixteen lowercase hexadecimal digits, so that each ID has one spelling.
fn parse_id(digits: &str) -> Option<u64> {
    let plain = digits.len() == 16 && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(digits, 16).ok().filter(|_| plain)
}

/// Parses a sequence number without a sign or leading zeros.
#[must_use]
pub fn parse_seq(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|seq: &u64| *seq <= SEQ_MAX && seq.to_string() == digits)
}

/// Formats the marker file.
impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(id) = self.id {
            writeln!(f, "id={id:016x}")?;
        }
        if let Some(rev) = self.rev_min {
            writeln!(f, "min_rev={rev}")?;
        }
        self.seq_min.map_or(Ok(()), |seq| writeln!(f, "min_seq={seq}"))
    }
}

/// What is known about lost runs from outside the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lost {
    /// The highest sequence number known to have been issued, or 0.
    pub seq: u64,
    /// The highest revision known to have been issued.
    pub rev: Option<Tid>,
    /// Whether any outside source gave a sequence number. Without one, the new floor covers only the backed-up run and
    /// earlier restores of this same backup that also had no such source.
    pub is_told: bool,
}

impl Lost {
    /// Combines the marker and the witness files. Sequence numbers from all sources count. The marker's revision
    /// overrides the witnesses', because a lost run with a fast clock may have issued revisions too high to exceed.
    ///
    /// `beside`, the witness file in the data directory, may have been restored too, so it is informative only if it is
    /// ahead. `outside` is the witness file on another volume.
    #[must_use]
    pub fn new(state: &State, marker: &Marker, outside: Option<Witness>, beside: Option<Witness>) -> Self {
        let ceiling = state.sequence.ceiling();
        let witnesses = || outside.into_iter().chain(beside).filter(|_| !active(Bug::ForgetWitness));
        Self {
            seq: witnesses().map(|witness| witness.seq).chain(marker.seq_min).max().unwrap_or(0),
            rev: marker.rev_min.or_else(|| witnesses().filter_map(|witness| witness.rev).max()),
            is_told: marker.seq_min.is_some() || outside.is_some() || beside.is_some_and(|near| near.seq > ceiling),
        }
    }
}

/// Why a restore stopped. Nothing was sent for the current account, and the next startup resumes with it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RestoreError {
    /// The next fresh revision would be refused by relays.
    #[error(
        "the next revision of {did} would be {ahead_seconds} s ahead of the clock, and relays reject revisions more \
         than five minutes ahead. Correct the clock, run `highwater pds mark-restored` with an earlier --min-rev, or \
         wait that long, then restart"
    )]
    ClockBehind {
        /// The account.
        did: String,
        /// How far ahead of the clock the revision would be.
        ahead_seconds: u64,
    },
    /// The minimum revision is so far ahead that relays would reject it.
    #[error(
        "the minimum revision is {ahead_seconds} s ahead of the clock, and relays reject revisions more than five \
         minutes ahead; set the clock, or run `highwater pds mark-restored` with an earlier --min-rev, then restart"
    )]
    RevAhead {
        /// How far ahead of the clock it is.
        ahead_seconds: u64,
    },
    /// The backup is implausibly old, or the clock is wrong.
    #[error(
        "the backup is {days} days old, too old to estimate safe sequence numbers; set the clock if it is wrong, or \
         run `highwater pds mark-restored --min-seq` with a relay's highest number, then restart"
    )]
    Age {
        /// The backup's age.
        days: u64,
    },
    /// Too few sequence numbers remain.
    #[error("the restore cannot raise the firehose sequence floor: {0}")]
    Exhausted(#[from] Exhausted),
}

/// What startup does when it finds a marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// Begin a new restore. The floor must be logged and written to the floor file before any event is numbered.
    Begin {
        /// The new sequence floor.
        floor: u64,
        /// New revisions must be above this one.
        rev_min: Option<Tid>,
    },
    /// Continue an interrupted restore with the remaining accounts.
    Resume,
    /// The restore has finished. Only remove the marker.
    AlreadyDone,
}

impl Plan {
    /// Plans the restore for the marker with this ID.
    /// # Errors
    /// [`RestoreError`] if the clock or the remaining numbers do not allow it. Nothing has been changed.
    pub fn new(state: &State, id: u64, lost: Lost, now: Micros) -> Result<Self, RestoreError> {
        let known = state.restore.as_ref().filter(|restore| restore.id == id);
        if known.is_some_and(|restore| restore.done) {
            return Ok(Self::AlreadyDone);
        }
        // A new marker may lower the minimum revision that an earlier one set.
        let rev_min = known.map_or(lost.rev, |restore| restore.rev_min);
        // Check even if no account is active, because locked and future accounts also get revisions above `rev_min`.
        let ahead = rev_min.map_or(0, |rev| rev.micros().saturating_sub(now.0));
        if ahead > REV_AHEAD_MICROS_MAX {
            return Err(RestoreError::RevAhead { ahead_seconds: ahead / 1_000_000 });
        }
        for account in left(state, id).filter(|account| account.position() == Some(Position::Active)) {
            check_rev(account, Tid::after(account.head.map(|head| head.rev).max(rev_min), now.0, 0), now)?;
        }
        if known.is_some() {
            return Ok(Self::Resume);
        }
        if state.newest == Micros::default() {
            // An empty backup can be restored twice too. It has no timestamp, so assume the greatest possible age.
            let passed = now.0.saturating_sub(OLDEST_MICROS).min(EMPTY_MICROS_MAX);
            return Ok(Self::Begin { floor: state.sequence.raised(lost.seq, passed)?, rev_min });
        }
        let passed = now.0.saturating_sub(state.newest.0);
        if passed > PASSED_MICROS_MAX && !lost.is_told {
            return Err(RestoreError::Age { days: passed / DAY_MICROS });
        }
        let passed = passed.min(PASSED_MICROS_MAX);
        Ok(Self::Begin { floor: state.sequence.raised(lost.seq, passed)?, rev_min })
    }
}

fn check_rev(account: &Account, rev: Tid, now: Micros) -> Result<(), RestoreError> {
    let ahead = rev.micros().saturating_sub(now.0);
    if ahead > REV_AHEAD_MICROS_MAX {
        return Err(RestoreError::ClockBehind { did: account.did.to_string(), ahead_seconds: ahead / 1_000_000 });
    }
    Ok(())
}

/// The first transaction of a restore. It must be durable, and the floor file written, before any other.
#[must_use]
pub fn begin(id: u64, floor: u64, rev_min: Option<Tid>, at: Micros) -> Draft {
    let floor = if active(Bug::KeepFloor) { 0 } else { floor };
    Draft::new(at).fact(Fact::Floor(floor)).fact(Fact::Restore(Restore::Begun { id, rev_min }))
}

/// The accounts still to announce, in DID order. Unannounced and decommissioned accounts are excluded.
pub fn left(state: &State, id: u64) -> impl Iterator<Item = &Account> {
    let progress = state.restore.as_ref().filter(|restore| restore.id == id).map(|restore| &restore.progress);
    state.by_did_order().filter(move |account| {
        let done = progress.is_some_and(|progress| progress.contains(&account.id));
        account.position().is_some() && !account.standing.decommissioned && !done
    })
}

/// Builds an account's restore events. `#account` is always sent, because the lost run may have announced anything. An
/// active account also gets `#sync` with a fresh commit.
///
/// A `did:plc` account is instead deactivated without any event, until it has been compared with the PLC directory.
///
/// `signer` must have the state's `rev_min`. Returns `None` for an unannounced account.
/// # Errors
/// [`RestoreError::ClockBehind`].
pub fn account(account: &Account, id: u64, signer: &Signer, at: Micros) -> Result<Option<Draft>, RestoreError> {
    let Some(position) = account.position() else { return Ok(None) };
    let progress = Fact::Restore(Restore::Progress { id, account: account.id });
    if account.is_plc() && !account.standing.erased {
        return Ok(Some(crate::identity::hold(account, at).fact(progress)));
    }
    let mut draft = announce_status(Draft::new(at), account, position);
    let needs_sync = position == Position::Active && !active(Bug::SkipFreshCommits);
    if let Some(fresh) = signer.fresh(account, at).filter(|_| needs_sync) {
        check_rev(account, fresh.commit.rev, at)?;
        draft = announce_fresh(draft, account, &fresh);
    }
    Ok(Some(draft.fact(progress)))
}

/// Accounts that relays had not heard of when the backup was taken. The lost run may have announced them.
pub fn unannounced(state: &State) -> impl Iterator<Item = &Account> {
    state.by_did_order().filter(|account| account.position().is_none() && !account.standing.erased)
}

/// Whether the account was in the backup of the last restore.
#[must_use]
pub fn was_restored(state: &State, account: &Account) -> bool {
    // A restore gives each account a commit, which one that was created in the same instant may lack.
    account.head.is_some() && state.restore.as_ref().is_some_and(|restore| account.created <= restore.begun)
}

/// Stores a fresh commit, without an event, for an account that `unannounced` returned. Its eventual announcement then
/// carries a `#sync` that is newer than every commit of the lost run. A resumed restore may sign it again, since it was
/// never sent.
#[must_use]
pub fn supersede(account: &Account, signer: &Signer, at: Micros) -> Draft {
    let (head, sections) = match signer.fresh(account, at) {
        Some(fresh) => (head_of(&fresh.commit, fresh.cid, false), fresh.archive.slice(fresh.stored)),
        None => {
            let first = signer.genesis(account, at);
            (head_of(&first.commit, first.cid, false), first.archive.slice(first.stored))
        }
    };
    Draft::new(at).part(Part::Alone { account: account.id, head, sections })
}

/// The last transaction of a restore, logged after all unannounced changes are sent. It remains to remove the marker
/// and request a crawl.
#[must_use]
pub fn done(id: u64, at: Micros) -> Draft {
    Draft::new(at).fact(Fact::Restore(Restore::Done { id })).fact(Fact::PokePending(true))
}

/// An account that a restore announced as active. Only the operator knows whether it was erased after the backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announced {
    /// Its ID.
    pub account: AccountId,
    /// Its DID.
    pub did: String,
    /// Its handle.
    pub handle: String,
    /// The fresh commit.
    pub commit: Cid,
    /// The fresh revision.
    pub rev: Tid,
}

/// The rows of the restore report, in DID order. The operator checks them for accounts that had been erased.
#[must_use]
pub fn report(state: &State) -> Vec<Announced> {
    let Some(restore) = &state.restore else { return Vec::new() };
    let announced = state.by_did_order().filter(|account| restore.progress.contains(&account.id));
    let rows = announced.filter(|account| account.announced == Some(Position::Active)).filter_map(|account| {
        let head = account.head?;
        Some(Announced {
            account: account.id,
            did: account.did.to_string(),
            handle: account.handle.to_string(),
            commit: head.commit,
            rev: head.rev,
        })
    });
    rows.collect()
}

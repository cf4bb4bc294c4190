//! The ways in which an account and its DID document can disagree, and the latest result for each account. No I/O.

use crate::plc::Document;
use highwater_base::Lock as _;
use highwater_pds::{Account, AccountId, StatusFlags};
use highwater_repo::syntax::Handle;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard};

/// The server that a DID document names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Location {
    Here,
    /// This server, under an address that is not its public URL. Either of the two may be the wrong one.
    OtherAddress(String),
    Elsewhere,
}

/// What is wrong with an account. Its text names the remedy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Finding {
    OtherAddress(String),
    /// A stored change cannot be finished, for this reason.
    Pending(String),
    UnknownDid,
    Left,
    OtherKey,
    OtherHandle,
    UnfinishedMove {
        is_imported: bool,
    },
    NoRotationKey,
    UnlistedRotationKey,
}

impl Finding {
    /// Compares an account with its document.
    pub fn of(row: &Account, document: &Document, location: Location) -> Option<Self> {
        match location {
            Location::OtherAddress(address) => Some(Self::OtherAddress(address)),
            Location::Elsewhere => (!row.standing.deactivated).then_some(Self::Left),
            Location::Here if document.key() != Some(&row.key.public) => Some(Self::OtherKey),
            Location::Here if document.handle().as_ref() != Some(&row.handle) => Some(Self::OtherHandle),
            Location::Here => None,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const REPAIR: &str = "Run `highwater pds repair`";
        const FROZEN: &str = "so the account cannot change its handle or key, or move";
        match self {
            Self::OtherAddress(address) => {
                // The owner can put any text in a document, and the operator may paste this command.
                let is_plain =
                    address.len() < 300 && address.chars().all(|c| c.is_ascii_alphanumeric() || ":/.-_[]".contains(c));
                let address = if is_plain { address } else { "ADDRESS" };
                write!(
                    f,
                    "the document names {address}, which is not pds.public_url. Correct the setting and restart. \
                     If this server did have that address before, run `highwater pds repair --from {address}`"
                )
            }
            Self::Pending(why) => write!(f, "a change is unfinished, and is retried: {why}"),
            Self::UnknownDid => f.write_str("the PLC directory does not know the DID. Check pds.plc_url"),
            Self::Left => write!(f, "the account has moved away, but is not deactivated here. {REPAIR}"),
            Self::OtherKey => write!(f, "the document names a signing key that this server lacks. {REPAIR}"),
            Self::OtherHandle => write!(f, "the document names another handle. {REPAIR}"),
            Self::UnfinishedMove { is_imported: true } => {
                write!(f, "the account was imported but not activated. {REPAIR} if its move cannot be resumed")
            }
            Self::UnfinishedMove { is_imported: false } => f.write_str(
                "the document names this server, but no repository was imported. Resume the move, or start empty \
                 with `highwater pds account activate`",
            ),
            Self::NoRotationKey => write!(f, "pds.plc_rotation_key_file is not set, {FROZEN}"),
            Self::UnlistedRotationKey => write!(
                f,
                "the document lists no key from pds.plc_rotation_key_file, {FROZEN}. Put the right key in the file \
                 and restart"
            ),
        }
    }
}

/// The result of a comparison, which holds only while the account is as it was then.
struct Checked {
    handle: Handle,
    key: String,
    flags: StatusFlags,
    finding: Option<Finding>,
    due_ms: u64,
}

impl Checked {
    fn describes(&self, row: &Account) -> bool {
        self.handle == row.handle && self.key == row.key.public && self.flags == row.standing
    }
}

/// The latest results. They are not stored, so a new leader compares every account again.
#[derive(Default)]
pub(crate) struct Findings(Mutex<BTreeMap<AccountId, Checked>>);

impl Findings {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<AccountId, Checked>> {
        self.0.locked()
    }

    pub fn record(&self, row: &Account, finding: Option<Finding>, due_ms: u64) {
        let checked =
            Checked { handle: row.handle.clone(), key: row.key.public.clone(), flags: row.standing, finding, due_ms };
        self.lock().insert(row.id, checked);
    }

    pub fn get(&self, row: &Account) -> Option<Finding> {
        self.lock().get(&row.id).filter(|checked| checked.describes(row))?.finding.clone()
    }

    /// When the account is to be compared next, on the monotonic clock.
    pub fn due_ms(&self, row: &Account) -> u64 {
        self.lock().get(&row.id).filter(|checked| checked.describes(row)).map_or(0, |checked| checked.due_ms)
    }
}

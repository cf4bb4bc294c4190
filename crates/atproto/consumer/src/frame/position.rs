//! Account status, as sent in `#account` events.

use highwater_repo::syntax::SyntaxError;
use std::fmt;
use std::str::FromStr;

/// The protocol's `status` values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// Taken down by the server's operator.
    Takendown,
    /// Suspended for a time.
    Suspended,
    /// Deleted with its records.
    Deleted,
    /// Deactivated by its owner.
    Deactivated,
    /// The server lost track of its repository.
    Desynchronized,
    /// Served with delay.
    Throttled,
}

impl Status {
    /// Every status.
    pub const ALL: [Self; 6] =
        [Self::Takendown, Self::Suspended, Self::Deleted, Self::Deactivated, Self::Desynchronized, Self::Throttled];

    /// The wire name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Takendown => "takendown",
            Self::Suspended => "suspended",
            Self::Deleted => "deleted",
            Self::Deactivated => "deactivated",
            Self::Desynchronized => "desynchronized",
            Self::Throttled => "throttled",
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Status {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let found = Self::ALL.into_iter().find(|status| status.as_str() == text);
        found.ok_or(SyntaxError("account status"))
    }
}

/// The `active` and `status` fields of `#account` and `getRepoStatus`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    active: bool,
    status: Option<Status>,
}

impl Position {
    /// Active, without a status.
    pub const ACTIVE: Self = Self { active: true, status: None };

    /// Validates the two fields against the lexicon `com.atproto.sync.subscribeRepos#account`.
    /// # Errors
    /// The rule that the combination violates.
    pub fn new(active: bool, status: Option<Status>) -> Result<Self, &'static str> {
        match (active, status) {
            (true, None | Some(Status::Desynchronized | Status::Throttled)) | (false, Some(_)) => {
                Ok(Self { active, status })
            }
            (true, Some(_)) => Err("this status is invalid for an active account"),
            (false, None) => Err("an inactive account must have a status"),
        }
    }

    /// Inactive, with this status.
    #[must_use]
    pub fn inactive(status: Status) -> Self {
        Self { active: false, status: Some(status) }
    }

    /// Whether the account is active.
    #[must_use]
    pub fn is_active(self) -> bool {
        self.active
    }

    /// The status, if any.
    #[must_use]
    pub fn status(self) -> Option<Status> {
        self.status
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.active, self.status) {
            (true, None) => f.write_str("active"),
            (true, Some(status)) => write!(f, "active, {status}"),
            (false, Some(status)) => write!(f, "{status}"),
            (false, None) => f.write_str("inactive"),
        }
    }
}

//! The credential behind a request, and its revalidation inside the transaction.
//!
//! A request is authenticated when it starts. While its body arrives, the session may be closed, the password changed
//! or the account locked. The credential is therefore checked again against the account state that the transaction
//! builds on, which includes every change queued before it. See `docs/pds/accounts.md`.

use crate::account::{Account, AccountId};
use crate::blob;
use crate::credentials::{AppPassword, Change, SessionId};
use crate::record::Fact;
use thiserror::Error;

/// The credential that authorized a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authority {
    /// The operator or the server itself. This cannot be revoked.
    Server,
    /// A session's token.
    Session(SessionId),
    /// A token signed with the account's own key. It is valid while the account may have sessions.
    Key,
    /// The account password, identified by the hash it was verified against.
    Password(String),
    /// An app password, identified by its name and the entry it was verified against.
    AppPassword(String, AppPassword),
}

/// The caller of a transaction: an account and a credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The account.
    pub account: AccountId,
    /// The credential.
    pub authority: Authority,
}

impl From<AccountId> for Caller {
    /// Acts as the operator or the server itself.
    fn from(account: AccountId) -> Self {
        Self { account, authority: Authority::Server }
    }
}

/// Why a request may not act for an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AccessError {
    /// The session was ended by a logout, a password change or the session limit.
    #[error("the session has ended: log in again")]
    Ended,
    /// The password was changed or revoked.
    #[error("the password was changed or revoked: log in again")]
    Password,
    /// The account was erased.
    #[error("the account was erased")]
    Erased,
    /// The account was taken down through the admin API.
    #[error("the account has been taken down")]
    TakenDown,
    /// The operator locked the account.
    #[error("the account is locked by the operator")]
    Locked,
    /// The account moved to another host or was retired.
    #[error("the account was decommissioned")]
    Decommissioned,
    /// The account has not been activated.
    #[error("the account is not active yet: ask the operator to activate it")]
    NotActivated,
    /// The owner deactivated the account.
    #[error("the account is deactivated: activate it first")]
    Deactivated,
}

impl Account {
    /// Checks that the account may have sessions.
    /// # Errors
    /// The status that prevents it.
    pub fn may_have_sessions(&self) -> Result<(), AccessError> {
        let flags = self.standing;
        Err(if flags.erased {
            AccessError::Erased
        } else if flags.taken_down {
            AccessError::TakenDown
        } else if flags.suspended {
            AccessError::Locked
        } else if flags.decommissioned {
            AccessError::Decommissioned
        } else if !flags.activated {
            AccessError::NotActivated
        } else {
            return Ok(());
        })
    }

    /// Checks that the account may make changes other than to its own status.
    /// # Errors
    /// As [`Self::may_have_sessions`], or the account is deactivated.
    pub fn may_act(&self) -> Result<(), AccessError> {
        self.may_have_sessions()?;
        if self.standing.deactivated { Err(AccessError::Deactivated) } else { Ok(()) }
    }

    /// Checks that the account may upload blobs. A `did:plc` account may while deactivated, so that it can migrate
    /// here.
    /// # Errors
    /// As [`Self::may_act`].
    pub fn may_upload(&self) -> Result<(), AccessError> {
        if self.is_plc() { self.may_have_sessions() } else { self.may_act() }
    }
}

impl Authority {
    /// Checks that the credential is still valid for the account in this state.
    /// # Errors
    /// The reason why it is not.
    pub fn check(&self, account: &Account) -> Result<(), AccessError> {
        if *self != Self::Server {
            account.may_have_sessions()?;
        }
        let credentials = &account.credentials;
        match self {
            Self::Server | Self::Key => Ok(()),
            Self::Session(id) if credentials.sessions.contains_key(id) => Ok(()),
            Self::Session(_) => Err(AccessError::Ended),
            Self::Password(hash) if credentials.password.as_ref() == Some(hash) => Ok(()),
            Self::AppPassword(name, kept) if credentials.app_passwords.get(name) == Some(kept) => Ok(()),
            Self::Password(_) | Self::AppPassword(..) => Err(AccessError::Password),
        }
    }
}

impl Fact {
    /// Checks that the account's status permits this state change, regardless of the caller. Opening a session requires
    /// [`Account::may_have_sessions`], and the account's own actions require [`Account::may_act`]. Operator changes and
    /// revocations are always allowed.
    /// # Errors
    /// The status that prevents it.
    pub fn check(&self, account: &Account) -> Result<(), AccessError> {
        match self {
            Self::Credentials(_, Change::SessionOpened { .. } | Change::SessionRotated { .. }) => {
                account.may_have_sessions()
            }
            Self::Credentials(_, Change::AppPasswordCreated(..)) => account.may_act(),
            Self::Blob(_, blob::Change::Uploaded { .. }) => account.may_upload(),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::Caller as Asker;

#[doc(hidden)]
pub use self::AccessError as Withdrawn;

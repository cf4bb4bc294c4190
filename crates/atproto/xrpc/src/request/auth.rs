//! Authentication types: the caller and its permissions.

use crate::context::Context;
use crate::error::{Error, Name};
use crate::sessions::Auth;
use axum::http::request::Parts;
use highwater_pds::{AccountId, Authority, Caller};
use std::fmt;

/// A session's permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Full access.
    Full,
    /// Everything except account management.
    AppPassword,
    /// Like [`Self::AppPassword`], plus direct messages.
    AppPasswordPrivileged,
}

/// An authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    /// The account.
    pub account: AccountId,
    /// Its permissions.
    pub scope: Scope,
    /// The credential, which is checked again inside each transaction.
    pub authority: Authority,
}

impl Access {
    /// The caller to pass to the PDS runtime.
    #[must_use]
    pub fn caller(&self) -> Caller {
        Caller { account: self.account, authority: self.authority.clone() }
    }
}

/// Authenticates requests.
pub trait Authenticator: Send + Sync + fmt::Debug + 'static {
    /// Authenticates a request. The account's status is read each time, so locking it takes effect immediately.
    /// # Errors
    /// `AuthMissing`, `InvalidToken`, `ExpiredToken`, or the error for the account's status.
    fn access(&self, context: &Context, head: &Parts) -> Result<Access, Error>;

    /// The session service, or `None` if accounts cannot log in.
    fn auth(&self) -> Option<&Auth> {
        None
    }
}

/// Rejects every request.
#[derive(Debug, Clone, Copy, Default)]
pub struct RejectAll;

impl Authenticator for RejectAll {
    fn access(&self, _: &Context, _: &Parts) -> Result<Access, Error> {
        Err(Error::new(Name::AuthMissing, "this server does not support sessions"))
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::Authenticator as Gatekeeper;

#[doc(hidden)]
pub use self::RejectAll as Nobody;

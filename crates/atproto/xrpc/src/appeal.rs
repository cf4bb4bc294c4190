//! The limited access of a taken-down account's owner, to appeal and to export.
//!
//! Such an account can open no session. Its token names the password that was used instead, and cannot be refreshed.

use crate::passwords::inherited::short_digest;
use highwater_pds::credentials::SessionId;
use highwater_pds::{AccessError, Account, Authority};

pub(crate) const REPORT: &str = "com.atproto.moderation.createReport";
const METHODS: [&str; 5] = [
    REPORT,
    "app.bsky.actor.getPreferences",
    "com.atproto.sync.getBlob",
    "com.atproto.sync.getRepo",
    "com.atproto.sync.listBlobs",
];

/// The operator's lock stops this access too.
pub(crate) fn is_possible(account: &Account) -> bool {
    let flags = account.standing;
    flags.taken_down && !flags.suspended && !flags.erased && !flags.decommissioned
}

/// Stands in for the session ID, so that the token ends when its password is changed or revoked.
pub(crate) fn password_id(account: &Account, app_password: Option<&String>) -> SessionId {
    let credentials = &account.credentials;
    let digest = app_password
        .and_then(|name| credentials.app_passwords.get(name))
        .map(|kept| data_encoding::HEXLOWER.encode(&kept.digest));
    SessionId(short_digest(&format!(
        "{} {}",
        credentials.password.as_deref().unwrap_or_default(),
        digest.unwrap_or_default()
    )))
}

/// Checks a token for a request. The authority that it gets passes no transaction during the takedown.
pub(crate) fn authorize(account: &Account, id: SessionId, path: &str) -> Result<Authority, AccessError> {
    let mut passwords = account.credentials.app_passwords.keys().map(Some).chain([None]);
    if !is_possible(account) || !passwords.any(|name| password_id(account, name) == id) {
        return Err(AccessError::Ended);
    }
    let is_allowed = path.strip_prefix("/xrpc/").is_some_and(|method| METHODS.contains(&method));
    if is_allowed { Ok(Authority::Key) } else { Err(AccessError::TakenDown) }
}

//! Lists and revokes an account's sessions, for its owner and for the operator.

use crate::context::Context;
use crate::error::{Error, Result};
use crate::request::oauth::Consent;
use highwater_api::pds as api;
use highwater_pds::credentials::{Change, Grant, Session, SessionId};
use highwater_pds::{Account, Caller};

/// The account's sessions of every kind.
pub(crate) fn list(row: &Account) -> Vec<api::Session> {
    let describe = |(id, session): (&SessionId, &Session)| {
        let (kind, client, scope) = match (Consent::of(session), &session.grant) {
            (Some(consent), _) => ("oauth", consent.client_id, consent.scope),
            (None, Grant::AppPassword { name, .. }) => ("app-password", format!("app password {name}"), String::new()),
            (None, _) => ("password", "account password".to_owned(), String::new()),
        };
        let (created, refreshed) = (session.opened.to_string(), session.newest().at.to_string());
        api::Session { id: id.to_string(), kind: kind.to_owned(), client, scope, created, refreshed }
    };
    row.credentials.sessions.iter().map(describe).collect()
}

pub(crate) async fn revoke(context: &Context, caller: Caller, session: &str) -> Result<()> {
    let row = context.account(caller.account)?;
    let id = SessionId::parse(session.trim()).filter(|id| row.credentials.sessions.contains_key(id));
    context
        .commit_credentials(
            caller,
            [Change::SessionClosed(id.ok_or_else(|| Error::invalid("the account has no such session"))?)],
        )
        .await
}

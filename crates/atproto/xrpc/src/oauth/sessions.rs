//! Lists and revokes an account's sessions, for its owner and for the operator.

use super::browser::{self, Browser};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::request::oauth::Consent;
use highwater_api::pds as api;
use highwater_pds::credentials::{Change, Grant, Session, SessionId};
use highwater_pds::{Account, Caller};
use std::sync::Arc;

fn describe_browser(browser: &Browser) -> api::Session {
    let since = browser.since.map(|since| since.to_string()).unwrap_or_default();
    api::Session {
        id: format!("browser-{:016x}", browser.id),
        kind: "browser".to_owned(),
        client: "signed-in browser".to_owned(),
        scope: String::new(),
        created: since.clone(),
        refreshed: since,
    }
}

/// The account's sessions of every kind, and then its signed-in browsers.
pub(crate) fn list(context: &Context, row: &Account) -> Vec<api::Session> {
    let describe = |(id, session): (&SessionId, &Session)| {
        let (kind, client, scope) = match (Consent::of(session), &session.grant) {
            (Some(consent), _) => ("oauth", consent.client_id, consent.scope),
            (None, Grant::AppPassword { name, .. }) => ("app-password", format!("app password {name}"), String::new()),
            (None, _) => ("password", "account password".to_owned(), String::new()),
        };
        let (created, refreshed) = (session.opened.to_string(), session.newest().at.to_string());
        api::Session { id: id.to_string(), kind: kind.to_owned(), client, scope, created, refreshed }
    };
    let browsers = browser::list(context, row);
    row.credentials.sessions.iter().map(describe).chain(browsers.iter().map(describe_browser)).collect()
}

pub(crate) async fn revoke(context: &Arc<Context>, caller: Caller, session: &str) -> Result<()> {
    let row = context.account(caller.account)?;
    if let Some(named) = browser::list(context, &row).iter().find(|one| describe_browser(one).id == session.trim()) {
        return browser::revoke(context, row.id, named.id).await;
    }
    let id = SessionId::parse(session.trim()).filter(|id| row.credentials.sessions.contains_key(id));
    context
        .commit_credentials(
            caller,
            [Change::SessionClosed(id.ok_or_else(|| Error::invalid("the account has no such session"))?)],
        )
        .await
}

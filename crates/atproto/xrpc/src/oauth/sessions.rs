//! Lists and revokes an account's sessions, for its owner and for the operator.

use super::{Outcome, failure, page};
use crate::call::Call;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::jose;
use crate::request::oauth::Consent;
use axum::http::StatusCode;
use highwater_pds::credentials::{Change, Grant, Session, SessionId};
use highwater_pds::{Account, AccountId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const PATH: &str = "/oauth/sessions";
const TITLE: &str = "Your sessions";
const TICKET: &str = "sessions";
const TICKET_SECONDS: u64 = 600;

/// Proof of a recent login on this page. It is a form field and not a cookie, so no other site can make use of it.
#[derive(Serialize, Deserialize)]
struct Ticket {
    account: u64,
    password: String,
    expires: u64,
}

fn password_digest(row: &Account) -> String {
    jose::digest(row.credentials.password.as_deref().unwrap_or_default())
}

/// The account's sessions of every kind.
pub(crate) fn list(row: &Account) -> Vec<Value> {
    let describe = |(id, session): (&SessionId, &Session)| {
        let (kind, client, scope) = match (Consent::of(session), &session.grant) {
            (Some(consent), _) => ("oauth", consent.client_id, consent.scope),
            (None, Grant::AppPassword { name, .. }) => ("app-password", format!("app password {name}"), String::new()),
            (None, _) => ("password", "account password".to_owned(), String::new()),
        };
        let (created, refreshed) = (session.opened.to_string(), session.newest().at.to_string());
        json!({ "id": id.to_string(), "kind": kind, "client": client, "scope": scope, "created": created, "refreshed": refreshed })
    };
    row.credentials.sessions.iter().map(describe).collect()
}

pub(crate) async fn revoke(context: &Context, account: AccountId, session: &str) -> Result<()> {
    let row = context.account(account)?;
    let id = SessionId::parse(session.trim()).filter(|id| row.credentials.sessions.contains_key(id));
    context
        .commit_credentials(
            account,
            [Change::SessionClosed(id.ok_or_else(|| Error::invalid("the account has no such session"))?)],
        )
        .await
}

/// `GET /oauth/sessions`
pub(super) async fn show(_: Call) -> Outcome {
    Ok(page::render(StatusCode::OK, &json!({ "title": TITLE, "action": PATH, "hidden": [] })))
}

/// `POST /oauth/sessions`
pub(super) async fn manage(mut call: Call) -> Outcome {
    let form = call.form().await?;
    let call = call.received();
    let context = &call.context;
    let ticket = match form.optional("ticket")? {
        Some(ticket) => context.verified::<Ticket>(TICKET, ticket),
        None => {
            let caller = call.verify_password(form.required("identifier")?, form.required("password")?).await?;
            let password = password_digest(&context.account(caller.account)?);
            Some(Ticket { account: caller.account.0, password, expires: context.seconds() + TICKET_SECONDS })
        }
    };
    let is_valid = |ticket: &Ticket| {
        context.seconds() < ticket.expires
            && context.account(AccountId(ticket.account)).is_ok_and(|row| password_digest(&row) == ticket.password)
    };
    let ticket =
        ticket.filter(is_valid).ok_or_else(|| failure("invalid_request", "This page has expired. Log in again."))?;
    let account = AccountId(ticket.account);
    if let Some(session) = form.optional("revoke")? {
        revoke(context, account, session).await?;
    }
    let (hidden, sessions) =
        ([["ticket".to_owned(), context.sign(TICKET, &ticket)?]], list(&context.account(account)?));
    Ok(page::render(
        StatusCode::OK,
        &json!({ "title": TITLE, "action": PATH, "hidden": hidden, "logged_in": true, "sessions": sessions }),
    ))
}

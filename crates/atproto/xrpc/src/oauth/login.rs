//! The login form of the consent page and the account page: the password, and then the emailed code if one is needed.

use crate::call::Received;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::limits::Requester;
use crate::query::Query;
use crate::request::values;
use crate::{jose, two_factor};
use highwater_pds::values::SINGLE_USE;
use highwater_pds::{AccountId, Authority, Caller, Fact};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const TICKET_SECONDS: u64 = 15 * 60;
/// The private value that changes whenever the account ends all sessions.
const GENERATION: &str = "login.generation";

/// Proof of a recent login step. It is a form field and not a cookie, so no other site can make use of it.
#[derive(Serialize, Deserialize)]
struct Ticket {
    account: u64,
    /// The [`stamp`] of the login.
    password: String,
    expires: u64,
    /// Tells apart two logins in one second, so that a logout ends only one.
    #[serde(default)]
    nonce: u64,
}

pub(super) fn password_hash(caller: &Caller) -> Result<&str> {
    match &caller.authority {
        Authority::Password(hash) => Ok(hash),
        _ => Err(Error::new(Name::Forbidden, "log in with the account password")),
    }
}

/// What a ticket or an authorization code must match. A new password changes it, and so does [`void_stamps`].
pub(super) fn stamp(context: &Context, account: AccountId, password_hash: &str) -> String {
    stamp_of(password_hash, &context.private_text(account, GENERATION).unwrap_or_default())
}

fn stamp_of(password_hash: &str, generation: &str) -> String {
    jose::digest(&format!("{password_hash}{generation}"))
}

pub(super) fn void_stamps(context: &Context, account: AccountId) -> Fact {
    Fact::Private(account, GENERATION.into(), context.draw().to_string().into())
}

pub(super) fn issue_ticket(context: &Context, purpose: &str, caller: &Caller) -> Result<String> {
    let expires = context.seconds() + TICKET_SECONDS;
    let password = stamp(context, caller.account, password_hash(caller)?);
    context.sign(purpose, &Ticket { account: caller.account.0, password, expires, nonce: context.draw() })
}

pub(super) fn verify_ticket(context: &Context, purpose: &str, text: &str) -> Result<Caller> {
    let expired = || Error::new(Name::ExpiredToken, "This page has expired. Log in again.");
    let ticket =
        context.verified::<Ticket>(purpose, text).filter(|_| context.value::<bool>(&logout_name(text)).is_none());
    let ticket = ticket.filter(|ticket| context.is_unexpired(ticket.expires, TICKET_SECONDS)).ok_or_else(expired)?;
    let row = context.account(AccountId(ticket.account))?;
    row.may_have_sessions()?;
    let voided = || {
        let message = "This page has expired, because the password was changed or you were logged out. If you \
                       just set a new password, log in with that one. Otherwise log in as before.";
        Error::new(Name::ExpiredToken, message)
    };
    let hash =
        row.credentials.password.filter(|hash| stamp(context, row.id, hash) == ticket.password).ok_or_else(voided)?;
    Ok(Caller { account: row.id, authority: Authority::Password(hash) })
}

fn logout_name(ticket: &str) -> String {
    format!("{SINGLE_USE}logout.{}", jose::digest(ticket.split('.').next().unwrap_or_default()))
}

/// Invalidates a ticket, which the browser's history may still hold.
pub(super) async fn revoke_ticket(context: &Arc<Context>, ticket: &str) -> Result<()> {
    if !context.host.supports_v8() {
        return Err(Error::invalid("This server is being upgraded and cannot log you out. Close the browser instead."));
    }
    let value = values::stored(logout_name(ticket), &true, Some(context.host.now().plus_seconds(TICKET_SECONDS)));
    context.exclusively(|context| Ok(context.host.store_values(vec![value])?)).await
}

/// Why the form must be shown again.
pub(super) struct Incomplete {
    pub error: Error,
    /// Proof of the password, if only the code is missing.
    pub password_ticket: Option<String>,
}

impl From<Error> for Incomplete {
    fn from(error: Error) -> Self {
        Self { error, password_ticket: None }
    }
}

/// Checks a submitted login form. With its `csrf` token, the form can repeat a login code.
pub(super) async fn submit(
    call: &Received,
    identifier: &str,
    fields: &Query,
    csrf: Option<&str>,
) -> std::result::Result<Caller, Incomplete> {
    let context = &call.context;
    let purpose = format!("password {}", jose::digest(identifier));
    let (caller, ticket) = match fields.optional("password_ticket")? {
        Some(ticket) => {
            let caller = verify_ticket(context, &purpose, ticket)?;
            context.limits.session(call.peer, Requester::Account(caller.account), context.clock.wall())?;
            (caller, ticket.to_owned())
        }
        None => {
            let caller = call.verify_password(identifier, fields.required("password")?).await?;
            let ticket = issue_ticket(context, &purpose, &caller)?;
            (caller, ticket)
        }
    };
    match two_factor::verify_on_form(context, caller.clone(), fields.optional("code")?, csrf).await {
        Ok(()) => Ok(caller),
        Err(error) => Err(Incomplete { error, password_ticket: Some(ticket) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_generation_gives_its_stamp() {
        let golden: serde_json::Value = serde_json::from_str(include_str!("../../golden/login-1.json")).expect("JSON");
        assert_eq!(stamp_of("hash", golden[GENERATION].as_str().expect("text")), golden["stamp"]);
        assert_eq!(stamp_of("hash", ""), jose::digest("hash"), "an earlier release's codes stay valid");
    }
}

//! Single-use tokens that an account's owner gets by email, or from the operator.

use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::jose;
use crate::limits::EmailCause;
use crate::mail::{Content, Mailer};
use crate::passwords::app_password;
use crate::request::values::{self, EMAIL};
use highwater_pds::values::{SINGLE_USE, ServerValue};
use highwater_pds::{AccountId, Caller, Fact, Micros};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const TOKEN_MINUTES: u64 = 15;
const MAILER_CHECK: Duration = Duration::from_secs(10);
/// The pauses between attempts to send a password reset, which end well before its token expires.
const RETRY_SECONDS: [u64; 8] = [1, 2, 5, 10, 30, 60, 120, 240];

/// What a token permits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Purpose {
    ConfirmEmail,
    UpdateEmail,
    ResetPassword,
    DeleteAccount,
    PlcOperation,
    Login,
}

impl Purpose {
    fn prefix(self) -> String {
        format!("{SINGLE_USE}token.{}.", serde_json::json!(self).as_str().unwrap_or_default())
    }

    fn name(self, id: AccountId) -> String {
        format!("{}{}", self.prefix(), id.0)
    }

    fn action(self) -> &'static str {
        match self {
            Self::ConfirmEmail => "confirm the email address",
            Self::UpdateEmail => "change the email address or turn off two-factor login",
            Self::ResetPassword => "reset the password",
            Self::DeleteAccount => "permanently delete the account",
            Self::Login => "log in",
            Self::PlcOperation => "change the DID document, which can hand over control",
        }
    }
}

/// The stored form of a token. It covers the address and the password, so a change of either voids the token.
fn digest(context: &Context, id: AccountId, token: &str) -> String {
    let email = context.private_text(id, EMAIL).unwrap_or_default();
    let password = context.host.state(|state| state.accounts.get(&id)?.credentials.password.clone());
    digest_with(token, &email, &password.unwrap_or_default())
}

fn digest_with(token: &str, email: &str, password_hash: &str) -> String {
    let token: String = token.chars().filter(char::is_ascii_alphanumeric).collect();
    jose::digest(&format!("{} {email} {password_hash}", token.to_ascii_uppercase()))
}

/// The stored form of a token that the replaced server issued, for the account's address and password hash.
pub(crate) fn inherited(id: AccountId, purpose: Purpose, token: &str, login: (&str, &str), at: Micros) -> ServerValue {
    let (email, password_hash) = login;
    let expires = at.plus_seconds(TOKEN_MINUTES * 60);
    values::stored(purpose.name(id), &digest_with(token, email, password_hash), Some(expires))
}

/// The account's valid tokens for a purpose, as stored.
fn outstanding(context: &Context, id: AccountId, purpose: Purpose) -> Vec<ServerValue> {
    let (name, now) = (purpose.name(id), context.host.now());
    let mut found: Vec<ServerValue> =
        context.host.state(|state| state.values.with_prefix(&name, now).cloned().collect());
    found.retain(|value| {
        let is_own = value.name == name || value.name[name.len()..].starts_with('.');
        is_own && value.expires.is_some_and(|at| context.is_unexpired(at.0 / 1_000_000, TOKEN_MINUTES * 60))
    });
    found
}

/// Stores a new token of 50 random bits, in the form that the Bluesky app expects. Earlier tokens stay valid, or else
/// anyone who can request one could void the token that the owner is typing.
pub(crate) async fn issue(context: &Arc<Context>, caller: Caller, purpose: Purpose) -> Result<String> {
    let digits = app_password([context.draw(), context.draw()]).replace('-', "").to_ascii_uppercase();
    let token = format!("{}-{}", &digits[..5], &digits[5..10]);
    let expires = context.host.now().plus_seconds(TOKEN_MINUTES * 60);
    let name = format!("{}.{:016x}", purpose.name(caller.account), context.draw());
    let value = values::stored(name, &digest(context, caller.account, &token), Some(expires));
    context.exclusively(move |context| Ok(context.host.fact(caller, Fact::ServerValue(value)).wait()?)).await?;
    Ok(token)
}

/// Emails a new token. If that is not possible, the owner must get one from the operator.
pub(crate) async fn send(context: &Arc<Context>, caller: Caller, purpose: Purpose, cause: EmailCause) -> Result<()> {
    // Attempts during an outage must not use up the allowance, which would lock the owner out afterwards.
    if let Some(mailer) = &context.services.mailer
        && purpose != Purpose::ResetPassword
        && mailer.is_still_down().await
    {
        return Err(undelivered());
    }
    context.limits.email(caller.account, cause, context.clock.wall())?;
    let row = context.account(caller.account)?;
    let (Some(mailer), Some(email)) = (&context.services.mailer, context.private_text(row.id, EMAIL)) else {
        tracing::warn!(
            event = "token_requested",
            did = row.did.as_str(),
            purpose = serde_json::json!(purpose).as_str(),
            "cannot email a token without an SMTP server and an address; print one with `highwater pds account token`"
        );
        return Ok(());
    };
    let token = issue(context, caller, purpose).await?;
    let text = format!(
        "Enter this code for @{} to {}:\n\n{token}\n\nIt expires in {TOKEN_MINUTES} minutes. If you did not ask for it, \
         do not share it.\n",
        row.handle,
        purpose.action()
    );
    let subject = format!("Your code for @{}", row.handle);
    let mut outcome = deliver(mailer, &email, &subject, Content::Text(&text)).await;
    if outcome.is_err() && cause == EmailCause::Login {
        context.limits.refund_login_email(row.id, context.clock.wall());
    }
    // Only a password reset is retried. Other requests report the failure to the user, who can repeat them.
    if purpose != Purpose::ResetPassword {
        return outcome;
    }
    for seconds in RETRY_SECONDS {
        if outcome.is_ok() {
            break;
        }
        tokio::select! {
            () = context.closing() => break,
            () = tokio::time::sleep(Duration::from_secs(seconds)) => {}
        }
        check(context, row.id, purpose, &token)?;
        outcome = deliver(mailer, &email, &subject, Content::Text(&text)).await;
    }
    outcome
}

pub(crate) async fn deliver(mailer: &Mailer, to: &str, subject: &str, content: Content<'_>) -> Result<()> {
    mailer.send(to, subject, content).await.map_err(|error| {
        tracing::error!(
            event = "email_failed",
            error = error.to_string(),
            "cannot send email; check pds.smtp_url_file"
        );
        undelivered()
    })
}

fn undelivered() -> Error {
    Error::new(Name::UpstreamFailure, "cannot send the email; see the server log")
}

/// Checks on an SMTP server that is down, so that its problem ends even if no email is due.
pub(crate) async fn watch_mailer(context: Arc<Context>) {
    let Some(mailer) = &context.services.mailer else { return };
    let watch = async {
        loop {
            tokio::time::sleep(MAILER_CHECK).await;
            mailer.is_still_down().await;
        }
    };
    tokio::select! {
        () = context.closing() => {}
        () = watch => {}
    }
}

fn invalid() -> Error {
    Error::new(Name::InvalidToken, "Token is invalid: it is wrong, was used or has expired; request a new one")
}

pub(crate) fn check(context: &Context, id: AccountId, purpose: Purpose, token: &str) -> Result<()> {
    let expected = serde_json::json!(digest(context, id, token)).to_string();
    if outstanding(context, id, purpose).iter().any(|value| value.bytes == expected) { Ok(()) } else { Err(invalid()) }
}

/// The account that a token was issued to.
pub(crate) fn owner(context: &Context, purpose: Purpose, token: &str) -> Result<AccountId> {
    let ids = context
        .values::<String>(&purpose.prefix())
        .into_iter()
        .filter_map(|(name, _)| name.split('.').next()?.parse().ok());
    ids.map(AccountId).find(|id| check(context, *id, purpose, token).is_ok()).ok_or_else(invalid)
}

/// Deletes a token, and all others for its purpose, in the transaction that applies `facts`.
/// Call this inside [`Context::exclusively`].
pub(crate) fn spend(
    context: &Context,
    caller: Caller,
    purpose: Purpose,
    token: &str,
    mut facts: Vec<Fact>,
) -> Result<()> {
    check(context, caller.account, purpose, token)?;
    for value in outstanding(context, caller.account, purpose) {
        facts.push(Fact::ServerValue(values::deleted(value.name)));
    }
    Ok(context.host.facts(caller, facts).wait()?)
}

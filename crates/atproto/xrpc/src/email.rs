//! XRPC methods that use an account's email address: confirmation, address change, password reset and account deletion.

use crate::call::{Call, Received};
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::holder::Holder;
use crate::limits::EmailCause;
use crate::mail::{Content, is_address};
use crate::request::values::{EMAIL, EMAIL_CONFIRMED};
use crate::response::{self, nothing};
use crate::scope::RequiredScope;
use crate::tokens::{self, Purpose};
use crate::two_factor;
use bytes::Bytes;
use highwater_pds::lifecycle::Change;
use highwater_pds::{AccountId, Caller, Fact, credentials};
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;

/// Parses an address that no other account has. Call this inside [`Context::exclusively`] before storing it.
pub(crate) fn available(context: &Context, text: &str, account: Option<AccountId>) -> Result<String> {
    let email = text.trim().to_lowercase();
    if !is_address(&email) {
        return Err(Error::invalid("this email address is not valid"));
    }
    if context.find_account(&email).is_some_and(|other| Some(other.id) != account) {
        return Err(Error::invalid("this email address is already in use"));
    }
    Ok(email)
}

/// Sets a new address. It may be mistyped, so logins stop depending on it.
fn unconfirmed(id: AccountId, email: String) -> Vec<Fact> {
    vec![
        Fact::Private(id, EMAIL.into(), email.into()),
        Fact::Private(id, EMAIL_CONFIRMED.into(), Bytes::new()),
        two_factor::set(id, false),
    ]
}

/// Emails a token to the caller.
pub(crate) async fn request(context: &Arc<Context>, caller: Caller, purpose: Purpose) -> Result<()> {
    let cause = match context.holder(&caller)? {
        _ if purpose == Purpose::ResetPassword => EmailCause::Reset,
        Holder::Owner => EmailCause::Owner,
        Holder::AppPassword(_) => EmailCause::AppPassword,
        Holder::Client(_) => EmailCause::Client,
    };
    tokens::send(context, caller, purpose, cause).await
}

/// `com.atproto.server.requestEmailConfirmation`
pub async fn request_email_confirmation(call: Call) -> Result {
    let access = call.access_for(RequiredScope::ManageEmail)?;
    if call.context.private_text(access.account, EMAIL).is_none() {
        return Err(Error::invalid("the account has no email address"));
    }
    request(&call.context, access.caller(), Purpose::ConfirmEmail).await?;
    Ok(nothing())
}

/// `com.atproto.server.confirmEmail`
pub async fn confirm_email(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        email: String,
        token: String,
    }
    let caller = call.access_for(RequiredScope::ManageEmail)?.caller();
    let Input { email, token } = call.json().await?;
    confirm(&call.context, caller, email, token).await?;
    Ok(nothing())
}

pub(crate) async fn confirm(context: &Arc<Context>, caller: Caller, email: String, token: String) -> Result<()> {
    let confirming = context.exclusively(move |context| {
        if context.private_text(caller.account, EMAIL) != Some(email.trim().to_lowercase()) {
            return Err(Error::new(Name::InvalidEmail, "this is not the account's email address"));
        }
        let confirmed = Fact::Private(caller.account, EMAIL_CONFIRMED.into(), context.host.now().to_string().into());
        tokens::spend(context, caller, Purpose::ConfirmEmail, &token, vec![confirmed])
    });
    confirming.await
}

/// `com.atproto.server.requestEmailUpdate`
pub async fn request_email_update(call: Call) -> Result {
    let access = call.access_for(RequiredScope::ManageEmail)?;
    let required = call.context.private_text(access.account, EMAIL_CONFIRMED).is_some();
    if required {
        request(&call.context, access.caller(), Purpose::UpdateEmail).await?;
    }
    response::json(&json!({ "tokenRequired": required }))
}

/// `com.atproto.server.updateEmail`. The address can reset the password, so no OAuth client may change it.
pub async fn update_email(mut call: Call) -> Result {
    let caller = call.owner()?.caller();
    let input = call.json().await?;
    update(&call.context, caller, input).await?;
    Ok(nothing())
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EmailUpdate {
    pub email: String,
    pub email_auth_factor: Option<bool>,
    pub token: Option<String>,
}

/// Changes the address or the two-factor setting. Turning the factor on needs no token, as the Bluesky app expects.
pub(crate) async fn update(context: &Arc<Context>, caller: Caller, input: EmailUpdate) -> Result<()> {
    let updating = context.exclusively(move |context| {
        let id = caller.account;
        let email = available(context, &input.email, Some(id))?;
        let is_same = context.private_text(id, EMAIL).as_ref() == Some(&email);
        let is_confirmed = context.private_text(id, EMAIL_CONFIRMED).is_some();
        let (facts, needs_token) = match input.email_auth_factor {
            Some(true) if !is_same || !is_confirmed => {
                return Err(Error::invalid("confirm the email address before turning on two-factor login"));
            }
            Some(true) if context.services.mailer.is_none() => {
                return Err(Error::invalid("two-factor login is unavailable, because this server sends no email"));
            }
            Some(true) => (vec![two_factor::set(id, true)], false),
            _ if !is_same => (unconfirmed(id, email), is_confirmed),
            Some(false) => (vec![two_factor::set(id, false)], two_factor::is_on(context, id)),
            None => return Ok(()),
        };
        if !needs_token {
            return Ok(context.host.facts(caller, facts).wait()?);
        }
        let token = input.token.ok_or_else(|| Error::new(Name::TokenRequired, "confirmation token required"))?;
        tokens::spend(context, caller, Purpose::UpdateEmail, &token, facts)
    });
    updating.await
}

/// `com.atproto.server.requestPasswordReset`. The response is the same for an unknown address.
pub async fn request_password_reset(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        email: String,
    }
    let Input { email } = call.json().await?;
    begin_reset(&call.received(), &email)?;
    Ok(nothing())
}

pub(crate) fn begin_reset(call: &Received, email: &str) -> Result<()> {
    call.context.limits.anonymous(call.peer, call.context.clock.wall())?;
    if let Some(row) = call.context.find_account(email).filter(|_| email.contains('@')) {
        // In the background, so that neither the time taken nor a failure shows that the address is known.
        let context = Arc::clone(&call.context);
        tokio::spawn(async move { request(&context, row.id.into(), Purpose::ResetPassword).await });
    }
    Ok(())
}

/// `com.atproto.server.resetPassword`. Ends all of the account's sessions.
pub async fn reset_password(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        token: String,
        password: String,
    }
    let Input { token, password } = call.json().await?;
    let call = call.received();
    finish_reset(&call, token, &password).await?;
    Ok(nothing())
}

pub(crate) async fn finish_reset(call: &Received, token: String, password: &str) -> Result<()> {
    call.context.limits.anonymous(call.peer, call.context.clock.wall())?;
    let id = tokens::owner(&call.context, Purpose::ResetPassword, &token)?;
    let hash = call.context.auth()?.passwords.hash(call.party, password, call.context.random_16_bytes()).await?;
    let facts = vec![Fact::Credentials(id, credentials::Change::Password(hash))];
    call.context
        .exclusively(move |context| tokens::spend(context, id.into(), Purpose::ResetPassword, &token, facts))
        .await
}

/// `com.atproto.server.requestAccountDelete`
pub async fn request_account_delete(call: Call) -> Result {
    request(&call.context, call.owner()?.caller(), Purpose::DeleteAccount).await?;
    Ok(nothing())
}

/// `com.atproto.server.deleteAccount`
pub async fn delete_account(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        did: String,
        password: String,
        token: String,
    }
    let Input { did, password, token } = call.json().await?;
    let received = call.received();
    erase(&received, &did, &password, &token).await?;
    Ok(nothing())
}

pub(crate) async fn erase(call: &Received, did: &str, password: &str, token: &str) -> Result<()> {
    let caller = call.verify_password(did, password).await?;
    // The token need not be deleted, because erasing the account invalidates it.
    tokens::check(&call.context, caller.account, Purpose::DeleteAccount, token)?;
    call.context.change(caller, Change::Erase).await
}

fn named(call: &Call, name: &str) -> Result<AccountId> {
    call.context.find_account(name).map(|row| row.id).ok_or_else(|| Error::new(Name::RepoNotFound, "account not found"))
}

/// `com.atproto.admin.updateAccountEmail`
pub async fn update_account_email(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        account: String,
        email: String,
    }
    call.admin()?;
    let Input { account, email } = call.json().await?;
    let id = named(&call, &account)?;
    let updating = call.context.exclusively(move |context| {
        Ok(context.host.facts(id, unconfirmed(id, available(context, &email, Some(id))?)).wait()?)
    });
    updating.await?;
    Ok(nothing())
}

/// `com.atproto.admin.sendEmail`
pub async fn send_email(mut call: Call) -> Result {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Input {
        recipient_did: String,
        subject: Option<String>,
        content: String,
    }
    call.admin()?;
    let Input { recipient_did, subject, content } = call.json().await?;
    let email = call.context.private_text(named(&call, &recipient_did)?, EMAIL);
    let email = email.ok_or_else(|| Error::invalid("the account has no email address"))?;
    let mailer = call.context.services.mailer.as_ref().ok_or_else(|| Error::invalid("pds.smtp_url_file is not set"))?;
    let subject = subject.unwrap_or_else(|| "A message about your account".into()).replace(char::is_control, " ");
    // Moderation tools send HTML. Text without any tag keeps its line breaks.
    let content = if content.contains('<') { Content::Html(&content) } else { Content::Text(&content) };
    tokens::deliver(mailer, &email, &subject, content).await?;
    response::json(&json!({ "sent": true }))
}

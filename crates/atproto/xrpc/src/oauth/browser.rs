//! Keeps a person signed in to the consent page, in a browser where they chose that.
//!
//! The cookie is signed, and valid only while the account lists its ID. So signing out also voids a copy of it.

use super::login;
use crate::call::Received;
use crate::context::Context;
use crate::error::Result;
use crate::{jose, response, two_factor};
use axum::http::{HeaderValue, header};
use highwater_pds::{AccountId, Authority, Caller, Fact};
use serde::{Deserialize, Serialize};

const PURPOSE: &str = "browser";
/// The private value that lists the IDs of an account's browsers, oldest first.
const BROWSERS: &str = "oauth.browsers";
const BROWSERS_MAX: usize = 20;
const SIGNED_IN_SECONDS: u64 = 7 * 86_400;

#[derive(Serialize, Deserialize)]
struct SignIn {
    account: u64,
    id: u64,
    /// A digest of the password hash, so that a new password signs every browser out.
    password: String,
    has_second_factor: bool,
    expires: u64,
}

pub(super) fn cookie<'a>(call: &'a Received, name: &str) -> Option<&'a str> {
    let headers = call.head.headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    headers.flat_map(|cookies| cookies.split(';')).find_map(|one| one.trim().strip_prefix(name)?.strip_prefix('='))
}

pub(super) fn is_secure(context: &Context) -> bool {
    context.options.public_url.starts_with("https:")
}

/// The prefix stops a sibling domain from planting its own cookie.
fn cookie_name(context: &Context) -> &'static str {
    if is_secure(context) { "__Host-oauth_account" } else { "oauth_account" }
}

fn presented(call: &Received) -> Option<SignIn> {
    call.context.verified(PURPOSE, cookie(call, cookie_name(&call.context))?)
}

fn listed(context: &Context, account: AccountId) -> Vec<u64> {
    context.private_text(account, BROWSERS).and_then(|ids| serde_json::from_str(&ids).ok()).unwrap_or_default()
}

async fn edit_list(
    call: &Received,
    account: AccountId,
    edit: impl FnOnce(&mut Vec<u64>) + Send + 'static,
) -> Result<()> {
    let editing = call.context.exclusively(move |context| {
        let before = listed(context, account);
        let mut ids = before.clone();
        edit(&mut ids);
        if ids == before {
            return Ok(());
        }
        let newest = serde_json::json!(ids[ids.len().saturating_sub(BROWSERS_MAX)..]).to_string();
        Ok(context.host.fact(account, Fact::Private(account, BROWSERS.into(), newest.into())).wait()?)
    });
    editing.await
}

/// The person who is signed in to this browser.
pub(super) fn signed_in(call: &Received) -> Option<Caller> {
    let context = &call.context;
    let sign_in = presented(call)?;
    let row = context.account(AccountId(sign_in.account)).ok()?;
    let is_valid = context.is_unexpired(sign_in.expires, SIGNED_IN_SECONDS)
        && row.may_have_sessions().is_ok()
        && listed(context, row.id).contains(&sign_in.id)
        && (sign_in.has_second_factor || !two_factor::is_on(context, row.id));
    let hash = row.credentials.password.filter(|hash| is_valid && jose::digest(hash) == sign_in.password)?;
    Some(Caller { account: row.id, authority: Authority::Password(hash) })
}

/// Signs in a person who has just logged in, in place of any other. Returns the `Set-Cookie` header.
pub(super) async fn sign_in(call: &Received, caller: &Caller) -> Result<HeaderValue> {
    let context = &call.context;
    let id = context.draw();
    let sign_in = SignIn {
        account: caller.account.0,
        id,
        password: login::password_digest(caller)?,
        has_second_factor: two_factor::is_on(context, caller.account),
        expires: context.seconds() + SIGNED_IN_SECONDS,
    };
    sign_out(call).await?;
    edit_list(call, caller.account, move |ids| ids.push(id)).await?;
    let (name, value) = (cookie_name(context), context.sign(PURPOSE, &sign_in)?);
    let secure = if is_secure(context) { "; Secure" } else { "" };
    let cookie = format!("{name}={value}; Path=/; Max-Age={SIGNED_IN_SECONDS}; HttpOnly; SameSite=Lax{secure}");
    HeaderValue::try_from(cookie).map_err(|error| response::internal(&error))
}

pub(super) async fn sign_out(call: &Received) -> Result<()> {
    let Some(SignIn { account, id, .. }) = presented(call) else { return Ok(()) };
    edit_list(call, AccountId(account), move |ids| ids.retain(|other| *other != id)).await
}

pub(super) async fn sign_out_everywhere(call: &Received, account: AccountId) -> Result<()> {
    edit_list(call, account, Vec::clear).await
}

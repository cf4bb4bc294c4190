//! Keeps a person signed in to the consent page, in a browser where they chose that.
//!
//! The cookie is signed, and valid only while the account lists its ID. So signing out also voids a copy of it.

use super::login;
use crate::call::Received;
use crate::context::Context;
use crate::error::Result;
use crate::passwords::inherited::short_digest;
use crate::{jose, response, two_factor};
use axum::http::{HeaderValue, header};
use highwater_pds::private::BROWSERS;
use highwater_pds::{Account, AccountId, Authority, Caller, Fact, Micros};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

const PURPOSE: &str = "browser";
/// The private value with the [`SignIn`] of each browser, by ID. They are signed so that a restore voids them with the
/// cookies, and under this other purpose so that none is a cookie.
const DETAILS: &str = "oauth.browser-details";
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

impl SignIn {
    /// The account's password hash, unless time, a new password or two-factor login has ended this sign-in.
    fn password_hash(&self, context: &Context, row: &Account) -> Option<String> {
        let is_valid = context.is_unexpired(self.expires, SIGNED_IN_SECONDS)
            && (self.has_second_factor || !two_factor::is_on(context, row.id));
        row.credentials.password.clone().filter(|hash| is_valid && jose::digest(hash) == self.password)
    }
}

/// A browser that is signed in.
pub(super) struct Browser {
    pub id: u64,
    /// Unknown if an older release signed it in.
    pub since: Option<Micros>,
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

fn details(context: &Context, account: AccountId) -> BTreeMap<u64, String> {
    context.private_text(account, DETAILS).and_then(|all| serde_json::from_str(&all).ok()).unwrap_or_default()
}

/// Changes the IDs and details of an account's browsers. Details without an ID are dropped.
async fn edit_list(
    context: &Arc<Context>,
    account: AccountId,
    edit: impl FnOnce(&mut Vec<u64>, &mut BTreeMap<u64, String>) + Send + 'static,
) -> Result<()> {
    let editing = context.exclusively(move |context| {
        let before = (listed(context, account), details(context, account));
        let (mut ids, mut details) = before.clone();
        edit(&mut ids, &mut details);
        if ids == before.0 && details == before.1 {
            return Ok(());
        }
        let newest = &ids[ids.len().saturating_sub(BROWSERS_MAX)..];
        details.retain(|id, _| newest.contains(id));
        let values = [(BROWSERS, json!(newest)), (DETAILS, json!(details))];
        let facts = values.map(|(name, value)| Fact::Private(account, name.into(), value.to_string().into()));
        Ok(context.host.facts(account, facts.into()).wait()?)
    });
    editing.await
}

/// The person who is signed in to this browser.
pub(super) fn signed_in(call: &Received) -> Option<Caller> {
    let context = &call.context;
    let sign_in = presented(call)?;
    let row = context.account(AccountId(sign_in.account)).ok()?;
    let is_allowed = row.may_have_sessions().is_ok() && listed(context, row.id).contains(&sign_in.id);
    let hash = sign_in.password_hash(context, &row).filter(|_| is_allowed)?;
    Some(Caller { account: row.id, authority: Authority::Password(hash) })
}

/// The browsers in which the account is signed in, oldest first.
pub(super) fn list(context: &Context, row: &Account) -> Vec<Browser> {
    let details = details(context, row.id);
    let describe = |id| {
        let Some(signed) = details.get(&id) else { return Some(Browser { id, since: None }) };
        let sign_in: SignIn = context.verified(DETAILS, signed)?;
        sign_in.password_hash(context, row)?;
        let since = Micros::default().plus_seconds(sign_in.expires.saturating_sub(SIGNED_IN_SECONDS));
        Some(Browser { id, since: Some(since) })
    };
    listed(context, row.id).into_iter().filter_map(describe).collect()
}

/// Signs in a person who has just logged in, in place of any other. Returns the `Set-Cookie` header.
///
/// The ID comes from the form's `csrf` token, so that a repeated submission lists no second browser.
pub(super) async fn sign_in(call: &Received, caller: &Caller, csrf: &str) -> Result<HeaderValue> {
    let context = &call.context;
    let id = u128::from_be_bytes(short_digest(csrf)) as u64;
    let sign_in = SignIn {
        account: caller.account.0,
        id,
        password: jose::digest(login::password_hash(caller)?),
        has_second_factor: two_factor::is_on(context, caller.account),
        expires: context.seconds() + SIGNED_IN_SECONDS,
    };
    sign_out(call).await?;
    let signed = context.sign(DETAILS, &sign_in)?;
    let adding = edit_list(context, caller.account, move |ids, details| {
        ids.retain(|other| *other != id);
        ids.push(id);
        details.insert(id, signed);
    });
    adding.await?;
    let (name, value) = (cookie_name(context), context.sign(PURPOSE, &sign_in)?);
    let secure = if is_secure(context) { "; Secure" } else { "" };
    let cookie = format!("{name}={value}; Path=/; Max-Age={SIGNED_IN_SECONDS}; HttpOnly; SameSite=Lax{secure}");
    HeaderValue::try_from(cookie).map_err(|error| response::internal(&error))
}

pub(super) async fn sign_out(call: &Received) -> Result<()> {
    let Some(SignIn { account, id, .. }) = presented(call) else { return Ok(()) };
    revoke(&call.context, AccountId(account), id).await
}

pub(super) async fn revoke(context: &Arc<Context>, account: AccountId, id: u64) -> Result<()> {
    edit_list(context, account, move |ids, _| ids.retain(|other| *other != id)).await
}

/// Store the facts inside [`Context::exclusively`].
pub(super) fn sign_out_everywhere(account: AccountId) -> [Fact; 2] {
    [BROWSERS, DETAILS].map(|name| Fact::Private(account, name.into(), "".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_details_are_read_and_written_unchanged() {
        let golden: serde_json::Value = serde_json::from_str(include_str!("../../golden/login-1.json")).expect("JSON");
        let details: BTreeMap<u64, String> = serde_json::from_str(&golden[DETAILS].to_string()).expect("details");
        let (key, purpose) = (jose::SessionKey::new([0; 32]), format!("{DETAILS} 0"));
        let sign_in: SignIn = key.verified_value(&purpose, &details[&7]).expect("a sign-in");
        assert_eq!(Some(json!(sign_in)), key.verified_value(&purpose, &details[&7]));
    }
}

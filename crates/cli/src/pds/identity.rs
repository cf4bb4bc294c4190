//! The `highwater pds` commands for invite codes, tokens, handles, keys and sessions.

use super::account_api::{account_path, path};
use super::arguments::AccountArguments;
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, text};
use crate::{output, response};
use anyhow::Result;
use highwater_api::pds::{Account, Invite, RevokedSession, RotatedKey, Session, Sessions, Token};
use highwater_client::Verb;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Posts a request, and prints the response or one of its fields.
fn post<T: DeserializeOwned>(target: &Target, path: &str, body: &Value, field: fn(T) -> String) -> Result<()> {
    let response = Server::new(target)?.change(Verb::Post, path, body)?;
    if target.json {
        return output::json(&response);
    }
    println!("{}", text(&field(response::parse(&response)?)));
    Ok(())
}

pub fn invite(uses: u64, target: &Target) -> Result<()> {
    post(target, "/v1/pds/invites", &json!({ "uses": uses }), |invite: Invite| text(&invite.code))
}

pub fn token(one: &AccountArguments, purpose: &str) -> Result<()> {
    post(&one.target, &path(&one.account, "token"), &json!({ "purpose": purpose }), |issued: Token| issued.token)
}

pub fn set_handle(one: &AccountArguments, handle: &str) -> Result<()> {
    post(&one.target, &path(&one.account, "handle"), &json!({ "handle": handle }), |account: Account| account.handle)
}

pub fn rotate_key(one: &AccountArguments) -> Result<()> {
    post(&one.target, &path(&one.account, "rotate-key"), &json!({}), |rotated: RotatedKey| rotated.key)
}

pub fn disable_two_factor(one: &AccountArguments) -> Result<()> {
    post(&one.target, &path(&one.account, "disable-2fa"), &json!({}), |account: Account| account.handle)
}

pub fn revoke(one: &AccountArguments, session: &str) -> Result<()> {
    post(&one.target, &path(&one.account, "revoke"), &json!({ "session": session }), |session: RevokedSession| {
        session.revoked
    })
}

pub fn sessions(one: &AccountArguments) -> Result<()> {
    let response = Server::new(&one.target)?.get(&format!("{}/sessions", account_path(&one.account)))?;
    if one.target.json {
        return output::json(&response);
    }
    let row = |session: Session| vec![session.id, session.refreshed, session.client, session.scope];
    let rows: Vec<Vec<String>> = response::parse::<Sessions>(&response)?.sessions.into_iter().map(row).collect();
    columns(&["SESSION", "REFRESHED", "CLIENT", "SCOPE"], &rows)
}

//! The `highwater pds` commands for invite codes, tokens, handles, keys and sessions.

use super::account::{account_path, path};
use super::arguments::AccountArguments;
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, text};
use crate::output;
use anyhow::Result;
use highwater_client::Verb;
use serde_json::{Value, json};

/// Posts a request, and prints the response or one of its fields.
fn post(target: &Target, path: &str, body: &Value, field: &str) -> Result<()> {
    let response = Server::new(target)?.change(Verb::Post, path, body)?;
    if target.json {
        return output::json(&response);
    }
    println!("{}", text(&response[field]));
    Ok(())
}

pub fn invite(uses: u64, target: &Target) -> Result<()> {
    post(target, "/v1/pds/invites", &json!({ "uses": uses }), "code")
}

pub fn token(one: &AccountArguments, purpose: &str) -> Result<()> {
    post(&one.target, &path(&one.account, "token"), &json!({ "purpose": purpose }), "token")
}

pub fn set_handle(one: &AccountArguments, handle: &str) -> Result<()> {
    post(&one.target, &path(&one.account, "handle"), &json!({ "handle": handle }), "handle")
}

pub fn rotate_key(one: &AccountArguments) -> Result<()> {
    post(&one.target, &path(&one.account, "rotate-key"), &json!({}), "key")
}

pub fn disable_two_factor(one: &AccountArguments) -> Result<()> {
    post(&one.target, &path(&one.account, "disable-2fa"), &json!({}), "handle")
}

pub fn revoke(one: &AccountArguments, session: &str) -> Result<()> {
    post(&one.target, &path(&one.account, "revoke"), &json!({ "session": session }), "revoked")
}

pub fn sessions(one: &AccountArguments) -> Result<()> {
    let response = Server::new(&one.target)?.get(&format!("{}/sessions", account_path(&one.account)))?;
    if one.target.json {
        return output::json(&response);
    }
    let row = |session: &Value| ["id", "refreshed", "client", "scope"].map(|field| text(&session[field])).to_vec();
    let rows: Vec<Vec<String>> = response["sessions"].as_array().into_iter().flatten().map(row).collect();
    columns(&["SESSION", "REFRESHED", "CLIENT", "SCOPE"], &rows)
}

//! App password methods.

use crate::call::Call;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::passwords::{app_password, keep_app_password};
use crate::response;
use highwater_pds::Caller;
use highwater_pds::credentials::{APP_PASSWORD_NAME_BYTES_MAX, APP_PASSWORDS_MAX, Change};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
struct New {
    name: String,
    #[serde(default)]
    privileged: bool,
}

/// `com.atproto.server.createAppPassword`. The password appears only in this response.
pub async fn create_app_password(mut call: Call) -> Result {
    let access = call.owner()?;
    let New { name, privileged } = call.json().await?;
    response::secret(&add_app_password(&call.context, access.caller(), name, privileged).await?)
}

/// Creates an app password, and returns it with its description.
pub(crate) async fn add_app_password(
    context: &Context,
    caller: Caller,
    name: String,
    privileged: bool,
) -> Result<Value> {
    if !(1..=APP_PASSWORD_NAME_BYTES_MAX).contains(&name.len()) || name.chars().any(char::is_control) {
        return Err(Error::invalid(format!(
            "the app password name must be 1 to {APP_PASSWORD_NAME_BYTES_MAX} bytes long"
        )));
    }
    let row = context.account(caller.account)?;
    context.may_act(row.id)?;
    let taken = || {
        Error::invalid(format!(
            "an app password named {name} already exists, and cannot be shown again: if you just created it and did \
             not see it, delete it and create it again"
        ))
    };
    if row.credentials.app_passwords.contains_key(&name) {
        return Err(taken());
    }
    if row.credentials.app_passwords.len() >= APP_PASSWORDS_MAX {
        return Err(Error::invalid(format!(
            "the account has reached the limit of {APP_PASSWORDS_MAX} app passwords: revoke one"
        )));
    }
    let password = app_password([context.draw(), context.draw()]);
    let kept = keep_app_password(&password, context.random_16_bytes(), privileged, context.host.now());
    let change = Change::AppPasswordCreated(name.clone(), kept.clone());
    context.commit_credentials(caller, [change]).await?;
    // A concurrent request may have taken the name.
    if context.account(row.id)?.credentials.app_passwords.get(&name) != Some(&kept) {
        return Err(taken());
    }
    let created = kept.created.to_string();
    Ok(json!({ "name": name, "password": password, "createdAt": created, "privileged": privileged }))
}

/// `com.atproto.server.listAppPasswords`
pub async fn list_app_passwords(call: Call) -> Result {
    let row = call.row(&call.owner()?)?;
    let mut newest_first = Vec::from_iter(&row.credentials.app_passwords);
    newest_first.sort_by_key(|(_, kept)| std::cmp::Reverse(kept.created));
    let passwords = newest_first.into_iter().map(
        |(name, kept)| json!({ "name": name, "createdAt": kept.created.to_string(), "privileged": kept.privileged }),
    );
    response::json(&json!({ "passwords": passwords.collect::<Vec<_>>() }))
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

/// `com.atproto.server.revokeAppPassword`. Also ends its sessions. An unknown name is not an error.
pub async fn revoke_app_password(mut call: Call) -> Result {
    let access = call.owner()?;
    let Named { name } = call.json().await?;
    let exists = call.row(&access)?.credentials.app_passwords.contains_key(&name);
    call.context.commit_credentials(access.caller(), exists.then_some(Change::AppPasswordRevoked(name))).await?;
    Ok(super::nothing())
}

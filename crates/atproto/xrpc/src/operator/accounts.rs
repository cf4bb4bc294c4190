//! Management routes that create, list and change accounts.

use super::{Failure, Operator, Outcome, blocking, json_response, read};
use crate::admin::TAKEDOWN_REF;
use crate::context::Context;
use crate::identity;
use crate::quota::Party;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use highwater_api::{Code, pds as api};
use highwater_host::{Change, Host, NewAccount};
use highwater_pds::credentials::Grant;
use highwater_pds::{Account, AccountId, Authority, Position, StatusFlags};
use highwater_repo::key::Curve;
use highwater_repo::syntax::Handle;
use serde::Deserialize;

/// The alphabet of generated passwords, without look-alike characters.
const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// A one-word summary of an account's status flags.
fn state(flags: StatusFlags) -> &'static str {
    match flags {
        StatusFlags { erased: true, .. } => "erased",
        StatusFlags { activated: false, .. } => "provisioned",
        StatusFlags { taken_down: true, .. } => "taken down",
        StatusFlags { suspended: true, .. } => "locked",
        StatusFlags { decommissioned: true, .. } => "decommissioned",
        StatusFlags { deactivated: true, .. } => "deactivated",
        StatusFlags { until_first_write: true, .. } => "active, until its first write untold",
        _ => "active",
    }
}

fn position(position: Option<Position>) -> Option<api::Position> {
    Some(match position? {
        Position::Active => api::Position { active: true, status: None },
        Position::Inactive(status) => api::Position { active: false, status: Some(status.as_str().to_owned()) },
    })
}

/// The JSON description of an account.
fn describe(account: &Account) -> api::Account {
    api::Account {
        did: account.did.to_string(),
        handle: account.handle.to_string(),
        state: state(account.standing).to_owned(),
        position: position(account.position()),
        announced: position(account.announced),
        head: account.head.map(|head| head.commit.to_string()),
        rev: account.head.map(|head| head.rev.to_string()),
        created_ms: account.created.0 / 1_000,
        blob_bytes: None,
        changed: None,
        password: None,
    }
}

/// As [`describe`], and shows whether the account is deactivated only until the PLC directory responds.
pub(super) fn describe_in(state: &highwater_pds::State, account: &Account) -> api::Account {
    let mut description = describe(account);
    if description.state == "deactivated" && crate::directory::is_pending(state, account.id) {
        description.state = "waiting for the PLC directory".into();
    }
    description
}

/// `GET /v1/pds/accounts`
pub(super) async fn list(State(operator): State<Operator>) -> Response {
    let accounts = operator.context.host.state(|state| {
        // A DID that was erased and has moved here again also has the row of its erased account.
        let is_latest = |row: &&Account| state.by_did(row.did.as_str()).is_some_and(|latest| latest.id == row.id);
        state.accounts.values().filter(is_latest).map(|account| describe_in(state, account)).collect()
    });
    json_response(&api::Accounts { accounts })
}

/// Finds an account by its DID, its handle or the first label of its handle.
pub(super) fn find(host: &Host, name: &str) -> Outcome<AccountId> {
    let full_name = if name.contains(['.', ':']) { name.to_owned() } else { format!("{name}.{}", host.zone().host()) };
    let found = host.state(|state| state.named(&full_name).map(|account| account.id));
    found.ok_or_else(|| {
        Failure::new(Code::AccountNotFound, format!("there is no account {name}; see `highwater pds account list`"))
    })
}

pub(super) fn row(host: &Host, id: AccountId) -> Outcome<api::Account> {
    let row = host.state(|state| state.accounts.get(&id).map(|account| describe_in(state, account)));
    let mut row = row.ok_or_else(|| Failure::new(Code::AccountNotFound, "account not found"))?;
    row.blob_bytes = Some(host.state(|state| state.blob_usage(id).stored_bytes));
    Ok(row)
}

/// `GET /v1/pds/accounts/{account}`
pub(super) async fn one(State(operator): State<Operator>, Path(name): Path<String>) -> Outcome {
    let host = &operator.context.host;
    Ok(json_response(&row(host, find(host, &name)?)?))
}

/// `POST /v1/pds/accounts/{account}/{what}`
pub(super) async fn change(State(operator): State<Operator>, Path((name, what)): Path<(String, String)>) -> Outcome {
    let host = operator.context.host.clone();
    let change = match what.as_str() {
        "activate" => Change::Activate(host.options().announce),
        "lock" => Change::Lock,
        "lift" => Change::Lift,
        "takedown" => Change::TakeDown,
        "untakedown" => Change::Restore,
        "erase" => Change::Erase,
        "decommission" => Change::Decommission,
        other => return Err(Failure::new(Code::NotFound, format!("unknown account action {other}"))),
    };
    let id = find(&host, &name)?;
    if matches!(change, Change::Activate(_)) {
        verify_handle(&operator.context, id).await?;
    }
    let before = operator.context.account(id)?;
    let changed = if matches!(change, Change::Activate(_)) && before.is_plc() && before.standing.deactivated {
        crate::directory::change_status(&operator.context, id.into(), Change::Reactivate).await?;
        true
    } else {
        // Building the transaction may read from disk.
        let building = host.clone();
        blocking(move || building.change(id, change)).await?.await?
    };
    if change == Change::Restore && host.state(|state| !state.private.get(id, TAKEDOWN_REF).is_empty()) {
        operator.context.store_private(id.into(), vec![(TAKEDOWN_REF, String::new())]).await?;
    }
    let mut row = row(&host, id)?;
    row.changed = Some(changed);
    tracing::info!(event = "account_changed", did = row.did.as_str(), what, changed, "PDS account changed");
    Ok(json_response(&row))
}

/// Checks that the domain of a new account's custom handle names its DID. Neither the cache nor the AppView is trusted for that.
async fn verify_handle(context: &Context, id: AccountId) -> Outcome<()> {
    let row = context.host.state(|state| state.accounts.get(&id).cloned());
    let unverified = |row: &Account| !row.standing.activated && !context.host.zone().contains(row.handle.as_str());
    let Some(Account { handle, did, .. }) = row.filter(unverified) else { return Ok(()) };
    context.identities.forget(handle.as_str());
    let why = match identity::handle_at_domain(&context.services, handle.as_str()).await {
        Ok(found) if found == did.as_str() => return Ok(()),
        Ok(found) => format!("it resolves to {found}"),
        Err(why) => why.to_string(),
    };
    let advice = format!("Set the DNS TXT record _atproto.{handle} to did={did} and try again");
    Err(Failure::new(Code::AccountState, format!("cannot verify the handle {handle} ({why}). {advice}")))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct New {
    handle: Option<String>,
    password: Option<String>,
    #[serde(default = "yes")]
    activate: bool,
}

fn yes() -> bool {
    true
}

/// Parses a full handle, or completes its first label.
pub(super) fn handle(host: &Host, text: &str) -> Outcome<Handle> {
    let text = text.trim().trim_start_matches('@').trim_end_matches('.').to_ascii_lowercase();
    let full_name = if text.contains('.') { text } else { format!("{text}.{}", host.zone().host()) };
    let zone = host.zone();
    if zone.is_reserved(&full_name) {
        return Err(Failure::new(Code::InvalidRequest, format!("the handle {full_name} is reserved; choose another")));
    }
    zone.custom_handle(&full_name)
        .map_or_else(|| zone.handle(&full_name), Ok)
        .map_err(|error| Failure::new(Code::InvalidRequest, error.to_string()))
}

/// A password of twenty letters and digits, in four groups: 100 random bits.
pub(super) fn generate_password(host: &Host) -> String {
    let drawn = u128::from(host.random_u64()) << 64 | u128::from(host.random_u64());
    let letter = |index: usize| char::from(LETTERS[(drawn >> (5 * index)) as usize % LETTERS.len()]);
    let groups = (0..4).map(|group| (0..5).map(|index| letter(group * 5 + index)).collect::<String>());
    groups.collect::<Vec<_>>().join("-")
}

/// `POST /v1/pds/accounts`
pub(super) async fn create(State(operator): State<Operator>, body: Body) -> Outcome {
    let New { handle: wanted, password, activate } = read(body).await?;
    let context = &operator.context;
    let host = context.host.clone();
    let wanted = wanted.map(|text| handle(&host, &text)).transpose()?;
    // A custom handle's domain can point to the DID only after the account exists.
    let custom = wanted.clone().filter(|handle| !host.zone().contains(handle.as_str()));
    let activate = activate && custom.is_none();
    let password = password.unwrap_or_else(|| generate_password(&host));
    let hash = context.auth()?.passwords.hash(Party::Operator, &password, context.random_16_bytes()).await?;
    let new = NewAccount { handle: wanted, password_hash: Some(hash), curve: Curve::K256, activate };
    let making = host.clone();
    let id = blocking(move || making.create_account(new)).await?.await?;
    let row = row(&host, id)?;
    let did = row.did.as_str();
    // An account cannot have sessions before activation.
    let tokens = if activate { Some(context.open_session(did, Grant::Full, Authority::Server).await?.1) } else { None };
    let (access, refresh) = tokens.map(|tokens| (tokens.access, tokens.refresh)).unzip();
    tracing::info!(event = "account_created", did = row.did.as_str(), activate, "PDS account created");
    Ok(json_response(&api::CreatedAccount {
        did: row.did.clone(),
        handle: row.handle,
        service: context.options.public_url.clone(),
        password,
        access_jwt: access,
        refresh_jwt: refresh,
        verification: custom.map(|handle| api::Verification {
            txt_name: format!("_atproto.{handle}"),
            txt_value: format!("did={did}"),
            url: format!("https://{handle}/.well-known/atproto-did"),
        }),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn state_names_the_strongest_flag() {
        let active = StatusFlags { activated: true, ..StatusFlags::default() };
        assert_eq!(state(StatusFlags::default()), "provisioned");
        assert_eq!(state(active), "active");
        assert_eq!(state(StatusFlags { suspended: true, ..active }), "locked");
        assert_eq!(state(StatusFlags { suspended: true, taken_down: true, ..active }), "taken down");
        assert_eq!(state(StatusFlags { erased: true, taken_down: true, ..active }), "erased");
        assert_eq!(json!(position(active.position()))["active"], true);
        let locked = StatusFlags { suspended: true, ..active };
        assert_eq!(json!(position(locked.position())), json!({ "active": false, "status": "suspended" }));
        assert_eq!(position(None), None);
    }
}

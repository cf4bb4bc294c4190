//! The `com.atproto.admin` methods, which require the admin password.

use crate::call::Call;
use crate::error::{Error, Name, Result};
use crate::response;
use highwater_pds::lifecycle::Change;
use highwater_pds::{Account, AccountId, credentials};
use serde::Deserialize;
use serde_json::{Value as Json, json};

/// The `$type` of an account subject.
const REPO: &str = "com.atproto.admin.defs#repoRef";
/// The private value that holds the moderator's reference for a takedown.
pub(crate) const TAKEDOWN_REF: &str = "takedown.ref";
/// The limit on accounts per request, about as many as fit in a typical URL.
const INFOS_MAX: usize = 100;

/// Finds an account by DID, including erased ones.
fn account(call: &Call, did: &str) -> Result<Account> {
    let row = call.context.host.state(|state| state.by_did(did).cloned());
    row.ok_or_else(|| Error::new(Name::RepoNotFound, "account not found"))
}

fn info(account: &Account) -> Json {
    json!({
        "did": account.did.as_str(),
        "handle": account.handle.as_str(),
        "indexedAt": account.created.to_string(),
        "invitesDisabled": true,
    })
}

/// `com.atproto.admin.getAccountInfo`
pub async fn get_account_info(call: Call) -> Result {
    call.admin()?;
    response::json(&info(&account(&call, call.query.required("did")?)?))
}

/// `com.atproto.admin.getAccountInfos`. Unknown accounts are omitted.
pub async fn get_account_infos(call: Call) -> Result {
    call.admin()?;
    let dids: Vec<&str> = call.query.all("dids").collect();
    if dids.is_empty() || dids.len() > INFOS_MAX {
        return Err(Error::invalid(format!("the parameter dids must have 1 to {INFOS_MAX} values")));
    }
    let infos =
        call.context.host.state(|state| dids.iter().filter_map(|did| state.by_did(did)).map(info).collect::<Vec<_>>());
    response::json(&json!({ "infos": infos }))
}

fn takedown_ref(call: &Call, account: AccountId) -> String {
    String::from_utf8_lossy(&call.context.host.state(|state| state.private.get(account, TAKEDOWN_REF))).into_owned()
}

fn status_of(call: &Call, account: &Account) -> Json {
    let (mut takedown, reference) = (json!({ "applied": account.standing.taken_down }), takedown_ref(call, account.id));
    if account.standing.taken_down && !reference.is_empty() {
        takedown["ref"] = reference.into();
    }
    json!({
        "subject": { "$type": REPO, "did": account.did.as_str() },
        "takedown": takedown,
        "deactivated": { "applied": account.standing.deactivated },
    })
}

/// `com.atproto.admin.getSubjectStatus`, for accounts only.
pub async fn get_subject_status(call: Call) -> Result {
    call.admin()?;
    let did = call
        .query
        .optional("did")?
        .filter(|_| call.query.all("uri").chain(call.query.all("blob")).next().is_none())
        .ok_or_else(|| Error::invalid("only account status is supported: pass did, without uri or blob"))?;
    response::json(&status_of(&call, &account(&call, did)?))
}

#[derive(Deserialize)]
struct Subject {
    #[serde(rename = "$type")]
    kind: Option<String>,
    did: Option<String>,
}

#[derive(Deserialize)]
struct Applied {
    applied: bool,
    r#ref: Option<String>,
}

#[derive(Deserialize)]
struct Update {
    subject: Subject,
    takedown: Option<Applied>,
    deactivated: Option<Applied>,
}

/// `com.atproto.admin.updateSubjectStatus`. Applies or reverses an account takedown. Individual records and blobs
/// cannot be taken down.
pub async fn update_subject_status(mut call: Call) -> Result {
    call.admin()?;
    let Update { subject, takedown, deactivated } = call.json().await?;
    let did = subject.did.filter(|_| subject.kind.as_deref().is_none_or(|kind| kind == REPO));
    let did =
        did.ok_or_else(|| Error::invalid("only accounts can be taken down: the subject must be a repoRef with a did"))?;
    let id = account(&call, &did)?.id;
    if matches!((&takedown, &deactivated), (Some(Applied { applied: true, .. }), Some(Applied { applied: false, .. })))
    {
        return Err(Error::invalid("one request cannot both take down and activate an account"));
    }
    let reference =
        takedown.as_ref().map(|takedown| takedown.r#ref.clone().filter(|_| takedown.applied).unwrap_or_default());
    let takedown = takedown.map(|takedown| if takedown.applied { Change::TakeDown } else { Change::Restore });
    let deactivated = deactivated.map(|change| if change.applied { Change::Deactivate } else { Change::Reactivate });
    for change in [takedown, deactivated].into_iter().flatten() {
        call.context.change(id, change).await?;
    }
    // Afterwards, so that a full disk cannot prevent the takedown.
    if let Some(reference) = reference.filter(|reference| *reference != takedown_ref(&call, id)) {
        call.context.store_private(id.into(), vec![(TAKEDOWN_REF, reference)]).await?;
    }
    response::json(&status_of(&call, &account(&call, &did)?))
}

#[derive(Deserialize)]
struct Named {
    did: String,
}

/// `com.atproto.admin.deleteAccount`. Erases the account permanently.
pub async fn delete_account(mut call: Call) -> Result {
    call.admin()?;
    let Named { did } = call.json().await?;
    let id = account(&call, &did)?.id;
    call.context.change(id, Change::Erase).await?;
    Ok(crate::server::nothing())
}

#[derive(Deserialize)]
struct NewPassword {
    did: String,
    password: String,
}

/// `com.atproto.admin.updateAccountPassword`. Ends all of the account's sessions.
pub async fn update_account_password(mut call: Call) -> Result {
    call.admin()?;
    let NewPassword { did, password } = call.json().await?;
    let id = account(&call, &did)?.id;
    let hash = call.auth()?.passwords.hash(call.party(), &password, call.context.random_16_bytes()).await?;
    let change = credentials::Change::Password(hash);
    call.context.keep(id, [change]).await?;
    Ok(crate::server::nothing())
}

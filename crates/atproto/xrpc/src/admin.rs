//! The `com.atproto.admin` methods, which require the admin password or the moderation service's token.
//!
//! Takedowns of records and blobs are stored as *private values*: named values of an account that are never published.

use crate::call::Call;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::request::values::{DEACTIVATED_AT, EMAIL, EMAIL_CONFIRMED};
use crate::{directory, invites, response, takedown};
use highwater_pds::lifecycle::Change;
use highwater_pds::{Account, AccountId, credentials};
use highwater_repo::Cid;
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

fn info(call: &Call, account: &Account) -> Json {
    let mut info = json!({
        "did": account.did.as_str(),
        "handle": account.handle.as_str(),
        "indexedAt": account.created.to_string(),
        "invitesDisabled": call.context.private_text(account.id, invites::DISABLED).is_some(),
    });
    invites::describe(&call.context, account, &mut info);
    for (field, name) in [("email", EMAIL), ("emailConfirmedAt", EMAIL_CONFIRMED), ("inviteNote", invites::NOTE)] {
        if let Some(text) = call.context.private_text(account.id, name) {
            info[field] = text.into();
        }
    }
    if account.standing.deactivated && !call.context.is_active_after_wait(account) {
        // An account that is moving here has been deactivated since its creation.
        let since = call.context.private_text(account.id, DEACTIVATED_AT);
        info["deactivatedAt"] = since.unwrap_or_else(|| account.created.to_string()).into();
    }
    info
}

/// `com.atproto.admin.getAccountInfo`
pub async fn get_account_info(call: Call) -> Result {
    call.admin()?;
    response::json(&info(&call, &account(&call, call.query.required("did")?)?))
}

/// `com.atproto.admin.getAccountInfos`. Unknown accounts are omitted.
pub async fn get_account_infos(call: Call) -> Result {
    call.admin()?;
    let dids: Vec<&str> = call.query.all("dids").collect();
    if dids.is_empty() || dids.len() > INFOS_MAX {
        return Err(Error::invalid(format!("the parameter dids must have 1 to {INFOS_MAX} values")));
    }
    let infos: Vec<Json> =
        dids.iter().filter_map(|did| account(&call, did).ok()).map(|row| info(&call, &row)).collect();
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

/// A record or a blob.
struct Item {
    account: AccountId,
    /// The private value that holds its takedown.
    name: String,
    subject: Json,
}

impl Item {
    fn record(call: &Call, uri: &str, cid: Option<String>) -> Result<Self> {
        let parts = uri.strip_prefix("at://").and_then(|rest| rest.split_once('/'));
        let parts = parts.filter(|(_, path)| highwater_repo::mst::is_key(path));
        let (did, path) = parts.ok_or_else(|| Error::invalid("uri must be the AT URI of a record"))?;
        let subject = json!({ "$type": "com.atproto.repo.strongRef", "uri": uri, "cid": cid });
        Ok(Self { account: account(call, did)?.id, name: takedown::of_record(path), subject })
    }

    fn blob(call: &Call, did: &str, cid: &str) -> Result<Self> {
        let name = takedown::of_blob(&cid.parse::<Cid>().map_err(|error| Error::invalid(error.to_string()))?);
        let subject = json!({ "$type": "com.atproto.admin.defs#repoBlobRef", "did": did, "cid": cid });
        Ok(Self { account: account(call, did)?.id, name, subject })
    }

    fn status(&self, context: &Context) -> Result {
        let stored = context.private_text(self.account, &self.name).and_then(|text| serde_json::from_str(&text).ok());
        let takedown: Json = stored.unwrap_or_else(|| json!({ "applied": false }));
        response::json(&json!({ "subject": self.subject, "takedown": takedown }))
    }

    async fn update(&self, context: &Context, takedown: Option<Applied>) -> Result {
        let stored = match takedown {
            None => return self.status(context),
            Some(Applied { applied: false, .. }) => String::new(),
            Some(Applied { r#ref: None, .. }) => json!({ "applied": true }).to_string(),
            Some(Applied { r#ref, .. }) => json!({ "applied": true, "ref": r#ref }).to_string(),
        };
        context.store_private(self.account.into(), vec![(&self.name, stored)]).await?;
        self.status(context)
    }
}

/// `com.atproto.admin.getSubjectStatus`
pub async fn get_subject_status(call: Call) -> Result {
    call.admin()?;
    if let Some(cid) = call.query.optional("blob")? {
        return Item::blob(&call, call.query.required("did")?, cid)?.status(&call.context);
    }
    let Some(uri) = call.query.optional("uri")? else {
        return response::json(&status_of(&call, &account(&call, call.query.required("did")?)?));
    };
    let mut item = Item::record(&call, uri, None)?;
    let (host, id, path) = (call.context.host.for_admin(), item.account, uri.splitn(4, '/').last().map(str::to_owned));
    let record = crate::call::reading(&call.context, move || Ok(host.record(id, &path.unwrap_or_default())?)).await?;
    let (cid, _) = record.ok_or_else(|| Error::new(Name::RecordNotFound, "the record does not exist"))?;
    item.subject["cid"] = cid.to_string().into();
    item.status(&call.context)
}

#[derive(Deserialize)]
struct Subject {
    #[serde(rename = "$type")]
    kind: Option<String>,
    did: Option<String>,
    uri: Option<String>,
    cid: Option<String>,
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

/// `com.atproto.admin.updateSubjectStatus`. Applies or reverses the takedown of an account, record or blob.
pub async fn update_subject_status(mut call: Call) -> Result {
    call.admin()?;
    let Update { subject, takedown, deactivated } = call.json().await?;
    let did = match (subject.kind.as_deref(), subject.did, subject.uri, subject.cid) {
        (None | Some(REPO), Some(did), None, None) => did,
        (_, None, Some(uri), cid) => return Item::record(&call, &uri, cid)?.update(&call.context, takedown).await,
        (_, Some(did), None, Some(cid)) => return Item::blob(&call, &did, &cid)?.update(&call.context, takedown).await,
        _ => return Err(Error::invalid("the subject must be a repoRef, a strongRef or a repoBlobRef")),
    };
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
        directory::change_status(&call.context, id.into(), change).await?;
    }
    // The reference is stored after the status change, so that a full disk cannot prevent the takedown.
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
    call.context.commit_credentials(id, [change]).await?;
    Ok(crate::server::nothing())
}

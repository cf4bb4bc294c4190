//! Invite codes, which permit sign-ups.

use crate::call::Call;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::passwords::app_password;
use crate::request::values;
use crate::response::{self, nothing};
use highwater_pds::Account;
use highwater_pds::values::{SINGLE_USE, ServerValue};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

/// The limit on codes per request, and on uses per code.
const COUNT_MAX: usize = 1_000;
const OPERATOR: &str = "admin";
/// The name of the private value (unpublished account data) that is set while an account may get no new codes.
pub(crate) const DISABLED: &str = "invites.disabled";
/// The name of the private value with the operator's reason for last disabling or enabling an account's invites.
pub(crate) const NOTE: &str = "invites.note";

/// A code's stored state, in the form of `com.atproto.server.defs#inviteCode`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Invite {
    code: String,
    /// The total number of uses allowed, including the spent ones.
    available: usize,
    disabled: bool,
    for_account: String,
    created_by: String,
    created_at: String,
    uses: Vec<Value>,
}

impl Invite {
    pub fn stored(&self) -> ServerValue {
        values::stored(name(&self.code), self, None)
    }
}

fn name(code: &str) -> String {
    format!("{SINGLE_USE}invite.{}", code.trim().to_ascii_lowercase())
}

fn all(context: &Context) -> impl Iterator<Item = Invite> + use<> {
    context.values(&name("")).into_iter().map(|(_, invite)| invite)
}

/// Returns the code's stored value with one more use, by a DID or handle. Store it inside [`Context::exclusively`].
pub(crate) fn used(context: &Context, code: &str, by: &str) -> Result<ServerValue> {
    let invite = context.value(&name(code)).filter(|one: &Invite| !one.disabled && one.uses.len() < one.available);
    let is_barred = |did: &str| {
        context
            .host
            .state(|state| state.by_did(did).is_some_and(|row| row.standing.taken_down || row.standing.suspended))
    };
    let invite = invite.filter(|invite| !is_barred(&invite.for_account));
    let mut invite = invite.ok_or_else(|| Error::new(Name::InvalidInviteCode, "Provided invite code not available"))?;
    invite.uses.push(json!({ "usedBy": by, "usedAt": context.host.now().to_string() }));
    Ok(invite.stored())
}

/// Adds an account's codes, and the one that it signed up with, to its `accountView`.
pub(crate) fn describe(context: &Context, row: &Account, view: &mut Value) {
    let mut own = Vec::new();
    for invite in all(context) {
        if invite.uses.iter().any(|one| one["usedBy"] == row.did.as_str()) {
            view["invitedBy"] = json!(invite);
        }
        // The use by a did:web is recorded under its handle, which the lexicon does not allow here.
        let is_valid = invite.uses.iter().all(|one| one["usedBy"].as_str().is_some_and(highwater_repo::syntax::is_did));
        if is_valid && invite.for_account == row.did.as_str() {
            own.push(invite);
        }
    }
    view["invites"] = json!(own);
}

/// Whether an account was created with this code.
pub(crate) fn was_used_by(context: &Context, code: &str, row: &Account) -> bool {
    let uses = context.value(&name(code)).map(|invite: Invite| invite.uses).unwrap_or_default();
    uses.iter().any(|one| one["usedBy"] == row.did.as_str() || one["usedBy"] == row.handle.as_str())
}

/// Creates one code of 80 random bits for each entry of `owners`.
pub(crate) async fn create(context: &Arc<Context>, owners: Vec<Option<String>>, uses: usize) -> Result<Vec<String>> {
    if !(1..=COUNT_MAX).contains(&uses) || !(1..=COUNT_MAX).contains(&owners.len()) {
        return Err(Error::invalid(format!("the numbers of codes and of uses must be 1 to {COUNT_MAX}")));
    }
    let mut accounts = owners.iter().flatten().filter_map(|owner| context.find_account(owner));
    if let Some(row) = accounts.find(|row| context.private_text(row.id, DISABLED).is_some()) {
        return Err(Error::invalid(format!("invites are disabled for {}; call enableAccountInvites first", row.did)));
    }
    let new = |owner: Option<String>| Invite {
        code: app_password([context.draw(), context.draw()]),
        available: uses,
        disabled: false,
        for_account: owner.unwrap_or_else(|| OPERATOR.into()),
        created_by: OPERATOR.into(),
        created_at: context.host.now().to_string(),
        uses: Vec::new(),
    };
    let invites: Vec<Invite> = owners.into_iter().map(new).collect();
    let values = invites.iter().map(Invite::stored).collect();
    context.exclusively(|context| Ok(context.host.store_values(values)?)).await?;
    Ok(invites.into_iter().map(|invite| invite.code).collect())
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct New {
    use_count: usize,
    code_count: Option<usize>,
    for_account: Option<String>,
    for_accounts: Option<Vec<String>>,
}

/// `com.atproto.server.createInviteCode`
pub async fn create_invite_code(mut call: Call) -> Result {
    call.admin()?;
    let new: New = call.json().await?;
    let codes = create(&call.context, vec![new.for_account], new.use_count).await?;
    response::secret(&json!({ "code": codes.first() }))
}

/// `com.atproto.server.createInviteCodes`
pub async fn create_invite_codes(mut call: Call) -> Result {
    call.admin()?;
    let new: New = call.json().await?;
    let (accounts, each) = (new.for_accounts.unwrap_or_else(|| vec![OPERATOR.into()]), new.code_count.unwrap_or(1));
    let owners = accounts.iter().flat_map(|account| std::iter::repeat_n(Some(account.clone()), each));
    let codes = create(&call.context, owners.take(COUNT_MAX + 1).collect(), new.use_count).await?;
    let groups =
        accounts.iter().zip(codes.chunks(each)).map(|(account, codes)| json!({ "account": account, "codes": codes }));
    response::secret(&json!({ "codes": groups.collect::<Vec<_>>() }))
}

/// `com.atproto.server.getAccountInviteCodes`
pub async fn get_account_invite_codes(call: Call) -> Result {
    let did = call.row(&call.owner()?)?.did;
    let with_used = call.query.optional("includeUsed")? != Some("false");
    let own = all(&call.context).filter(|invite| invite.for_account == did.as_str() && !invite.disabled);
    let codes: Vec<Invite> = own.filter(|invite| with_used || invite.uses.len() < invite.available).collect();
    response::secret(&json!({ "codes": codes }))
}

/// `com.atproto.admin.getInviteCodes`, in the order of the codes.
pub async fn get_invite_codes(call: Call) -> Result {
    call.admin()?;
    let limit = call.query.integer("limit", 1..=500, 100)? as usize;
    let after = call.query.optional("cursor")?.unwrap_or_default();
    let codes: Vec<Invite> = all(&call.context).filter(|invite| invite.code.as_str() > after).take(limit).collect();
    let mut page = json!({ "codes": codes });
    if let Some(last) = codes.last().filter(|_| codes.len() == limit) {
        page["cursor"] = last.code.as_str().into();
    }
    response::secret(&page)
}

/// `com.atproto.admin.disableInviteCodes`
pub async fn disable_invite_codes(mut call: Call) -> Result {
    #[derive(Deserialize, Default)]
    #[serde(default)]
    struct Input {
        codes: Vec<String>,
        accounts: Vec<String>,
    }
    call.admin()?;
    let Input { codes, accounts } = call.json().await?;
    let disabling = call.context.exclusively(move |context| {
        let named = all(context).filter(|one| codes.contains(&one.code) || accounts.contains(&one.for_account));
        let values = named.map(|invite| Invite { disabled: true, ..invite }.stored()).collect();
        Ok(context.host.store_values(values)?)
    });
    disabling.await?;
    Ok(nothing())
}

async fn set_disabled(mut call: Call, is_disabled: bool) -> Result {
    #[derive(Deserialize)]
    struct Input {
        account: String,
        note: Option<String>,
    }
    call.admin()?;
    let Input { account, note } = call.json().await?;
    let row = call.context.find_account(&account).ok_or_else(|| Error::new(Name::RepoNotFound, "account not found"))?;
    let disabled = if is_disabled { "yes" } else { "" };
    let values = vec![(DISABLED, disabled.to_owned()), (NOTE, note.unwrap_or_default())];
    call.context.store_private(row.id.into(), values).await?;
    Ok(nothing())
}

/// `com.atproto.admin.disableAccountInvites`
pub async fn disable_account_invites(call: Call) -> Result {
    set_disabled(call, true).await
}

/// `com.atproto.admin.enableAccountInvites`
pub async fn enable_account_invites(call: Call) -> Result {
    set_disabled(call, false).await
}

//! The `app.bsky` methods that are served here: preferences, and what a client needs to log in without an AppView.

use crate::app_texts::{FORBIDDEN_PREFERENCES, NO_PROFILE};
use crate::auth::{Access, Scope};
use crate::call::{self, Call};
use crate::error::{Error, Name, Result};
use crate::response;
use crate::scope::RequiredScope;
use highwater_pds::AccountId;
use highwater_repo::data::Encoded;
use serde::Deserialize;
use serde_json::{Value, json};

/// The size limit of an account's preferences, which stay in memory.
const PREFERENCES_BYTES_MAX: usize = 256 << 10;
/// Holds the birth date, so app passwords neither see nor replace it. It is stored separately for that reason.
pub(crate) const PERSONAL_TYPE: &str = "app.bsky.actor.defs#personalDetailsPref";

/// Derived from the birth date for every session, and never stored.
const AGE_TYPE: &str = "app.bsky.actor.defs#declaredAgePref";

pub(crate) const GENERAL_STORE: &str = "preferences";
pub(crate) const PERSONAL_STORE: &str = "preferences.personal";

/// The names under which the account's preferences are stored, limited to those that this session may use.
fn stores(scope: Scope) -> &'static [&'static str] {
    if scope == Scope::Full { &[GENERAL_STORE, PERSONAL_STORE] } else { &[GENERAL_STORE] }
}

fn stored_preferences(call: &Call, account: AccountId, store: &str) -> Result<Vec<Value>> {
    let stored = call.context.host.state(|state| state.private.get(account, store));
    if stored.is_empty() {
        return Ok(Vec::new());
    }
    serde_json::from_slice(&stored).map_err(|error| response::corrupt(&error))
}

/// Authenticates a method for which OAuth clients hold the same scope as if the AppView served it.
fn access_as_appview(call: &Call, method: &str) -> Result<Access> {
    call.access_for(RequiredScope::Rpc { method, audience: &crate::proxy::audience(call)? })
}

/// `app.bsky.actor.getPreferences`
pub async fn get_preferences(call: Call) -> Result {
    let (account, scope) = if call.is_moderator {
        let row = call.context.find_account(call.query.required("did")?).ok_or(highwater_pds::Unserved::NotFound)?;
        (row.id, Scope::Full)
    } else {
        let access = access_as_appview(&call, "app.bsky.actor.getPreferences")?;
        (access.account, access.scope)
    };
    let mut preferences = stored_preferences(&call, account, GENERAL_STORE)?;
    // An earlier release stored whatever age a client claimed.
    preferences.retain(|one| one["$type"] != AGE_TYPE);
    let personal = stored_preferences(&call, account, PERSONAL_STORE)?;
    let age = personal.iter().find_map(|one| call.context.host.now().years_since(one["birthDate"].as_str()?));
    if scope == Scope::Full {
        preferences.extend(personal);
    }
    if let Some(age) = age {
        preferences.push(
            json!({ "$type": AGE_TYPE, "isOverAge13": age >= 13, "isOverAge16": age >= 16, "isOverAge18": age >= 18 }),
        );
    }
    response::secret(&json!({ "preferences": preferences }))
}

/// `app.bsky.actor.putPreferences`
pub async fn put_preferences(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        preferences: Vec<Value>,
    }
    let access = access_as_appview(&call, "app.bsky.actor.putPreferences")?;
    let Input { mut preferences } = call.json_up_to(PREFERENCES_BYTES_MAX).await?;
    if !preferences.iter().all(|one| one["$type"].as_str().is_some_and(|kind| kind.starts_with("app.bsky."))) {
        return Err(Error::invalid("every preference needs a $type in the app.bsky namespace"));
    }
    preferences.retain(|one| one["$type"] != AGE_TYPE);
    let (personal, general): (Vec<_>, Vec<_>) = preferences.into_iter().partition(|one| one["$type"] == PERSONAL_TYPE);
    if !personal.is_empty() && access.scope != Scope::Full {
        return Err(Error::invalid(format!("{FORBIDDEN_PREFERENCES}: {PERSONAL_TYPE} needs the account password")));
    }
    let values =
        stores(access.scope).iter().copied().zip([general, personal].map(|list| Value::from(list).to_string()));
    call.context.store_private(access.caller(), values.collect()).await?;
    Ok(crate::server::nothing())
}

/// `app.bsky.actor.getProfile` of a local account, from its repository. Counts need an AppView and are omitted.
pub async fn get_profile(call: Call) -> Result {
    let actor = call.query.required("actor")?;
    let row = call.context.host.state(|state| state.named(actor).cloned());
    let row =
        row.ok_or_else(|| Error::invalid(format!("{NO_PROFILE}; accounts on other servers need pds.appview_url")))?;
    let (host, id) = (call.reads(&row), row.id);
    let record = match host {
        Ok(host) => call::reading(&call.context, move || Ok(host.record(id, "app.bsky.actor.profile/self")?)).await?,
        // With `on-first-write` the repository is hidden, and clients fetch the profile before they can write.
        Err(_) if row.may_act().is_ok() && call.access_for(RequiredScope::Session)?.account == id => None,
        Err(error) => return Err(error),
    };
    let record =
        record.filter(|_| !crate::takedown::hides_record(&call.context.host, id, "app.bsky.actor.profile/self"));
    let record =
        serde_json::to_value(record.map(|(_, bytes)| Encoded(bytes))).map_err(|error| response::corrupt(&error))?;
    let mut profile =
        json!({ "did": row.did.as_str(), "handle": row.handle.as_str(), "createdAt": row.created.to_string() });
    for field in ["displayName", "description", "pronouns", "website", "pinnedPost"] {
        if !record[field].is_null() {
            profile[field] = record[field].clone();
        }
    }
    for field in ["avatar", "banner"] {
        if let Some(cid) = record[field]["ref"]["$link"].as_str() {
            let query = form_urlencoded::Serializer::new(String::new())
                .extend_pairs([("did", row.did.as_str()), ("cid", cid)])
                .finish();
            profile[field] =
                format!("{}/xrpc/com.atproto.sync.getBlob?{query}", call.context.options.public_url).into();
        }
    }
    response::json(&profile)
}

/// `app.bsky.notification.listNotifications` without an AppView. `@skyware/bot` polls it, and exits on an error.
pub async fn list_notifications(call: Call) -> Result {
    access_as_appview(&call, "app.bsky.notification.listNotifications")?;
    // The network cannot see a `localhost` account. For any other, an empty list would hide real notifications.
    if call.context.host.zone().host() != "localhost" {
        return Err(Error::new(
            Name::MethodNotImplemented,
            "notifications need an AppView: set pds.appview_url on the server",
        ));
    }
    response::json(&json!({ "notifications": [] }))
}

//! Converts what the reference PDS keeps about an account to the form in which this crate stores it.

pub mod env;
pub mod transfer;

use crate::admin::TAKEDOWN_REF;
use crate::bsky::{GENERAL_STORE, PERSONAL_STORE, PERSONAL_TYPE};
use crate::holder::{Holder, session_to_evict};
use crate::jose::inherited::{ISSUER, Issuer};
use crate::passwords::inherited::{self, short_digest};
use crate::request::oauth::{ClientKey, Consent};
use crate::request::values::{self, DEACTIVATED_AT, EMAIL, EMAIL_CONFIRMED};
use crate::{invites, jose, takedown, tokens};
use bytes::Bytes;
use highwater_host::Host;
use highwater_pds::credentials::{AppPassword, Change, Credentials, Grant, REFRESH_SECONDS, SessionId};
use highwater_pds::values::ServerValue;
use highwater_pds::{Account, Micros};
use highwater_repo::Cid;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The variables of `pds.env` that are not empty and depend on nothing outside it. [`env::read`] also reports errors.
#[must_use]
pub fn parse_env(text: &str) -> BTreeMap<String, String> {
    let variables = env::read(text, &|_| None).unwrap_or_default().into_iter();
    let certain = variables.filter(|(_, variable)| variable.doubt.is_none() && !variable.value.is_empty());
    certain.map(|(name, variable)| (name, variable.value)).collect()
}

/// An account password's hash, from the reference's `salt:hash`.
#[must_use]
pub fn password(stored: &str) -> Option<String> {
    inherited::parse(stored).map(|_| format!("{}{stored}", inherited::PREFIX))
}

/// An app password, from the reference's `salt:hash`.
#[must_use]
pub fn app_password(did: &str, stored: &str, privileged: bool, created: Micros) -> Option<AppPassword> {
    inherited::parse(stored).map(|(_, digest)| AppPassword { salt: short_digest(did), digest, privileged, created })
}

/// Adds the session of a refresh token's `jti`, or of an OAuth refresh token. Add the oldest first, because the limit on
/// sessions applies as at a login.
pub fn add_session(credentials: &mut Credentials, token: &str, grant: Grant, at: Micros) {
    if let Some(evicted) = session_to_evict(credentials, &Holder::of_grant(&grant), at) {
        credentials.apply(&Change::SessionClosed(evicted));
    }
    credentials.apply(&Change::SessionOpened { id: SessionId(short_digest(token)), grant, at });
}

/// An OAuth grant, from the client's authentication, its request's parameters and the resolved scopes. `None` if it is
/// not bound to keys that this server can verify.
#[must_use]
pub fn oauth_grant(client_id: &str, auth: &Value, parameters: &Value, permissions: Option<&str>) -> Option<Grant> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let client_key = match auth["method"].as_str()? {
        "none" => None,
        _ if jose::ALGORITHMS.contains(&auth["alg"].as_str()?) => {
            Some(ClientKey { kid: text(&auth["kid"])?, thumbprint: text(&auth["jkt"])? })
        }
        _ => return None,
    };
    let scope = text(&parameters["scope"])?;
    let permissions = permissions.unwrap_or(&scope).to_owned();
    Some(
        Consent {
            client_id: client_id.to_owned(),
            client_key,
            dpop_key: text(&parameters["dpop_jkt"])?,
            scope,
            permissions,
            inherited_token: None,
        }
        .grant(),
    )
}

/// Adds the ID of the access token that the client holds to an OAuth grant.
#[must_use]
pub fn with_access_token(grant: Grant, token_id: &str) -> Grant {
    let Grant::OAuth(details) = &grant else { return grant };
    let Ok(consent) = serde_json::from_slice::<Consent>(details) else { return grant };
    Consent { inherited_token: Some(jose::digest(token_id)), ..consent }.grant()
}

/// An emailed code that was issued at `at`, for an account with this address. `None` if its purpose is unknown.
#[must_use]
pub fn email_token(account: &Account, email: &str, purpose: &str, token: &str, at: Micros) -> Option<ServerValue> {
    let purpose = serde_json::from_value(purpose.replace('_', "-").into()).ok()?;
    let password_hash = account.credentials.password.as_deref().unwrap_or_default();
    Some(tokens::inherited(account.id, purpose, token, (&email.to_lowercase(), password_hash), at))
}

/// The private value with the time of an account's deactivation.
#[must_use]
pub fn deactivated_at(time: String) -> (String, Bytes) {
    (DEACTIVATED_AT.to_owned(), time.into())
}

/// The value that lets the replaced server's session tokens work until they expire.
#[must_use]
pub fn token_issuer(host: &Host, secret: &str, service_did: &str) -> ServerValue {
    let (sealed, secret) = host.seal(secret.as_bytes());
    let now = host.now();
    let issuer = Issuer { sealed, secret: secret.into(), audience: service_did.to_owned(), until: now.0 / 1_000_000 };
    values::stored(ISSUER.into(), &issuer, Some(now.plus_seconds(REFRESH_SECONDS)))
}

/// An invite code, from a `com.atproto.server.defs#inviteCode`.
/// # Errors
/// It has another form.
pub fn invite(code: Value) -> serde_json::Result<ServerValue> {
    Ok(serde_json::from_value::<invites::Invite>(code)?.stored())
}

/// An account's unpublished data.
#[derive(Debug, Clone, Default)]
pub struct Private {
    /// Its address.
    pub email: Option<String>,
    /// When that was confirmed.
    pub email_confirmed: Option<String>,
    /// Whether it may get no invite codes.
    pub invites_disabled: bool,
    /// The moderator's reference, if it is taken down.
    pub takedown: Option<String>,
    /// Its preferences, in order.
    pub preferences: Vec<Value>,
    /// The paths of taken-down records, each with the moderator's reference.
    pub hidden_records: Vec<(String, String)>,
    /// The same for blobs.
    pub hidden_blobs: Vec<(Cid, String)>,
}

impl Private {
    /// The named values to store.
    #[must_use]
    pub fn into_values(self) -> Vec<(String, Bytes)> {
        let (personal, general): (Vec<_>, Vec<_>) =
            self.preferences.into_iter().partition(|one| one["$type"] == PERSONAL_TYPE);
        let named = [
            (EMAIL, self.email.map(|email| email.to_lowercase())),
            (EMAIL_CONFIRMED, self.email_confirmed),
            (invites::DISABLED, self.invites_disabled.then(|| "yes".to_owned())),
            (TAKEDOWN_REF, self.takedown),
            (GENERAL_STORE, Some(json!(general).to_string())),
            (PERSONAL_STORE, Some(json!(personal).to_string())),
        ];
        let mut values =
            Vec::from_iter(named.into_iter().filter_map(|(name, value)| Some((name.to_owned(), Bytes::from(value?)))));
        let records = self.hidden_records.iter().map(|(path, reference)| (takedown::of_record(path), reference));
        let blobs = self.hidden_blobs.iter().map(|(cid, reference)| (takedown::of_blob(cid), reference));
        for (name, reference) in records.chain(blobs) {
            values.push((name, json!({ "applied": true, "ref": reference }).to_string().into()));
        }
        values
    }
}

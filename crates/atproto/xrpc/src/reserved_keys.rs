//! Reserves signing keys for accounts that will move to this server, so that a PLC operation can name the key before
//! the account exists.

use crate::call::Call;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::request::values::{self, PendingKey};
use crate::{plc, response};
use highwater_pds::account::StoredKey;
use highwater_pds::values::{SINGLE_USE, ServerValue};
use serde::Deserialize;
use serde_json::json;

const RESERVED_SECONDS: u64 = 24 * 3_600;
/// Anyone can reserve a key, so their number is limited.
const RESERVED_MAX: usize = 1_000;

/// `holder` is the DID that the key is for, or else the public key itself.
fn name(holder: &str) -> String {
    format!("{SINGLE_USE}key.{holder}")
}

/// The key reserved for a DID or under a public key, and the value to store to delete the reservation.
pub(crate) fn find(context: &Context, holder: &str) -> Option<(StoredKey, ServerValue)> {
    let key: PendingKey = context.value(&name(holder))?;
    Some((key.into(), values::deleted(name(holder))))
}

/// Returns the public key. This blocks.
fn reserve(context: &Context, did: Option<&str>) -> Result<String> {
    // An account that moves back to this server keeps its key.
    if let Some(row) = did.and_then(|did| context.find_account(did)).filter(|row| !row.standing.erased) {
        return Ok(row.key.public);
    }
    if let Some((key, _)) = did.and_then(|did| find(context, did)) {
        return Ok(key.public);
    }
    let now = context.host.now();
    if context.host.state(|state| state.values.with_prefix(&name(""), now).count()) >= RESERVED_MAX {
        return Err(response::busy(format!("{RESERVED_MAX} keys are reserved; createAccount works without one")));
    }
    let key = context.host.new_key()?;
    let public = key.public.clone();
    let expires = now.plus_seconds(RESERVED_SECONDS);
    let value = values::stored(name(did.unwrap_or(&public)), &PendingKey::from(key), Some(expires));
    context.host.store_values(vec![value])?;
    Ok(public)
}

/// `com.atproto.server.reserveSigningKey`
pub async fn reserve_signing_key(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        did: Option<String>,
    }
    let Input { did } = call.json().await?;
    plc::rotation_key(&call.context.services)?;
    if did.as_deref().is_some_and(|did| !plc::is_plc(did)) {
        return Err(Error::invalid("only a did:plc can move to this server"));
    }
    call.context.limits.anonymous(call.peer, call.context.clock.wall())?;
    call.context.limits.reserved_key(call.peer, call.context.clock.wall())?;
    let public = call.context.exclusively(move |context| reserve(context, did.as_deref())).await?;
    response::json(&json!({ "signingKey": format!("did:key:{public}") }))
}

//! Stores the scopes of pushed requests that are too long for a URL, so that the next leader has them too.
//!
//! Anyone can push a request. So all logins of an app share one value, and the number of values is limited.

use crate::call::Received;
use crate::context::Context;
use crate::error::Result;
use crate::limits::network;
use crate::request::values;
use crate::{jose, response};
use serde::{Deserialize, Serialize};

const PREFIX: &str = "scope.";
/// A value is smaller than the form that it came in, so together they stay below 32 MiB.
const VALUES_MAX: usize = 256;
const VALUES_PER_ADDRESS_MAX: usize = 16;

#[derive(Serialize, Deserialize)]
pub(super) struct LongScope {
    /// That of a development client repeats the scope.
    pub client_id: String,
    pub scope: String,
}

pub(super) fn find(context: &Context, digest: &str) -> Option<LongScope> {
    context.values(&format!("{PREFIX}{digest}.")).pop().map(|(_, value)| value)
}

/// Keeps a value for at least `seconds`, and returns its digest.
pub(super) async fn keep(call: &Received, value: LongScope, seconds: u64) -> Result<String> {
    let digest = jose::digest(&serde_json::json!(value).to_string());
    let prefix = format!("{PREFIX}{digest}.");
    let address = jose::digest(&network(call.peer).to_string());
    let storing = call.context.exclusively(move |context| {
        let now = context.host.now();
        let names_at = |time| {
            context
                .host
                .state(|state| Vec::from_iter(state.values.with_prefix(PREFIX, time).map(|value| value.name.clone())))
        };
        if names_at(now.plus_seconds(seconds)).iter().any(|name| name.starts_with(&prefix)) {
            return Ok(());
        }
        let names = names_at(now);
        let own_count = names.iter().filter(|name| name.ends_with(&address)).count();
        let name = match names.iter().find(|name| name.starts_with(&prefix)) {
            Some(name) => name.clone(),
            None if names.len() < VALUES_MAX && own_count < VALUES_PER_ADDRESS_MAX => prefix + &address,
            None => return Err(response::busy("too many different long scopes are in use; try again later".into())),
        };
        // Twice as long, so that the next logins write nothing.
        Ok(context.host.store_values(vec![values::stored(name, &value, Some(now.plus_seconds(2 * seconds)))])?)
    });
    storing.await?;
    Ok(digest)
}

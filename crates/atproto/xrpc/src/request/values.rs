//! Helpers that read accounts and named values from the PDS state, and the locks that serialize changes to them.
//!
//! A *server value* belongs to no account and may expire, such as an invite code or an emailed token. A *private value*
//! belongs to one account and is never published, such as its email address.

use crate::call;
use crate::context::Context;
use crate::error::Result;
use bytes::Bytes;
use highwater_pds::account::StoredKey;
use highwater_pds::values::ServerValue;
use highwater_pds::{Account, AccountId, Micros, Unserved};
use highwater_repo::key::Curve;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::MutexGuard;

/// The private value with an account's email address.
pub(crate) const EMAIL: &str = "email";
/// The private value with the time at which that address was confirmed.
pub(crate) const EMAIL_CONFIRMED: &str = "email.confirmed";
/// The private value with the time of an account's latest deactivation.
pub(crate) const DEACTIVATED_AT: &str = "deactivated.at";

/// A k256 signing key that no account uses yet.
#[derive(Serialize, Deserialize)]
pub(crate) struct PendingKey {
    public: String,
    sealed: bool,
    secret: Vec<u8>,
}

impl From<StoredKey> for PendingKey {
    fn from(StoredKey { public, sealed, secret, .. }: StoredKey) -> Self {
        Self { public, sealed, secret: secret.into() }
    }
}

impl From<PendingKey> for StoredKey {
    fn from(PendingKey { public, sealed, secret }: PendingKey) -> Self {
        Self { curve: Curve::K256, public, sealed, secret: secret.into() }
    }
}

pub(crate) fn stored(name: String, value: &impl Serialize, expires: Option<Micros>) -> ServerValue {
    ServerValue { name, bytes: serde_json::json!(value).to_string().into(), expires }
}

pub(crate) fn deleted(name: String) -> ServerValue {
    ServerValue { name, bytes: Bytes::new(), expires: None }
}

impl Context {
    pub(crate) fn account(&self, id: AccountId) -> Result<Account> {
        Ok(self.host.state(|state| state.accounts.get(&id).cloned()).ok_or(Unserved::NotFound)?)
    }

    /// Finds an account by DID, handle or email address.
    pub(crate) fn find_account(&self, identifier: &str) -> Option<Account> {
        let name = identifier.trim().trim_start_matches('@');
        self.host.state(|state| {
            if !name.contains('@') {
                return state.named(name).cloned();
            }
            let (id, _) = state.private.all(EMAIL).find(|(_, email)| email.eq_ignore_ascii_case(name.as_bytes()))?;
            state.accounts.get(&id).cloned()
        })
    }

    pub(crate) fn private_text(&self, id: AccountId, name: &str) -> Option<String> {
        let value = self.host.state(|state| state.private.get(id, name));
        (!value.is_empty()).then(|| String::from_utf8_lossy(&value).into_owned())
    }

    pub(crate) fn value<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let now = self.host.now();
        serde_json::from_slice(&self.host.state(|state| state.values.get(name, now).cloned())?).ok()
    }

    /// The values whose names start with `prefix`, each with the rest of its name.
    pub(crate) fn values<T: DeserializeOwned>(&self, prefix: &str) -> Vec<(String, T)> {
        let now = self.host.now();
        let found: Vec<_> = self.host.state(|state| state.values.with_prefix(prefix, now).cloned().collect());
        let parse = |value: ServerValue| {
            Some((value.name[prefix.len()..].to_owned(), serde_json::from_slice(&value.bytes).ok()?))
        };
        found.into_iter().filter_map(parse).collect()
    }

    /// Runs `work` on a blocking thread, under a server-wide lock. Work that reads a single-use value and then waits
    /// for its deletion therefore uses it only once, even if its client disconnects.
    pub(crate) async fn exclusively<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (context, guard) = (Arc::clone(self), Arc::clone(&self.single_use_lock).lock_owned().await);
        let working = call::blocking(move || {
            let _guard = guard;
            work(&context)
        });
        working.await?
    }

    /// Serializes changes to one account's DID document. This is a mutex, unrelated to the operator's account lock.
    pub(crate) async fn lock_account(&self, id: AccountId) -> MutexGuard<'_, ()> {
        self.document_locks[id.0 as usize % self.document_locks.len()].lock().await
    }
}

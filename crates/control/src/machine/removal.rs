//! Removes the records of keys that were revoked or have expired.

use super::Machine;
use crate::credential::KeyId;
use crate::limits::KEYS_MAX;
use crate::outcome::{Outcome, Rejection};
use crate::record::{Key, key_object};
use highwater_base::Millis;
use std::sync::Arc;

/// The keys that one command removes. Replay depends on this number.
const BATCH_KEYS: usize = 1_000;

impl Machine {
    /// At the key limit, drops the key that was revoked longest ago.
    pub(super) fn evict_revoked_key(&mut self) -> Result<(), Rejection> {
        if self.view.keys.len() < KEYS_MAX {
            return Ok(());
        }
        let revoked = self.view.keys().filter_map(|key| key.revoked.map(|since| (since, key.id)));
        let (_, id) = revoked.min().ok_or(Rejection::Full("keys"))?;
        self.remove_key(id);
        Ok(())
    }

    /// The next batch of keys to remove, among those that had expired by this time.
    #[must_use]
    pub fn expired_keys(&self, by: Millis) -> Vec<KeyId> {
        let mut expired = Vec::from_iter(self.view.keys().filter(|key| key.revoked.is_none() && key.is_expired(by)));
        expired.sort_by_key(|key| key.expires);
        // Removing the last unrevoked key would open the server.
        let count = BATCH_KEYS.min(self.view.unrevoked.saturating_sub(1));
        expired.iter().take(count).map(|key| key.id).collect()
    }

    pub(super) fn remove_expired_keys(&mut self, by: Millis) -> Result<Outcome, Rejection> {
        let mut last = None;
        for id in self.expired_keys(by) {
            last = self.remove_key(id);
        }
        last.map(Outcome::Key).ok_or(Rejection::KeyNotFound)
    }

    fn remove_key(&mut self, id: KeyId) -> Option<Arc<Key>> {
        let view = Arc::make_mut(&mut self.view);
        let key = view.keys.remove(&id)?;
        view.unrevoked -= usize::from(key.revoked.is_none());
        if let Some(sqs) = &key.sqs {
            view.access_keys.remove(&sqs.access_key_id);
        }
        if let Some(request) = &key.request {
            self.requests.remove(request);
        }
        self.updates += 1;
        self.changed.insert(key_object(id), None);
        Some(key)
    }
}

//! The invariants of keys, accounts and plans.

use super::Machine;
use crate::record::key_object;
use highwater_base::{Broken, require};

impl Machine {
    /// Checks the references between the records, their indexes, and the keys that the next checkpoint will store.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        let view = &self.view;
        for key in view.keys() {
            let id = key.id;
            let has_account = key.account.as_ref().is_none_or(|name| view.account(name).is_some());
            require!(key.revoked.is_some() || has_account, "key {id}");
            require!(key.request.as_ref().is_none_or(|request| self.requests.get(request) == Some(&id)), "key {id}");
            if let Some(pending) = self.changed.get(&key_object(id)) {
                require!(*pending == Some(key.encode()), "an outdated record of key {id} would be stored");
            }
        }
        let unrevoked = view.keys().filter(|key| key.revoked.is_none()).count();
        require!(unrevoked == view.unrevoked, "{unrevoked} keys are counted as {}", view.unrevoked);
        for id in view.access_keys.values() {
            require!(view.key(*id).is_some_and(|key| key.sqs.is_some() && key.revoked.is_none()), "key {id}");
        }
        let mut buckets = 0;
        for account in view.accounts() {
            require!(view.plan(&account.plan).is_some(), "account {}", account.name);
            for bucket in &account.buckets {
                require!(view.owners.get(bucket) == Some(account), "bucket {bucket} of {}", account.name);
            }
            buckets += account.buckets.len();
        }
        require!(buckets == view.owners.len(), "{buckets} buckets have {} owners", view.owners.len());
        require!(self.objects.len() == view.accounts.len() + view.plans.len(), "objects {:?}", self.objects);
        Ok(())
    }
}

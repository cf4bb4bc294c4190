//! The invariants of the PDS's state.

use super::{State, is_erased_plc};
use crate::blob::Usage;
use highwater_base::{Broken, require};

impl State {
    /// Checks the indexes of names, the totals of blobs and the sequence numbers.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        for (id, account) in &self.accounts {
            let did = account.did.as_str();
            require!(account.id == *id, "{did}");
            require!(account.blocks.front <= account.blocks.end, "{did} has {:?}", account.blocks);
            if !is_erased_plc(account) {
                require!(self.dids.get(did) == Some(id), "{did}");
                require!(self.handles.get(account.handle.as_str()) == Some(id), "{did}");
            }
        }
        require!(self.handles.len() <= self.accounts.len(), "the handles are {:?}", self.handles);
        for (id, blobs) in &self.blobs {
            require!(self.accounts.get(id).is_some_and(|account| !account.standing.erased), "{id:?} has blobs");
            require!(self.blob_usage(*id) == Usage::of(blobs), "{id:?} is charged {:?}", self.blob_usage(*id));
        }
        let newest = self.events.newest;
        require!(newest.is_none_or(|seq| seq.0 <= self.sequence.ceiling()), "{newest:?} in {:?}", self.sequence);
        if let Some(oldest) = self.events.oldest() {
            require!(oldest.offset <= self.events.end && oldest.ordinal <= self.events.count, "{oldest:?}");
        }
        Ok(())
    }
}

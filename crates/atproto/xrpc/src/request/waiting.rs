//! Handles requests for an account that is *waiting*: after a sign-up or a restore, its DID document has not yet been
//! confirmed with the PLC directory.
//!
//! Such an account is stored as deactivated. Clients would take that as final, so they get a 503 instead.

use crate::context::Context;
use crate::error::Result;
use crate::response;
use highwater_pds::identity::{RESTORED, WAS_ACTIVE};
use highwater_pds::{Account, AccountId};

/// The name of the private value (unpublished account data) with a new account's signed first PLC operation.
pub(crate) const GENESIS: &str = "plc.genesis";

impl Context {
    /// Fails with a retryable error if the account is waiting for the PLC directory.
    pub(crate) fn check_not_waiting(&self, id: AccountId) -> Result<()> {
        let is_waiting = self.host.state(|state| {
            let is_pending = [GENESIS, RESTORED].iter().any(|name| !state.private.get(id, name).is_empty());
            is_pending && state.accounts.get(&id).is_some_and(|row| !row.standing.decommissioned)
        });
        if is_waiting {
            return Err(response::busy("the account waits for the PLC directory; try again later".to_owned()));
        }
        Ok(())
    }

    /// As [`Account::may_act`], but a waiting account gets the retryable error.
    pub(crate) fn may_act(&self, id: AccountId) -> Result<()> {
        self.check_not_waiting(id)?;
        Ok(self.account(id)?.may_act()?)
    }

    /// Whether the account is waiting for the PLC directory, and its owner has not deactivated it.
    pub(crate) fn is_active_after_wait(&self, row: &Account) -> bool {
        match self.private_text(row.id, RESTORED) {
            Some(before) => before == WAS_ACTIVE,
            None => self.private_text(row.id, GENESIS).is_some(),
        }
    }
}

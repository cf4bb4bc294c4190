//! Keeps the old names of the simulator's renamed public items, so that code for an earlier release still compiles.

use highwater_pds::Account;

use super::model::{AccountModel, AccountState};
use super::server::Server;
pub use super::{COVERAGE_EVENTS as MEETINGS, scenarios as stories, startup as starts};
use crate::invariants::Checked;
use crate::server::CrashKind;

#[doc(hidden)]
impl AccountState {
    pub fn is(&self, row: &Account) -> Result<(), String> {
        self.check_row(row)
    }
}

#[doc(hidden)]
impl AccountModel {
    #[must_use]
    pub fn ahead(&self) -> AccountState {
        self.projected_state()
    }

    pub fn remembered(&self) -> Self {
        self.for_backup()
    }

    pub fn take_answers(&mut self) -> Checked {
        self.apply_results()
    }

    pub fn lose_answers(&mut self) {
        self.mark_results_lost();
    }
}

impl Server {
    #[doc(hidden)]
    pub fn die(&mut self, crash_kind: CrashKind) {
        self.crash(crash_kind)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn must_die(&self) -> Option<CrashKind> {
        self.pending_crash()
    }
}

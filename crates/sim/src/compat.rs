//! Keeps the old names of renamed public items, so that code written for an earlier release still compiles.

use highwater_base::Incarnation;

use crate::database::{Context, Database};
use crate::invariants::{Checked, Violation};
use crate::oracle::Oracle;
use crate::oracle::snapshots::{Part, Snapshots};
use crate::server::Server;
use crate::world::World;

impl Database {
    #[doc(hidden)]
    pub fn carry_out(&mut self, context: &mut Context<'_>) -> Checked {
        self.perform(context)
    }
}

impl Oracle {
    #[doc(hidden)]
    pub fn check_run_out(&self, server: &Server) -> Checked {
        self.check_all_expired(server)
    }
}

impl Part {
    #[doc(hidden)]
    #[must_use]
    pub fn is_sure(&self) -> bool {
        self.must_exist()
    }
}

impl Snapshots {
    #[doc(hidden)]
    pub fn doubt(&mut self, parts: Option<&[Incarnation]>) {
        self.mark_uncertain(parts);
    }
}

impl World {
    #[doc(hidden)]
    #[must_use]
    pub fn unhealed(&self, what: &str) -> Violation {
        self.not_converged(what)
    }
}

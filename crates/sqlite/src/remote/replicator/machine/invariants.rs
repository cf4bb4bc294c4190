//! The invariants of the replicator.

use super::{Machine, State};
use highwater_base::{Broken, require};

impl Machine {
    /// Checks that an owner has a claim, and that a stopped machine sends nothing.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Broken> {
        match &self.state {
            State::Owner => {
                require!(self.epoch > 0 && self.next_seq > 0, "epoch {}, sequence {}", self.epoch, self.next_seq)
            }
            State::Stopped(reason) => require!(self.outstanding.is_none(), "stopped with {reason}"),
            State::Unclaimed | State::Claiming(_) => {}
        }
        require!(
            self.acknowledged_lsn == 0 || self.stream_end.0 > 0,
            "commit {} is in an empty stream",
            self.acknowledged_lsn
        );
        Ok(())
    }
}

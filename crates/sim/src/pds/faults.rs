//! Starts, stops and crashes of the embedded PDS.

use super::clients::Clients;
use super::convergence::Driver as _;
use super::world::World;
use crate::invariants::{Checked, Invariant, violated};
use crate::server::Death;

impl World {
    /// Ends the process if its disk has stopped or its WAL has failed.
    pub(super) fn end_if_failed(&mut self) -> Checked {
        self.server.must_die().filter(|_| self.server.process.is_some()).map_or(Ok(()), |death| self.die(death))
    }

    /// The process or its machine dies.
    pub(super) fn die(&mut self, death: Death) -> Checked {
        self.with_clients(Clients::leave)?;
        self.server.die(death);
        Ok(())
    }

    /// Shuts the process down cleanly.
    pub(super) fn stop(&mut self) -> Checked {
        self.server.stop();
        self.with_clients(Clients::leave)
    }

    /// Starts the server, which must succeed unless its disk stops meanwhile.
    pub(super) fn start(&mut self) -> Checked {
        let started = self.server.start();
        if self.server.disk.stopped() {
            return self.die(self.server.death_at_stop);
        }
        match (started, self.server.host().cloned()) {
            (Ok(boot), Some(host)) => self.with_clients(|clients, trace| clients.begin_session(&host, &boot, trace)),
            (started, _) => violated(Invariant::Heals, format!("the server does not start: {started:?}")),
        }
    }

    /// Crashes an idle server. The start that follows must write and send nothing.
    pub(super) fn restart_idle(&mut self, death: Death) -> Checked {
        self.die(death)?;
        self.clients.expects_idle_start = true;
        self.start()
    }
}

//! Starts, stops and crashes the standalone PDS of the simulator's scripted scenarios, and checks each start.

use super::clients::Clients;
use super::convergence::Driver as _;
use super::world::World;
use crate::crash::CrashKind;
use crate::invariants::{Checked, Invariant, violated};

impl World {
    /// Ends the process if its disk has stopped or its WAL has failed.
    pub(super) fn end_if_failed(&mut self) -> Checked {
        self.server
            .pending_crash()
            .filter(|_| self.server.process.is_some())
            .map_or(Ok(()), |crash_kind| self.crash(crash_kind))
    }

    /// The process or its machine dies.
    pub(super) fn crash(&mut self, crash_kind: CrashKind) -> Checked {
        self.with_clients(Clients::disconnect)?;
        self.server.crash(crash_kind);
        Ok(())
    }

    /// Shuts the process down cleanly.
    pub(super) fn stop(&mut self) -> Checked {
        self.server.stop();
        self.with_clients(Clients::disconnect)
    }

    /// Starts the server, which must succeed unless its disk stops meanwhile.
    pub(super) fn start(&mut self) -> Checked {
        let started = self.server.start();
        if self.server.disk.stopped() {
            return self.crash(self.server.death_at_stop);
        }
        match (started, self.server.host().cloned()) {
            (Ok(boot), Some(host)) => self.with_clients(|clients, trace| clients.begin_session(&host, &boot, trace)),
            (started, _) => violated(Invariant::Heals, format!("the server does not start: {started:?}")),
        }
    }

    /// Crashes an idle server. The start that follows must write and send nothing.
    pub(super) fn restart_idle(&mut self, crash_kind: CrashKind) -> Checked {
        self.crash(crash_kind)?;
        self.clients.expects_idle_start = true;
        self.start()
    }
}

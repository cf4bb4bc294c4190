//! Connects the simulated clients to a standalone PDS (one without a cluster node), for the simulator's scripted
//! scenarios.

use super::clients::Clients;
use super::convergence::Driver;
use super::server::Server;
use super::swarm::Swarm;
use crate::invariants::Checked;
use crate::trace::Trace;
use highwater_base::{Millis, Random as _};

/// Longer than the pause after a failed checkpoint.
const WAIT_MS: u64 = 10_000;

/// An embedded PDS and its clients. It has no faults but those that its caller injects.
pub struct World {
    /// The event trace.
    pub trace: Trace,
    /// The server.
    pub server: Server,
    pub(super) clients: Clients,
}

impl World {
    /// Creates the initial world for a seed.
    #[must_use]
    pub fn new(seed: u64, print: bool) -> Self {
        Self::with(Swarm::draw(seed), seed, print)
    }

    /// Creates the initial world with the given parameters.
    #[must_use]
    pub fn with(swarm: Swarm, seed: u64, print: bool) -> Self {
        let mut trace = Trace::new(print);
        trace.note(0, format_args!("{swarm:?}"));
        Self { trace, server: Server::new(&swarm, seed), clients: Clients::new(swarm, seed) }
    }

    /// Performs one random step of the clients, and starts the server if it is down.
    /// # Errors
    /// A violated invariant.
    pub fn step(&mut self) -> Checked {
        self.server.clocks.pass(1 + self.clients.random.below(self.clients.swarm.step_ms_max));
        if self.server.process.is_none() {
            return self.start();
        }
        self.with_clients(Clients::step)?;
        self.work()?;
        self.end_if_failed()
    }
}

impl Driver for World {
    fn with_clients<R>(&mut self, act: impl FnOnce(&mut Clients, &mut Trace) -> R) -> R {
        self.clients.now = Millis(self.server.clocks.true_ms());
        act(&mut self.clients, &mut self.trace)
    }

    fn work(&mut self) -> Checked {
        self.server.pump();
        self.with_clients(Clients::collect)
    }

    fn wait(&mut self) -> Checked {
        self.server.clocks.pass(WAIT_MS);
        self.work()
    }
}

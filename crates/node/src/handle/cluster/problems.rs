//! Gives the health model its inputs on a running node, logs its results, and shares them with the other nodes.

use crate::api::{Problem, Status, Unavailable};
use crate::handle::Handle;
use crate::problems::{self, IdentityFault, NodeFacts, ProblemChange, ServiceFacts};
use crate::shard::Input;
use highwater_base::Lock as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

impl Handle {
    /// What the health model knows about this node, given its status.
    #[must_use]
    pub fn facts(&self, status: &Status) -> NodeFacts {
        let facts = NodeFacts::of(status, self.is_member(), self.disk_pressure());
        let mut identity = self.shared.roster().faults();
        identity.extend(self.mismatches());
        NodeFacts {
            dismissal: self.shared.dismissal.get().copied(),
            partitions_behind: self.shared.partitions_behind(),
            spools_loading: self.shared.spools_loading(),
            identity,
            needs_recovery: self.shared.needs_recovery.load(Ordering::Relaxed),
            unjoined_peers: self.unjoined_peers(),
            ..facts
        }
    }

    /// Why this node lacks a majority, if that is a wrong secret, cluster, node or version.
    fn mismatches(&self) -> Vec<IdentityFault> {
        let routes = self.routes();
        let lacks_majority = 2 * routes.up.len() <= routes.addresses.len() + 1;
        let network = self.shared.network.get().filter(|_| lacks_majority);
        let mismatches = network.map(|network| network.transport.mismatches()).unwrap_or_default();
        mismatches.into_iter().map(|(node, error)| IdentityFault::Mismatch { node, error }).collect()
    }

    fn unjoined_peers(&self) -> Vec<String> {
        let Some(declared) = self.shared.declared.get() else { return Vec::new() };
        let peers = &declared.declaration.peers;
        let topology = &self.routes().topology;
        // Members may have joined under other names.
        if topology.members().count() >= peers.len() {
            return Vec::new();
        }
        peers.iter().filter(|peer| topology.nodes.values().all(|node| node.peer_address != **peer)).cloned().collect()
    }

    pub(super) async fn node_facts(&self) -> Result<NodeFacts, Unavailable> {
        let handle = self.clone();
        tokio::task::spawn_blocking(move || handle.facts(&handle.status()))
            .await
            .map_err(|_| Unavailable::GroupRestarting)
    }

    /// Tells the health model the state of the services that run on top of this node.
    pub fn set_service_facts(&self, facts: ServiceFacts) {
        *self.shared.service_facts.locked() = facts;
    }

    /// Has no effect, because the leader of a database's stream counts its claims.
    #[doc(hidden)]
    pub fn record_claim(&self, _path: String, _epoch: u64, _lineage: [u8; 16]) {}

    /// The paths of the databases whose owner keeps changing, as of the last [`Self::set_service_facts`].
    #[must_use]
    pub fn contested_databases(&self) -> Vec<String> {
        self.service_facts().contested_databases
    }

    pub(super) fn service_facts(&self) -> ServiceFacts {
        self.shared.service_facts.locked().clone()
    }

    /// The problems of this node and of its cluster. A shard that does not respond within `wait` counts as not ready.
    pub async fn problems(&self, wait: Duration) -> Vec<Problem> {
        if let Ok(Ok(status)) = tokio::time::timeout(wait, self.cluster_status()).await {
            return status.problems.unwrap_or_default();
        }
        let node = NodeFacts { is_unready: true, partitions_behind: 0, ..self.node_facts().await.unwrap_or_default() };
        problems::assess(&node, &self.service_facts(), None)
    }

    /// Fills in the start times, and logs the problems that have begun or ended.
    pub(super) fn record_problems(&self, problems: &mut [Problem]) {
        let mut history = self.shared.problem_history.locked();
        for change in history.observe(problems, self.shared.clock.monotonic(), self.wall().0) {
            match change {
                ProblemChange::Began(Problem { code, scope, severity, message, command, .. }) => {
                    tracing::warn!(
                        event = "problem_began",
                        code,
                        scope,
                        severity = severity.name(),
                        command,
                        "{message}"
                    );
                }
                ProblemChange::Ended(Problem { code, scope, .. }) => {
                    tracing::info!(event = "problem_ended", code, scope, "a problem has ended");
                }
            }
        }
    }

    /// Keeps the log, the start times and this node's report current. Ends when the node stops.
    pub async fn watch_problems(self) {
        let mut reported = Vec::new();
        while let Ok((_, node)) = self.status_and_facts().await {
            let current = problems::for_peers(&node, &self.service_facts());
            if current != reported && self.send(Input::Problems(current.clone())).is_ok() {
                reported = current;
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }
}

//! The bounds of one run of the model checker.

use highwater_base::planted::Bug;

/// How often each event may still happen.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub struct Budget {
    pub writes: u8,
    pub restarts: u8,
    /// Each also compacts the log.
    pub checkpoints: u8,
    pub rollbacks: u8,
    pub lost_disks: u8,
    pub handovers: u8,
    /// Of a replica to a spare node.
    pub moves: u8,
    /// Only with [`Steps::Messages`], like the next two.
    pub lost_messages: u8,
    pub repeated_messages: u8,
    pub heartbeats: u8,
}

/// How much happens in one step. Larger steps reach more epochs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Steps {
    /// A primary exchanges messages with one follower, and all others are lost. The nodes that the control leader hears
    /// apply its decisions at once.
    #[default]
    Exchanges,
    /// One message arrives, in any order, or one disk syncs, or one node applies the control log.
    Messages,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Bounds {
    pub replicas: usize,
    pub sync: usize,
    /// The `numReplicas` to which the spool may grow, or 0.
    pub grows_to: usize,
    /// The last epoch. A run starts with the first one's primary serving.
    pub epochs: u64,
    pub steps: Steps,
    pub budget: Budget,
    /// Whether to check, from every state, that the spool recovers once the faults end.
    pub checks_recovery: bool,
    pub planted: Option<Bug>,
}

impl Bounds {
    pub fn node_count(&self) -> usize {
        self.replicas.max(self.grows_to) + usize::from(self.budget.moves > 0)
    }
}

//! Keeps a replaced or removed node out of its cluster.
//!
//! A node ID gets a new *generation* each time it is given to another machine or disk. Since version 7, both sides of
//! a connection state their own generation, and the one that they require of the other.

use std::collections::BTreeMap;
use std::io::{self, Read};

/// The first protocol version with generations.
pub(crate) const VERSION: u16 = 7;

/// The generation that is required of a removed node. No node has it.
pub const REMOVED: u64 = u64::MAX;

/// Why a cluster does not accept a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Dismissal {
    /// Another machine or disk has its ID.
    Replaced,
    /// It was drained.
    Removed,
}

impl Dismissal {
    fn of(generation: u64, required: u64) -> Option<Self> {
        match required {
            REMOVED => Some(Self::Removed),
            _ => (generation < required).then_some(Self::Replaced),
        }
    }
}

/// This node's generation, and the lowest that it accepts of each other node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Generations {
    /// Its own.
    pub own: u64,
    /// By node ID. A node that is not listed needs 0.
    pub required: BTreeMap<u64, u64>,
}

/// What one side of a connection states.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Statement {
    pub generation: u64,
    required: u64,
}

impl Statement {
    pub fn encode(self) -> Vec<u8> {
        [self.generation.to_le_bytes(), self.required.to_le_bytes()].concat()
    }

    /// Reads the other side's statement. An older version sends none.
    pub fn read(source: &mut impl Read, version: u16) -> io::Result<Self> {
        let mut fields = [[0; 8]; 2];
        if version >= VERSION {
            source.read_exact(fields.as_flattened_mut())?;
        }
        let [generation, required] = fields.map(u64::from_le_bytes);
        Ok(Self { generation, required })
    }
}

impl Generations {
    pub(crate) fn statement_for(&self, node: u64) -> Statement {
        Statement { generation: self.own, required: self.required.get(&node).copied().unwrap_or(0) }
    }

    /// Why this generation of a node is not accepted, if it is not.
    pub(crate) fn dismissal_of(&self, node: u64, generation: u64) -> Option<Dismissal> {
        Dismissal::of(generation, self.statement_for(node).required)
    }

    /// The check that node `own_node` makes in its handshake with `other_node`, for a simulator, which has no sockets.
    /// # Errors
    /// If either node does not accept the other.
    pub fn check_against(
        &self,
        own_node: u64,
        other: &Self,
        other_node: u64,
        dismissed: impl FnOnce(Dismissal),
    ) -> io::Result<()> {
        self.check(other_node, other.statement_for(own_node), dismissed)
    }

    /// Checks another node's statement, and calls `dismissed` if that node does not accept this one.
    pub(crate) fn check(&self, node: u64, theirs: Statement, dismissed: impl FnOnce(Dismissal)) -> io::Result<()> {
        let describe = |dismissal| match dismissal {
            Dismissal::Replaced => "was replaced",
            Dismissal::Removed => "was removed from the cluster",
        };
        // First, because a node that is dismissed has no say.
        if let Some(dismissal) = self.dismissal_of(node, theirs.generation) {
            return Err(io::Error::other(format!(
                "node {node} {}, and its old server still runs",
                describe(dismissal)
            )));
        }
        let Some(dismissal) = Dismissal::of(self.own, theirs.required) else { return Ok(()) };
        dismissed(dismissal);
        Err(io::Error::other(format!("this node {}", describe(dismissal))))
    }
}

//! What the uploader needs from its node.

use super::cipher::{Salt, draw_salt};
use crate::api::Unavailable;
use crate::api::offsite::{OffsiteStatus, Position};
use crate::shard::Export;
use highwater_base::Millis;
use highwater_cluster::PartitionId;
use highwater_cluster::topology::Topology;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The result of [`Source::pin`].
pub type Pinned = Result<Option<Box<dyn Export>>, Unavailable>;

/// A real or simulated node. Calls block.
pub trait Source {
    /// Milliseconds since an arbitrary start.
    fn monotonic(&self) -> u64;

    /// The cluster's time.
    fn wall(&self) -> Millis;

    /// Random bits, which must be secure in production.
    fn draw(&mut self) -> u64;

    /// See [`crate::shard::ShardCore::offsite_term`].
    fn term(&mut self) -> Option<u64>;

    /// The topology on this node.
    fn topology(&self) -> Arc<Topology>;

    /// Whether the data directory is an unmarked copy.
    fn looks_restored(&self) -> bool;

    /// Whether the node has a new peer address, and has not seen a complete backup since.
    fn has_moved(&self) -> bool {
        false
    }

    /// The peer addresses of this node and of the members that it hears. None for a single server.
    fn peer_addresses(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// The host name and the data directory of this node, joined by a colon.
    /// A cluster finds by them the line that it wrote as a single server.
    fn host(&self) -> Option<String> {
        None
    }

    /// The identity of the data directory. A new host, a new path and a disk clone keep it, and a copy of the files does not.
    #[doc(hidden)]
    fn directory(&self) -> Option<u64> {
        None
    }

    /// A position that covers every write acknowledged before the call.
    /// # Errors
    /// The partition does not serve.
    fn position(&mut self, id: PartitionId) -> Result<Position, Unavailable>;

    /// Pins a fresh checkpoint. For the PDS, names are paths in its directory, and `None` means that it was never used.
    /// # Errors
    /// The partition does not serve, or the checkpoint failed.
    fn pin(&mut self, id: PartitionId) -> Result<Option<Box<dyn Export>>, Unavailable>;

    /// [`Self::position`] for each partition, concurrently if possible.
    fn positions(&mut self, ids: &[PartitionId]) -> Vec<Result<Position, Unavailable>> {
        ids.iter().map(|id| self.position(*id)).collect()
    }

    /// The same for [`Self::pin`].
    fn pins(&mut self, ids: &[PartitionId]) -> Vec<Pinned> {
        ids.iter().map(|id| self.pin(*id)).collect()
    }

    /// Scrubs the leader's files.
    /// # Errors
    /// The partition does not serve.
    fn is_corrupt(&mut self, id: PartitionId) -> Result<bool, Unavailable>;

    /// Has the leader scrub its files, so that another replica takes over. It need not wait for that.
    fn report_corrupt(&mut self, id: PartitionId) {
        drop(self.is_corrupt(id));
    }

    /// Whether an outbox may have sent to any queue.
    fn may_have_outbox(&mut self) -> bool;

    /// Takes the uploader's status whenever it changes.
    fn report(&mut self, status: OffsiteStatus);
}

pub(super) fn salt(source: &mut dyn Source) -> Salt {
    draw_salt(&mut || source.draw())
}

//! Requests of a database's owner, which state the epoch under which it holds the stream.

use super::Handle;
use super::snapshots::{PartsCommit, unexpected_reply};
use crate::api::snapshot::{SnapshotAnswer, SnapshotQueryKind};
use crate::api::{Unavailable, WriteAnswer};
use highwater_cluster::version::V7;
use highwater_stream::StreamRejection;
use highwater_stream::outage::Outage;

impl Handle {
    /// Whether every node checks a database's owner. Until then, no other method of this file may be called, and no
    /// `AsOwner` command proposed.
    #[must_use]
    pub fn checks_owners(&self) -> bool {
        self.routes().topology.supports(V7)
    }

    /// Like [`Self::commit_parts`], under an owner's epoch. This node reads the parts, whichever one leads.
    /// # Errors
    /// As [`Self::commit_parts`].
    pub async fn commit_parts_as_owner(
        &self,
        commit: PartsCommit,
        epoch: u64,
    ) -> Result<Result<WriteAnswer, StreamRejection>, Unavailable> {
        self.commit_here(commit, Some(epoch)).await
    }

    /// The latest outage of a stream's group. A database's owner does not count it toward retention.
    /// # Errors
    /// `NoLeader`, or the error of a stopped group.
    pub async fn outage(&self, path: &str) -> Result<Option<Outage>, Unavailable> {
        match self.query_snapshot(path, None, SnapshotQueryKind::Outage).await? {
            Ok(SnapshotAnswer::Outage(outage)) => Ok(outage),
            _ => Err(unexpected_reply()),
        }
    }
}

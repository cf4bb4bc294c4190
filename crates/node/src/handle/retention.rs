//! Queries the retention policies of streams.

use super::Handle;
use super::snapshots::unexpected_reply;
use crate::api::Unavailable;
use crate::api::snapshot::{SnapshotAnswer, SnapshotQueryKind};
use highwater_base::Incarnation;
use highwater_cluster::version::V8;
use highwater_stream::StreamRejection;
use highwater_stream::retention::Policy;

impl Handle {
    /// Whether every node can apply `SetRetention`.
    #[must_use]
    pub fn supports_retention_policies(&self) -> bool {
        self.routes().topology.supports(V8)
    }

    /// A stream's retention policy, if it has ever had one.
    /// # Errors
    /// `NoLeader`, or the error of a stopped group.
    pub async fn retention_policy(
        &self,
        path: &str,
        incarnation: Option<Incarnation>,
    ) -> Result<Result<Option<Policy>, StreamRejection>, Unavailable> {
        if !self.supports_retention_policies() {
            return Ok(Ok(None));
        }
        match self.query_snapshot(path, incarnation, SnapshotQueryKind::Retention).await? {
            Ok(SnapshotAnswer::Retention(policy)) => Ok(Ok(policy)),
            Ok(_) => Err(unexpected_reply()),
            Err(rejection) => Ok(Err(rejection)),
        }
    }
}

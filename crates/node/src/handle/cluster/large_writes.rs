//! Makes large writes take turns in a cluster whose nodes are short of memory.
//!
//! A write is held by the node that takes it, by the leader and by each follower, and a follower cannot refuse what a
//! leader sends. So a budget of each node's own cannot limit the copies, and the control leader keeps one for all.

use crate::api::Unavailable;
use crate::handle::Handle;
use crate::handle::forward::Request;
use crate::network::{CallId, Network};
use crate::read_budget::{ClientId, Reservation};
use crate::replication::staging::PAYLOAD_BYTES_MIN;
use highwater_cluster::PartitionId;
use highwater_cluster::version::V9;
use highwater_peer::Channel;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A node whose budget for bodies is at least this has memory for every copy that the others can send.
const AMPLE_INGRESS_BYTES: u64 = 256 << 20;

/// Longer than the control leader waits for free bytes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A reservation ends after this long even if its cancellation was lost.
const HOLD_MAX: Duration = Duration::from_secs(120);

/// A large write's part of the cluster's budget, until this is dropped.
pub(crate) struct Turn {
    _local: Option<Reservation>,
    remote: Option<(Arc<Network>, CallId)>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some((network, call)) = &self.remote {
            network.cancel(*call);
        }
    }
}

impl Handle {
    /// Whether a write of `bytes` through this member has to wait for a turn.
    pub(crate) fn needs_turn(&self, bytes: usize) -> bool {
        bytes >= PAYLOAD_BYTES_MIN && self.shared.ingress_bytes_max < AMPLE_INGRESS_BYTES
    }

    /// Whether a large body that has waited for its turn in vain may read `bytes` more. A member that is short of
    /// memory needs it for the copies of the body that has the turn.
    /// # Errors
    /// `IngressBodyBytesLimit`.
    pub fn check_upload_without_turn(&self, bytes: u64) -> Result<(), Unavailable> {
        let held = self.shared.ingress_bytes.load(Ordering::Relaxed);
        let is_short = self.is_member() && self.shared.ingress_bytes_max < AMPLE_INGRESS_BYTES;
        if is_short && held + bytes > self.shared.ingress_bytes_max / 4 * 3 {
            return Err(Unavailable::IngressBodyBytesLimit);
        }
        Ok(())
    }

    /// Waits until a write may be copied to other nodes. It goes ahead if no control leader responds, because its own
    /// group may still have a leader.
    pub(crate) async fn await_turn(&self, bytes: u64) -> Result<Option<Turn>, Unavailable> {
        let leader = self.routes().leaders.get(&self.number_of(PartitionId::Control)).copied();
        let Some((network, node)) = self.forwarding().zip(leader) else { return Ok(None) };
        if node == self.identity().node_id {
            return Ok(Some(Turn { _local: Some(self.reserve_here(bytes).await?), remote: None }));
        }
        if network.transport.version(node) < Some(V9) {
            return Ok(None);
        }
        let call = network.new_call(node);
        let turn = Turn { _local: None, remote: Some((Arc::clone(network), call)) };
        match timeout(RESPONSE_TIMEOUT, network.call_as::<()>(call, &Request::Reserve(bytes))).await {
            Ok(Ok(reserved)) => reserved.map(|()| Some(turn)),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    async fn reserve_here(&self, bytes: u64) -> Result<Reservation, Unavailable> {
        self.shared.large_writes.wait(bytes, ClientId::UNMETERED).await.ok_or(Unavailable::IngressBodyBytesLimit)
    }

    /// Holds a reservation for another node. Its cancellation, or the end of its connection, aborts this task.
    pub(super) async fn serve_reservation(&self, network: &Network, call: CallId, bytes: u64) {
        let reserved = self.reserve_here(bytes).await;
        network.respond(call, &reserved.as_ref().map(drop).map_err(Unavailable::clone));
        if reserved.is_ok() {
            network.transport.flush(Channel::Calls);
            sleep(HOLD_MAX).await;
        }
    }
}

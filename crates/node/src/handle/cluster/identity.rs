//! Carries out the roster's decisions on a running node.

use crate::data_dir::copy_marker::CopyMarker;
use crate::handle::Handle;
use crate::network::Network;
use crate::roster::Plan;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time between two reviews, while a member is down or a claimant connects, and otherwise.
const UNSETTLED_INTERVAL: Duration = Duration::from_millis(250);
const SETTLED_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the connections in line with the roster. Ends when the node stops.
pub(super) async fn follow_roster(handle: Handle, network: Arc<Network>) {
    let shared = &handle.shared;
    let mut stored_marker = None;
    loop {
        let for_shard = Arc::clone(shared);
        let plan = handle.query_core(move |core| {
            for_shard.needs_recovery.store(core.needs_recovery(), Ordering::Relaxed);
            core.review_roster(&mut for_shard.roster(), for_shard.clock.monotonic())
        });
        let Ok(Plan { candidates, moves }) = plan.await else { return };
        if let Err(error) = network.transport.set_candidates(&candidates) {
            tracing::warn!(event = "peers_not_updated", %error, "cannot update the list of peers");
        }
        network.transport.retain_processes(|node, process| shared.roster().counts(node, process));
        for change in moves {
            // The roster repeats a move that fails.
            let handle = handle.clone();
            network.runtime.spawn(async move { handle.change_topology(change).await });
        }
        let marker = shared.roster().marker().cloned();
        if stored_marker.as_ref() != Some(&marker) {
            match tokio::task::block_in_place(|| CopyMarker::store(marker.as_ref(), &*shared.disk, &shared.data)) {
                Ok(()) => stored_marker = Some(marker),
                Err(error) => tracing::debug!(%error, "cannot update the file member.copy"),
            }
        }
        let interval = if shared.roster().is_settled() { SETTLED_INTERVAL } else { UNSETTLED_INTERVAL };
        drop(tokio::time::timeout(interval, shared.review_due.notified()).await);
    }
}

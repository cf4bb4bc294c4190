//! Rotates the cluster secret on all members. The secret is sent in direct calls and never written to the log, because
//! backups contain the log's data.
//!
//! After any interruption, every member still accepts every secret that another presents.

use super::{ClusterError, Rejection, conflict};
use crate::api::Unavailable;
use crate::data_dir::rotation::RotationStep;
use crate::handle::Handle;
use crate::handle::forward::Request;
use highwater_cluster::version::V3;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long a member may take for one step, with retries.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets the responses to the last step leave before the connections close.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

impl Handle {
    /// Gives every member a new secret, which locks out nodes that were removed or replaced.
    /// # Errors
    /// [`ClusterError`], also if a member is down. The cluster keeps working, and the call can be repeated.
    pub async fn rotate_secret(&self) -> Result<(), ClusterError> {
        self.shared.network.get().ok_or(Rejection::NotInitialized)?;
        let members = || Vec::from_iter(self.routes().topology.members().map(|(id, _)| id));
        let routes = self.routes();
        let nodes = members();
        if let Some(id) = nodes.iter().find(|id| !routes.up.contains(id)) {
            return conflict(format!("node {id} is down and would be locked out. Start, replace or drain it first"));
        }
        if !routes.topology.supports(V3) {
            return conflict(super::UPGRADE_FIRST);
        }
        let secret = std::array::from_fn(|_| self.draw() as u8);
        for step in RotationStep::all(secret) {
            if members() != nodes {
                return conflict("the members changed during the rotation. Repeat the command");
            }
            for node in &nodes {
                if let Err(why) = self.rotate_on(*node, step).await {
                    return conflict(format!(
                        "the rotation stopped at node {node}, and the old secret may still work: {why}. Repeat the command"
                    ));
                }
            }
        }
        tokio::time::sleep(RECONNECT_DELAY * 2).await;
        Ok(())
    }

    async fn rotate_on(&self, node: u64, step: RotationStep) -> Result<(), Unavailable> {
        let remote = self.shared.network.get().filter(|_| node != self.identity().node_id);
        let Some(network) = remote else { return self.rotate_here(step) };
        let attempts = async {
            loop {
                match network.call(node, &Request::Rotate(step)).await {
                    Ok(result) => return result,
                    Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
                }
            }
        };
        let timed_out = |_| Unavailable::Internal("it does not respond".to_owned());
        tokio::time::timeout(STEP_TIMEOUT, attempts).await.map_err(timed_out)?
    }

    /// Takes one step, durably. Repeating it changes nothing. Blocks on the disk.
    pub(crate) fn rotate_here(&self, step: RotationStep) -> Result<(), Unavailable> {
        self.take_step(step).map_err(|error| Unavailable::Internal(error.to_string()))
    }

    fn take_step(&self, step: RotationStep) -> io::Result<()> {
        let network = self.shared.network.get().ok_or(io::ErrorKind::NotConnected)?;
        let mut member = network.member();
        let accepted = step.take(&*self.shared.disk, &self.shared.data, &mut member)?;
        if matches!(step, RotationStep::Finish(_)) {
            let transport = Arc::clone(&network.transport);
            network.runtime.spawn(async move {
                tokio::time::sleep(RECONNECT_DELAY).await;
                transport.reconnect();
            });
            tracing::info!(event = "secret_rotated", "this node accepts only the new cluster secret");
        }
        network.transport.set_secrets(&member.secret, &accepted)
    }
}

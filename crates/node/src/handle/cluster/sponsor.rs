//! A member's part in a declared cluster: it responds to queries and, as the control leader, admits empty nodes.

use crate::api::Unavailable;
use crate::data_dir::forming;
use crate::formation::{Admission, Declared, Request};
use crate::handle::Handle;
use crate::shard::{Proposal, request};
use highwater_base::wire;
use highwater_cluster::Change;
use highwater_cluster::formation::{Declaration, Presence, Stage};
use std::error::Error;
use std::net::TcpStream;
use std::sync::mpsc;

impl Handle {
    /// Lets the nodes that have the same secret file query this member. Only the first call has an effect.
    pub fn declare(&self, declared: Declared) {
        self.shared.declared.get_or_init(|| declared);
    }

    /// Whether every group has as many voters as a new cluster of `size` nodes should have.
    /// # Errors
    /// `GroupRestarting` after a shutdown.
    pub async fn has_replicas(&self, size: usize) -> Result<bool, Unavailable> {
        self.query_core(move |core| core.sponsor().has_replicas(size)).await
    }

    /// Serves one connection. Blocks.
    pub(super) fn serve_formation(&self, socket: &TcpStream) {
        let Some((declared, network)) = self.shared.declared.get().zip(self.shared.network.get()) else { return };
        let respond = |request: &[u8]| {
            let (handle, declared, request) = (self.clone(), declared.clone(), wire::decode(request).ok()?);
            let (sender, receiver) = mpsc::channel();
            network.runtime.spawn(async move { sender.send(handle.respond_to(declared, request).await) });
            receiver.recv().ok()?
        };
        if let Err(error) = declared.credentials.serve(socket, &respond) {
            tracing::debug!(%error, "a request of a node that is not a member failed");
        }
    }

    async fn respond_to(&self, declared: Declared, request: Request) -> Option<Vec<u8>> {
        match request {
            Request::Presence => {
                let leads = self.query_core(|core| core.sponsor().leads()).await.ok()?;
                let stage = Stage::Member { cluster_id: self.identity().cluster_id.clone(), leads };
                Some(wire::encode(&[], &Presence { declaration: declared.declaration, stage }))
            }
            Request::Admit(newcomer) => {
                let result = self.admit_node(&declared, newcomer).await;
                Some(wire::encode(&[], &result.map_err(|error| error.to_string())))
            }
        }
    }

    async fn admit_node(
        &self,
        declared: &Declared,
        newcomer: Declaration,
    ) -> Result<Admission, Box<dyn Error + Send + Sync>> {
        // In order, so that an abandoned request cannot fence the node that a later one has admitted.
        let _turn = self.shared.admissions.lock().await;
        let address = newcomer.own.clone();
        let found = tokio::task::block_in_place(|| declared.query(&address))
            .map_err(|error| format!("the cluster cannot reach this node at {address}: {error}"))?;
        if found.declaration != newcomer || found.stage != Stage::Joining {
            return Err(format!("the cluster reaches another node at {address}. Check `peer_address`").into());
        }
        let change = self.query_core(move |core| core.sponsor().admit(&newcomer.own, &newcomer.peers)).await??;
        // Never forwarded or retried: the decision holds only for this leader, and only now.
        let result = self.control_here(request::ChangeTopology { proposal: Proposal::topology(&change) }).await??;
        let (node, generation) = if let Change::Supersede(id, _) = change { (id, result) } else { (result, 0) };
        tracing::info!(event = "node_invited", node, generation, peer_address = address, "admitted a node");
        let is_forming = forming::is_set(&*self.shared.disk, &self.shared.data)?;
        Ok(Admission::new(self.invitation(node, generation, address)?, is_forming))
    }
}

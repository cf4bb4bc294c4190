//! `highwater cluster`: creates a cluster and changes its members.

pub mod arguments;
mod drain;
mod recover;
pub mod status;

use crate::exit::{self, Status};
use crate::manage::Server;
use crate::manage::arguments::Target;
use crate::output;
use anyhow::{Context as _, Result};
use arguments::{Addresses, ClusterCommand, NewNode};
use highwater_client::{Nodes, Verb};
use highwater_disk::OsDisk;
use highwater_node::member::Invitation;
use highwater_node::open;
use serde::Serialize;
use serde_json::json;
use std::net::TcpListener;
use std::time::Duration;

pub fn run(command: ClusterCommand, nodes: &Nodes) -> Result<()> {
    let connect = |target: &Target| anyhow::Ok(Server::new(target)?.with_nodes(nodes));
    match command {
        ClusterCommand::Init { addresses, target } => {
            // No failover: the addresses are those of one particular node.
            let server = Server::new(&target)?;
            init(&server, &addresses)?;
            eprintln!("Next: run `highwater cluster join` on each further machine.");
            status::print(&status::fetch(&server)?, target.json)
        }
        ClusterCommand::Join { node, witness, target } => {
            join(&connect(&target)?, &node, witness, None)?.print(target.json)
        }
        ClusterCommand::Replace { id, node, target } => {
            join(&connect(&target)?, &node, false, Some(id))?.print(target.json)
        }
        ClusterCommand::Recover(arguments) => recover::run(arguments),
        ClusterCommand::ExportLost { directory, to } => recover::export_lost(&directory, &to),
        ClusterCommand::Drain { id, cancel: true, target, .. } => drain::cancel(&connect(&target)?, id, target.json),
        ClusterCommand::Drain { id, force, target, .. } => drain::run(connect(&target)?, id, force, target),
        ClusterCommand::Status { wait: None, target } => {
            status::print(&status::fetch(&connect(&target)?)?, target.json)
        }
        ClusterCommand::Status { wait: Some(seconds), target } => {
            let healthy = status::wait_caught_up(&connect(&target)?, Duration::from_secs(seconds))?;
            status::print(&healthy, target.json)
        }
    }
}

pub fn init(server: &Server, addresses: &Addresses) -> Result<()> {
    let Addresses { peer_address, peer_listen, advertise_url } = addresses;
    let body = json!({ "peer_address": peer_address, "peer_listen": peer_listen, "url": advertise_url });
    server.change(Verb::Post, status::PATH, &body).map(drop)
}

/// A data directory that is ready to be served as a member.
#[derive(Serialize)]
pub struct Joined {
    cluster_id: String,
    node_id: u64,
    pds_node: u64,
    data: String,
}

impl Joined {
    fn print(&self, json: bool) -> Result<()> {
        let Self { cluster_id, node_id, pds_node, data } = self;
        if node_id == pds_node {
            eprintln!("Node {node_id} ran the PDS, which is not replicated. Restore it with `highwater pds restore`.");
        }
        if json {
            return output::json(self);
        }
        println!("{data} is node {node_id}. Next: highwater serve --data {data} --cluster-id {cluster_id}");
        Ok(())
    }
}

/// Local checks come first, so that a mistake does not leave the cluster with a member that cannot start.
pub fn join(server: &Server, node: &NewNode, witness: bool, replaces: Option<u64>) -> Result<Joined> {
    let NewNode { data, addresses: Addresses { peer_address, peer_listen, advertise_url } } = node;
    let (disk, listen) = (OsDisk::private_in(data), peer_listen.as_ref().unwrap_or(peer_address));
    open::check_joinable(&disk, data).map_err(|error| exit::wrong(error.into()))?;
    TcpListener::bind(listen).map_err(|error| {
        let advice = "Run this on the new machine, or set --peer-listen";
        exit::with(Status::Wrong, format!("cannot listen for peers on {listen}: {error}. {advice}"))
    })?;
    let body = json!({ "peer_address": peer_address, "url": advertise_url, "witness": witness, "replaces": replaces });
    let mut invitation: Invitation = serde_json::from_value(server.change(Verb::Post, "/v1/admin/nodes", &body)?)?;
    invitation.member.listen.clone_from(listen);
    open::join(&disk, data, &invitation).context("the cluster admitted the node; repeat the command to finish")?;
    let Invitation { cluster_id, node: node_id, member, .. } = invitation;
    Ok(Joined { cluster_id, node_id, pds_node: member.pds_node, data: data.display().to_string() })
}

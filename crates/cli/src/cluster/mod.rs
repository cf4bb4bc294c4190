//! `highwater cluster`: creates a cluster and changes its members.

pub mod arguments;
mod drain;
mod recover;
mod settings;
pub mod status;

use crate::exit::{self, Status};
use crate::manage::Server;
use crate::manage::arguments::Target;
use crate::output;
use anyhow::{Context as _, Result};
use arguments::{Addresses, ClusterCommand, NewNode};
use highwater_client::{Nodes, Verb};
use highwater_disk::OsDisk;
use highwater_node::data_dir::cluster_file::ClusterFile;
use highwater_node::data_dir::member::{Invitation, Member};
use highwater_node::open;
use highwater_node::problems::members;
use serde::Serialize;
use serde_json::json;
use std::net::TcpListener;
use std::time::Duration;

pub fn run(command: ClusterCommand, nodes: &Nodes) -> Result<()> {
    let connect = |target: &Target| anyhow::Ok(Server::new(target)?.with_nodes(nodes));
    match command {
        ClusterCommand::Init { addresses, zone, target } => {
            // No failover: the addresses are those of one particular node.
            let server = Server::new(&target)?;
            init(&server, &addresses, zone.as_deref())?;
            eprintln!("Next: run `highwater cluster join` on each further machine.");
            status::print(&status::fetch(&server)?, target.json)
        }
        ClusterCommand::Join { node, witness, target } => {
            join(&connect(&target)?, &node, witness, None)?.print(target.json)
        }
        ClusterCommand::Replace { id, node, target } => {
            join(&connect(&target)?, &node, false, Some(id))?.print(target.json)
        }
        ClusterCommand::SetAddress { addresses, data: Some(data), peer, target } => {
            settings::set_address_in(&data, &addresses, &peer, target.json)
        }
        // No failover, as for `init`.
        ClusterCommand::SetAddress { addresses, target, .. } => {
            settings::change(&Server::new(&target)?, "/v1/admin/cluster/address", &addresses.body(), target.json)
        }
        ClusterCommand::SetZone { id, zone, target } => settings::change(
            &connect(&target)?,
            &format!("/v1/admin/nodes/{id}/zone"),
            &json!({ "zone": zone }),
            target.json,
        ),
        ClusterCommand::SetReplaceAfter { delay, target } => {
            settings::set_replace_after(&connect(&target)?, &delay, target.json)
        }
        ClusterCommand::SetReplicas { replicas, target } => {
            let body = json!({ "replicas": replicas });
            settings::change(&connect(&target)?, "/v1/admin/cluster/replicas", &body, target.json)?;
            eprintln!("Next: `highwater cluster status --wait` returns once the replicas are in place.");
            Ok(())
        }
        ClusterCommand::RotateSecret { target } => {
            settings::change(&connect(&target)?, "/v1/admin/cluster/rotate-secret", &json!({}), target.json)
        }
        ClusterCommand::AcceptSingleCopy { target } => settings::accept_single_copy(&connect(&target)?, target.json),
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

pub fn init(server: &Server, addresses: &Addresses, zone: Option<&str>) -> Result<()> {
    server.change(Verb::Post, status::PATH, &with_zone(addresses.body(), zone)).map(drop)
}

/// Omits an absent zone, because a server of version 0.1.0 rejects the field.
fn with_zone(mut body: serde_json::Value, zone: Option<&str>) -> serde_json::Value {
    if let Some(zone) = zone {
        body["zone"] = zone.into();
    }
    body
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
            eprintln!(
                "Node {node_id} created the PDS. If `highwater cluster status` says that it is not replicated, restore it with `highwater pds restore`."
            );
        }
        if json {
            return output::json(self);
        }
        println!("{data} is node {node_id}. Next: highwater serve --data {data} --cluster-id {cluster_id}");
        Ok(())
    }
}

/// The result of an earlier run of the same command, if that prepared the directory.
fn already_joined(server: &Server, node: &NewNode, witness: bool, replaces: Option<u64>) -> Result<Option<Joined>> {
    let NewNode { data, zone, addresses: Addresses { peer_address, peer_listen, .. } } = node;
    let disk = OsDisk::new();
    let (Ok(Some(file)), Ok(Some(member))) = (ClusterFile::read(&disk, data), Member::read(&disk, data)) else {
        return Ok(None);
    };
    let node_id = file.node.0;
    // A directory that has been served may be the one that is to be replaced.
    let is_other = replaces.is_some_and(|id| id != node_id || file.bootstrapped);
    if is_other || member.listen != *peer_listen.as_ref().unwrap_or(peer_address) {
        return Ok(None);
    }
    let status = status::fetch(server)?;
    let is_listed = members(&status).any(|listed| {
        let has_role = replaces.is_some() || listed.info.witness == witness;
        let has_zone = zone.is_none() || listed.zone == *zone;
        listed.id == node_id && listed.info.peer_address == *peer_address && has_role && has_zone
    });
    if !is_listed || status.cluster_id != file.cluster_id {
        return Ok(None);
    }
    Ok(Some(Joined {
        cluster_id: file.cluster_id,
        node_id,
        pds_node: member.pds_node,
        data: data.display().to_string(),
    }))
}

/// Adds a node to the cluster and prepares its data directory. Local checks come first, so that a mistake does not
/// leave the cluster with a member that cannot start.
pub fn join(server: &Server, node: &NewNode, witness: bool, replaces: Option<u64>) -> Result<Joined> {
    let NewNode { data, zone, addresses: Addresses { peer_address, peer_listen, advertise_url } } = node;
    let disk = OsDisk::private_in(data);
    let listen = peer_listen.as_ref().unwrap_or(peer_address);
    if let Some(joined) = already_joined(server, node, witness, replaces)? {
        return Ok(joined);
    }
    open::check_joinable(&disk, data).map_err(|error| exit::usage_error(error.into()))?;
    TcpListener::bind(listen).map_err(|error| {
        let advice = "Run this on the new machine, or set --peer-listen";
        exit::with(Status::Wrong, format!("cannot listen for peers on {listen}: {error}. {advice}"))
    })?;
    let body = json!({ "peer_address": peer_address, "url": advertise_url, "witness": witness, "replaces": replaces });
    let body = with_zone(body, zone.as_deref());
    let mut invitation: Invitation = serde_json::from_value(server.change(Verb::Post, "/v1/admin/nodes", &body)?)?;
    invitation.member.listen.clone_from(listen);
    open::join(&disk, data, &invitation).context("the cluster admitted the node; repeat the command to finish")?;
    let Invitation { cluster_id, node: node_id, member, .. } = invitation;
    Ok(Joined { cluster_id, node_id, pds_node: member.pds_node, data: data.display().to_string() })
}

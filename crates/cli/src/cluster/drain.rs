//! `highwater cluster drain`: moves every replica off a node, and waits until the node is removed from the cluster.

use super::status;
use crate::exit::{self, Status};
use crate::manage::Server;
use crate::manage::arguments::Target;
use anyhow::Result;
use highwater_client::Verb;
use highwater_node::handle::cluster::{ClusterStatus, NodeState};
use serde_json::json;
use std::time::Duration;

fn path(id: u64) -> String {
    format!("/v1/admin/nodes/{id}/drain")
}

pub fn run(mut server: Server, id: u64, force: bool, target: Target) -> Result<()> {
    let before = status::fetch(&server)?;
    let json = target.json;
    // The others stop talking to a removed node, so it may never learn of its own removal.
    if before.node_id == id && before.nodes.len() > 1 {
        server = other_node(&before, target)?;
    }
    server.change(Verb::Post, &path(id), &json!({ "force": force }))?;
    eprintln!(
        "Draining node {id}. This continues if you interrupt the command; `cluster drain {id} --cancel` stops it."
    );
    let mut began = false;
    let after = status::wait(&server, Duration::MAX, |status| {
        let node = status.nodes.iter().find(|node| node.id == id)?;
        began |= node.info.state == NodeState::Draining;
        if node.info.state == NodeState::Removed || began && node.info.state == NodeState::Active {
            return None;
        }
        let spools = status.spools.iter().filter(|spool| spool.copies.contains(&id)).count();
        Some(match &node.drain_blocked {
            Some(why) => format!("the drain cannot finish: {why}"),
            None => format!("node {id} still holds {} replicas", status.replicas(id).count() + spools),
        })
    })?;
    if after.nodes.iter().any(|node| node.id == id && node.info.state != NodeState::Removed) {
        return Err(exit::with(Status::Failed, format!("the drain of node {id} was cancelled")));
    }
    eprintln!("Node {id} is removed. Stop it and delete its data directory.");
    status::print(&after, json)
}

/// Another member whose advertised URL serves the admin API.
fn other_node(own: &ClusterStatus, mut target: Target) -> Result<Server> {
    for node in own.nodes.iter().filter(|node| node.id != own.node_id && node.up) {
        target.url.clone_from(&node.info.url);
        // A copy of a cluster has the original's ID, keys and URLs. Only its peer addresses differ.
        let is_that_node = |seen: ClusterStatus| {
            let mut nodes = seen.nodes.iter();
            seen.cluster_id == own.cluster_id
                && seen.node_id == node.id
                && nodes.any(|other| other.id == node.id && other.info.peer_address == node.info.peer_address)
        };
        if let Ok(server) = Server::new(&target)
            && status::fetch(&server).is_ok_and(is_that_node)
        {
            return Ok(server);
        }
    }
    let advice = "Run the command on another node, or pass --url of another node's admin listener";
    Err(exit::with(Status::Wrong, format!("this is node {} itself. {advice}", own.node_id)))
}

pub fn cancel(server: &Server, id: u64, json: bool) -> Result<()> {
    server.request(Verb::Delete, &path(id), None, None)?;
    eprintln!("Node {id} is active, and takes its share of replicas again.");
    status::print(&status::fetch(server)?, json)
}

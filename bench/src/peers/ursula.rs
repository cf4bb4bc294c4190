//! Starts three nodes of Ursula 0.11.5, another stream server, for comparison. The settings are those of
//! `bench/peers/run.py`.

use crate::daemon::{Daemon, free_address};
use crate::subject::{Dialect, Subject};
use crate::wire::Wire;
use anyhow::{Result, bail};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

pub fn start(directory: &Path, fsync: &str) -> Result<([Daemon; 3], Subject)> {
    let mut nodes = [Daemon::new(directory)?, Daemon::new(directory)?, Daemon::new(directory)?];
    let peer = |(id, node): (u64, &Daemon)| format!("{{ node_id = {id}, url = 'http://{}' }}", node.address);
    let peers = Vec::from_iter((1..).zip(&nodes).map(peer)).join(", ");
    for (id, node) in (1..).zip(&mut nodes) {
        let (address, admin, data) = (node.address, free_address()?, node.path("data"));
        let config = format!(
            "server = {{ listen = '{address}', admin_listen = '{admin}', cluster_id = 'bench' }}
            storage.cold = {{ backend = 'none', max_hot_size_per_group = '0' }}
            [raft]
            node_id = {id}
            group_count = 16
            snapshot_log_budget = '4GiB'
            peers = [{peers}]
            wal = {{ path = {data:?}, fsync = '{fsync}' }}"
        );
        let config = node.file("ursula.toml", &config)?;
        node.start(Command::new("ursula").args(["server", "--config"]).arg(config))?;
    }
    let address = nodes[0].address;
    Ok((nodes, Subject { address, dialect: Dialect::DurableStreams, prefix: "/bench".into(), pid: None }))
}

/// Creates a stream and returns its leader. The other nodes redirect requests instead of forwarding them.
pub async fn create(nodes: &[Daemon], subject: &Subject, stream: &str) -> Result<SocketAddr> {
    let request = subject.create_request(stream, "application/octet-stream");
    for node in nodes {
        if Wire::connect(node.address).await?.round_trip(&request).await.is_ok() {
            return Ok(node.address);
        }
    }
    bail!("no node creates {stream}")
}

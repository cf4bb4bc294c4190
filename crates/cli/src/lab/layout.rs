//! The directory and ports of a lab (a local test cluster): `lab.json` with the ports, and each node's data, log and
//! process ID.

use super::arguments::Up;
use crate::cluster::arguments::Addresses;
use anyhow::{Context as _, Result, ensure};
use highwater_base::Random as _;
use highwater_client::settings_file;
use highwater_disk::SystemRandom;
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

const NAME: &str = "lab.json";
const NAME_TEMPORARY: &str = "lab.json.tmp";

/// What stays the same about a node across restarts.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Node {
    pub id: u64,
    pub witness: bool,
    pub http_port: u16,
    pub peer_port: u16,
    /// The port that the node advertises to its peers.
    pub proxy_port: u16,
}

impl Node {
    pub fn url(&self) -> String {
        format!("http://{}", loopback(self.http_port))
    }

    pub fn data(&self, dir: &Path) -> PathBuf {
        dir.join(format!("node-{}", self.id))
    }

    pub fn log(&self, dir: &Path) -> PathBuf {
        self.data(dir).with_extension("log")
    }

    pub fn addresses(&self) -> Addresses {
        Addresses {
            peer_address: loopback(self.proxy_port).to_string(),
            peer_listen: Some(loopback(self.peer_port).to_string()),
            advertise_url: Some(self.url()),
        }
    }
}

pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

pub fn bind(port: u16) -> Result<TcpListener> {
    TcpListener::bind(loopback(port)).with_context(|| format!("cannot listen on {}", loopback(port)))
}

/// Keeps other labs from choosing `port` while its node is stopped. Connections to it are still refused.
///
/// Linux lets the node bind the port too, because both sockets reuse the address and this one never listens.
pub fn reserve(port: u16) -> Option<Socket> {
    if cfg!(target_os = "linux") { bind_without_listening(port, true).ok() } else { None }
}

/// Whether no socket has bound or reserved `port`.
fn is_free(port: u16) -> bool {
    bind_without_listening(port, false).is_ok()
}

fn bind_without_listening(port: u16, reuse_address: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(reuse_address)?;
    socket.bind(&loopback(port).into())?;
    Ok(socket)
}

/// Reads the nodes of the lab in `dir`, or records those of a new one.
pub fn load_or_create(dir: &Path, up: &Up) -> Result<Vec<Node>> {
    let path = dir.join(NAME);
    if !path.exists() {
        let empty = fs::read_dir(dir)?.all(|entry| entry.is_ok_and(|entry| entry.file_name() == NAME_TEMPORARY));
        ensure!(empty, "{} is not empty and holds no lab. Choose another --dir", dir.display());
        fs::write(dir.join(NAME_TEMPORARY), serde_json::to_vec_pretty(&allocate(up)?)?)?;
        fs::rename(dir.join(NAME_TEMPORARY), &path)?;
    }
    let corrupt = || format!("{} is corrupt", path.display());
    let nodes: Vec<Node> = serde_json::from_slice(&settings_file::read(&path)?).with_context(corrupt)?;
    let count = |witness| nodes.iter().filter(|node| node.witness == witness).count() as u16;
    for (flag, given, stored) in [
        ("--nodes", up.nodes, count(false)),
        ("--witnesses", up.witnesses, count(true)),
        ("--port", up.port.filter(|port| *port > 0), nodes.first().with_context(corrupt)?.http_port),
    ] {
        let same = given.is_none_or(|given| given == stored);
        ensure!(same, "the lab in {} has {flag} {stored}. Omit the flag, or choose another --dir", dir.display());
    }
    Ok(nodes)
}

fn allocate(up: &Up) -> Result<Vec<Node>> {
    let (count, first) = (up.nodes.unwrap_or(3), up.port.unwrap_or(4437));
    let mut held = Vec::new();
    let mut choose = |port: Option<u16>| {
        // Below the ephemeral range, so that no outgoing connection takes the port of a stopped node.
        let random = |_| {
            let port = 10_000 + (SystemRandom.next_u64() % 10_000) as u16;
            if is_free(port) { bind(port).ok() } else { None }
        };
        let listener = match port {
            Some(port) => bind(port).context("choose another --port, or 0 for free ports")?,
            None => (0..1_000).find_map(random).context("no free port on 127.0.0.1")?,
        };
        let port = listener.local_addr()?.port();
        held.push(listener);
        anyhow::Ok(port)
    };
    let node = |index: u16| {
        Ok(Node {
            id: u64::from(index) + 1,
            witness: index >= count,
            http_port: choose((first > 0).then_some(first + index))?,
            peer_port: choose(None)?,
            proxy_port: choose(None)?,
        })
    };
    (0..count + up.witnesses.unwrap_or(0)).map(node).collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::net::TcpStream;

    #[test]
    fn reserved_port_refuses_connections_and_other_labs_but_not_its_node() {
        let reservation = reserve(0).expect("a port");
        let address = reservation.local_addr().expect("bound").as_socket().expect("an IP address");
        assert!(!is_free(address.port()));
        assert!(TcpStream::connect(address).is_err());
        let _node = bind(address.port()).expect("the node can listen");
        assert!(TcpStream::connect(address).is_ok());
    }
}

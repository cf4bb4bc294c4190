//! The command line of `highwater cluster`.

use crate::manage::arguments::Target;
use clap::{Args, Subcommand};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

const PEER_PORT: u16 = 4439;

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Make a running single node the first member of a cluster
    Init {
        #[command(flatten)]
        addresses: Addresses,
        #[command(flatten)]
        target: Target,
    },
    /// Prepare an empty data directory as a new member; --url names a running member
    Join {
        #[command(flatten)]
        node: NewNode,
        /// Vote in the control group only, and hold no streams or queues
        #[arg(long)]
        witness: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Prepare an empty data directory to replace a lost member; --url names a running member
    Replace {
        /// The ID of the lost node
        id: u64,
        #[command(flatten)]
        node: NewNode,
        #[command(flatten)]
        target: Target,
    },
    /// Move every replica off a node and remove it from the cluster
    Drain {
        /// The node's ID
        id: u64,
        /// Drain even if too few nodes remain for all replicas, or if the node runs the PDS
        #[arg(long)]
        force: bool,
        /// Stop a drain that has not finished, and return the node to service
        #[arg(long, conflicts_with = "force")]
        cancel: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Show nodes, leaders and replication lag
    Status {
        /// Wait until the cluster is healthy and caught up; exit with status 5 after SECONDS (300 if omitted)
        #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "300")]
        wait: Option<u64>,
        #[command(flatten)]
        target: Target,
    },
    /// Make a stopped member a single node, after a majority is lost for good
    Recover(Recover),
    /// Create a single node's data directory from a group that was kept in DATA/divergent
    ExportLost {
        /// The kept group, such as DATA/divergent/g3-term-2-index-57
        directory: PathBuf,
        /// The new data directory; empty, or created
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
    },
}

#[derive(Debug, Args)]
pub struct Recover {
    /// The data directory that becomes the single node
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Another survivor's data directory, or a copy of it; repeatable
    #[arg(long, value_name = "DIR")]
    pub from: Vec<PathBuf>,
    /// The server's configuration file; needed if it sets an object store
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Recover although acknowledged writes may be lost; without it, only print the plan
    #[arg(long)]
    pub accept_loss: bool,
    /// Print the plan as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub struct NewNode {
    /// The new node's data directory; empty, or created
    #[arg(long, value_name = "DIR", env = "HIGHWATER_DATA")]
    pub data: PathBuf,
    #[command(flatten)]
    pub addresses: Addresses,
}

#[derive(Debug, Args)]
pub struct Addresses {
    /// Where other nodes reach this node; the default port is 4439
    #[arg(long, value_name = "HOST[:PORT]", value_parser = peer_address)]
    pub peer_address: String,
    /// The address that the peer listener binds, if it is not the peer address
    #[arg(long, value_name = "HOST[:PORT]", value_parser = peer_listen)]
    pub peer_listen: Option<String>,
    /// Where clients reach this node; shown in the status
    #[arg(long, value_name = "URL")]
    pub advertise_url: Option<String>,
}

fn peer_listen(text: &str) -> Result<String, &'static str> {
    peer_address(text)
        .or_else(|why| if text.starts_with(':') { peer_address(&format!("0.0.0.0{text}")) } else { Err(why) })
}

fn peer_address(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, PEER_PORT).to_string());
    }
    match text.rsplit_once(':').map_or((text, Ok(PEER_PORT)), |(host, port)| (host, port.parse())) {
        (host, Ok(port @ 1..)) if !host.is_empty() && !host.contains('/') => Ok(format!("{host}:{port}")),
        _ => Err("expected a host with an optional port, such as node1.example.com:4439"),
    }
}

#[cfg(test)]
mod tests {
    use super::peer_address;

    #[test]
    fn a_peer_address_gets_the_default_port() {
        for (typed, meant) in [("a", "a:4439"), (" a:7", "a:7"), ("::1", "[::1]:4439"), ("[::1]:7", "[::1]:7")] {
            assert_eq!(peer_address(typed).as_deref(), Ok(meant));
        }
        for wrong in ["", ":7", "a:", "a:0", "a:70000", "http://a:7"] {
            assert!(peer_address(wrong).is_err(), "{wrong}");
        }
    }
}

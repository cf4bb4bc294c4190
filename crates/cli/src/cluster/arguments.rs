//! The command line of `highwater cluster`.

use crate::manage::arguments::Target;
use clap::{Args, Subcommand};
use highwater_node::formation::address::{parse as peer_address, parse_listen as peer_listen};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Make a running single node the first member of a cluster; until a node joins, repeat it to correct a mistake
    Init {
        #[command(flatten)]
        addresses: Addresses,
        /// The node's failure domain, such as a rack or an availability zone
        #[arg(long)]
        zone: Option<String>,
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
    /// Change the address of the node at --url, or of a stopped node, and keep its data
    SetAddress {
        #[command(flatten)]
        addresses: Addresses,
        /// Change it in a stopped node's data directory
        #[arg(long, value_name = "DIR", conflicts_with = "advertise_url")]
        data: Option<PathBuf>,
        /// With --data: another member's new address; repeatable
        #[arg(long, value_name = "ID=HOST[:PORT]", requires = "data", value_parser = peer)]
        peer: Vec<(u64, String)>,
        #[command(flatten)]
        target: Target,
    },
    /// Set a node's zone; replicas move so that they are in distinct zones
    SetZone {
        /// The node's ID
        id: u64,
        /// Its zone; an empty name removes it
        zone: String,
        #[command(flatten)]
        target: Target,
    },
    /// Set how long a node may be down before its replicas move to a spare node
    SetReplaceAfter {
        /// A duration such as 15m, or `never`, which is the default
        delay: String,
        #[command(flatten)]
        target: Target,
    },
    /// Set how many nodes hold each group and default spool; 5 survives two failures at once
    SetReplicas {
        /// 3, which is the default, or 5
        #[arg(value_parser = replica_count)]
        replicas: usize,
        #[command(flatten)]
        target: Target,
    },
    /// Replace the cluster secret, which locks out removed and replaced nodes
    RotateSecret {
        #[command(flatten)]
        target: Target,
    },
    /// Let a restored single node confirm queue writes, until its spools have enough copies again
    AcceptSingleCopy {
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
    /// The node's failure domain, such as a rack or an availability zone
    #[arg(long)]
    pub zone: Option<String>,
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

impl Addresses {
    /// As the fields of a request.
    pub fn body(&self) -> serde_json::Value {
        serde_json::json!({ "peer_address": self.peer_address, "peer_listen": self.peer_listen, "url": self.advertise_url })
    }
}

fn peer(text: &str) -> Result<(u64, String), &'static str> {
    let expected = "expected a node ID and its address, such as 2=node2.example.com";
    let (id, address) = text.split_once('=').ok_or(expected)?;
    Ok((id.trim().parse().map_err(|_| expected)?, peer_address(address)?))
}

fn replica_count(text: &str) -> Result<usize, &'static str> {
    text.trim().parse().ok().filter(|count| [3, 5].contains(count)).ok_or("groups have 3 or 5 replicas")
}

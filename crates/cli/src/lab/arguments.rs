//! The command line of `highwater lab`.

use super::link::LinkLimits;
use clap::{Args, Subcommand, value_parser};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct LabArguments {
    #[command(subcommand)]
    pub command: LabCommand,
    /// The directory with the lab's data and logs
    #[arg(long, global = true, default_value = "./highwater-lab")]
    pub dir: PathBuf,
}

#[derive(Debug, Subcommand)]
pub enum LabCommand {
    /// Create or resume a lab, and stay in the foreground
    Up(Up),
    /// Show nodes, groups and spools
    Status {
        /// Print the status as JSON
        #[arg(long)]
        json: bool,
    },
    #[command(flatten)]
    Act(Action),
}

#[derive(Debug, Args)]
pub struct Up {
    /// Data nodes of a new lab [default: 3]
    #[arg(long, value_parser = value_parser!(u16).range(1..=9))]
    pub nodes: Option<u16>,
    /// Witnesses of a new lab, in addition to its data nodes [default: 0]
    #[arg(long, value_parser = value_parser!(u16).range(0..=4))]
    pub witnesses: Option<u16>,
    /// HTTP port of node 1; further nodes take the next ones, and 0 picks free ports [default: 4437]
    #[arg(long, value_parser = value_parser!(u16).range(0..=65_500))]
    pub port: Option<u16>,
    #[command(flatten)]
    pub(super) links: LinkLimits,
    /// Flags for every node's `highwater serve`
    #[arg(last = true, value_name = "SERVE_FLAGS")]
    pub flags: Vec<String>,
}

#[derive(Debug, Clone, Copy, Subcommand, Serialize, Deserialize)]
pub enum Action {
    /// Kill a node with SIGKILL
    Kill { node: u64 },
    /// Stop a node gracefully
    Stop { node: u64 },
    /// Start a node; a wiped one is replaced and rebuilt from the others
    Start { node: u64 },
    /// Kill a node and delete its data directory
    Wipe { node: u64 },
    /// Freeze a node with SIGSTOP
    Pause { node: u64 },
    /// Continue a paused node
    Resume { node: u64 },
    /// Silently block a node's peer traffic in both directions; clients still reach it
    Cut {
        node: u64,
        /// Block only what the node sends to this other node
        #[arg(long, value_name = "NODE")]
        to: Option<u64>,
    },
    /// Undo a node's cuts
    Heal { node: u64 },
    /// Stop all nodes and keep their data
    Down,
}

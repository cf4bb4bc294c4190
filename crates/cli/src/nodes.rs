//! `--nodes`: additional addresses of a cluster, for failover.

use crate::exit::{self, Status};
use anyhow::Result;
use clap::{Args, Subcommand};
use highwater_client::Nodes;

/// A group of commands that can fail over.
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct WithNodes<C: Subcommand> {
    #[command(subcommand)]
    pub command: C,
    /// Other nodes of the same cluster, for failover [env: HIGHWATER_NODES]
    #[arg(long, global = true, value_name = "URL,URL")]
    pub nodes: Option<Nodes>,
}

impl<C: Subcommand> WithNodes<C> {
    /// Runs the command with the nodes of the flag, or else those of the environment.
    pub fn run(self, run: impl FnOnce(C, &Nodes) -> Result<()>) -> Result<()> {
        run(self.command, &or_from_environment(self.nodes)?)
    }
}

pub fn or_from_environment(flag: Option<Nodes>) -> Result<Nodes> {
    let nodes = flag.map_or_else(Nodes::from_environment, Ok);
    nodes.map_err(|error| exit::with(Status::Wrong, format!("HIGHWATER_NODES: {error}")))
}

/// A forgotten `HIGHWATER_NODES` can lead to another cluster than the URL's, such as production during a rehearsal.
pub(crate) fn report_failover(wanted: &str, used: &str) {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| eprintln!("highwater: warning: using the failover node {used} in place of {wanted}"));
}

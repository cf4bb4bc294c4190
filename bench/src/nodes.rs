//! Starts `highwater serve` with default settings for a benchmark: one node, or a cluster whose nodes connect to each
//! other directly.

use crate::cell::Row;
use crate::daemon::{Daemon, block_on, free_address, retry};
use crate::load::{self, Client, Until};
use crate::subject::{Dialect, Subject, request};
use crate::wire::Wire;
use anyhow::{Result, ensure};
use highwater_node::handle::cluster::ClusterStatus;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub const PREFIX: &str = "/v1/stream/bench";

/// A benchmark: its name, a description of its writes' durability, and the function that runs it.
pub type Workload = (&'static str, &'static str, fn(Setup<'_>) -> Result<Vec<Row>>);

#[derive(Clone, Copy)]
pub struct Setup<'a> {
    pub binary: &'a Path,
    pub directory: &'a Path,
    pub duration: Duration,
}

impl Setup<'_> {
    /// The size of a data set, which is a hundredth in a smoke test.
    pub fn scaled(&self, full: usize) -> usize {
        if self.duration >= Duration::from_secs(1) { full } else { full / 100 }
    }

    pub fn timed(&self) -> Until {
        Until::Elapsed(self.duration)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(self.binary);
        command.env_clear();
        command
    }
}

/// Nodes are indexed from 0, one below their ID.
pub struct Nodes<'a> {
    setup: Setup<'a>,
    /// Further flags for `serve`.
    flags: &'a [&'a str],
    /// A program that runs each server, with its arguments. Empty for none.
    launcher: Vec<String>,
    pub all: Vec<Daemon>,
}

impl<'a> Nodes<'a> {
    pub fn start(setup: Setup<'a>, count: usize) -> Result<Self> {
        Self::start_with(setup, count, &[])
    }

    pub fn start_with(setup: Setup<'a>, count: usize, flags: &'a [&'a str]) -> Result<Self> {
        Self::launch(setup, count, flags, Vec::new())
    }

    pub fn launch(setup: Setup<'a>, count: usize, flags: &'a [&'a str], launcher: Vec<String>) -> Result<Self> {
        let all = (0..count).map(|_| Daemon::new(setup.directory)).collect::<Result<_>>()?;
        let mut nodes = Self { setup, flags, launcher, all };
        nodes.serve(0)?;
        if count > 1 {
            nodes.enroll(setup.command().args(["cluster", "init"]))?;
        }
        for node in 1..count {
            nodes.enroll(setup.command().args(["cluster", "join", "--data"]).arg(nodes.all[node].path("data")))?;
            nodes.serve(node)?;
        }
        nodes.settle()?;
        Ok(nodes)
    }

    fn enroll(&self, command: &mut Command) -> Result<()> {
        command.args(["--url", &format!("http://{}", self.all[0].address)]);
        let output = command.args(["--peer-address", &free_address()?.to_string()]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Starts a node and waits until it is ready.
    pub fn serve(&mut self, node: usize) -> Result<()> {
        self.spawn(node)?;
        self.await_ready(node)
    }

    /// Starts a node and waits until it listens.
    pub fn spawn(&mut self, node: usize) -> Result<()> {
        let (mut command, daemon) = (self.setup.command(), &mut self.all[node]);
        if let Some((program, arguments)) = self.launcher.split_first() {
            command = Command::new(program);
            command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH"));
            command.args(arguments).arg(self.setup.binary);
        }
        command.args(["serve", "--listen", &daemon.address.to_string(), "--data"]).arg(daemon.path("data"));
        daemon.start(command.args(self.flags))
    }

    pub fn await_ready(&self, node: usize) -> Result<()> {
        retry(|| block_on(load::get(&self.subject(node), "/readyz"))).map(drop)
    }

    /// Waits until every node sees a healthy cluster with balanced leaders and no lag.
    pub fn settle(&self) -> Result<ClusterStatus> {
        let settled = |node| {
            let status: ClusterStatus = self.json(node, &request("GET", "/v1/admin/cluster", "", b""))?;
            let placed = status
                .groups
                .iter()
                .all(|group| group.voters.len() == self.all.len() && group.leader.as_ref() == group.placement.first());
            ensure!(status.healthy && placed && status.lag(status.node_id) == 0, "not settled: {status:?}");
            Ok(status)
        };
        retry(|| (1..self.all.len()).try_fold(settled(0)?, |_, node| settled(node)))
    }

    pub fn json<T: serde::de::DeserializeOwned>(&self, node: usize, request: &[u8]) -> Result<T> {
        block_on(async { Wire::connect(self.all[node].address).await?.json(request).await })
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.all.iter().map(|node| node.address).collect()
    }

    pub fn subject(&self, node: usize) -> Subject {
        Subject { address: self.all[node].address, dialect: Dialect::DurableStreams, prefix: PREFIX.into(), pid: None }
    }

    /// Kills a node while the requests go through another. Returns the longest wait for a success, in seconds.
    pub fn gap_after_kill(&mut self, victim: usize, requests: Vec<Vec<u8>>) -> Result<f64> {
        self.gap_of_clients_after_kill(victim, requests.into_iter().map(Retry).collect())
    }

    /// The same with any clients that retry.
    pub fn gap_of_clients_after_kill(&mut self, victim: usize, clients: Vec<impl Client>) -> Result<f64> {
        let survivor = self.all[(victim + 1) % self.all.len()].address;
        let lead = Duration::from_millis(500);
        let until = Until::Elapsed(lead + self.setup.duration);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(lead);
                self.all[victim].kill();
            });
            Ok(load::drive(&[survivor], clients, until)?.latency_us.max / 1e6)
        })
    }
}

/// An HTTP request that is repeated after 503 and 504.
#[derive(Clone)]
pub struct Retry(pub Vec<u8>);

impl Client for Retry {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        loop {
            wire.send(&self.0).await?;
            match wire.receive(|_| ()).await?.status {
                200..300 => return Ok(()),
                status => ensure!(matches!(status, 503 | 504), "the server responded with {status}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
            // A server that rejects a request before reading its body closes the connection.
            wire.reconnect().await?;
        }
    }
}

//! Starts Redis and measures the rate of `XADD` to one stream, for comparison with Highwater's queues.

use crate::daemon::Daemon;
use crate::load::{self, Client};
use crate::nodes::Setup;
use crate::wire::Wire;
use anyhow::{Result, ensure};
use std::process::Command;

pub const NAME: &str = "Redis stream, appendfsync always";

pub fn start(setup: Setup) -> Result<Daemon> {
    let (mut server, mut command) = (Daemon::new(setup.directory)?, Command::new("redis-server"));
    command.args(["--bind", "127.0.0.1", "--port", &server.address.port().to_string(), "--dir"]).arg(server.path(""));
    // A rewrite would slow Redis down, and its child process would outlive the kill.
    command.args(["--save", "", "--auto-aof-rewrite-percentage", "0"]);
    server.start(command.args(["--appendonly", "yes", "--appendfsync", "always"]))?;
    Ok(server)
}

pub fn rate(setup: Setup, connections: usize, body: &str) -> Result<f64> {
    let server = start(setup)?;
    let words = ["XADD", "bench", "*", "body", body].map(|word| format!("${}\r\n{word}\r\n", word.len()));
    let client = Add(format!("*5\r\n{}", words.concat()));
    Ok(load::drive(&[server.address], vec![client; connections], setup.timed())?.per_second)
}

#[derive(Clone)]
struct Add(String);

impl Client for Add {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        wire.send(self.0.as_bytes()).await?;
        let line = wire.line().await?;
        ensure!(line.starts_with('$'), "Redis responded with {line}");
        wire.line().await.map(drop)
    }
}

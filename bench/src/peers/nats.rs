//! Acknowledged publishes to one JetStream work queue. `sync_interval` needs NATS 2.10.

use crate::daemon::{Daemon, block_on, free_address, retry};
use crate::load::{self, Client};
use crate::nodes::Setup;
use crate::wire::Wire;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

pub const NAME: &str = "NATS JetStream, sync_interval: always";

pub fn rate(setup: Setup, replicas: usize, connections: usize, body: &str) -> Result<f64> {
    let (servers, leader) = start(setup, replicas, Some("always"), 1)?;
    let clients = (0..connections).map(|inbox| Request::new(inbox, "bench0", body)).collect();
    Ok(load::drive(&[servers[leader].address], clients, setup.timed())?.per_second)
}

/// Starts the servers, and creates the streams `bench0` and so on. Also returns the leader of the last.
pub fn start(
    setup: Setup,
    replicas: usize,
    sync_interval: Option<&str>,
    streams: usize,
) -> Result<(Vec<Daemon>, usize)> {
    let routes = (0..replicas).map(|_| free_address()).collect::<Result<Vec<_>>>()?;
    let mut servers = Vec::new();
    for (number, route) in routes.iter().enumerate() {
        let mut server = Daemon::new(setup.directory)?;
        let mut jetstream = json!({ "store_dir": server.path("data") });
        if let Some(interval) = sync_interval {
            jetstream["sync_interval"] = interval.into();
        }
        let mut config = json!({ "server_name": number.to_string(), "listen": server.address, "jetstream": jetstream });
        if replicas > 1 {
            let routes = Vec::from_iter(routes.iter().map(|route| format!("nats://{route}")));
            config["cluster"] = json!({ "name": "bench", "listen": route, "routes": routes });
        }
        let config = server.file("nats.conf", &format!("{config:#}\n"))?;
        server.start(Command::new("nats-server").arg("--config").arg(config))?;
        servers.push(server);
    }
    let leader = (0..streams).try_fold(0, |_, number| create_stream(&servers, &format!("bench{number}")))?;
    Ok((servers, leader))
}

fn create_stream(servers: &[Daemon], name: &str) -> Result<usize> {
    let replicas = servers.len();
    let stream = json!({ "name": name, "storage": "file", "retention": "workqueue", "num_replicas": replicas });
    let mut create = Request::new(usize::MAX, &format!("$JS.API.STREAM.CREATE.{name}"), &stream.to_string());
    retry(|| {
        block_on(async {
            let mut wire = Wire::connect(servers[0].address).await?;
            create.open(&mut wire).await?;
            // Nobody responds until the servers have elected a leader.
            let created = tokio::time::timeout(Duration::from_secs(2), create.call(&mut wire)).await??;
            let leader = &serde_json::from_str::<Value>(&created)?["cluster"]["leader"];
            Ok(if replicas > 1 { leader.as_str().context("the stream has no leader")?.parse()? } else { 0 })
        })
    })
}

struct Request {
    inbox: usize,
    publish: String,
}

impl Request {
    fn new(inbox: usize, subject: &str, body: &str) -> Self {
        Self { inbox, publish: format!("PUB {subject} inbox.{inbox} {}\r\n{body}\r\n", body.len()) }
    }

    async fn call(&self, wire: &mut Wire) -> Result<String> {
        wire.send(self.publish.as_bytes()).await?;
        loop {
            match wire.line().await? {
                "PING" => wire.send(b"PONG\r\n").await?,
                line if line.starts_with("MSG ") => break,
                line => ensure!(line.starts_with("INFO "), "NATS responded with {line}"),
            }
        }
        let response = wire.line().await?;
        ensure!(!response.contains("\"error\""), "NATS responded with {response}");
        Ok(response.to_owned())
    }
}

impl Client for Request {
    async fn open(&mut self, wire: &mut Wire) -> Result<()> {
        wire.line().await?;
        wire.send(format!("CONNECT {{\"verbose\":false}}\r\nSUB inbox.{} 1\r\n", self.inbox).as_bytes()).await
    }

    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        self.call(wire).await.map(drop)
    }
}

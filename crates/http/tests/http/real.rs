//! Test fixture: a real node and HTTP server on a simulated disk. Every webhook host name resolves to loopback.

use crate::keys::secret;
use crate::wire::{RawResponse, Server};
use highwater_disk::{SimDisk, SystemClock, SystemRandom};
use highwater_http::outbound::Outbound;
use highwater_http::{HttpOptions, ListenerPolicy, Network};
use highwater_node::{Config, Node};
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub struct RealNode {
    pub server: Server,
    pub node: Node,
    disk: SimDisk,
    /// The bearer token of later requests.
    pub token: Option<String>,
}

impl RealNode {
    pub fn start() -> Self {
        Self::open(SimDisk::new(1), &[])
    }

    fn open(disk: SimDisk, allow: &[Network]) -> Self {
        let config = Config { groups: 4, wal_segment_bytes: 4 << 20, wal_bytes_max: 64 << 20, ..Config::new("/data") };
        let node = Node::open(config, Arc::new(disk.clone()), Arc::new(SystemClock::new()), Box::new(SystemRandom))
            .expect("opens");
        let webhooks = Outbound::with_resolver(allow.to_vec(), Arc::new(|_: &str| Ok(vec![[127, 0, 0, 1].into()])));
        let server = highwater_http::Server::new(node.handle(), HttpOptions::default()).with_webhooks(webhooks);
        Self { server: Server::from_server(server, ListenerPolicy::default(), None), node, disk, token: None }
    }

    /// Restarts from checkpoints, with these networks allowed for webhooks.
    pub fn restart(mut self, allow: &[Network]) -> Self {
        self.server.stop();
        for group in 0..4 {
            self.server.runtime.block_on(self.node.handle().pin(group)).expect("a checkpoint");
        }
        self.node.shutdown().expect("a clean shutdown");
        Self { token: self.token, ..Self::open(self.disk, allow) }
    }

    /// `path` is relative to the stream root unless it begins with a slash.
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: impl ToString) -> RawResponse {
        let bearer = self.token.as_ref().map(|token| format!("Bearer {token}"));
        let headers =
            Vec::from_iter(headers.iter().copied().chain(bearer.as_deref().map(|value| ("authorization", value))));
        let root = if path.starts_with('/') { "" } else { "/v1/stream/" };
        self.server.request(method, &format!("{root}{path}"), &headers, body.to_string().as_bytes())
    }

    pub fn get(&self, path: &str) -> RawResponse {
        self.send("GET", path, &[], "")
    }

    pub fn key(&self, settings: Value) -> Option<String> {
        Some(secret(&self.send("POST", "/v1/keys", &[], settings)))
    }
}

#[track_caller]
pub fn eventually(mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(30), "timed out");
        std::thread::sleep(Duration::from_millis(20));
    }
}

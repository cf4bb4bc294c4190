//! Serves a temporary restore on a loopback port, so that the ordinary clients can read from it.

use crate::manage::arguments::Target;
use crate::manage::{self, random_credential};
use anyhow::{Context as _, Result};
use highwater_client::{Nodes, Options, TokenSource};
use highwater_control::{CreateKey, Operation, Scopes};
use highwater_http::{HttpOptions, Listener, ListenerPolicy, Server};
use highwater_node::backup::Item;
use highwater_node::{Config, Node};
use highwater_server::serve::databases::Sqlite;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

pub(super) struct TemporaryServer {
    pub url: String,
    /// A new admin key. Other users of the machine can reach the port.
    pub key: String,
    _runtime: Runtime,
    _node: Node,
}

impl TemporaryServer {
    pub fn serve(data: &Path) -> Result<Self> {
        let runtime = Runtime::new().context("cannot start the runtime")?;
        let config = Config {
            wal_segment_bytes: Item::WAL_SEGMENT_BYTES,
            scrub_bytes_per_second: 0,
            // The data files are sparse, and would be copied for nothing.
            compaction_bytes_per_second: 0,
            ..Config::new(data)
        };
        let node = runtime.block_on(crate::serve::open(config, data))?;
        let credential = random_credential();
        let create = Operation::CreateKey(CreateKey {
            id: credential.id,
            secret: credential.hash(),
            scopes: Scopes::parse("admin").context("the admin scope is unknown")?,
            prefixes: Vec::new(),
            account: None,
            expires: None,
            note: String::new(),
            request: None,
        });
        runtime.block_on(node.handle().control(create))?.result?;
        let socket = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let url = format!("http://{}", socket.local_addr()?);
        let listener =
            Listener { socket, tls: None, front: ListenerPolicy { open: false, ..ListenerPolicy::default() } };
        let handle = node.handle();
        runtime.spawn(async move {
            Server::new(handle, HttpOptions::default())
                .with_databases(Arc::new(Sqlite))
                .serve_boxed(vec![listener], Box::pin(std::future::pending()))
                .await
        });
        Ok(Self { url, key: credential.reveal(), _runtime: runtime, _node: node })
    }

    pub fn admin(&self) -> Result<manage::Server> {
        let server = manage::Server::new(&Target { url: self.url.clone(), key: Some(self.key.clone()), json: false })?;
        // The environment's nodes are production's.
        Ok(server.with_nodes(&Nodes::default()))
    }

    pub fn client_options(&self) -> Options {
        Options { token: TokenSource::fixed(&self.key), ..Options::default() }
    }
}

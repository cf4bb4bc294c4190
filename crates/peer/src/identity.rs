//! A node's greeting and TLS configuration. Both can change while the transport runs.

use crate::generation::Generations;
use crate::hello::Hello;
use highwater_base::Lock as _;
use rustls::{ClientConfig, ServerConfig};
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Clone)]
pub(crate) struct Identity {
    /// The template for greetings. Each connection fills in the peer and the channel.
    pub hello: Hello,
    pub generations: Generations,
    pub client: Arc<ClientConfig>,
    pub server: Arc<ServerConfig>,
}

/// The identity for new connections.
#[derive(Clone)]
pub(crate) struct SharedIdentity(Arc<Mutex<Identity>>);

impl SharedIdentity {
    pub fn new(identity: Identity) -> Self {
        Self(Arc::new(Mutex::new(identity)))
    }

    pub fn lock(&self) -> MutexGuard<'_, Identity> {
        self.0.locked()
    }
}

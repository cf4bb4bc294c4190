//! Simulated clients of plain byte streams (not databases) and of the control plane. Each has one request in flight at a time.

mod administrator;
mod keyless;
mod producer;
mod publisher;

pub use administrator::Administrator;
pub use keyless::KeylessClient;
pub use producer::Producer;
pub use publisher::Publisher;

use crate::message::{ClientRequest, Reply};
use crate::ops::Draft;

/// A client.
#[derive(Debug)]
pub enum Client {
    /// Writes with a producer key, and retries writes whose outcome is unknown.
    Producer(Producer),
    /// Sends random stream requests without a producer key, and never retries.
    Visitor(KeylessClient),
    /// Publishes snapshots.
    Publisher(Publisher),
    /// Changes keys, accounts and plans.
    Administrator(Administrator),
}

impl Client {
    /// Its next request, if any. In the `quiet` phase at the end of a run, it only finishes pending work.
    pub fn act(&mut self, quiet: bool, context: &mut Draft<'_>) -> Option<ClientRequest> {
        match self {
            Self::Producer(producer) => producer.act(quiet, context),
            _ if quiet => None,
            Self::Visitor(client) => Some(client.act(context)),
            Self::Publisher(publisher) => publisher.act(context),
            Self::Administrator(administrator) => Some(administrator.act(context)),
        }
    }

    /// Handles the reply to its request.
    pub fn answered(&mut self, reply: &Reply) {
        match self {
            Self::Producer(producer) => producer.answered(reply),
            Self::Visitor(_) | Self::Publisher(_) | Self::Administrator(_) => {}
        }
    }

    /// Whether it has no pending work.
    #[must_use]
    pub fn is_done(&self) -> bool {
        match self {
            Self::Producer(producer) => producer.is_done(),
            Self::Visitor(_) | Self::Publisher(_) | Self::Administrator(_) => true,
        }
    }
}

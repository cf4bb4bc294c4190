//! What a caller gives to capture, and what capture reports back.

use crate::remote::replicator::ConnectOptions;
use highwater_client::Nodes;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Why a database cannot be captured.
pub type CaptureError = crate::remote::repair::RepairError;
pub(super) type Result<T> = std::result::Result<T, CaptureError>;

/// What capture reports while it works.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// A line for the log, about this file.
    Notice(PathBuf, String),
    /// Capture has paused for this reason, and will try again.
    Paused(String),
    /// A long step, with the bytes done and in all.
    Progress(&'static str, u64, u64),
    /// Capture cannot continue, so the application must be stopped. `Capture::finish` returns the reason.
    Stopped,
}

/// How a database is captured.
#[derive(Clone)]
pub struct Options {
    /// Further nodes of the cluster.
    pub nodes: Option<Nodes>,
    /// Replicate the file even if it does not continue the stream.
    pub adopt: bool,
    /// How long to wait for the server, and for other processes' locks.
    pub timeout: Duration,
    /// Bytes of commits that may wait for the server before capture pauses.
    pub max_pending_bytes: u64,
    /// Called on any thread.
    pub report: Arc<dyn Fn(Event) + Send + Sync>,
}

impl Default for Options {
    fn default() -> Self {
        let max_pending_bytes = crate::local::engine::OpenOptions::default().max_pending_bytes;
        Self { nodes: None, adopt: false, timeout: Duration::from_secs(10), max_pending_bytes, report: Arc::new(drop) }
    }
}

impl Options {
    pub(super) fn client(&self) -> ConnectOptions {
        ConnectOptions { client: highwater_client::Options::from_environment(), nodes: self.nodes.clone() }
    }
}

/// A point-in-time window in milliseconds. `None` keeps all history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention(pub Option<u64>);

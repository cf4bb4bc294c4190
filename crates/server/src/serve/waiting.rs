//! Says why a node waits for its cluster: on its listeners, in its log and to the service manager.

use super::supervisor;
use anyhow::Result;
use highwater_http::{HttpOptions, Listener, serve_waiting};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// How often an unchanged reason is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Serves the probes until it is dropped.
pub(super) struct Waiting {
    reason: watch::Sender<String>,
    logged_at: Instant,
}

impl Waiting {
    /// Serves on duplicates of the sockets, so that no connection is refused when the real server takes over.
    pub fn start(listeners: &[Listener], options: HttpOptions) -> Result<Self> {
        let mut duplicates = Vec::new();
        for Listener { socket, tls, front } in listeners {
            let socket = TcpListener::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
            duplicates.push(Listener { socket, tls: tls.clone(), front: front.clone() });
        }
        let (reason, receiver) = watch::channel("it is starting".to_owned());
        tokio::spawn(async move {
            tokio::select! {
                served = serve_waiting(duplicates, options, receiver.clone()) => served,
                () = supervisor::waiting(receiver) => Ok(()),
            }
        });
        Ok(Self { reason, logged_at: Instant::now() })
    }

    pub fn report(&mut self, reason: &str) {
        if self.reason.send_replace(reason.to_owned()) != reason || self.logged_at.elapsed() >= LOG_INTERVAL {
            tracing::warn!(event = "cluster_waiting", "this node waits for its cluster: {reason}");
            self.logged_at = Instant::now();
        }
    }
}

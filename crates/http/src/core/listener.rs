//! Accepts connections on listeners, and shuts them down cleanly.

use crate::core::closing::Closing;
use crate::core::connection::Acceptor;
use crate::core::network::Network;
use crate::core::options::HttpOptions;
use crate::core::policy::{ListenerPolicy, Services};
use crate::core::routes::Routes;
use crate::core::stall_timeout::ConnectionResources;
use crate::core::tasks::spawn_blocking;
use crate::core::threads::ConnectionThreads;
use crate::core::tls::{CertificateStatus, Reloaded, Tls};
use crate::core::traffic::{self, Traffic};
use axum::Router;
use highwater_base::Millis;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Milliseconds to wait after a failed accept, which usually means that descriptors ran out.
const ACCEPT_PAUSE_MS: u64 = 50;

/// The polling interval while waiting for upgraded sockets to close.
const SOCKETS_POLL_MS: u64 = 10;

/// Why a listener could not be served.
#[derive(Debug, Error)]
pub enum ServeError {
    /// Open mode has no keys, so it is allowed only on loopback.
    #[error(
        "{0} is not a loopback address: without keys this server listens on loopback only, for example 127.0.0.1:4437"
    )]
    NotLoopback(SocketAddr),
    /// Keys would cross the network in the clear.
    #[error("{0} is not a loopback address; configure TLS or behind_proxy")]
    Unprotected(SocketAddr),
    /// An I/O error on the listener.
    #[error("the listener failed")]
    Listener(#[from] io::Error),
}

/// A listening socket with its TLS configuration and policy.
#[derive(Debug)]
pub struct Listener {
    /// The socket.
    pub socket: TcpListener,
    /// The TLS configuration, if any.
    pub tls: Option<Tls>,
    /// The listener's access policy.
    pub front: ListenerPolicy,
}

impl Listener {
    /// Rejects a listener that would be open to the network or would carry keys in plaintext.
    fn check(&self) -> Result<SocketAddr, ServeError> {
        let address = self.socket.local_addr()?;
        if address.ip().to_canonical().is_loopback() {
            return Ok(address);
        }
        if self.front.open {
            return Err(ServeError::NotLoopback(address));
        }
        if self.tls.is_none() && self.front.proxies.is_empty() {
            return Err(ServeError::Unprotected(address));
        }
        Ok(address)
    }
}

/// Serves any `router` on `listener`, in open mode, until `shutdown` resolves, and then lets requests in flight finish.
///
/// # Errors
/// As [`crate::Server::serve`].
pub async fn serve(
    listener: TcpListener,
    router: Router,
    options: HttpOptions,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let acceptor = Acceptor::new(options, Closing::default(), Arc::default());
    let listener = Listener { socket: listener, tls: None, front: ListenerPolicy::default() };
    listen(Arc::new(acceptor), Arc::default(), vec![listener], router.into(), shutdown).await
}

pub(crate) async fn listen(
    acceptor: Arc<Acceptor>,
    threads: Arc<ConnectionThreads>,
    listeners: Vec<Listener>,
    routes: Routes,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    for listener in &listeners {
        let address = listener.check()?;
        let Services { streams, admin, xrpc } = listener.front.services;
        let (tls, open) = (listener.tls.is_some(), listener.front.open);
        tracing::info!(event = "listening", %address, tls, open, streams, admin, xrpc, "listening");
    }
    let mut accepting = JoinSet::new();
    for listener in listeners {
        accepting.spawn(accept(acceptor.clone(), threads.clone(), listener, routes.clone()));
    }
    shutdown.await;
    acceptor.closing.begin();
    let mut connections = accepting.join_all().await;
    let end = Duration::from_millis(acceptor.options.shutdown_ms_max);
    let ended = async {
        while acceptor.traffic.open.load(Ordering::Relaxed) > 0 {
            tokio::time::sleep(Duration::from_millis(SOCKETS_POLL_MS)).await;
        }
    };
    if tokio::time::timeout(end, ended).await.is_err() {
        let left = acceptor.traffic.open.load(Ordering::Relaxed);
        tracing::warn!(event = "cut_at_stop", connections = left, "requests in flight were aborted at shutdown");
    }
    for connections in &mut connections {
        connections.shutdown().await;
    }
    Ok(())
}

/// Accepts connections until shutdown, and returns those still open.
async fn accept(
    acceptor: Arc<Acceptor>,
    threads: Arc<ConnectionThreads>,
    listener: Listener,
    routes: Routes,
) -> JoinSet<()> {
    let mut connections = JoinSet::new();
    let front = Arc::new(listener.front);
    let public = front.services.streams || front.services.xrpc;
    let permits = if public { &acceptor.permits } else { &acceptor.admin_permits };
    // A proxy's address stands for many clients, and loopback for all local processes.
    let exempt: Vec<Network> = front.proxies.iter().copied().chain(Network::LOOPBACK).collect();
    loop {
        let (stream, peer) = tokio::select! {
            // Once shutdown has begun, connections stay in the backlog. With socket activation the next process serves them.
            biased;
            () = acceptor.closing.wait() => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.socket.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(event = "accept_failed", %error, "a connection could not be accepted");
                    tokio::time::sleep(Duration::from_millis(ACCEPT_PAUSE_MS)).await;
                    continue;
                }
            },
        };
        let Some(permit) = permits.admit(peer.ip(), &exempt) else {
            refuse(&acceptor.traffic, peer);
            continue;
        };
        let present = acceptor.traffic.enter();
        let (acceptor, tls) = (acceptor.clone(), listener.tls.as_ref().map(Tls::acceptor));
        let (front, routes) = (front.clone(), routes.clone());
        let held = ConnectionResources::new((permit, present));
        let serve = move |stream| async move { acceptor.serve(stream, (peer, held), tls, front, routes).await };
        if let Err(error) = threads.spawn(&mut connections, stream, serve) {
            tracing::warn!(event = "accept_failed", %error, "a connection could not be served");
        }
    }
    connections
}

/// A connection over a limit is closed without a response.
fn refuse(traffic: &Traffic, peer: SocketAddr) {
    traffic::count(&traffic.refused);
    if let Some(suppressed) = traffic.rejection_log.admit() {
        let reason = "too many connections, in total or from this address";
        tracing::warn!(event = "connection_refused", %peer, reason, untold = suppressed, "a connection was refused");
    }
}

/// The interval between warnings about an expiring certificate.
const EXPIRY_WARNING_MS: u64 = 86_400_000;

/// Periodically reloads the certificate, and warns when it is about to expire.
pub(crate) async fn watch(tls: Tls, wall: impl Fn() -> Millis, acceptor: Arc<Acceptor>) {
    let mut last_logged = None;
    loop {
        let now = wall();
        let status = tls.validity().map(|validity| validity.at(now));
        let due =
            |(logged, at): (Option<CertificateStatus>, Millis)| logged != status || now.since(at) >= EXPIRY_WARNING_MS;
        if last_logged.is_none_or(due) {
            last_logged = Some((status, now));
            tls.log_expiry(now);
        }
        tokio::time::sleep(Duration::from_millis(acceptor.options.tls_watch_ms)).await;
        let (again, now) = (tls.clone(), wall());
        // Reading files may block. If the thread panics, nothing has changed.
        let Ok(reloaded) = spawn_blocking(move || again.reload(now)).await else { continue };
        match &reloaded {
            Reloaded::Changed => traffic::count(&acceptor.traffic.certificates_reloaded),
            Reloaded::Refused(_) => traffic::count(&acceptor.traffic.certificates_refused),
            Reloaded::Unchanged | Reloaded::RefusedBefore => {}
        }
        tls.log_reload(&reloaded);
    }
}

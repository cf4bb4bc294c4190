//! Serves one connection: the TLS handshake, HTTP/1.1 or HTTP/2, and their limits.

use crate::core::closing::Closing;
use crate::core::head_limits::HEAD_BYTES_MAX;
use crate::core::head_timer::HeadTimer;
use crate::core::headers;
use crate::core::options::HttpOptions;
use crate::core::permits::Permits;
use crate::core::policy::{Arrival, ListenerPolicy};
use crate::core::routes::{ResponseFuture, Routes};
use crate::core::stall_timeout::{ConnectionResources, StallTimeout};
use crate::core::traffic::{self, Traffic};
use crate::core::wakeups::{IncomingBody, poll_when_woken};
use axum::http::{StatusCode, Version, header};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_rustls::TlsAcceptor;

/// The HTTP/2 library's head limit, above which it responds without a body or closes the connection. It is twice ours,
/// so that a slightly oversized head gets our error.
const HEAD_BYTES_HTTP2_MAX: u32 = 2 * HEAD_BYTES_MAX;

/// The ping interval and timeout of an idle HTTP/2 connection.
const PING_S: u64 = 20;

/// The limit on HTTP/2 requests that a client resets before they are accepted. More indicates a rapid reset attack and
/// closes the connection.
const RESETS_PENDING_MAX: usize = 20;

/// The limit on HTTP/2 requests that the server resets for protocol errors.
const LOCAL_RESETS_MAX: usize = 128;

/// How long after its accept a connection may still send its first request during shutdown. Clients retry when a reused
/// connection closes, but report an error when a new one does.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);

/// What all connections of a server share.
pub(crate) struct Acceptor {
    pub options: HttpOptions,
    pub closing: Closing,
    pub traffic: Arc<Traffic>,
    /// Connection permits for public listeners, which serve streams or the PDS.
    pub permits: Permits,
    /// Separate permits for admin-only listeners, so that an operator can connect when the public ones are full.
    pub admin_permits: Permits,
    /// Has no HTTP/1 timer, because each connection has its own.
    pub builder: Builder<TokioExecutor>,
}

impl Acceptor {
    pub(crate) fn new(options: HttpOptions, closing: Closing, traffic: Arc<Traffic>) -> Self {
        let permits = Permits::new(options.connections_max, options.connections_per_address_max);
        let admin_permits = Permits::new(options.connections_admin_max, options.connections_admin_max);
        let builder = builder(&options);
        Self { options, closing, traffic, permits, admin_permits, builder }
    }

    /// Serves one connection to its end.
    pub(crate) async fn serve(
        &self,
        stream: TcpStream,
        (peer, held): (SocketAddr, ConnectionResources),
        tls: Option<TlsAcceptor>,
        front: Arc<ListenerPolicy>,
        routes: Routes,
    ) {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY");
        }
        let arrival = Arrival::new(peer, tls.is_some(), front);
        let grace_end = Instant::now() + FIRST_REQUEST_GRACE;
        let Some(tls) = tls else { return self.serve_http(stream, held, (routes, arrival), grace_end).await };
        let handshake_timeout = Duration::from_millis(self.options.handshake_ms_max);
        let given_up = async {
            self.closing.wait().await;
            sleep_until(grace_end).await;
        };
        let handshake = tokio::select! {
            () = given_up => return,
            handshake = tokio::time::timeout(handshake_timeout, tls.accept(stream)) => handshake,
        };
        let reason = match handshake {
            Ok(Ok(stream)) => return self.serve_http(stream, held, (routes, arrival), grace_end).await,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("timed out after {} ms", self.options.handshake_ms_max),
        };
        traffic::count(&self.traffic.handshakes_failed);
        if let Some(suppressed) = self.traffic.handshake_log.admit() {
            tracing::info!(event = "tls_handshake_failed", %peer, reason, untold = suppressed, "a TLS handshake failed");
        }
    }

    async fn serve_http<T>(
        &self,
        io: T,
        held: ConnectionResources,
        (routes, arrival): (Routes, Arrival),
        grace_end: Instant,
    ) where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let has_request = Arc::new(AtomicBool::new(false));
        let service = ConnectionService { routes, arrival, held: held.clone(), has_request: has_request.clone() };
        let timed = StallTimeout::new(io, &self.options, held);
        let mut builder = self.builder.clone();
        builder.http1().timer(HeadTimer::default());
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(timed), service).into_owned();
        let mut connection = std::pin::pin!(connection);
        let ended = tokio::select! {
            biased;
            () = poll_when_woken(self.closing.wait()) => {
                let first_request = std::future::poll_fn(|context| {
                    if has_request.load(Ordering::Relaxed) {
                        return Poll::Ready(None);
                    }
                    match connection.as_mut().poll(context) {
                        Poll::Pending if has_request.load(Ordering::Relaxed) => Poll::Ready(None),
                        polled => polled.map(Some),
                    }
                });
                let ended = timeout_at(grace_end, first_request).await.ok().flatten();
                match ended {
                    Some(ended) => ended,
                    None => {
                        connection.as_mut().graceful_shutdown();
                        connection.await
                    }
                }
            }
            ended = connection.as_mut() => ended,
        };
        if let Err(error) = ended {
            if is_stall(&*error) {
                traffic::count(&self.traffic.slow_readers_closed);
            }
            tracing::debug!(%error, "a connection ended early");
        }
    }
}

/// Whether a connection ended because its peer stopped reading.
fn is_stall(error: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| error.source())
        .filter_map(|error| error.downcast_ref::<std::io::Error>())
        .any(|error| error.kind() == std::io::ErrorKind::TimedOut)
}

fn builder(options: &HttpOptions) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .header_read_timeout(Duration::from_millis(options.head_ms_max))
        .max_buf_size(HEAD_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(options.http2_requests_max)
        .max_pending_accept_reset_streams(RESETS_PENDING_MAX)
        .max_local_error_reset_streams(LOCAL_RESETS_MAX)
        .max_header_list_size(HEAD_BYTES_HTTP2_MAX)
        .keep_alive_interval(Duration::from_secs(PING_S))
        .keep_alive_timeout(Duration::from_secs(PING_S));
    builder
}

/// The routes for one connection. It passes the connection's `Arrival` (peer address, TLS and listener policy) with
/// every request.
///
/// An upgraded connection stops being HTTP here, but keeps its permit until its new owner drops it.
struct ConnectionService {
    routes: Routes,
    arrival: Arrival,
    held: ConnectionResources,
    has_request: Arc<AtomicBool>,
}

impl hyper::service::Service<hyper::Request<Incoming>> for ConnectionService {
    type Response = axum::response::Response;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: hyper::Request<Incoming>) -> Self::Future {
        self.has_request.store(true, Ordering::Relaxed);
        let is_http1 = request.version() <= Version::HTTP_11;
        let request = request.map(|body| IncomingBody { body, is_http1 });
        // Only upgrades need their own task, which would slow down every other request.
        if !headers::has(request.headers(), &header::UPGRADE) {
            return self.routes.answer(request, self.arrival.clone());
        }
        let (answering, held) = (self.routes.answer(request, self.arrival.clone()), self.held.clone());
        Box::pin(async move {
            let answer = answering.await;
            if answer.as_ref().is_ok_and(|answer| answer.status() == StatusCode::SWITCHING_PROTOCOLS) {
                held.mark_upgraded();
            }
            answer
        })
    }
}

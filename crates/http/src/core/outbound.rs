//! The HTTP client for URLs that users choose: proxied services, DID documents and webhooks.
//!
//! The connector resolves a name once, checks every address, and connects to one of those, so DNS rebinding has no effect.
//! Redirects are returned to the caller, and proxy environment variables are ignored.

mod guard;
#[cfg(test)]
mod tests;

pub use guard::{OutboundError, Resolver, Resolving, SystemResolver};
pub use highwater_node::data_dir::rehearsal;

use crate::core::bounded::{BodyError, Bounded, Pace};
use crate::core::network::Network;
use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, Uri, header};
use bytes::Bytes;
use guard::Guard;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::{ClientConfig, RootCertStore};
use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Below the five seconds after which Node.js closes an idle connection, so a request does not race with the close.
const IDLE: Duration = Duration::from_secs(4);
const IDLE_PER_HOST_MAX: usize = 32;
const USER_AGENT: HeaderValue = HeaderValue::from_static(concat!("highwater/", env!("CARGO_PKG_VERSION")));

/// Limits of one request.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// From name resolution to the last byte of the response.
    pub timeout: Duration,
    /// Size of the response body, which is never decompressed.
    pub response_bytes_max: u64,
}

type Pool = Client<HttpsConnector<Guard>, Body>;

type Started<'a> = Pin<Box<dyn Future<Output = Result<Response<Bounded>, OutboundError>> + Send + 'a>>;

/// A client that reaches public addresses over HTTPS, and allowed networks over HTTP too. Clones share connections.
#[derive(Clone)]
pub struct Outbound {
    guard: Guard,
    /// Created on first use, because it reads the system's certificates.
    pool: Arc<OnceLock<Pool>>,
}

impl fmt::Debug for Outbound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbound").field("allow", &self.guard.allow).finish_non_exhaustive()
    }
}

impl Outbound {
    /// A client that may also reach the networks in `allow`.
    #[must_use]
    pub fn new(allow: Vec<Network>) -> Self {
        Self::with_resolver(allow, Arc::new(SystemResolver))
    }

    /// As [`Self::new`], with another resolver.
    #[must_use]
    pub fn with_resolver(allow: Vec<Network>, resolver: Arc<dyn Resolver>) -> Self {
        Self { guard: Guard { allow: allow.into(), resolver }, pool: Arc::default() }
    }

    /// A client that reaches every address. Only for URLs that the operator configured.
    #[must_use]
    pub fn unrestricted() -> Self {
        Self::new(guard::networks("0.0.0.0/0 ::/0"))
    }

    /// A client with the same resolver that may also reach `more`. It shares no connections with this one.
    pub(crate) fn allowing(&self, more: &[Network]) -> Self {
        Self::with_resolver([&self.guard.allow, more].concat(), Arc::clone(&self.guard.resolver))
    }

    /// Trusts these certificate authorities instead of the system's.
    #[must_use]
    pub fn trusting(self, roots: RootCertStore) -> Self {
        Self { pool: Arc::new(self.new_pool(roots).into()), ..self }
    }

    fn new_pool(&self, roots: RootCertStore) -> Pool {
        let tls = trusting(roots);
        Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE)
            .pool_max_idle_per_host(IDLE_PER_HOST_MAX)
            .build(HttpsConnector::from((self.guard.clone(), tls)))
    }

    /// Checks a URL without connecting. Each new connection is checked again.
    /// # Errors
    /// `Url`, `Resolve`, `Timeout` or `Forbidden`.
    pub async fn check(&self, uri: &Uri) -> Result<(), OutboundError> {
        self.guard.addresses(uri).await.map(drop)
    }

    /// Sends a request and streams the response, whose body fails if it exceeds the limits.
    /// # Errors
    /// [`OutboundError`]. No HTTP status is an error.
    pub async fn send(&self, request: Request<Body>, limits: Limits) -> Result<Response<Body>, OutboundError> {
        Ok(self.start(request, limits).await?.map(Body::new))
    }

    /// Sends a request and reads the whole response.
    /// # Errors
    /// As [`Self::send`].
    pub async fn fetch(&self, request: Request<Body>, limits: Limits) -> Result<Response<Bytes>, OutboundError> {
        let (head, body) = self.start(request, limits).await?.into_parts();
        Ok(Response::from_parts(head, body.read(|_| Ok::<_, BodyError>(())).await?))
    }

    /// Boxed, so that callers in other crates do not compile the HTTP client again.
    #[inline(never)]
    fn start(&self, request: Request<Body>, limits: Limits) -> Started<'_> {
        Box::pin(self.request(request, limits))
    }

    async fn request(&self, mut request: Request<Body>, limits: Limits) -> Result<Response<Bounded>, OutboundError> {
        guard::target(request.uri())?;
        request.headers_mut().entry(header::USER_AGENT).or_insert(USER_AGENT);
        let pool = self.pool.get_or_init(|| self.new_pool(highwater_client::trusted_roots()));
        let started = Instant::now();
        let response = timeout(limits.timeout, pool.request(request)).await.map_err(|_| OutboundError::Timeout)?;
        let (head, body) = response.map_err(|error| root_cause(&error))?.into_parts();
        let pace = Pace::within(limits.timeout.saturating_sub(started.elapsed()));
        Ok(Response::from_parts(head, Bounded::new(Body::new(body), limits.response_bytes_max, pace)?))
    }
}

/// The TLS settings of outgoing connections, for protocols other than HTTP.
#[must_use]
pub fn tls_config() -> ClientConfig {
    trusting(highwater_client::trusted_roots())
}

fn trusting(roots: RootCertStore) -> ClientConfig {
    #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default TLS versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

fn root_cause(mut error: &(dyn Error + 'static)) -> OutboundError {
    while let Some(source) = error.source() {
        error = source;
    }
    let own = error.downcast_ref::<OutboundError>().cloned();
    own.unwrap_or_else(|| OutboundError::Transport(error.to_string()))
}

impl From<BodyError> for OutboundError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooLarge(limit) => Self::TooLarge(limit),
            BodyError::Timeout => Self::Timeout,
            BodyError::Incomplete => Self::Transport(error.to_string()),
        }
    }
}

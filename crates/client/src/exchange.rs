//! Sends one HTTP/1.1 request at a time. It never follows redirects, never repeats a write that may have applied, and
//! limits every read.

use crate::failover::Failover;
use crate::headers::Headers;
use crate::message::Failure;
use crate::mistake::Mistake;
use crate::nodes::Nodes;
use crate::roots;
use crate::token::{TokenId, TokenSource, token_id};
use crate::transport::{ProgressConnector, ResolveOnConnect, probe};
use highwater_base::{Lock as _, Millis};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::unversioned::transport::RustlsConnector;
use ureq::{Agent, http};

pub(crate) use crate::message::{Reply, Request};
pub use crate::message::{Unanswered, Why};
pub use crate::roots::SetupError;

/// Time without progress after which a readiness probe fails.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The default timeout without progress. The attempt's outcome is then unknown.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// Connection options.
#[derive(Debug)]
pub struct Options {
    /// The timeout without progress.
    pub patience: Duration,
    /// Where the bearer token comes from.
    pub token: TokenSource,
    /// A PEM file of certificates to trust in addition to the system's.
    pub ca_file: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Self { patience: PROGRESS_TIMEOUT, token: TokenSource::none(), ca_file: None }
    }
}

impl Options {
    /// Reads `HIGHWATER_TOKEN_FILE`, `HIGHWATER_TOKEN` and `HIGHWATER_CA_FILE`.
    #[must_use]
    pub fn from_environment() -> Self {
        let ca_file = std::env::var_os("HIGHWATER_CA_FILE").filter(|value| !value.is_empty()).map(PathBuf::from);
        Self { token: TokenSource::from_environment(), ca_file, ..Self::default() }
    }
}

/// What a client's requests have shown about its settings.
#[derive(Debug, Clone)]
enum Setup {
    /// No request has succeeded yet. The last one may have shown a mistake.
    Unproven(Option<(Mistake, String)>),
    Proven,
}

/// Sends requests one at a time over a persistent connection.
#[derive(Debug)]
pub struct Client {
    agent: Mutex<Option<Agents>>,
    pub(crate) failover: Failover,
    connect: Connect,
    token: TokenSource,
    /// The `Date` of the last response, and when that response arrived.
    last_date: Mutex<Option<(Millis, Instant)>>,
    setup: Mutex<Setup>,
}

#[derive(Debug, Clone)]
struct Agents {
    requests: Agent,
    /// Present only if failover nodes are configured.
    probes: Option<Agent>,
    /// Whether root certificates are loaded. That takes milliseconds, so plain HTTP skips it.
    secure: bool,
}

#[derive(Debug)]
struct Connect {
    timeout: Duration,
    extra_roots: Vec<CertificateDer<'static>>,
}

impl Client {
    /// Creates a client. It connects on the first request.
    /// # Errors
    /// The certificate file is unusable.
    pub fn new(options: Options) -> Result<Self, SetupError> {
        let extra_roots = options.ca_file.as_deref().map(roots::read).transpose()?.unwrap_or_default();
        let connect = Connect { timeout: options.patience, extra_roots };
        Ok(Self {
            agent: Mutex::new(None),
            failover: Failover::default(),
            connect,
            token: options.token,
            last_date: Mutex::new(None),
            setup: Mutex::new(Setup::Unproven(None)),
        })
    }

    /// Lets stream and management requests fail over from the node in their URL to these nodes of the same cluster.
    ///
    /// A write goes to the next node only if it certainly did not apply. Otherwise its outcome is unknown, and the
    /// next request goes there. An `https` URL never fails over to `http`. Backups and [`Self::fetch`] stay on their node.
    #[must_use]
    pub fn with_nodes(mut self, nodes: Nodes) -> Self {
        self.failover.nodes = nodes;
        self.rest();
        self
    }

    /// Makes failover skip nodes that report another cluster id. By default, the first id reported is expected.
    #[must_use]
    pub fn with_cluster_id(mut self, cluster_id: &str) -> Self {
        self.failover.cluster_id = cluster_id.to_owned().into();
        self
    }

    /// The server's clock, from the `Date` header of its last successful response. It may be a second behind.
    #[must_use]
    pub fn server_time(&self) -> Option<Millis> {
        let (date, received) = (*self.last_date.locked())?;
        Some(date.plus(received.elapsed().as_millis() as u64))
    }

    /// After a failed request: the wrong setting that caused it, and a message that says what to do.
    ///
    /// Always `None` once a request has succeeded. The settings were right then, so the same failure may now pass, as
    /// while a token file or a certificate is being replaced.
    #[must_use]
    pub fn mistake(&self) -> Option<(Mistake, String)> {
        match &*self.setup.locked() {
            Setup::Unproven(mistake) => mistake.clone(),
            Setup::Proven => None,
        }
    }

    fn record_setup(&self, reply: &Result<Reply, Failure>) {
        let mut setup = self.setup.locked();
        if matches!(*setup, Setup::Proven) {
            return;
        }
        *setup = match reply {
            Err(failure) => Setup::Unproven(failure.mistake.map(|mistake| (mistake, failure.said.clone()))),
            Ok(Reply { status, headers, .. }) => match Mistake::of_response(*status, headers) {
                None if (200..300).contains(status) => Setup::Proven,
                mistake => Setup::Unproven(mistake.map(|mistake| (mistake, format!("status {status}: {mistake}")))),
            },
        };
    }

    fn record_date(&self, reply: &Reply) {
        let date = reply.headers.text("date").ok().flatten().and_then(|text| httpdate::parse_http_date(text).ok());
        if let Some(since_epoch) = date.and_then(|date| date.duration_since(UNIX_EPOCH).ok()) {
            self.record_time(Millis(since_epoch.as_millis() as u64));
        }
    }

    pub(crate) fn record_time(&self, time: Millis) {
        *self.last_date.locked() = Some((time, Instant::now()));
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.connect.timeout
    }

    /// Closes the connection and frees its buffers. The next request reconnects.
    pub fn rest(&self) {
        *self.agent.locked() = None;
    }

    /// Forces the token file to be read again before the next request.
    pub fn reread_token(&self) {
        self.token.reread();
    }

    /// The ID of the token that the next request will use, or 0 for none.
    #[must_use]
    pub fn token(&self) -> TokenId {
        token_id(self.token.current().ok().flatten().as_deref())
    }

    /// Sends a request to the node in its URL and reads the whole response.
    /// # Errors
    /// Why there is no complete response. The request may have been applied.
    pub(crate) fn exchange(&self, request: &Request<'_>) -> (TokenId, Result<Reply, Failure>) {
        self.attempt_with(request, &Failover::default())
    }

    /// Like [`Self::exchange`], with failover.
    pub(crate) fn attempt(&self, request: &Request<'_>) -> (TokenId, Result<Reply, Failure>) {
        self.attempt_with(request, &self.failover)
    }

    fn attempt_with(&self, request: &Request<'_>, failover: &Failover) -> (TokenId, Result<Reply, Failure>) {
        let token = self.token.checked();
        let id = token.as_ref().map_or(TokenId(0), |token| token_id(token.as_deref()));
        let reply = token.and_then(|token| {
            let Agents { requests, probes, .. } = self.agents(&request.url);
            let ready = |origin: &str| Ok(probe(probes.as_ref().unwrap_or(&requests), origin)?);
            let send = |request: &Request<'_>, url: &str| Ok(Self::send(&requests, request, url, token.as_deref())?);
            failover.send(request, ready, send)
        });
        // A node that cannot serve may have only its own clock.
        if let Ok(reply @ Reply { status: 200..300, .. }) = &reply {
            self.record_date(reply);
        }
        self.record_setup(&reply);
        (id, reply)
    }

    fn send(agent: &Agent, request: &Request<'_>, url: &str, token: Option<&str>) -> Result<Reply, ureq::Error> {
        // The user would be taken for the host, and the rest of the password for the path.
        if crate::redact::credentials(url).is_some_and(|credentials| credentials.contains('/')) {
            return Err(ureq::Error::BadUri("the URL must not contain credentials".to_owned()));
        }
        let mut builder = http::Request::builder().method(request.method.clone()).uri(url);
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        if let Some(token) = token {
            builder = builder.header("authorization", format!("Bearer {token}"));
        }
        let mut response = match request.body {
            Some(body) => agent.run(builder.body(body)?)?,
            None => agent.run(builder.body(())?)?,
        };
        let body = response.body_mut().with_config().limit(request.answer_bytes_max).read_to_vec()?;
        Ok(Reply {
            status: response.status().as_u16(),
            headers: Headers::of_map(response.headers()),
            body: body.into(),
        })
    }

    fn agents(&self, url: &str) -> Agents {
        let (connect, nodes) = (&self.connect, self.failover.nodes.as_slice());
        let secure = nodes.iter().map(String::as_str).chain([url]).any(|url| !url.starts_with("http:"));
        let make = || {
            let trust = match &connect.extra_roots[..] {
                _ if !secure => (RootCerts::new_with_certs(&[]), Arc::default()),
                [] => shared_trust(),
                extra => trust(extra),
            };
            let probes = (!nodes.is_empty()).then(|| connect.agent(connect.timeout.min(PROBE_TIMEOUT), None, &trust));
            Agents { requests: connect.agent(connect.timeout, probes.clone(), &trust), probes, secure }
        };
        let mut agent = self.agent.locked();
        agent.take_if(|agents| secure && !agents.secure);
        agent.get_or_insert_with(make).clone()
    }
}

impl Connect {
    fn agent(&self, timeout: Duration, probes: Option<Agent>, (roots, tls): &Trust) -> Agent {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .max_redirects_will_error(false)
            // Ignore proxy variables, which belong to the embedding program and are wrong for loopback.
            .proxy(None)
            // Snapshots and restores transfer up to four chunks at once.
            .max_idle_connections(4)
            .max_idle_connections_per_host(4)
            .max_idle_age(Duration::from_secs(60))
            .user_agent(concat!("highwater/", env!("CARGO_PKG_VERSION")))
            .tls_config(tls_config(roots.clone()))
            .build();
        let connector = ProgressConnector::new(timeout, Arc::clone(tls), probes);
        Agent::with_parts(config, connector, ResolveOnConnect)
    }
}

/// ureq brings no cryptography. This uses the provider that the embedding program has installed, or else ring.
fn tls_config(roots: RootCerts) -> TlsConfig {
    #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
    let provider = CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring::default_provider()));
    TlsConfig::builder().root_certs(roots).unversioned_rustls_crypto_provider(provider).build()
}

/// Roots, and the connector that caches their parsed form.
type Trust = (RootCerts, Arc<RustlsConnector>);

/// The default roots, parsed once for all clients of the process.
fn shared_trust() -> Trust {
    static SHARED: Mutex<Option<Trust>> = Mutex::new(None);
    // Never block: in a forked child, the lock's holder may not exist. Parsing twice is cheap.
    match SHARED.try_lock() {
        Ok(mut shared) => shared.get_or_insert_with(|| trust(&[])).clone(),
        Err(_) => trust(&[]),
    }
}

fn trust(extra: &[CertificateDer<'static>]) -> Trust {
    let all = roots::system().into_iter().chain(roots::built_in()).chain(extra.iter().cloned());
    (RootCerts::from(all.map(|der| Certificate::from_der(&der).to_owned())), Arc::default())
}

#[doc(hidden)]
#[deprecated = "renamed to `PROGRESS_TIMEOUT`"]
pub use self::PROGRESS_TIMEOUT as PATIENCE;

//! Opens a WebSocket connection.

use crate::mistake::Mistake;
use rustls::pki_types::ServerName;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use thiserror::Error;
use tungstenite::client::IntoClientRequest as _;
use tungstenite::http::{HeaderValue, header};
use tungstenite::protocol::WebSocketConfig;
use tungstenite::{Error as Failure, HandshakeError, WebSocket};

/// Bytes of a rejection's body kept for the error message.
const ERROR_BODY_BYTES_MAX: usize = 1_024;

/// Connection options.
#[derive(Debug, Clone)]
pub struct WebSocketOptions {
    /// The timeout for each step of connecting.
    pub patience: Duration,
    /// The message size limit.
    pub message_bytes_max: usize,
    /// A file of additional certificates to trust.
    pub ca_file: Option<PathBuf>,
    /// A `Host` header that overrides the URL's.
    pub host: Option<String>,
}

impl Default for WebSocketOptions {
    fn default() -> Self {
        Self { patience: Duration::from_secs(10), message_bytes_max: 8 << 20, ca_file: None, host: None }
    }
}

/// Why the connection could not be opened.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// The URL is invalid.
    #[error("{0:?} is not a server URL; expected http(s)://host[:port]/path")]
    Address(String),
    /// The TCP connection or the TLS handshake failed.
    #[error("cannot connect to {host}: {source}")]
    Io {
        /// The host and port.
        host: String,
        /// The cause.
        source: io::Error,
    },
    /// TLS could not be configured.
    #[error("cannot set up TLS: {0}")]
    Tls(String),
    /// The server rejected the upgrade.
    #[error("the server rejected the WebSocket upgrade with status {status}: {body}")]
    Refused {
        /// The status.
        status: u16,
        /// The start of the response body.
        body: String,
    },
    /// The response is not a valid WebSocket handshake.
    #[error("invalid WebSocket handshake response: {0}")]
    Answer(&'static str),
}

impl ConnectError {
    /// The wrong setting that explains the error.
    #[must_use]
    pub fn mistake(&self) -> Option<Mistake> {
        match self {
            Self::Address(_) => Some(Mistake::Url),
            Self::Io { source, .. } => Mistake::of_connect(source),
            Self::Answer(_) | Self::Refused { status: 200, .. } => Some(Mistake::NotHighwater),
            Self::Tls(_) | Self::Refused { .. } => None,
        }
    }
}

/// A plain or encrypted connection whose reads return `WouldBlock` after a deadline.
#[derive(Debug)]
pub(super) struct Io {
    pub tcp: TcpStream,
    tls: Option<Box<rustls::ClientConnection>>,
    pub deadline: Instant,
}

impl Read for Io {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.tcp.set_read_timeout(Some(left))?;
        let read = match &mut self.tls {
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.tcp).read(buffer),
            None => self.tcp.read(buffer),
        };
        match read {
            Err(error) if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::TimedOut) => {
                self.read(buffer)
            }
            read => read,
        }
    }
}

impl Write for Io {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.tcp).write(bytes),
            None => self.tcp.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.tls.as_deref_mut().map_or(Ok(()), |tls| rustls::Stream::new(tls, &mut self.tcp).flush())
    }
}

pub(super) fn connect(url: &str, options: &WebSocketOptions) -> Result<WebSocket<Io>, ConnectError> {
    let invalid = || ConnectError::Address(url.to_owned());
    let target = url.strip_prefix("http").map_or_else(|| url.to_owned(), |rest| format!("ws{rest}"));
    let mut request = target.into_client_request().map_err(|_| invalid())?;
    let secure = request.uri().scheme_str() == Some("wss");
    let authority = request.uri().authority().filter(|_| secure || request.uri().scheme_str() == Some("ws"));
    let authority = authority.filter(|_| !url.contains(['@', '#'])).cloned().ok_or_else(invalid)?;
    let default_port = (authority == authority.host()).then_some(if secure { 443 } else { 80 });
    let (host, port) =
        (authority.host().trim_matches(['[', ']']), authority.port_u16().or(default_port).ok_or_else(invalid)?);
    request
        .headers_mut()
        .insert(header::USER_AGENT, HeaderValue::from_static(concat!("highwater/", env!("CARGO_PKG_VERSION"))));
    if let Some(host) = &options.host {
        request.headers_mut().insert(header::HOST, host.parse().map_err(|_| ConnectError::Address(host.clone()))?);
    }
    let failed = |source| ConnectError::Io { host: format!("{host}:{port}"), source };
    let tls = secure.then(|| encrypted(host, options)).transpose()?;
    let io = Io { tcp: open(host, port, options).map_err(failed)?, tls, deadline: Instant::now() + options.patience };
    let limit = Some(options.message_bytes_max);
    let config = WebSocketConfig::default().read_buffer_size(64 << 10).max_message_size(limit).max_frame_size(limit);
    match tungstenite::client::client_with_config(request, io, Some(config)) {
        Ok((socket, _)) => Ok(socket),
        Err(HandshakeError::Interrupted(_)) => Err(failed(io::ErrorKind::TimedOut.into())),
        Err(HandshakeError::Failure(Failure::Io(error))) => Err(failed(error)),
        Err(HandshakeError::Failure(Failure::Protocol(tungstenite::error::ProtocolError::HandshakeIncomplete))) => {
            Err(failed(io::ErrorKind::UnexpectedEof.into()))
        }
        Err(HandshakeError::Failure(Failure::Http(response))) => {
            let body = response.body().as_deref().unwrap_or_default();
            let body = String::from_utf8_lossy(&body[..body.len().min(ERROR_BODY_BYTES_MAX)]).into_owned();
            Err(ConnectError::Refused { status: response.status().as_u16(), body })
        }
        Err(HandshakeError::Failure(_)) => {
            Err(ConnectError::Answer("it is not an HTTP/1.1 upgrade that matches the request"))
        }
    }
}

fn open(host: &str, port: u16, options: &WebSocketOptions) -> io::Result<TcpStream> {
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in (host, port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, options.patience) {
            Ok(tcp) => {
                tcp.set_nodelay(true)?;
                tcp.set_read_timeout(Some(options.patience))?;
                tcp.set_write_timeout(Some(options.patience))?;
                return Ok(tcp);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn encrypted(host: &str, options: &WebSocketOptions) -> Result<Box<rustls::ClientConnection>, ConnectError> {
    let bad = |error: &dyn std::fmt::Display| ConnectError::Tls(error.to_string());
    let mut roots = crate::roots::trusted_roots();
    if let Some(path) = &options.ca_file {
        roots.add_parsable_certificates(crate::roots::read(path).map_err(|error| bad(&error))?);
    }
    #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = builder.map_err(|error| bad(&error))?.with_root_certificates(roots).with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).map_err(|error| bad(&error))?;
    rustls::ClientConnection::new(Arc::new(config), name).map(Box::new).map_err(|error| bad(&error))
}

//! Decides which addresses an outbound request may reach, and connects to them.

use crate::core::network::Network;
use crate::core::tasks::spawn_blocking;
use axum::http::Uri;
use highwater_node::data_dir::rehearsal;
use hyper_util::rt::TokioIo;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::timeout;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Per address: long enough for one lost SYN, short enough to try the next address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Special-purpose ranges, Azure's host agent, and the IPv6 tunnels (Teredo, 6to4) that can embed any IPv4 address.
static RESERVED: LazyLock<Vec<Network>> = LazyLock::new(|| {
    networks(
        "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 168.63.129.16 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 \
         192.0.2.0/24 192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 224.0.0.0/3 \
         2001::/23 2001:db8::/32 2002::/16 3fff::/20",
    )
});

pub(super) fn networks(list: &str) -> Vec<Network> {
    list.split(' ').map(|text| text.parse().expect("a constant network")).collect()
}

pub(super) fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        // NAT64 is how an IPv6-only machine reaches IPv4.
        IpAddr::V6(v6) if v6.segments()[..6] == [0x64, 0xff9b, 0, 0, 0, 0] => {
            is_public(Ipv4Addr::from(v6.to_bits() as u32).into())
        }
        // Global unicast is 2000::/3.
        IpAddr::V6(v6) if v6.segments()[0] >> 13 != 1 => false,
        address => !RESERVED.iter().any(|network| network.contains(address)),
    }
}

/// Why an outbound request failed. Messages name no resolved address, so they can be shown to users.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum OutboundError {
    /// The URL is not acceptable.
    #[error("invalid URL: {0}")]
    Url(&'static str),
    /// This host has an address that is neither public nor allowed.
    #[error("{0} has a private or reserved address that the operator has not allowed")]
    Forbidden(String),
    /// This host has no address.
    #[error("cannot resolve {0}")]
    Resolve(String),
    /// The time limit passed.
    #[error("the request timed out")]
    Timeout,
    /// The response has more than this many bytes.
    #[error("the response exceeds the limit of {0} bytes")]
    TooLarge(u64),
    /// TCP, TLS or HTTP failed.
    #[error("the request failed: {0}")]
    Transport(String),
}

/// A lookup in progress.
pub type Resolving<'a> = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'a>>;

/// Resolves host names. Implemented for closures from a name to its addresses.
pub trait Resolver: Send + Sync + 'static {
    /// The addresses to try, in order.
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Resolving<'a>;
}

impl<F: Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static> Resolver for F {
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Resolving<'a> {
        Box::pin(async move { Ok(self(host)?.into_iter().map(|address| (address, port).into()).collect()) })
    }
}

/// The operating system's resolver.
#[derive(Debug, Clone, Copy)]
pub struct SystemResolver;

impl Resolver for SystemResolver {
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Resolving<'a> {
        // A lookup cannot be cancelled. Slow name servers must not fill the thread pool that disk reads use.
        static LOOKUPS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(32);
        let target = (host.to_owned(), port);
        Box::pin(async move {
            let permit = LOOKUPS.acquire().await;
            let lookup = spawn_blocking(move || {
                let _permit = permit;
                std::net::ToSocketAddrs::to_socket_addrs(&target).map(Iterator::collect)
            });
            lookup.await?
        })
    }
}

/// The host and port of an acceptable URL.
pub(super) fn target(uri: &Uri) -> Result<(&str, u16), OutboundError> {
    let default_port = match uri.scheme_str() {
        Some("https") => 443,
        Some("http") => 80,
        _ => return Err(OutboundError::Url("it must start with https:// or http://")),
    };
    let authority = uri.authority().filter(|authority| !authority.host().is_empty());
    let authority = authority.ok_or(OutboundError::Url("it has no host"))?;
    if authority.as_str().contains('@') {
        return Err(OutboundError::Url("it must not contain a user name or password"));
    }
    let port = if authority.as_str() == authority.host() { Some(default_port) } else { authority.port_u16() };
    Ok((authority.host().trim_matches(['[', ']']), port.ok_or(OutboundError::Url("its port is invalid"))?))
}

#[derive(Clone)]
pub(super) struct Guard {
    pub allow: Arc<[Network]>,
    pub resolver: Arc<dyn Resolver>,
}

impl Guard {
    /// The addresses of a URL, if every one of them is permitted.
    pub async fn addresses(&self, uri: &Uri) -> Result<Vec<SocketAddr>, OutboundError> {
        let (host, port) = target(uri)?;
        rehearsal::check().map_err(|error| OutboundError::Transport(error.to_string()))?;
        let addresses = match host.parse() {
            Ok(literal) => vec![SocketAddr::new(literal, port)],
            Err(_) => {
                let lookup = timeout(RESOLVE_TIMEOUT, self.resolver.resolve(host, port)).await;
                lookup.map_err(|_| OutboundError::Timeout)?.unwrap_or_default()
            }
        };
        let allowed = |address: &SocketAddr| self.allow.iter().any(|network| network.contains(address.ip()));
        if addresses.is_empty() {
            Err(OutboundError::Resolve(host.to_owned()))
        } else if !addresses.iter().all(|address| allowed(address) || is_public(address.ip())) {
            Err(OutboundError::Forbidden(host.to_owned()))
        } else if uri.scheme_str() == Some("http") && !addresses.iter().all(allowed) {
            Err(OutboundError::Url("a public host requires https://"))
        } else {
            Ok(addresses)
        }
    }

    async fn connect(self, uri: Uri) -> Result<TokioIo<TcpStream>, OutboundError> {
        let mut failure = OutboundError::Timeout;
        for address in self.addresses(&uri).await? {
            let Ok(stream) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await else { continue };
            match stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream)) {
                Ok(stream) => return Ok(TokioIo::new(stream)),
                Err(error) => failure = OutboundError::Transport(error.to_string()),
            }
        }
        Err(failure)
    }
}

impl tower::Service<Uri> for Guard {
    type Response = TokioIo<TcpStream>;
    type Error = OutboundError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, OutboundError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), OutboundError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

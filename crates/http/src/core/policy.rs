//! A listener's policy (its services, trusted proxies and allowed web origins), and `Arrival`, which records how a
//! request reached the server.

use crate::core::network::Network;
use crate::core::paths;
use axum::http::{Extensions, HeaderMap, header};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

/// The services of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Services {
    /// `/v1/stream`, the queue API and the SQS endpoint.
    pub streams: bool,
    /// `/v1/admin`, `/v1/keys`, `/v1/accounts`, `/v1/plans`, `/v1/pds` and `/metrics`. Every listener serves the health
    /// and readiness probes.
    pub admin: bool,
    /// `/xrpc` and `/.well-known`.
    pub xrpc: bool,
}

impl Services {
    /// Everything.
    pub const ALL: Self = Self { streams: true, admin: true, xrpc: true };

    /// Nothing but probes.
    pub const NONE: Self = Self { streams: false, admin: false, xrpc: false };
}

/// A listener's policy: which services it offers, and to which clients.
#[derive(Debug, Clone)]
pub struct ListenerPolicy {
    /// Whether requests need no key while no key exists. Allowed only on loopback.
    pub open: bool,
    /// What is served.
    pub services: Services,
    /// The public URL without a trailing slash, if it differs from `Host`.
    pub url_public: Option<String>,
    /// Proxies trusted to report the client's address, which is used only for logs and rate limits. If any are set, a
    /// plaintext listener serves only them.
    pub proxies: Vec<Network>,
    /// Origins of web pages, besides this machine's, that may use the streams in open mode.
    pub origins: Vec<String>,
}

impl Default for ListenerPolicy {
    /// Open mode: everything, for this machine.
    fn default() -> Self {
        Self { open: true, services: Services::ALL, url_public: None, proxies: Vec::new(), origins: Vec::new() }
    }
}

impl ListenerPolicy {
    /// Whether this listener serves a path. Unlisted paths count as admin routes, so that a new route is not public by
    /// accident.
    pub(crate) fn offers(&self, path: &str) -> bool {
        match path {
            "/healthz" | "/readyz" => true,
            path if paths::below_streams(path).is_some() => self.services.streams,
            path if paths::is_xrpc(path) => self.services.xrpc,
            path if paths::is_queues(path) || paths::is_databases(path) => self.services.streams,
            paths::TOKENS => self.services.streams,
            _ => self.services.admin,
        }
    }

    /// The client's address: the peer, or the one that a trusted proxy reports.
    ///
    /// Proxies append to the list, so it is read from the end up to the first untrusted address. Earlier entries come
    /// from the client.
    pub(crate) fn client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let mut client = peer.to_canonical();
        let named = forwarded_for(headers);
        for address in named.iter().rev() {
            if !self.is_proxy(client) {
                break;
            }
            let Some(address) = address else { break };
            client = *address;
        }
        client
    }

    /// Whether an address is a trusted proxy's.
    pub(crate) fn is_proxy(&self, address: IpAddr) -> bool {
        self.proxies.iter().any(|network| network.contains(address))
    }
}

/// The addresses of `X-Forwarded-For`, or else of `Forwarded`, in their order; `None` where one is not an address.
fn forwarded_for(headers: &HeaderMap) -> Vec<Option<IpAddr>> {
    let texts = |name| headers.get_all(name).iter().filter_map(|value: &axum::http::HeaderValue| value.to_str().ok());
    let plain: Vec<_> = texts("x-forwarded-for").flat_map(|text| text.split(',')).map(address).collect();
    if !plain.is_empty() {
        return plain;
    }
    let elements = texts(header::FORWARDED.as_str()).flat_map(|text| text.split(','));
    let named = elements.map(|element| {
        let pairs = element.split(';').filter_map(|pair| pair.trim().split_once('='));
        pairs.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("for")).and_then(|(_, value)| address(value))
    });
    named.collect()
}

/// An address, with or without quotes, brackets and a port.
fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim().trim_matches('"');
    let bare = text.strip_prefix('[').and_then(|rest| rest.split_once(']')).map_or(text, |(address, _)| address);
    let parsed = bare.parse().or_else(|_| text.parse::<SocketAddr>().map(|address| address.ip()));
    parsed.ok().map(|address: IpAddr| address.to_canonical())
}

/// How a request reached this server. A request in axum's router carries one as an extension.
#[derive(Debug, Clone)]
pub(crate) struct Arrival {
    /// The other end of the connection.
    pub peer: SocketAddr,
    /// The client's address, for logs and rate limits.
    pub client: IpAddr,
    /// Whether the connection is TLS.
    pub secure: bool,
    /// The listener's policy.
    pub front: Arc<ListenerPolicy>,
}

impl Arrival {
    pub(crate) fn new(peer: SocketAddr, secure: bool, front: Arc<ListenerPolicy>) -> Self {
        Self { peer, client: peer.ip().to_canonical(), secure, front }
    }

    /// The arrival that the connection attached to a request.
    pub(crate) fn of(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }
}

impl Default for Arrival {
    /// A local request, for a router that is called without a connection.
    fn default() -> Self {
        Self::new(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0), false, Arc::default())
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::ListenerPolicy as Front;

#[cfg(test)]
mod tests {
    use super::*;

    fn client(proxies: &[&str], peer: &str, headers: &[(&'static str, &str)]) -> String {
        let proxies = proxies.iter().map(|text| text.parse().expect("a network")).collect();
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, value.parse().expect("a value"));
        }
        ListenerPolicy { proxies, ..ListenerPolicy::default() }
            .client(peer.parse().expect("an address"), &map)
            .to_string()
    }

    /// Otherwise a client could set the header and choose whose rate limit it uses.
    #[test]
    fn only_trusted_proxies_set_the_client_address() {
        const PROXY: &[&str] = &["10.0.0.0/8"];
        let forwarded_for = |value| [("x-forwarded-for", value)];
        assert_eq!(client(&[], "203.0.113.9", &forwarded_for("198.51.100.1")), "203.0.113.9");
        assert_eq!(client(PROXY, "203.0.113.9", &forwarded_for("198.51.100.1")), "203.0.113.9");
        assert_eq!(client(PROXY, "10.0.0.1", &forwarded_for("198.51.100.1")), "198.51.100.1");
        assert_eq!(
            client(PROXY, "10.0.0.1", &forwarded_for("6.6.6.6, 198.51.100.1")),
            "198.51.100.1",
            "the last forwarded address should be used"
        );
        assert_eq!(client(PROXY, "10.0.0.1", &forwarded_for("198.51.100.1, 10.0.0.2")), "198.51.100.1", "two proxies");
        assert_eq!(client(PROXY, "10.0.0.1", &forwarded_for("unknown, 10.0.0.2")), "10.0.0.2");
        assert_eq!(client(PROXY, "10.0.0.1", &[]), "10.0.0.1");
        assert_eq!(client(PROXY, "::ffff:10.0.0.1", &forwarded_for("198.51.100.1:4711")), "198.51.100.1");
        let forwarded = [("forwarded", "for=6.6.6.6, for=\"[2001:db8::7]:443\";proto=https")];
        assert_eq!(client(PROXY, "10.0.0.1", &forwarded), "2001:db8::7");
        let both = [("forwarded", "for=6.6.6.6"), ("x-forwarded-for", "198.51.100.1")];
        assert_eq!(client(PROXY, "10.0.0.1", &both), "198.51.100.1");
    }
}

//! Access control in open mode (no API key exists), which admits only direct requests from this machine.
//!
//! Without keys, the only protection is that no one else can reach the listener. This module blocks three ways around
//! that:
//! - DNS rebinding, detected by the `Host` header.
//! - A proxy, detected by `Forwarded`, `X-Forwarded-*`, `Via` or a vendor's own header.
//! - Another site's page in a local browser, detected by `Origin` or `Sec-Fetch-Site`. It can neither read nor write
//!   unless its origin is configured.
//!
//! A page from an allowed origin may use only the streams. Otherwise it could create the first API key with a request
//! that needs no CORS preflight. The owner would never see that key, and would be locked out.

use crate::core::cors::AllowedOrigins;
use crate::core::headers::get_rare;
use crate::core::paths::{below_streams, is_sqs, is_xrpc};
use crate::core::policy::{Arrival, ListenerPolicy};
use crate::error::{Code, Error};
use crate::names;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, Uri, header};
use std::net::IpAddr;

/// Checks a request's head. `open` says whether it is served without a key.
///
/// # Errors
/// `NOT_FOUND` if the listener does not serve the path, `MISDIRECTED_REQUEST` if it comes from another machine,
/// `FORBIDDEN` if it comes from another site's page.
pub(crate) fn check(
    head: &Parts,
    arrival: &Arrival,
    allowed_origins: &AllowedOrigins,
    open: bool,
) -> Result<(), Error> {
    let policy = &arrival.front;
    let path = head.uri.path();
    let offered = if is_sqs(&head.method, path, &head.headers) { policy.services.streams } else { policy.offers(path) };
    if !offered {
        let message = if path == "/metrics" || path.starts_with("/v1/admin/") {
            "this listener lacks the service `admin`, which has /metrics and the cluster commands. Use the node's admin \
             listener (by default http://127.0.0.1:4437 on its machine), or add a TLS listener with services = \
             [\"admin\"]; see docs/operations/deploy.md"
        } else {
            "this listener does not serve this path; see its `services` setting"
        };
        return Err(Error::new(Code::NotFound, message));
    }
    if !open {
        return check_proxy_only(head, arrival);
    }
    check_direct(head)?;
    // Let preflights through. A response without CORS headers is the rejection.
    if head.method == Method::OPTIONS {
        return Ok(());
    }
    match allowed_origins {
        AllowedOrigins::All => Ok(()),
        AllowedOrigins::Origin(origin) if streams_or_probe(head.uri.path()) || is_same_origin(origin, head) => Ok(()),
        AllowedOrigins::Origin(_) => Err(Error::new(Code::Forbidden, "cross-origin requests may access only streams")),
        // An OAuth client sends the browser here from its own site. The page only asks for a password.
        AllowedOrigins::None if head.method == Method::GET && path == "/oauth/authorize" => Ok(()),
        AllowedOrigins::None => Err(Error::new(
            Code::Forbidden,
            "cross-site requests are not allowed in open mode; add the origin to cors_origins, or use API keys",
        )),
    }
}

fn streams_or_probe(path: &str) -> bool {
    below_streams(path).is_some() || is_xrpc(path) || is_probe(path)
}

fn is_probe(path: &str) -> bool {
    matches!(path, "/healthz" | "/readyz")
}

/// Whether the page was served by this listener.
fn is_same_origin(origin: &HeaderValue, head: &Parts) -> bool {
    let host = head.uri.authority().map(|authority| authority.as_str().as_bytes());
    let host = host.or_else(|| head.headers.get(header::HOST).map(HeaderValue::as_bytes));
    let (_, page) = origin.to_str().ok().and_then(|origin| origin.split_once("://")).unwrap_or_default();
    host.is_some_and(|host| host.eq_ignore_ascii_case(page.as_bytes()))
}

/// A plaintext listener behind a proxy serves only that proxy, because other clients' keys would cross the network
/// unencrypted.
fn check_proxy_only(head: &Parts, arrival: &Arrival) -> Result<(), Error> {
    let probe = is_probe(head.uri.path());
    let policy = &arrival.front;
    if probe || arrival.secure || policy.proxies.is_empty() || policy.is_proxy(arrival.peer.ip()) {
        return Ok(());
    }
    Err(Error::new(
        Code::MisdirectedRequest,
        "this listener accepts requests only from its configured proxy; connect through the proxy",
    ))
}

/// Which browser pages may read the response.
pub(crate) fn allowed_origins(head: &Parts, policy: &ListenerPolicy, open: bool) -> AllowedOrigins {
    if !open {
        return AllowedOrigins::All;
    }
    let Some(first) = get_rare(&head.headers, &header::ORIGIN) else {
        // Some page requests have no `Origin`, but every current browser sends this header.
        let foreign = get_rare(&head.headers, &names::SEC_FETCH_SITE).is_some_and(|site| site == "cross-site");
        return if foreign { AllowedOrigins::None } else { AllowedOrigins::All };
    };
    let may = |origin: &HeaderValue| {
        let text = origin.to_str().unwrap_or_default();
        is_loopback_origin(text) || policy.origins.iter().any(|stated| stated == text)
    };
    let mut origins = head.headers.get_all(header::ORIGIN).iter();
    if origins.all(may) { AllowedOrigins::Origin(first.clone()) } else { AllowedOrigins::None }
}

/// Vendor-specific headers that proxies and CDNs add. Browsers and clients do not send them.
const VENDOR_PROXY_HEADERS: [&str; 6] =
    ["x-real-ip", "x-client-ip", "x-cluster-client-ip", "true-client-ip", "cf-connecting-ip", "fastly-client-ip"];

/// Whether a header shows that the request came through a proxy.
fn is_forwarding(name: &HeaderName) -> bool {
    let text = name.as_str();
    *name == header::FORWARDED
        || *name == header::VIA
        || text.starts_with("x-forwarded-")
        || VENDOR_PROXY_HEADERS.contains(&text)
}

fn check_direct(head: &Parts) -> Result<(), Error> {
    let forwarded = head.headers.keys().find(|name| is_forwarding(name));
    if let Some(name) = forwarded {
        return Err(misdirected(format!("the request came through a proxy ({name})")));
    }
    // HTTP/2 names the host in the authority, HTTP/1.1 in `Host`, and a proxy request in both. All must agree.
    let hosts = head.headers.get_all(header::HOST).iter().map(|value| value.to_str().unwrap_or_default());
    let mut named = head.uri.authority().map(|authority| authority.as_str()).into_iter().chain(hosts).peekable();
    if named.peek().is_none() {
        return Err(misdirected("the request has no Host header".to_owned()));
    }
    match named.find(|host| !is_loopback(host)) {
        None => Ok(()),
        Some(host) => Err(misdirected(format!("{host} is not a loopback name or address"))),
    }
}

fn misdirected(reason: String) -> Error {
    Error::new(Code::MisdirectedRequest, format!("{reason}; without API keys the server accepts only local requests"))
}

/// Whether an origin, such as `http://localhost:5173`, is on this machine. `null` is not.
fn is_loopback_origin(origin: &str) -> bool {
    origin.parse::<Uri>().ok().and_then(|uri| uri.authority().map(|host| is_loopback(host.as_str()))).unwrap_or(false)
}

/// Whether a host, with or without a port, is a loopback name or address in its usual spelling.
fn is_loopback(host: &str) -> bool {
    let is_number = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    // The usual hosts need no parser.
    if host.strip_prefix("127.0.0.1:").or(host.strip_prefix("localhost:")).is_some_and(is_number) {
        return true;
    }
    let (name, port) = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, port)) => (address, port),
        None => host.split_at(host.find(':').unwrap_or(host.len())),
    };
    let port_is_one = port.is_empty() || port.strip_prefix(':').is_some_and(is_number);
    let name = name.strip_suffix('.').unwrap_or(name);
    port_is_one
        && match name.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().is_loopback(),
            Err(_) => name.rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("localhost")),
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::policy::Services;
    use axum::http::Request;

    fn check_request(method: &str, headers: &[(&str, &str)]) -> Result<(), Code> {
        let mut request = Request::builder().method(method).uri("/v1/stream/a");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (head, ()) = request.body(()).expect("a request").into_parts();
        check_head(&head)
    }

    fn check_head(head: &Parts) -> Result<(), Code> {
        let arrival = Arrival::default();
        check(head, &arrival, &allowed_origins(head, &arrival.front, true), true).map_err(|error| error.code())
    }

    #[test]
    fn only_loopback_hosts_are_served() {
        for host in [
            "localhost",
            "LOCALHOST:4437",
            "localhost.",
            "app.localhost:1",
            "127.0.0.1",
            "127.8.9.1:80",
            "[::1]:4437",
            "[::1]",
        ] {
            assert_eq!(check_request("GET", &[("host", host)]), Ok(()), "{host}");
        }
        for host in [
            "",
            "example.com",
            "localhost.example.com",
            "127.0.0.1.example.com",
            "notlocalhost",
            "10.0.0.1:4437",
            "0.0.0.0",
            "[::]",
            "[::1]evil",
            "[::1",
            "127.1",
            "0x7f.0.0.1",
            "localhost@evil.com",
            "localhost:evil.com",
            "[2001:db8::1]:80",
            "::1:evil",
        ] {
            assert_eq!(check_request("GET", &[("host", host)]), Err(Code::MisdirectedRequest), "{host:?}");
        }
        assert_eq!(check_request("GET", &[]), Err(Code::MisdirectedRequest));
        assert_eq!(check_request("GET", &[("host", "localhost"), ("host", "evil.com")]), Err(Code::MisdirectedRequest));
    }

    #[test]
    fn absolute_target_must_be_loopback() {
        let request = Request::builder().uri("http://evil.com/v1/stream/a").header("host", "localhost");
        let (head, ()) = request.body(()).expect("a request").into_parts();
        assert_eq!(check_head(&head), Err(Code::MisdirectedRequest));
    }

    #[test]
    fn proxied_request_is_misdirected() {
        let common = ["forwarded", "via", "x-forwarded-for", "X-Forwarded-Proto", "x-forwarded-anything"];
        for name in common.into_iter().chain(VENDOR_PROXY_HEADERS) {
            assert_eq!(
                check_request("GET", &[("host", "localhost"), (name, "x")]),
                Err(Code::MisdirectedRequest),
                "{name}"
            );
        }
    }

    /// Otherwise any web page could read a developer's local server.
    #[test]
    fn cross_site_page_is_forbidden() {
        for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH"] {
            for foreign in [
                ("origin", "https://example.com"),
                ("origin", "null"),
                ("origin", ""),
                ("origin", "https://localhost.example.com"),
                ("sec-fetch-site", "cross-site"),
            ] {
                assert_eq!(
                    check_request(method, &[("host", "localhost"), foreign]),
                    Err(Code::Forbidden),
                    "{method} {foreign:?}"
                );
            }
            for own in
                [("origin", "http://localhost:5173"), ("origin", "http://[::1]:1"), ("sec-fetch-site", "same-origin")]
            {
                assert_eq!(check_request(method, &[("host", "localhost"), own]), Ok(()), "{method} {own:?}");
            }
            let own = [("host", "127.0.0.1"), ("origin", "http://localhost:5173"), ("sec-fetch-site", "cross-site")];
            assert_eq!(
                check_request(method, &own),
                Ok(()),
                "a loopback origin should be allowed even if marked cross-site"
            );
            assert_eq!(
                check_request(method, &[("host", "localhost")]),
                Ok(()),
                "a request without browser headers should be allowed"
            );
        }
        assert_eq!(check_request("OPTIONS", &[("host", "localhost"), ("origin", "https://example.com")]), Ok(()));
    }

    /// A text POST needs no preflight, so an allowed page could otherwise create the first key blindly and lock the
    /// owner out.
    #[test]
    fn allowed_page_can_use_only_streams() {
        let policy =
            ListenerPolicy { origins: vec!["https://app.example.com".to_owned()], ..ListenerPolicy::default() };
        let arrival = Arrival::new("127.0.0.1:1".parse().expect("an address"), false, std::sync::Arc::new(policy));
        let check_request = |path: &str, origin: &str| {
            let request = Request::builder().method("POST").uri(path);
            let request = request.header("host", "localhost:4437").header("origin", origin);
            let (head, ()) = request.body(()).expect("a request").into_parts();
            check(&head, &arrival, &allowed_origins(&head, &arrival.front, true), true).map_err(|error| error.code())
        };
        for page in ["http://localhost:5173", "http://127.0.0.1:4437", "https://app.example.com"] {
            assert_eq!(check_request("/v1/stream/a", page), Ok(()), "{page}");
            assert_eq!(check_request("/healthz", page), Ok(()), "{page}");
            for path in ["/v1/keys", "/v1/admin/backups", "/metrics", "/v1/streams", "/anything"] {
                assert_eq!(check_request(path, page), Err(Code::Forbidden), "{page} {path}");
            }
        }
        assert_eq!(check_request("/v1/keys", "http://localhost:4437"), Ok(()), "a same-origin page should be allowed");
    }

    #[test]
    fn unknown_paths_count_as_admin() {
        let with = |services| ListenerPolicy { services, ..ListenerPolicy::default() };
        let streams = with(Services { streams: true, ..Services::NONE });
        let admin = with(Services { admin: true, ..Services::NONE });
        let xrpc = with(Services { xrpc: true, ..Services::NONE });
        for path in ["/xrpc", "/xrpc/_health", "/.well-known/did.json", "/healthz"] {
            assert!(xrpc.offers(path), "{path}");
            assert!(path == "/healthz" || !streams.offers(path) && !admin.offers(path), "{path}");
        }
        for path in ["/v1/stream/a", "/v1/pds/accounts", "/v1/keys", "/metrics", "/xrpcs", "/.well-knownst"] {
            assert!(!xrpc.offers(path), "{path}");
        }
        for (path, on_streams, on_admin) in [
            ("/healthz", true, true),
            ("/readyz", true, true),
            ("/v1/stream/a", true, false),
            ("/v1/stream", true, false),
            ("/v1/streams", false, true),
            ("/metrics", false, true),
            ("/v1/admin/status", false, true),
            ("/v1/keys", false, true),
            ("/v1/pds/accounts", false, true),
            ("/anything", false, true),
        ] {
            assert_eq!((streams.offers(path), admin.offers(path)), (on_streams, on_admin), "{path}");
        }
    }

    #[test]
    fn listener_behind_a_proxy_serves_only_that_proxy() {
        let policy = ListenerPolicy {
            open: false,
            proxies: vec!["10.0.0.0/8".parse().expect("a network")],
            ..ListenerPolicy::default()
        };
        let policy = std::sync::Arc::new(policy);
        for (peer, path, secure, answered) in [
            ("10.0.0.1:1", "/v1/stream/a", false, true),
            ("192.0.2.1:1", "/v1/stream/a", false, false),
            ("127.0.0.1:1", "/v1/stream/a", false, false),
            ("192.0.2.1:1", "/readyz", false, true),
            ("192.0.2.1:1", "/v1/stream/a", true, true),
        ] {
            let arrival = Arrival::new(peer.parse().expect("an address"), secure, policy.clone());
            let request = Request::builder().uri(path).header("host", "streams.example.com");
            let (head, ()) = request.body(()).expect("a request").into_parts();
            let result = check(&head, &arrival, &allowed_origins(&head, &policy, policy.open), policy.open)
                .map_err(|error| error.code());
            assert_eq!(result, if answered { Ok(()) } else { Err(Code::MisdirectedRequest) }, "{peer} {path}");
        }
    }
}

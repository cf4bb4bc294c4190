//! Tests the outbound HTTP client's address checks, redirect handling and response limits.
//!
//! Requests go only to listeners of these tests. Other addresses are classified and never dialled.

use super::*;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const LIMITS: Limits = Limits { timeout: Duration::from_secs(20), response_bytes_max: 5 };

fn client(allow: &[Network], addresses: &'static str) -> Outbound {
    let resolver = move |_: &str| Ok(addresses.split_whitespace().map(|text| text.parse().unwrap()).collect());
    Outbound::with_resolver(allow.to_vec(), Arc::new(resolver))
}

fn get(url: &str) -> Request<Body> {
    Request::get(url).body(Body::empty()).unwrap()
}

/// Sends `response` on one connection, then keeps it open.
async fn server(response: &'static str) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://service.test:{}/", listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
        stream.write_all(response.as_bytes()).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    url
}

#[test]
fn only_global_unicast_addresses_are_public() {
    let private = "0.0.0.0 10.1.2.3 100.64.0.1 127.9.9.9 169.254.1.1 172.31.255.255 192.168.0.1 198.19.0.1 224.0.0.1 \
        255.255.255.255 :: ::1 ::10.0.0.1 ::ffff:10.0.0.1 64:ff9b::10.0.0.1 64:ff9b:1::1 2002:a00:1:: 2001::1 fd00::1 fe80::1 ff02::1";
    let public = "11.0.0.0 100.128.0.0 172.32.0.0 ::ffff:11.0.0.0 64:ff9b::11.0.0.0 2a00::";
    for (list, expected) in [(private, false), (public, true)] {
        list.split(' ').for_each(|text| assert_eq!(guard::is_public(text.parse().unwrap()), expected, "{text}"));
    }
}

#[tokio::test]
async fn every_resolved_address_and_the_url_are_checked() {
    let check = async |addresses, url: &str| client(&[], addresses).check(&url.parse().unwrap()).await;
    assert_eq!(check("11.0.0.0", "https://a.test/").await, Ok(()));
    assert_eq!(check("11.0.0.0 10.0.0.0", "https://a.test/").await, Err(OutboundError::Forbidden("a.test".into())));
    assert_eq!(check("", "https://a.test/").await, Err(OutboundError::Resolve("a.test".into())));
    for url in ["http://a.test/", "ftp://a.test/", "https://user@a.test/", "https://a.test:99999/", "/path"] {
        assert!(matches!(check("11.0.0.0", url).await, Err(OutboundError::Url(_))), "{url}");
    }
}

#[tokio::test]
async fn a_private_address_is_rejected_before_any_connection() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let (port, client) = (listener.local_addr().unwrap().port(), client(&[], "127.0.0.1"));
    for origin in ["http://a.test", "https://a.test", "http://127.0.0.1", "https://[::ffff:127.0.0.1]"] {
        let result = client.fetch(get(&format!("{origin}:{port}/")), LIMITS).await;
        assert!(matches!(result, Err(OutboundError::Forbidden(_))), "{origin}: {result:?}");
    }
    assert_eq!(listener.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn a_name_is_resolved_once_and_a_redirect_is_not_followed() {
    static LOOKUPS: AtomicUsize = AtomicUsize::new(0);
    let resolver = |_: &str| {
        LOOKUPS.fetch_add(1, Ordering::Relaxed);
        Ok(vec![IpAddr::from(Ipv4Addr::LOCALHOST)])
    };
    let client = Outbound::with_resolver(Network::LOOPBACK.to_vec(), Arc::new(resolver));
    let url = server("HTTP/1.1 302 Found\r\nlocation: /next\r\ncontent-length: 5\r\n\r\nmoved").await;
    let response = client.fetch(get(&url), LIMITS).await.unwrap();
    assert_eq!((response.status().as_u16(), &response.body()[..]), (302, &b"moved"[..]));
    assert_eq!(LOOKUPS.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_large_or_stalled_response_fails() {
    let client = client(&Network::LOOPBACK, "127.0.0.1");
    let brief = Limits { timeout: Duration::from_millis(100), ..LIMITS };
    for (response, limits, expected) in [
        ("HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\n", LIMITS, OutboundError::TooLarge(5)),
        ("HTTP/1.1 200 OK\r\n\r\nsixsix", LIMITS, OutboundError::TooLarge(5)),
        ("", brief, OutboundError::Timeout),
        ("HTTP/1.1 200 OK\r\n\r\nx", brief, OutboundError::Timeout),
    ] {
        assert_eq!(client.fetch(get(&server(response).await), limits).await.unwrap_err(), expected);
    }
}

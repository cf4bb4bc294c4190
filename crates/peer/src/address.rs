//! Where a node listens, given the name by which its peers reach it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};

/// Debian's `/etc/hosts` maps a machine's own name to this address. Other machines resolve the name differently.
const OWN_NAME_ALIAS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));

const PEER_PORT: u16 = 4439;

/// As [`parse`], and `:PORT` means all interfaces.
/// # Errors
/// What was expected.
pub fn parse_listen(text: &str) -> Result<String, &'static str> {
    parse(text).or_else(|why| if text.starts_with(':') { parse(&format!("0.0.0.0{text}")) } else { Err(why) })
}

/// Turns `HOST[:PORT]` into `host:port`.
/// # Errors
/// What was expected.
pub fn parse(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, PEER_PORT).to_string());
    }
    match text.rsplit_once(':').map_or((text, Ok(PEER_PORT)), |(host, port)| (host, port.parse())) {
        (host, Ok(port @ 1..)) if !host.is_empty() && !host.contains('/') => Ok(format!("{host}:{port}")),
        _ => Err("expected a host with an optional port, such as node1.example.com:4439"),
    }
}

/// Whether a peer address resolves to this machine.
#[must_use]
pub fn is_local(address: &str) -> bool {
    address.to_socket_addrs().is_ok_and(|mut sockets| sockets.any(|socket| can_bind(socket.ip())))
}

/// Where a node with this peer address listens. A name may resolve late, or to another address after a restart.
#[must_use]
pub fn default_listen(address: &str) -> String {
    let is_loopback = || address.to_socket_addrs().is_ok_and(|mut all| all.all(|socket| socket.ip().is_loopback()));
    if address.parse::<SocketAddr>().is_ok() || is_loopback() {
        return address.to_owned();
    }
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(PEER_PORT);
    let [both, ipv4] = all_interfaces(port);
    if can_bind(both.ip()) { both.to_string() } else { ipv4.to_string() }
}

fn can_bind(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Opens the peer listener on `host:port`.
/// # Errors
/// If the name does not resolve, or the address is taken or not this machine's.
pub fn bind(address: &str) -> io::Result<TcpListener> {
    TcpListener::bind(&candidates(address, address.to_socket_addrs()?.collect())[..])
}

fn candidates(address: &str, resolved: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let is_name = address.parse::<SocketAddr>().is_err();
    match resolved.iter().find(|socket| is_name && socket.ip() == OWN_NAME_ALIAS) {
        Some(alias) => all_interfaces(alias.port()).to_vec(),
        None => resolved,
    }
}

/// The first takes both address families. The second is for a machine without IPv6.
fn all_interfaces(port: u16) -> [SocketAddr; 2] {
    [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_host_name_on_debian_listens_on_all_interfaces() {
        let sockets = |text: &str| vec![text.parse::<SocketAddr>().expect("an address")];
        assert_eq!(candidates("a:7", sockets("127.0.1.1:7")), all_interfaces(7));
        for (address, ip) in [("127.0.1.1:7", "127.0.1.1:7"), ("localhost:7", "127.0.0.1:7"), ("a:7", "192.0.2.1:7")] {
            assert_eq!(candidates(address, sockets(ip)), sockets(ip));
        }
    }

    #[test]
    fn a_peer_address_gets_the_default_port() {
        for (typed, meant) in [("a", "a:4439"), (" a:7", "a:7"), ("::1", "[::1]:4439"), ("[::1]:7", "[::1]:7")] {
            assert_eq!(parse(typed).as_deref(), Ok(meant));
        }
        for wrong in ["", ":7", "a:", "a:0", "a:70000", "http://a:7"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}

//! Where a node listens, given the name by which its peers reach it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _};

/// Debian's `/etc/hosts` maps a machine's own name to this address. Other machines resolve the name differently.
const OWN_NAME_ALIAS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));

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
}

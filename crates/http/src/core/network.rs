//! IP networks, as used in settings.

use ipnet::IpNet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;
use thiserror::Error;

/// An address or a CIDR range: `10.0.0.7`, `10.0.0.0/8`, `fd00::/8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network(IpNet);

/// An invalid address or network.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is neither an address such as 10.0.0.7 nor a network such as 10.0.0.0/8")]
pub struct NetworkError(String);

impl Network {
    /// The loopback networks.
    pub const LOOPBACK: [Self; 2] = [
        Self(IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8)),
        Self(IpNet::new_assert(IpAddr::V6(Ipv6Addr::LOCALHOST), 128)),
    ];

    /// Whether it contains `address`. IPv4-mapped IPv6 addresses count as IPv4.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    /// Whether it contains every address.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        self.0.prefix_len() == 0
    }

    /// Whether it is too large to be one operator's: wider than `10.0.0.0/8` or an IPv6 /48. Private IPv6, `fc00::/7`,
    /// is allowed.
    #[must_use]
    pub fn is_wide(&self) -> bool {
        match self.0.addr() {
            IpAddr::V4(_) => self.0.prefix_len() < 8,
            IpAddr::V6(address) => {
                self.0.prefix_len() < 48 && (self.0.prefix_len() < 7 || address.octets()[0] & 0xfe != 0xfc)
            }
        }
    }
}

impl FromStr for Network {
    type Err = NetworkError;

    fn from_str(text: &str) -> Result<Self, NetworkError> {
        let wrong = || NetworkError(text.to_owned());
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address: IpAddr = address.trim().parse().map_err(|_| wrong())?;
        let Some(bits) = bits else { return Ok(Self(address.into())) };
        bits.trim().parse().ok().and_then(|bits| IpNet::new(address, bits).ok()).map(Self).ok_or_else(wrong)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contains(network: &str, address: &str) -> bool {
        network.parse::<Network>().expect(network).contains(address.parse().expect(address))
    }

    #[test]
    fn wide_networks_are_recognised() {
        for (network, wide, everything) in [
            ("0.0.0.0/0", true, true),
            ("::/0", true, true),
            ("0.0.0.0/1", true, false),
            ("10.0.0.0/8", false, false),
            ("192.0.2.1", false, false),
            ("2000::/3", true, false),
            ("2001:db8::/48", false, false),
            ("fd00::/8", false, false),
            ("fe00::/8", true, false),
        ] {
            let parsed = network.parse::<Network>().expect(network);
            assert_eq!((parsed.is_wide(), parsed.is_everything()), (wide, everything), "{network}");
        }
    }

    #[test]
    fn network_contains_its_prefix() {
        for (network, address, inside) in [
            ("10.0.0.0/8", "10.255.1.2", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("192.0.2.1", "192.0.2.1", true),
            ("192.0.2.1", "192.0.2.2", false),
            ("0.0.0.0/0", "203.0.113.9", true),
            ("10.0.0.0/8", "::ffff:10.1.1.1", true),
            ("fd00::/8", "fdab::1", true),
            ("fd00::/8", "fe80::1", false),
            ("::/0", "10.0.0.1", false),
            ("10.0.0.0/9", "10.128.0.1", false),
        ] {
            assert_eq!(contains(network, address), inside, "{network} {address}");
        }
        for wrong in ["", "10.0.0.0/33", "::/129", "10.0.0/8", "proxy.example.com", "10.0.0.0/", "10.0.0.0/-1"] {
            assert!(wrong.parse::<Network>().is_err(), "{wrong:?}");
        }
    }
}

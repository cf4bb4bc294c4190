//! The list of a cluster's node addresses, for failover.

use crate::redact::redacted;
use std::fmt;
use std::str::FromStr;
use thiserror::Error;
use ureq::http::Uri;

/// Addresses in one list. A request may try them all, so this bounds how long it takes.
pub const NODES_MAX: usize = 16;

/// Why a node list is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NodesError {
    /// An entry is not a node's address.
    #[error("{:?} is not a node address: expected http://HOST:PORT or https://HOST:PORT, without a path", redacted(.0))]
    Address(String),
    /// The list is too long.
    #[error("a node list has at most {NODES_MAX} addresses")]
    TooMany,
}

/// Nodes of one cluster. The text form is URLs separated by commas or whitespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Nodes(Vec<String>);

impl Nodes {
    /// The nodes in `HIGHWATER_NODES`; none if it is unset.
    /// # Errors
    /// The list is invalid.
    pub fn from_environment() -> Result<Self, NodesError> {
        std::env::var_os("HIGHWATER_NODES").unwrap_or_default().to_string_lossy().parse()
    }

    /// The addresses, as `scheme://host[:port]`.
    #[must_use]
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }
}

impl FromStr for Nodes {
    type Err = NodesError;

    fn from_str(text: &str) -> Result<Self, NodesError> {
        let mut nodes = Vec::new();
        let entries = text.trim_start_matches('\u{feff}').split(',').flat_map(str::split_whitespace);
        for entry in entries {
            let node = entry.trim_end_matches('/').to_ascii_lowercase();
            if !is_origin(&node) {
                return Err(NodesError::Address(entry.to_owned()));
            }
            if !nodes.contains(&node) {
                nodes.push(node);
            }
            if nodes.len() > NODES_MAX {
                return Err(NodesError::TooMany);
            }
        }
        Ok(Self(nodes))
    }
}

impl fmt::Display for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

/// Whether the text is a scheme, a host, perhaps a port, and nothing else.
fn is_origin(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else { return false };
    let (Some(scheme @ ("http" | "https")), Some(host)) = (uri.scheme_str(), uri.host()) else { return false };
    let port = uri.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
    (1..=253).contains(&host.len()) && text == format!("{scheme}://{host}{port}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_list_accepts_common_formats() {
        let nodes: Nodes = "\u{feff}HTTP://A:1/, https://b\r\nhttp://[::1]:2,http://a:1,".parse().expect("valid");
        assert_eq!(nodes.to_string(), "http://a:1,https://b,http://[::1]:2");
        for bad in
            ["a:1", "ftp://a", "http://", "http://:1", "http://a/v1", "http://u@a", "http://a?b", "http://a:99999"]
        {
            assert_eq!(bad.parse::<Nodes>(), Err(NodesError::Address(bad.to_owned())));
        }
        let many: String = (0..=NODES_MAX).map(|n| format!("http://n{n} ")).collect();
        assert_eq!(many.parse::<Nodes>(), Err(NodesError::TooMany));
    }
}

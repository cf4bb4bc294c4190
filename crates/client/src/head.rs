//! Parses HEAD responses: the server's identity and the stream's state.

use crate::headers::{Headers, canonical_decimal};
use highwater_base::{Incarnation, Offset};

/// The protocol version that this client speaks: 0.11, encoded as major x 1000 + minor.
pub const PROTOCOL: u32 = 11;

/// The responding server's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The protocol version.
    pub protocol: u32,
    /// The cluster ID, compared exactly.
    pub cluster_id: String,
}

/// Parses the identity from a HEAD response, including a 404. Returns `None` if either header is missing.
#[must_use]
pub fn identity(headers: &Headers) -> Option<Identity> {
    let protocol = headers.parsed("ursula-protocol", canonical_decimal).ok().flatten()?;
    let cluster_id = headers.text("ursula-cluster-id").ok().flatten()?;
    let fits = (1..=64).contains(&cluster_id.len())
        && cluster_id.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
    fits.then_some(Identity { protocol: u32::try_from(protocol).ok()?, cluster_id: cluster_id.to_owned() })
}

/// When a stream expires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expiry {
    /// This many seconds after its last read or write.
    Ttl(u64),
    /// At this RFC 3339 time.
    At(String),
}

impl Expiry {
    pub(crate) fn header(&self) -> (&'static str, String) {
        match self {
            Self::Ttl(ttl_s) => ("stream-ttl", ttl_s.to_string()),
            Self::At(at) => ("stream-expires-at", at.clone()),
        }
    }
}

/// A stream's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// Its incarnation ID, which changes when the stream is recreated or the server is restored.
    pub incarnation: Incarnation,
    /// The offset after its last byte.
    pub next: Offset,
    /// The first retained offset.
    pub retained: Offset,
    /// Whether it is closed.
    pub closed: bool,
    /// Its content type as the server sent it, or empty.
    pub content_type: String,
    /// The previous incarnation, and the offset below which both have the same bytes.
    pub previous: Option<(Incarnation, Offset)>,
    /// When the stream expires.
    pub expiry: Option<Expiry>,
    /// The request size limit of the server or an intermediary.
    pub request_bytes_max: Option<u64>,
}

/// Parses a successful HEAD. Returns `None` if a header is missing or malformed.
#[must_use]
pub fn head(headers: &Headers) -> Option<Head> {
    let next = headers.offset("stream-next-offset").ok()??;
    let retained = headers.offset("stream-retained-offset").ok()?.unwrap_or_default();
    let incarnation = headers.incarnation("stream-incarnation").ok()??;
    let previous = headers.incarnation("stream-previous-incarnation").ok()?;
    let inherited = headers.offset("stream-inherited-offset").ok()?;
    let previous = match (previous, inherited) {
        (None, None) => None,
        (Some(previous), Some(inherited)) if previous != incarnation && inherited <= next => {
            Some((previous, inherited))
        }
        _ => return None,
    };
    (retained <= next).then_some(Head {
        incarnation,
        next,
        retained,
        closed: headers.flag("stream-closed").ok()?,
        content_type: headers.text("content-type").ok()?.unwrap_or_default().to_owned(),
        previous,
        expiry: expiry(headers)?,
        request_bytes_max: headers.parsed("ursula-max-request-bytes", canonical_decimal).ok()?,
    })
}

/// Parses the expiry. The outer `None` means that it is malformed or given twice.
fn expiry(headers: &Headers) -> Option<Option<Expiry>> {
    let ttl_s = headers.parsed("stream-ttl", canonical_decimal).ok()?;
    let at = headers.text("stream-expires-at").ok()?;
    match (ttl_s, at) {
        (Some(_), Some(_)) => None,
        (ttl_s, at) => Some(ttl_s.map(Expiry::Ttl).or(at.map(|at| Expiry::At(at.to_owned())))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: [(&str, &str); 5] = [
        ("Stream-Incarnation", "4503599627370497"),
        ("Stream-Next-Offset", "00000000000000000007"),
        ("Stream-Retained-Offset", "00000000000000000003"),
        ("Stream-Previous-Incarnation", "4503599627370498"),
        ("Stream-Inherited-Offset", "00000000000000000005"),
    ];

    #[test]
    fn head_requires_all_headers() {
        let head_of = |fields: &[(&str, &str)]| head(&Headers::new(fields.iter().map(|&(n, v)| (n, v))));
        let whole = head_of(&FULL).expect("a whole head");
        assert_eq!((whole.next, whole.retained), (Offset(7), Offset(3)));
        assert_eq!(whole.previous.map(|(_, inherited)| inherited), Some(Offset(5)));
        assert!(head_of(&FULL[..3]).is_some_and(|head| head.previous.is_none()));
        assert_eq!(head_of(&FULL[..4]), None, "a history event needs both of its headers");
        assert_eq!(head_of(&FULL[1..3]), None, "no token");
    }

    #[test]
    fn partial_identity_is_ignored() {
        let identity_of = |fields: &[(&str, &str)]| identity(&Headers::new(fields.iter().map(|&(n, v)| (n, v))));
        let both = [("Ursula-Protocol", "11"), ("Ursula-Cluster-Id", "a.b_c-1")];
        assert_eq!(identity_of(&both), Some(Identity { protocol: 11, cluster_id: "a.b_c-1".to_owned() }));
        assert_eq!(identity_of(&both[..1]), None);
        assert_eq!(identity_of(&both[1..]), None);
        assert_eq!(identity_of(&[("Ursula-Protocol", "11"), ("Ursula-Cluster-Id", "a b")]), None);
    }
}

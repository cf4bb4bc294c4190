//! Allocates DIDs and handles within a *zone*, the DNS domain under which this server names its accounts. Names are
//! never reused.

#[cfg(test)]
mod tests;
mod words;

use crate::account::Account;
use crate::state::State;
use highwater_repo::syntax::{Did, Handle};
use std::fmt;
use std::str::FromStr;
use thiserror::Error;

/// The length limit of a DNS label.
const LABEL_BYTES_MAX: usize = 63;
/// Hexadecimal digits in a DID's label. A server that lost recent accounts reissues a given name with probability
/// 10^-12.
const LABEL_DIGITS: usize = 10;
/// Attempts before adding a third word, and again before giving up.
const ATTEMPTS_MAX: usize = 64;
/// Words in a generated handle, initially and after [`ATTEMPTS_MAX`] attempts.
const WORDS: [usize; 2] = [2, 3];

/// The domain under which names are allocated. Only `localhost` has a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Zone {
    host: String,
    port: Option<u16>,
    /// Further domains under which handles are allocated.
    handle_domains: Vec<String>,
}

/// Why names could not be allocated.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NameError {
    /// The zone is invalid.
    #[error("{0:?} is not a valid zone: use a lowercase host name with at least two labels, or localhost with a port")]
    Zone(String),
    /// The handle is not valid for this zone.
    #[error(
        "{handle:?} is not a valid handle for this server: use one label of lowercase letters, digits and hyphens, \
         followed by .{zone}"
    )]
    Handle {
        /// The requested handle.
        handle: String,
        /// The zone.
        zone: String,
    },
    /// The name is or was in use.
    #[error("{0} is already taken; names of erased accounts are not reused")]
    Taken(String),
    /// No unused name could be generated.
    #[error("cannot generate an unused name after {ATTEMPTS_MAX} attempts")]
    Exhausted,
}

/// An account's names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Names {
    /// Its permanent DID.
    pub did: Did,
    /// Its handle.
    pub handle: Handle,
}

const RESERVED: &str = "abuse admin administrator api atproto autoconfig autodiscover bluesky bsky cdn ftp help hostmaster \
    imap localhost login mail moderation moderator mta-sts noreply ns1 ns2 oauth official pds postmaster relay root \
    security smtp staff support webmaster wpad www xrpc";

/// Whether this is a lowercase domain name under a top-level domain that the handle specification lets resolve.
#[must_use]
pub fn is_resolvable(name: &str) -> bool {
    const DISALLOWED: [&str; 8] =
        [".alt", ".arpa", ".example", ".internal", ".invalid", ".local", ".localhost", ".onion"];
    highwater_repo::syntax::is_handle(name)
        && name.split('.').all(is_label)
        && !DISALLOWED.iter().any(|tld| name.ends_with(tld))
}

fn is_label(label: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        && !label.starts_with('-')
        && !label.ends_with('-')
}

impl FromStr for Zone {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let bad = || NameError::Zone(text.to_owned());
        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| bad())?)),
            None => (text, None),
        };
        // Leave room for an account's label: 63 bytes and a dot.
        let is_valid = host.len() < 253 - LABEL_BYTES_MAX && host.split('.').all(is_label);
        let last = host.rsplit('.').next().unwrap_or_default();
        let letter = last.starts_with(|first: char| first.is_ascii_alphabetic());
        let local = host == "localhost";
        // The protocol allows a port only for localhost.
        if !is_valid || !letter || local != port.is_some() || !local && !host.contains('.') || port == Some(0) {
            return Err(bad());
        }
        Ok(Self { host: host.to_owned(), port, handle_domains: Vec::new() })
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl Zone {
    /// The zone of a DID, or `None` if Highwater could not have allocated it or it does not name its zone's port.
    #[must_use]
    pub fn of(did: &Did) -> Option<Self> {
        let host = did.as_str().strip_prefix("did:web:")?.replace("%3A", ":");
        // On localhost, the zone itself can be an account's DID.
        let below = if without_port(&host) == "localhost" { &host } else { host.split_once('.')?.1 };
        below.parse().ok()
    }

    /// The zone that `did` needs, as an operator would set it, if that is not this one.
    #[must_use]
    pub fn conflict_with(&self, did: &Did) -> Option<String> {
        match Self::of(did) {
            Some(theirs) => (theirs.host != self.host || theirs.port != self.port).then(|| theirs.to_string()),
            None => (did.as_str().ends_with(".localhost") && self.port.is_none()).then(|| "localhost:PORT".to_owned()),
        }
    }

    /// Its host name.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Also allocates handles under these domains, which have no leading dot.
    #[must_use]
    pub fn with_handle_domains(self, handle_domains: Vec<String>) -> Self {
        Self { handle_domains, ..self }
    }

    /// The domains that are offered at sign-up.
    #[must_use]
    pub fn offered_domains(&self) -> &[String] {
        if self.handle_domains.is_empty() { std::slice::from_ref(&self.host) } else { &self.handle_domains }
    }

    /// The first label of a name directly under the zone or one of its handle domains.
    fn handle_label<'a>(&self, name: &'a str) -> Option<&'a str> {
        let (label, domain) = name.split_once('.')?;
        let is_ours = domain == self.host || name != self.host && self.handle_domains.iter().any(|own| own == domain);
        is_ours.then_some(label)
    }

    /// The PDS endpoint for DID documents.
    #[must_use]
    pub fn endpoint(&self) -> String {
        match self.port {
            Some(port) => format!("http://{}:{port}", self.host),
            None => format!("https://{}", self.host),
        }
    }

    fn did_of_host(&self, host: &str) -> Option<Did> {
        let port = self.port.map(|port| format!("%3A{port}")).unwrap_or_default();
        format!("did:web:{host}{port}").parse().ok()
    }

    /// The account whose DID document is served at this host, ignoring the port.
    #[must_use]
    pub fn account_at<'a>(&self, state: &'a State, host: &str) -> Option<&'a Account> {
        let with_port = self.did_at(host)?;
        state.by_did(with_port.as_str()).or_else(|| state.by_did(did_without_port(host)?.as_str()))
    }

    /// The DID of this host, with the zone's port if it has one. See [`Self::account_at`].
    #[must_use]
    pub fn did_at(&self, host: &str) -> Option<Did> {
        let host = without_port(host).to_ascii_lowercase();
        let label = host.strip_suffix(&self.host).and_then(|rest| rest.strip_suffix('.'));
        // On localhost the zone itself can be one account's DID, which resolves without DNS.
        let alone = self.port.is_some() && host == self.host;
        (alone || label.is_some_and(is_label)).then(|| self.did_of_host(&host)).flatten()
    }

    /// The handle that corresponds to this host. The account may not exist.
    #[must_use]
    pub fn handle_at(&self, host: &str) -> Option<Handle> {
        self.handle(&without_port(host).to_ascii_lowercase()).ok()
    }

    /// Parses a handle within this zone.
    /// # Errors
    /// [`NameError::Handle`].
    pub fn handle(&self, text: &str) -> Result<Handle, NameError> {
        let label = self.handle_label(text);
        let handle = label.filter(|label| is_label(label)).and_then(|_| text.parse().ok());
        handle.ok_or_else(|| NameError::Handle { handle: text.to_owned(), zone: self.host.clone() })
    }

    /// Whether a name is the zone or one of its subdomains.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        name.strip_suffix(&self.host).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
            || self.handle_label(name).is_some()
    }

    /// A handle on another domain, or the zone's own domain. The caller must verify it before activating the account.
    #[must_use]
    pub fn custom_handle(&self, text: &str) -> Option<Handle> {
        text.parse().ok().filter(|_| (text == self.host || !self.contains(text)) && is_resolvable(text))
    }

    /// Whether a handle of this zone could be mistaken for the operator or its infrastructure.
    #[must_use]
    pub fn is_reserved(&self, handle: &str) -> bool {
        self.handle_label(handle).is_some_and(|label| RESERVED.split(' ').any(|name| name == label))
    }

    /// Allocates a random DID, and either the requested handle or one made of random words.
    ///
    /// `taken` must report names that were ever used (see [`is_taken`]) or are reserved by pending accounts.
    /// # Errors
    /// [`NameError`].
    pub fn give(
        &self,
        handle: Option<&str>,
        taken: impl Fn(&str) -> bool,
        mut random: impl FnMut() -> u64,
    ) -> Result<Names, NameError> {
        // One host is never the DID of one account and the handle of another.
        let host_taken = |host: &str| {
            let dids = [self.did_of_host(host), did_without_port(host)];
            taken(host) || dids.iter().any(|did| did.as_ref().is_none_or(|did| taken(did.as_str())))
        };
        let handle = match handle {
            Some(text) => {
                let handle = self.custom_handle(text).map_or_else(|| self.handle(text), Ok)?;
                if host_taken(handle.as_str()) {
                    return Err(NameError::Taken(handle.to_string()));
                }
                handle
            }
            None => {
                let mut draws = WORDS.into_iter().flat_map(|words| std::iter::repeat_n(words, ATTEMPTS_MAX));
                let drawn = draws.find_map(|words| {
                    let handle = self.handle(&format!("{}.{}", random_words(words, &mut random), self.host)).ok()?;
                    (!host_taken(handle.as_str())).then_some(handle)
                });
                drawn.ok_or(NameError::Exhausted)?
            }
        };
        let did = (0..ATTEMPTS_MAX).find_map(|_| {
            let digits = format!("{:016x}", random());
            let host = format!("{}.{}", &digits[..LABEL_DIGITS], self.host);
            let did = did_without_port(&host)?;
            (!host_taken(&host) && host != handle.as_str()).then_some(did)
        });
        Ok(Names { did: did.ok_or(NameError::Exhausted)?, handle })
    }

    /// The DID of the zone itself, if the zone is localhost.
    #[must_use]
    pub fn did_alone(&self) -> Option<Did> {
        self.did_of_host(&self.host).filter(|_| self.port.is_some())
    }
}

/// Whether a DID or handle was ever allocated.
#[must_use]
pub fn is_taken(state: &State, name: &str) -> bool {
    state.by_did(name).is_some() || state.by_handle(name).is_some()
}

/// New DIDs have no port, because the SDKs cannot parse an AT URI whose DID has both a dot and a percent sign.
fn did_without_port(host: &str) -> Option<Did> {
    format!("did:web:{}", without_port(host).to_ascii_lowercase()).parse().ok()
}

fn without_port(host: &str) -> &str {
    host.rsplit_once(':').map_or(host, |(host, _)| host)
}

fn random_words(count: usize, random: &mut impl FnMut() -> u64) -> String {
    let word = |index: usize, random: u64| {
        let list: &[&str] = if index + 1 == count { words::NOUNS } else { words::ADJECTIVES };
        list[(random % list.len() as u64) as usize]
    };
    (0..count).map(|index| word(index, random())).collect::<Vec<_>>().join("-")
}

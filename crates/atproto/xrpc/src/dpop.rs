//! Verifies DPoP proofs, which bind an OAuth token to a client's key. Also issues their nonces and detects replays.
//!
//! Nonces are derived from a secret of this process. After a restart, a failover or a restore, every earlier proof is
//! therefore invalid, and the proofs seen so far need not be stored.
//!
//! Source: RFC 9449.

use crate::jose::{ClientToken, digest};
use axum::http::Uri;
use axum::http::request::Parts;
use highwater_base::Lock as _;
use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Mutex;

pub(crate) const HEADER: &str = "dpop";
/// A nonce is issued for this long, and accepted for as long again.
const NONCE_MS: u64 = 180_000;
/// How far a client's clock may be off.
pub(crate) const SKEW_SECONDS: u64 = 300;
/// Values per period, at up to 18 bytes each. That allows 10,000 proofs a second.
const SEEN_MAX: usize = 3_600_000;

/// A replay cache for single-use values. It remembers each for one to two periods.
pub(crate) struct Seen {
    period_ms: u64,
    hasher: RandomState,
    /// The current period, its values, and those of the period before.
    sets: Mutex<(u64, HashSet<u64>, HashSet<u64>)>,
}

impl Seen {
    pub fn new(period_ms: u64) -> Self {
        Self { period_ms, hasher: RandomState::new(), sets: Mutex::default() }
    }

    /// Records a value. Returns whether it is new, or `None` if there is no space to record it.
    pub fn insert(&self, value: (&str, &str), now_ms: u64) -> Option<bool> {
        let (hash, now) = (self.hasher.hash_one(value), now_ms / self.period_ms);
        let mut sets = self.sets.locked();
        let (period, current, previous) = &mut *sets;
        if now > *period {
            let last = std::mem::take(current);
            *previous = if now == *period + 1 { last } else { HashSet::new() };
            *period = now;
        }
        if previous.contains(&hash) || current.contains(&hash) {
            return Some(false);
        }
        (current.len() < SEEN_MAX).then(|| current.insert(hash))
    }
}

/// Why a proof was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProofError {
    /// The client must retry with the nonce from the response.
    Nonce,
    Invalid(&'static str),
    Busy,
}

/// Verifies proofs.
pub(crate) struct Verifier {
    secret: [u64; 2],
    seen: Seen,
}

/// The scheme, host, port and path of a URL.
fn target(url: &str) -> Option<(String, u16, String)> {
    let uri: Uri = url.split(['?', '#']).next()?.parse().ok()?;
    let scheme = uri.scheme_str()?;
    let port = uri.port_u16().unwrap_or(if scheme == "https" { 443 } else { 80 });
    Some((format!("{scheme}://{}", uri.host()?).to_ascii_lowercase(), port, uri.path().to_owned()))
}

impl Verifier {
    pub fn new(secret: [u64; 2]) -> Self {
        Self { secret, seen: Seen::new(2 * NONCE_MS) }
    }

    /// The nonce at a time of the monotonic clock.
    pub fn nonce(&self, monotonic_ms: u64) -> String {
        digest(&format!("{} {:?}", monotonic_ms / NONCE_MS, self.secret))
    }

    /// Verifies a request's proof, and returns the thumbprint of its key.
    pub fn verify(
        &self,
        head: &Parts,
        public_url: &str,
        access_token: Option<&str>,
        clock: &dyn highwater_base::Clock,
    ) -> Result<String, ProofError> {
        let mut headers = head.headers.get_all(HEADER).iter();
        let (Some(header), None) = (headers.next(), headers.next()) else {
            return Err(ProofError::Invalid("the request needs exactly one DPoP header"));
        };
        let proof = header.to_str().ok().and_then(ClientToken::parse).filter(|proof| proof.header["typ"] == "dpop+jwt");
        let proof = proof.ok_or(ProofError::Invalid("the DPoP proof must be an ES256 token of type dpop+jwt"))?;
        let (claims, now_ms) = (&proof.claims, clock.monotonic());
        let url = claims["htu"].as_str().and_then(target);
        let id = claims["jti"].as_str().unwrap_or_default();
        for (holds, why) in [
            (claims["htm"] == head.method.as_str(), "the DPoP proof is for another HTTP method"),
            (
                url.is_some() && url == target(&format!("{public_url}{}", head.uri.path())),
                "the DPoP proof is for another URL",
            ),
            (
                proof.is_fresh(clock.wall().0 / 1_000, SKEW_SECONDS),
                "the DPoP proof was not issued just now; check the clock",
            ),
            (access_token.is_none_or(|token| claims["ath"] == digest(token)), "the DPoP proof is for another token"),
            (!id.is_empty(), "the DPoP proof has no jti"),
        ] {
            if !holds {
                return Err(ProofError::Invalid(why));
            }
        }
        if claims["nonce"] != self.nonce(now_ms) && claims["nonce"] != self.nonce(now_ms.saturating_sub(NONCE_MS)) {
            return Err(ProofError::Nonce);
        }
        let key =
            proof.verify(&proof.header["jwk"]).ok_or(ProofError::Invalid("the DPoP proof's signature is wrong"))?;
        match self.seen.insert((&key, id), now_ms) {
            Some(true) => Ok(key),
            Some(false) => Err(ProofError::Invalid("the DPoP proof was used before")),
            None => Err(ProofError::Busy),
        }
    }
}

//! Signs webhooks with Ed25519 and renders the public keys. Also issues and verifies the bearer tokens with which a
//! consumer responds to a wake (a notification of new data).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use highwater_api::subscriptions::Jwk;
use highwater_base::Millis;
use highwater_control::KeyId;
use ring::signature::{Ed25519KeyPair, KeyPair as _};

fn key_pair(seed: &[u8; 32]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed")
}

fn public_key(seed: &[u8; 32]) -> String {
    BASE64.encode(key_pair(seed).public_key())
}

/// The key's RFC 7638 thumbprint, with the protocol's prefix.
pub(super) fn key_id(seed: &[u8; 32]) -> String {
    let members = format!(r#"{{"crv":"Ed25519","kty":"OKP","x":"{}"}}"#, public_key(seed));
    format!("ds_{}", BASE64.encode(ring::digest::digest(&ring::digest::SHA256, members.as_bytes())))
}

pub(super) fn jwk(seed: &[u8; 32]) -> Jwk {
    Jwk {
        kty: "OKP".to_owned(),
        crv: "Ed25519".to_owned(),
        alg: "EdDSA".to_owned(),
        r#use: "sig".to_owned(),
        kid: key_id(seed),
        x: public_key(seed),
    }
}

/// The value of `Webhook-Signature`.
pub(super) fn signature(seed: &[u8; 32], at: Millis, body: &str) -> String {
    let seconds = at.0 / 1_000;
    let signature = key_pair(seed).sign(format!("{seconds}.{body}").as_bytes());
    format!("t={seconds},kid={},ed25519={}", key_id(seed), BASE64.encode(signature))
}

/// What a wake's token grants, and to which client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Grant {
    pub wake: u64,
    pub holder: Holder,
}

/// The client whose permissions and plan a token uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    /// The subscription's owner, for a webhook.
    Owner,
    /// The key that claimed the wake; `None` in open mode.
    Claimant(Option<KeyId>),
}

impl Grant {
    /// The grant as text. It has no dot, because a dot separates it from the subscription's ID in the MAC's input.
    fn encode(self) -> String {
        match self.holder {
            Holder::Owner => self.wake.to_string(),
            Holder::Claimant(None) => format!("{}-", self.wake),
            Holder::Claimant(Some(key)) => format!("{}-{key}", self.wake),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (wake, holder) = match text.split_once('-') {
            None => (text, Holder::Owner),
            Some((wake, "")) => (wake, Holder::Claimant(None)),
            Some((wake, key)) => (wake, Holder::Claimant(Some(KeyId::parse(key)?))),
        };
        Some(Self { wake: wake.parse().ok()?, holder })
    }
}

fn mac(seed: &[u8; 32], id: &str, grant: Grant) -> blake3::Hash {
    let key = blake3::derive_key("highwater subscription token v1", seed);
    blake3::keyed_hash(&key, format!("{}.{id}", grant.encode()).as_bytes())
}

/// The bearer token of one wake of one subscription.
pub(super) fn token(seed: &[u8; 32], id: &str, grant: Grant) -> String {
    format!("{}.{}", grant.encode(), mac(seed, id, grant))
}

/// Verifies a token for the subscription `id`, and returns what it grants.
pub(super) fn verify(seeds: &[[u8; 32]], id: &str, token: &str) -> Option<Grant> {
    let (grant, presented) = token.split_once('.')?;
    let (grant, presented) = (Grant::parse(grant)?, blake3::Hash::from_hex(presented).ok()?);
    // `Hash` compares in constant time.
    seeds.iter().any(|seed| mac(seed, id, grant) == presented).then_some(grant)
}

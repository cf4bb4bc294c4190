//! Webhook signatures, their public keys, and the tokens of wakes.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use highwater_base::Millis;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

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

pub(super) fn jwk(seed: &[u8; 32]) -> Value {
    json!({ "kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "use": "sig", "kid": key_id(seed), "x": public_key(seed) })
}

/// The value of `Webhook-Signature`.
pub(super) fn signature(seed: &[u8; 32], at: Millis, body: &str) -> String {
    let seconds = at.0 / 1_000;
    let signature = key_pair(seed).sign(format!("{seconds}.{body}").as_bytes());
    format!("t={seconds},kid={},ed25519={}", key_id(seed), BASE64.encode(signature))
}

fn mac(seed: &[u8; 32], id: &str, wake: u64) -> blake3::Hash {
    blake3::keyed_hash(&blake3::derive_key("highwater subscription token v1", seed), format!("{wake}.{id}").as_bytes())
}

/// The bearer token of one wake of one subscription.
pub(super) fn token(seed: &[u8; 32], id: &str, wake: u64) -> String {
    format!("{wake}.{}", mac(seed, id, wake))
}

/// The wake that a token was issued for.
pub(super) fn verify(seeds: &[[u8; 32]], id: &str, token: &str) -> Option<u64> {
    let (wake, presented) = token.split_once('.')?;
    let (wake, presented) = (wake.parse().ok()?, blake3::Hash::from_hex(presented).ok()?);
    // `Hash` compares in constant time.
    seeds.iter().any(|seed| mac(seed, id, wake) == presented).then_some(wake)
}

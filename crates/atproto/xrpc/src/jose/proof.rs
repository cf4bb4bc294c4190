//! ES256 and ES256K tokens that clients sign: DPoP proofs and client assertions.
//!
//! Source: RFC 7518, RFC 7638 (thumbprints), RFC 8812, RFC 9449.

use super::{decode, decode_json, digest, split};
use highwater_repo::key::PublicKey;
use k256::ecdsa::{Signature, VerifyingKey};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use serde_json::Value;

/// A token whose signature has not been verified.
pub(crate) struct ClientToken<'a> {
    pub header: Value,
    pub claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> ClientToken<'a> {
    pub fn parse(token: &'a str) -> Option<Self> {
        let parts = split(token)?;
        let header: Value = decode_json(parts.header)?;
        if !matches!(header["alg"].as_str(), Some("ES256" | "ES256K")) || !header["crit"].is_null() {
            return None;
        }
        Some(Self {
            header,
            claims: decode_json(parts.payload)?,
            signed: parts.signed,
            signature: decode(parts.signature)?,
        })
    }

    /// Verifies the signature and returns the key's thumbprint. High-S signatures pass, because WebCrypto makes them.
    pub fn verify(&self, jwk: &Value) -> Option<String> {
        let (x, y) = (jwk["x"].as_str()?, jwk["y"].as_str()?);
        let coordinate = |text| decode(text).filter(|bytes| bytes.len() == 32);
        if jwk["kty"] != "EC" || !jwk["d"].is_null() {
            return None;
        }
        let point = [vec![4], coordinate(x)?, coordinate(y)?].concat();
        match (self.header["alg"].as_str()?, jwk["crv"].as_str()?) {
            ("ES256", "P-256") => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point)
                    .verify(self.signed.as_bytes(), &self.signature)
                    .ok()?;
            }
            ("ES256K", "secp256k1") => {
                let signature = Signature::from_slice(&self.signature).ok()?.normalize_s().to_bytes();
                PublicKey::K256(VerifyingKey::from_sec1_bytes(&point).ok()?)
                    .verify(self.signed.as_bytes(), &signature)
                    .ok()?;
            }
            _ => return None,
        }
        thumbprint(jwk)
    }

    /// Whether `iat` is at most `seconds` away from `now`.
    pub fn is_fresh(&self, now: u64, seconds: u64) -> bool {
        self.claims["iat"].as_f64().is_some_and(|issued| (issued as u64).abs_diff(now) <= seconds)
    }
}

/// The thumbprint of an elliptic curve key.
pub(crate) fn thumbprint(jwk: &Value) -> Option<String> {
    let (x, y) = (jwk["x"].as_str()?, jwk["y"].as_str()?);
    let curve = jwk["crv"].as_str()?;
    Some(digest(&format!(r#"{{"crv":"{curve}","kty":"EC","x":"{x}","y":"{y}"}}"#)))
}

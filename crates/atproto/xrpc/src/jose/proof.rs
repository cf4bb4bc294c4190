//! Tokens that clients sign: DPoP proofs and client assertions.
//!
//! Source: RFC 7518, RFC 7638 (thumbprints), RFC 8812, RFC 9449.

use super::{decode, decode_json, digest, encode, split};
use highwater_repo::key::PublicKey;
use k256::ecdsa::{Signature, VerifyingKey};
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;
use sha2::{Digest as _, Sha512};

/// Every algorithm that is verified. The protocol requires only the first, and the reference PDS accepts the others.
pub(crate) const ALGORITHMS: [&str; 9] =
    ["ES256", "ES256K", "ES384", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];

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
        if !ALGORITHMS.contains(&header["alg"].as_str()?) || !header["crit"].is_null() {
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
        if !jwk["d"].is_null() {
            return None;
        }
        match jwk["kty"].as_str()? {
            "EC" => self.verify_ecdsa(jwk)?,
            "RSA" => self.verify_rsa(jwk)?,
            _ => return None,
        }
        thumbprint(jwk)
    }

    fn verify_ecdsa(&self, jwk: &Value) -> Option<()> {
        let point = |size: usize| {
            let coordinate = |name: &str| decode(jwk[name].as_str()?).filter(|bytes| bytes.len() == size);
            Some([vec![4], coordinate("x")?, coordinate("y")?].concat())
        };
        let signed = self.signed.as_bytes();
        let key = match (self.header["alg"].as_str()?, jwk["crv"].as_str()?) {
            ("ES256", "P-256") => UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, point(32)?),
            ("ES384", "P-384") => UnparsedPublicKey::new(&signature::ECDSA_P384_SHA384_FIXED, point(48)?),
            ("ES256K", "secp256k1") => {
                let low = Signature::from_slice(&self.signature).ok()?.normalize_s().to_bytes();
                return PublicKey::K256(VerifyingKey::from_sec1_bytes(&point(32)?).ok()?).verify(signed, &low).ok();
            }
            _ => return None,
        };
        key.verify(signed, &self.signature).ok()
    }

    fn verify_rsa(&self, jwk: &Value) -> Option<()> {
        let parameters = match self.header["alg"].as_str()? {
            "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
            "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
            "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
            "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
            "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
            "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
            _ => return None,
        };
        let key = RsaPublicKeyComponents { n: decode(jwk["n"].as_str()?)?, e: decode(jwk["e"].as_str()?)? };
        key.verify(parameters, self.signed.as_bytes(), &self.signature).ok()
    }

    /// Whether `iat` is at most `seconds` away from `now`.
    pub fn is_fresh(&self, now: u64, seconds: u64) -> bool {
        self.claims["iat"].as_f64().is_some_and(|issued| (issued as u64).abs_diff(now) <= seconds)
    }
}

/// The text that a key's thumbprint is the digest of.
fn canonical(jwk: &Value) -> Option<String> {
    if jwk["kty"] == "RSA" {
        let (e, n) = (jwk["e"].as_str()?, jwk["n"].as_str()?);
        return Some(format!(r#"{{"e":"{e}","kty":"RSA","n":"{n}"}}"#));
    }
    let (x, y) = (jwk["x"].as_str()?, jwk["y"].as_str()?);
    let curve = jwk["crv"].as_str()?;
    Some(format!(r#"{{"crv":"{curve}","kty":"EC","x":"{x}","y":"{y}"}}"#))
}

/// A key's SHA-256 thumbprint.
pub(crate) fn thumbprint(jwk: &Value) -> Option<String> {
    canonical(jwk).map(|text| digest(&text))
}

/// Whether a stored thumbprint is this key's. For a client's key, the reference PDS stored a SHA-512 one.
pub(crate) fn has_thumbprint(jwk: &Value, stored: &str) -> bool {
    canonical(jwk).is_some_and(|text| digest(&text) == stored || encode(&Sha512::digest(&text)) == stored)
}

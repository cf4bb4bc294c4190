//! Signing keys of accounts: k256 and p256.
//!
//! Source: atproto cryptography specification. Signatures are 64 bytes, r then s, with a low s; the signed digest is SHA-256.

use k1::signature::{Signer as _, Verifier as _};
use k256::ecdsa as k1;
use p256::ecdsa as r1;
use std::fmt;
use thiserror::Error;

/// The size of a signature.
pub const SIGNATURE_BYTES: usize = 64;

/// Multicodec prefixes of the public keys.
const K256_PREFIX: [u8; 2] = [0xe7, 0x01];
const P256_PREFIX: [u8; 2] = [0x80, 0x24];
/// The multibase prefix of base58btc.
const BASE58: char = 'z';
/// The length limit of a key in base58. The 35 bytes of prefix and point take 48 digits.
const BASE58_DIGITS_MAX: usize = 48;

/// A curve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Curve {
    /// secp256k1, the usual one.
    K256,
    /// NIST P-256.
    P256,
}

/// Why a key is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum KeyError {
    /// It is malformed.
    #[error("invalid key: expected z followed by a base58 k256 or p256 multikey")]
    Form,
    /// The point is not on the curve, or the secret is out of range.
    #[error("the key is not valid for its curve")]
    Value,
}

/// Verification failed: the message or key is wrong, or the signature is not 64 bytes with a low S.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("signature verification failed")]
pub struct SignatureError;

/// A secret key. Signing is deterministic (RFC 6979) and needs no randomness.
#[derive(Clone)]
pub enum SigningKey {
    /// A secp256k1 key.
    K256(k1::SigningKey),
    /// A P-256 key.
    P256(r1::SigningKey),
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey of {}", self.public().multibase())
    }
}

impl SigningKey {
    /// Creates a key from its secret.
    /// # Errors
    /// `Value` if the secret is zero or not below the curve's order. Generate another one.
    pub fn from_secret(curve: Curve, secret: &[u8; 32]) -> Result<Self, KeyError> {
        match curve {
            Curve::K256 => k1::SigningKey::from_slice(secret).map(Self::K256),
            Curve::P256 => r1::SigningKey::from_slice(secret).map(Self::P256),
        }
        .map_err(|_| KeyError::Value)
    }

    /// The secret, for storage.
    #[must_use]
    pub fn secret(&self) -> [u8; 32] {
        match self {
            Self::K256(key) => key.to_bytes().into(),
            Self::P256(key) => key.to_bytes().into(),
        }
    }

    /// The public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        match self {
            Self::K256(key) => PublicKey::K256(*key.verifying_key()),
            Self::P256(key) => PublicKey::P256(*key.verifying_key()),
        }
    }

    /// Signs bytes.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        match self {
            Self::K256(key) => {
                let signature: k1::Signature = key.sign(message);
                signature.normalize_s().to_bytes().into()
            }
            Self::P256(key) => {
                let signature: r1::Signature = key.sign(message);
                signature.normalize_s().to_bytes().into()
            }
        }
    }
}

/// A public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublicKey {
    /// A secp256k1 key.
    K256(k1::VerifyingKey),
    /// A P-256 key.
    P256(r1::VerifyingKey),
}

impl PublicKey {
    /// The `publicKeyMultibase` form used in DID documents: the curve's prefix and the compressed point.
    #[must_use]
    pub fn multibase(&self) -> String {
        let (prefix, point) = match self {
            Self::K256(key) => (K256_PREFIX, key.to_sec1_point(true).as_bytes().to_vec()),
            Self::P256(key) => (P256_PREFIX, key.to_sec1_point(true).as_bytes().to_vec()),
        };
        format!("{BASE58}{}", bs58::encode([prefix.as_slice(), &point].concat()).into_string())
    }

    /// The key as `did:key:…`.
    #[must_use]
    pub fn did_key(&self) -> String {
        format!("did:key:{}", self.multibase())
    }

    /// Parses a Multikey, with or without the `did:key:` prefix.
    /// # Errors
    /// `Form` or `Value`.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let text = text.strip_prefix("did:key:").unwrap_or(text).strip_prefix(BASE58).ok_or(KeyError::Form)?;
        // Base58 decoding takes quadratic time, which would be minutes for 1 MB.
        if text.len() > BASE58_DIGITS_MAX {
            return Err(KeyError::Form);
        }
        let bytes = bs58::decode(text).into_vec().map_err(|_| KeyError::Form)?;
        let (prefix, point) = bytes.split_first_chunk().ok_or(KeyError::Form)?;
        // Require a compressed point, so that a key has only one text form.
        match *prefix {
            _ if point.len() != 33 => Err(KeyError::Form),
            K256_PREFIX => k1::VerifyingKey::from_sec1_bytes(point).map(Self::K256).map_err(|_| KeyError::Value),
            P256_PREFIX => r1::VerifyingKey::from_sec1_bytes(point).map(Self::P256).map_err(|_| KeyError::Value),
            _ => Err(KeyError::Form),
        }
    }

    /// Verifies a signature.
    /// # Errors
    /// [`SignatureError`], also for a high-S signature, which anyone can derive from a valid one.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> Result<(), SignatureError> {
        let valid = match self {
            Self::K256(key) => k1::Signature::from_slice(signature)
                .is_ok_and(|signature| signature.normalize_s() == signature && key.verify(message, &signature).is_ok()),
            Self::P256(key) => r1::Signature::from_slice(signature)
                .is_ok_and(|signature| signature.normalize_s() == signature && key.verify(message, &signature).is_ok()),
        };
        if valid { Ok(()) } else { Err(SignatureError) }
    }
}

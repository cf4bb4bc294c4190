//! Signs and verifies JSON Web Tokens with Ed25519 (RFC 8037).

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::signature::{Error, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The library's own backends would add RSA, or a second C library.
static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, key| Ok(Box::new(PrivateKey(key_pair(key.as_bytes())))),
    verifier_factory: |_, key| Ok(Box::new(PublicKey(key.try_get_as_bytes()?.to_vec()))),
    key_utils: KeyUtils::new_unimplemented(),
};

struct PrivateKey(Ed25519KeyPair);

impl Signer<Vec<u8>> for PrivateKey {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.0.sign(message).as_ref().to_vec())
    }
}

impl JwtSigner for PrivateKey {
    fn algorithm(&self) -> Algorithm {
        Algorithm::EdDSA
    }
}

struct PublicKey(Vec<u8>);

impl Verifier<Vec<u8>> for PublicKey {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Error> {
        UnparsedPublicKey::new(&ED25519, &self.0).verify(message, signature).map_err(|_| Error::new())
    }
}

impl JwtVerifier for PublicKey {
    fn algorithm(&self) -> Algorithm {
        Algorithm::EdDSA
    }
}

fn install_backend() {
    let _was_first = RING.install_default().is_ok();
}

fn key_pair(seed: &[u8]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(seed).expect("a seed has 32 bytes")
}

pub(super) fn public_key(seed: &[u8; 32]) -> [u8; 32] {
    key_pair(seed).public_key().as_ref().try_into().expect("a public key has 32 bytes")
}

pub(super) fn sign(key_id: String, seed: &[u8; 32], claims: &impl Serialize) -> String {
    install_backend();
    let mut header = Header::new(Algorithm::EdDSA);
    header.kid = Some(key_id);
    jsonwebtoken::encode(&header, claims, &EncodingKey::from_ed_der(seed)).expect("the claims are a JSON object")
}

/// The key that a token names. Nothing is verified yet.
pub(super) fn key_id(token: &str) -> Option<String> {
    jsonwebtoken::decode_header(token).ok()?.kid
}

/// The claims of a correctly signed token. The caller checks the expiry, by the cluster's clock.
pub(super) fn verify<T: DeserializeOwned>(token: &str, public_key: &[u8; 32]) -> Option<T> {
    install_backend();
    let mut validation = Validation::new(Algorithm::EdDSA);
    validation.validate_exp = false;
    Some(jsonwebtoken::decode(token, &DecodingKey::from_ed_der(public_key), &validation).ok()?.claims)
}

//! The scrypt hashes that a takeover brings from the reference PDS. They are verified, but never created.

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

/// Precedes the reference's `salt:hash` in an account's row.
pub(crate) const PREFIX: &str = "$scrypt$";

/// The first half of the reference's hash: N = 16,384, r = 8 and p = 1, with the salt used as text.
pub(super) fn derive(password: &str, salt: &str) -> [u8; 32] {
    let params = scrypt::Params::new(14, 8, 1).expect("valid parameters");
    let mut hash = [0; 32];
    scrypt::scrypt(password.as_bytes(), salt.as_bytes(), &params, &mut hash).expect("a valid length");
    hash
}

/// Splits `salt:hash`.
pub(crate) fn parse(text: &str) -> Option<(&str, [u8; 32])> {
    let (salt, hash) = text.split_once(':')?;
    Some((salt, *HEXLOWER.decode(hash.as_bytes()).ok()?.first_chunk()?))
}

pub(super) fn matches(password: &str, stored: &str) -> bool {
    parse(stored).is_some_and(|(salt, hash)| derive(password, salt).ct_eq(&hash).into())
}

/// Of a DID, this is the salt of all its inherited app passwords, and so identifies them. Of a token, it is the session ID.
pub(crate) fn short_digest(text: &str) -> [u8; 16] {
    *Sha256::digest(text).first_chunk().expect("32 bytes")
}

//! The text form of an API key, `hw_<id>_<secret>`, and of its SQS credential.

use highwater_base::Digest;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Lowercase Crockford base 32, which omits letters that look like digits.
const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

/// An ID has 60 bits, which leaves four bits of a store key for the record kind.
const ID_DIGITS: usize = 12;

/// Digits of a secret: 256 bits, and four of padding.
const SECRET_DIGITS: usize = 52;

/// The prefix of every key, so that secret scanners can find leaked ones.
const PREFIX: &str = "hw_";

/// A key's public 60-bit ID, written as 12 digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyId(u64);

impl KeyId {
    /// The largest ID.
    pub const NUMBER_MAX: u64 = (1 << 60) - 1;

    /// Builds an ID from the low 60 bits of `number`.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number & Self::NUMBER_MAX)
    }

    /// Its number.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0
    }

    /// The id after this one.
    #[must_use]
    pub fn following(self) -> Self {
        Self::new(self.0 + 1)
    }

    /// Parses the lowercase text form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != ID_DIGITS {
            return None;
        }
        let mut number = 0;
        for digit in text.bytes() {
            number = number << 5 | DIGITS.iter().position(|known| *known == digit)? as u64;
        }
        Some(Self(number))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digit = |index: usize| char::from(DIGITS[(self.0 >> (5 * index) & 31) as usize]);
        (0..ID_DIGITS).rev().try_for_each(|index| write!(f, "{}", digit(index)))
    }
}

/// An API key as a client presents it. Its secret is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The key's ID.
    pub id: KeyId,
    secret: String,
}

impl Credential {
    /// Builds a key from an ID and 256 random bits.
    #[must_use]
    pub fn new(id: KeyId, drawn: [u64; 4]) -> Self {
        Self { id, secret: base32(&drawn, SECRET_DIGITS) }
    }

    /// Keeps the secret and changes the ID, for when the first ID was taken.
    #[must_use]
    pub fn with_id(self, id: KeyId) -> Self {
        Self { id, ..self }
    }

    /// Parses an API key.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
        let is_valid = secret.len() == SECRET_DIGITS && secret.bytes().all(|digit| DIGITS.contains(&digit));
        Some(Self { id: KeyId::parse(id)?, secret: is_valid.then(|| secret.to_owned())? })
    }

    /// The hash that is stored instead of the secret.
    ///
    /// Unsalted BLAKE3 suffices, because 256 random bits cannot be guessed at any speed.
    #[must_use]
    pub fn hash(&self) -> Digest {
        Digest::of(self.secret.as_bytes())
    }

    /// Checks the secret against `hash` in constant time.
    #[must_use]
    pub fn matches(&self, hash: Digest) -> bool {
        // `blake3::Hash` compares in constant time.
        blake3::hash(self.secret.as_bytes()) == blake3::Hash::from_bytes(hash.0)
    }

    /// The full key including its secret, to be shown once.
    #[must_use]
    pub fn reveal(&self) -> String {
        format!("{PREFIX}{}_{}", self.id, self.secret)
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("id", &self.id).finish_non_exhaustive()
    }
}

/// A key's second credential, for Signature Version 4. Its secret is stored, because a signature check needs it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqsCredential {
    /// Public, and unrelated to the API key: clients log it.
    pub access_key_id: String,
    pub(crate) secret: String,
}

impl SqsCredential {
    /// Builds a credential from random bits. The ID has 20 uppercase characters, like Amazon's.
    #[must_use]
    pub fn new(id: [u64; 2], secret: [u64; 4]) -> Self {
        Self { access_key_id: format!("HW{}", base32(&id, 18).to_uppercase()), secret: base32(&secret, SECRET_DIGITS) }
    }

    /// The secret access key.
    #[must_use]
    pub fn secret(&self) -> &str {
        &self.secret
    }
}

impl fmt::Debug for SqsCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqsCredential").field("access_key_id", &self.access_key_id).finish_non_exhaustive()
    }
}

/// The first `digits` digits of these bits, padded with zeros.
fn base32(words: &[u64], digits: usize) -> String {
    let bits: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).chain([0]).collect();
    let digit = |index: usize| {
        let (byte, shift) = (index * 5 / 8, index * 5 % 8);
        let pair = u16::from(bits[byte]) << 8 | u16::from(bits[byte + 1]);
        char::from(DIGITS[usize::from(pair << shift >> 11)])
    };
    (0..digits).map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_round_trips_and_hides_its_secret() {
        for drawn in [[0; 4], [u64::MAX; 4], [1, 2, 3, 4], [0x0123_4567_89ab_cdef; 4]] {
            let credential = Credential::new(KeyId::new(drawn[0] ^ 77), drawn);
            let revealed = credential.reveal();
            assert_eq!(revealed.len(), 68);
            assert_eq!(Credential::parse(&revealed), Some(credential.clone()));
            assert!(credential.matches(credential.hash()));
            assert!(!format!("{credential:?}").contains(&revealed[20..]), "{credential:?}");
        }
    }

    #[test]
    fn every_random_bit_affects_the_secret() {
        for bit in 0..256 {
            let mut drawn = [0; 4];
            drawn[bit / 64] = 1 << (bit % 64);
            let credential = Credential::new(KeyId::new(0), drawn);
            assert!(
                !credential.matches(Credential::new(KeyId::new(0), [0; 4]).hash()),
                "bit {bit} does not affect the secret"
            );
        }
    }

    #[test]
    fn malformed_credentials_are_rejected() {
        let right = Credential::new(KeyId::new(5), [9; 4]).reveal();
        for wrong in [
            "",
            "hw_",
            &right[1..],
            &right[..67],
            &format!("{right}0"),
            &right.to_uppercase(),
            &right.replace("hw_", "hw-"),
        ] {
            assert_eq!(Credential::parse(wrong), None, "{wrong}");
        }
        assert_eq!(Credential::parse(&right.replace('0', "u")), None, "u is not in the credential alphabet");
    }
}

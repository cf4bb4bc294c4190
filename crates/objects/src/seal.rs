//! Encrypts objects with ChaCha20-Poly1305. Each has its own key, derived from a random salt, so an offset is a safe
//! nonce.

use highwater_base::planted::{Bug, active};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

const MAGIC: &[u8; 8] = b"HWOFFSIT";
const HEADER_BYTES: usize = 8 + 2 + 8 + 16;
const DIGEST_BYTES: usize = 32;
const KEY_BYTES_MIN: usize = 32;
/// The key ID of an object that is not encrypted.
const NO_KEY: [u8; 8] = [0; 8];

/// Why a key cannot be used, or an object cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The key is too short.
    #[error("a key needs at least 32 bytes; create one with `openssl rand -hex 32`")]
    ShortKey,
    /// The object with this name fails verification.
    #[error("the object {0} is corrupt")]
    Corrupt(String),
    /// The object has this unknown format version.
    #[error("the object has format version {0}")]
    Version(u16),
    /// The object has another key.
    #[error("the object was encrypted with another key")]
    WrongKey,
    /// The object is encrypted, and no key was given.
    #[error("the object is encrypted")]
    KeyNeeded,
    /// A key was given, and the object is not encrypted.
    #[error("the object is not encrypted")]
    NotEncrypted,
}

/// A format version of framed objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Version {
    /// The first.
    One = 1,
    /// Its ranges may be compressed.
    Two = 2,
}

/// Random, and never used for two objects.
pub type Salt = [u8; 16];

/// The operator's key.
#[derive(Clone)]
pub struct Key([u8; 32]);

impl Key {
    /// Derives the key from a key file's contents. White space around a text is ignored, because password managers and
    /// editors change it.
    /// # Errors
    /// `ShortKey`.
    pub fn new(contents: &[u8]) -> Result<Self, Error> {
        let text =
            std::str::from_utf8(contents).map(|text| text.trim_start_matches('\u{feff}').trim().replace("\r\n", "\n"));
        let material = text.as_ref().map_or(contents, String::as_bytes);
        if material.len() < KEY_BYTES_MIN {
            return Err(Error::ShortKey);
        }
        Ok(Self(blake3::derive_key("highwater offsite key 1", material)))
    }
}

/// Without a key, it leaves the bytes as they are.
#[derive(Clone)]
pub struct Cipher(pub Option<Key>);

fn nonce(offset: u32) -> Nonce {
    let mut bytes = [0; 12];
    bytes[..4].copy_from_slice(&offset.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

impl Cipher {
    fn key(&self) -> Option<&Key> {
        self.0.as_ref().filter(|_| !active(Bug::OffsiteSkipsEncryption))
    }

    fn key_id(&self) -> [u8; 8] {
        let Some(key) = self.key() else { return NO_KEY };
        *blake3::keyed_hash(&key.0, b"id").as_bytes().first_chunk().expect("a hash has 32 bytes")
    }

    fn object_key(&self, salt: &Salt) -> Option<LessSafeKey> {
        let bytes = blake3::keyed_hash(&self.key()?.0, salt);
        Some(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, bytes.as_bytes()).expect("a key of 32 bytes")))
    }

    /// The bytes that encryption adds.
    pub fn tag_bytes(&self) -> usize {
        self.key().map_or(0, |_| CHACHA20_POLY1305.tag_len())
    }

    /// Appends the encrypted `plain` to an object. It decrypts only at that offset and with the same `context`.
    pub fn append(&self, salt: &Salt, context: &str, plain: &[u8], object: &mut Vec<u8>) {
        let offset = object.len();
        object.extend_from_slice(plain);
        if let Some(key) = self.object_key(salt) {
            let tag = key.seal_in_place_separate_tag(nonce(offset as u32), Aad::from(context), &mut object[offset..]);
            object.extend_from_slice(tag.expect("less than 256 GiB").as_ref());
        }
    }

    /// Decrypts in place what [`Self::append`] wrote at `offset`.
    pub fn decrypt<'a>(&self, salt: &Salt, context: &str, offset: u32, stored: &'a mut [u8]) -> Option<&'a [u8]> {
        let Some(key) = self.object_key(salt) else { return Some(stored) };
        Some(key.open_in_place(nonce(offset), Aad::from(context), stored).ok()?)
    }

    /// Frames any object but a pack.
    pub fn frame_object(&self, name: &str, version: Version, salt: &Salt, body: &[u8]) -> Vec<u8> {
        let mut object = [&MAGIC[..], &(version as u16).to_le_bytes(), &self.key_id(), salt].concat();
        object.reserve_exact(body.len() + self.tag_bytes() + DIGEST_BYTES);
        self.append(salt, name, body, &mut object);
        let digest = blake3::hash(&object);
        object.extend_from_slice(digest.as_bytes());
        object
    }

    /// The body of a framed object.
    /// # Errors
    /// The object is corrupt, or has another key or version.
    pub fn open_object(&self, name: &str, object: &[u8]) -> Result<Vec<u8>, Error> {
        let corrupt = || Error::Corrupt(name.to_owned());
        let (framed, digest) = object.split_last_chunk::<DIGEST_BYTES>().ok_or_else(corrupt)?;
        let (header, body) = framed.split_first_chunk::<HEADER_BYTES>().ok_or_else(corrupt)?;
        if !header.starts_with(MAGIC) || blake3::hash(framed).as_bytes() != digest {
            return Err(corrupt());
        }
        let version = u16::from_le_bytes([header[8], header[9]]);
        if !(Version::One as u16..=Version::Two as u16).contains(&version) {
            return Err(Error::Version(version));
        }
        match &header[10..18] {
            id if id == self.key_id() => {}
            id if id == NO_KEY => return Err(Error::NotEncrypted),
            _ if self.key().is_none() => return Err(Error::KeyNeeded),
            _ => return Err(Error::WrongKey),
        }
        let salt = header.last_chunk().ok_or_else(corrupt)?;
        let mut body = body.to_vec();
        let plain_bytes = self.decrypt(salt, name, HEADER_BYTES as u32, &mut body).ok_or_else(corrupt)?.len();
        body.truncate(plain_bytes);
        Ok(body)
    }
}

/// `draw` must return unpredictable numbers.
pub fn draw_salt(draw: &mut dyn FnMut() -> u64) -> Salt {
    (u128::from(draw()) << 64 | u128::from(draw())).to_be_bytes()
}

/// Frames and encrypts the objects of a database in a bucket, as the backup's are.
#[derive(Clone)]
pub struct Sealer(Cipher);

impl Sealer {
    /// Without a key, objects only get a checksum.
    #[must_use]
    pub fn new(key: Option<Key>) -> Self {
        Self(Cipher(key))
    }

    /// `draw` must return unpredictable numbers.
    pub fn seal(&self, name: &str, draw: &mut dyn FnMut() -> u64, body: &[u8]) -> Vec<u8> {
        self.0.frame_object(name, Version::One, &draw_salt(draw), body)
    }

    /// # Errors
    /// The object is corrupt, or has another key or version.
    pub fn open(&self, name: &str, object: &[u8]) -> Result<Vec<u8>, Error> {
        self.0.open_object(name, object)
    }

    /// The bytes that sealing adds.
    #[must_use]
    pub fn overhead(&self) -> u64 {
        (HEADER_BYTES + self.0.tag_bytes() + DIGEST_BYTES) as u64
    }

    /// A hash for an object's name. With a key, it reveals nothing about `bytes`.
    #[must_use]
    pub fn name_hash(&self, bytes: &[u8]) -> u128 {
        // The key itself, with 16 bytes of input, would give away an object's key.
        let key = self.0.key().map(|key| blake3::derive_key("highwater bucket names 1", &key.0));
        let hash = key.map_or_else(|| blake3::hash(bytes), |key| blake3::keyed_hash(&key, bytes));
        u128::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

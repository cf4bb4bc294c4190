//! The key file, which encrypts signing keys and the session secret and is kept outside the data volume.
//!
//! A backup or a discarded disk then reveals no account's key. Losing the file loses those keys, so it needs its own
//! backup. `docs/formats/pds-secrets.md` describes the format.
//!
//! The cipher is XChaCha20-Poly1305 (see RFC 8439), whose nonces are long enough to choose at random.

use crate::files;
use crate::options::SecretCipher;
use bytes::Bytes;
use highwater_base::{Digest, Random};
use highwater_disk::Disk;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

const KEY_BYTES: usize = 32;
const NONCE_BYTES: usize = 24;
/// The first word of a key file, with its version.
const MAGIC: &str = "highwater-key-1";
/// The version of an encrypted secret.
const SEALED_VERSION: u8 = 1;
/// The size limit of a key file.
const FILE_BYTES_MAX: usize = 256;

/// Why a key file could not be read or created.
#[derive(Debug, Error)]
pub enum KeyFileError {
    /// The file does not exist.
    #[error(
        "the key file {} is missing. Mount it or restore it from its own backup; a new key cannot decrypt the \
         signing keys", .0.display()
    )]
    Missing(PathBuf),
    /// The file is malformed or its checksum is wrong.
    #[error("{} is not a valid key file: expected `highwater-key-1`, 64 hex digits and an 8-digit checksum", .0.display())]
    Form(PathBuf),
    /// The file already exists. It is never replaced.
    #[error("{} already exists; choose another path, since replacing a key file would make its encrypted data unreadable", .0.display())]
    Exists(PathBuf),
    /// An I/O error.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// An encryption key loaded from a key file.
pub struct KeyFile {
    id: u64,
    key: [u8; KEY_BYTES],
}

impl fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyFile {:016x}", self.id)
    }
}

/// A domain-separated hash of the key, which does not reveal it.
fn digest(purpose: &str, key: &[u8; KEY_BYTES]) -> [u8; KEY_BYTES] {
    Digest::of(&[purpose.as_bytes(), &[0], key.as_slice()].concat()).0
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn encode(key: &[u8; KEY_BYTES]) -> String {
    format!("{MAGIC} {} {}\n", hex(key), hex(&digest("highwater key file, checksum", key)[..4]))
}

fn decode(text: &[u8]) -> Option<[u8; KEY_BYTES]> {
    let text = std::str::from_utf8(text).ok()?;
    let mut words = text.strip_suffix('\n').unwrap_or(text).split(' ');
    let (magic, digits, checksum) = (words.next()?, words.next()?, words.next()?);
    let key = Digest::parse(digits)?.0;
    let is_valid =
        magic == MAGIC && words.next().is_none() && checksum == hex(&digest("highwater key file, checksum", &key)[..4]);
    is_valid.then_some(key)
}

impl KeyFile {
    fn new(key: [u8; KEY_BYTES]) -> Self {
        let id = digest("highwater key file, id", &key);
        let id = id.first_chunk().copied().map_or(0, u64::from_le_bytes);
        Self { id, key }
    }

    /// The subkey and the short nonce that stand for an extended nonce (draft-irtf-cfrg-xchacha, section 2.3).
    fn cipher(&self, nonce: &[u8; NONCE_BYTES]) -> (LessSafeKey, Nonce) {
        let (head, tail) = nonce.split_first_chunk::<16>().expect("a nonce has 24 bytes");
        let subkey = chacha20::hchacha::<chacha20::R20>(&self.key.into(), head.into());
        let subkey = UnboundKey::new(&CHACHA20_POLY1305, &subkey).expect("a key of 32 bytes");
        let mut short = [0; 12];
        short[4..].copy_from_slice(tail);
        (LessSafeKey::new(subkey), Nonce::assume_unique_for_key(short))
    }

    /// Parses the contents of a key file.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        (text.len() <= FILE_BYTES_MAX).then(|| decode(text)).flatten().map(Self::new)
    }

    /// Reads a key file.
    /// # Errors
    /// [`KeyFileError`].
    pub fn read(disk: &dyn Disk, path: &Path) -> Result<Self, KeyFileError> {
        let io = |error| KeyFileError::Io { path: path.to_path_buf(), error };
        let text = files::read(disk, path).map_err(io)?.ok_or_else(|| KeyFileError::Missing(path.to_path_buf()))?;
        Self::parse(highwater_base::text::without_bom(text.to_vec()).trim_ascii_end())
            .ok_or_else(|| KeyFileError::Form(path.to_path_buf()))
    }

    /// Generates a key and writes it durably to a new file.
    /// # Errors
    /// [`KeyFileError`]; `Exists` if the file exists.
    pub fn create(disk: &dyn Disk, path: &Path, random: &mut dyn Random) -> Result<Self, KeyFileError> {
        let io = |error| KeyFileError::Io { path: path.to_path_buf(), error };
        if disk.exists(path).map_err(io)? {
            return Err(KeyFileError::Exists(path.to_path_buf()));
        }
        let mut key = [0; KEY_BYTES];
        for part in key.as_chunks_mut::<8>().0 {
            *part = random.next_u64().to_le_bytes();
        }
        files::replace(disk, path, encode(&key).as_bytes()).map_err(io)?;
        Ok(Self::new(key))
    }
}

impl SecretCipher for KeyFile {
    fn id(&self) -> u64 {
        self.id
    }

    fn seal(&self, secret: &[u8], nonce: [u8; NONCE_BYTES]) -> Bytes {
        let (key, short) = self.cipher(&nonce);
        let mut sealed = secret.to_vec();
        key.seal_in_place_append_tag(short, Aad::empty(), &mut sealed).expect("less than 256 GiB");
        [&[SEALED_VERSION], nonce.as_slice(), &sealed].concat().into()
    }

    fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = sealed.strip_prefix(&[SEALED_VERSION])?.split_first_chunk()?;
        let (key, short) = self.cipher(nonce);
        Some(key.open_in_place(short, Aad::empty(), &mut sealed.to_vec()).ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::random::SplitMix;
    use highwater_disk::{OpenMode, SimDisk};

    const PATH: &str = "/keys/pds.key";

    fn create_key(seed: u64) -> (SimDisk, KeyFile) {
        let disk = SimDisk::new(1);
        highwater_disk::create_directory_durably(&disk, Path::new("/keys")).expect("created");
        let key = KeyFile::create(&disk, Path::new(PATH), &mut SplitMix::new(seed)).expect("created");
        (disk, key)
    }

    #[test]
    fn decryption_needs_the_right_key_and_intact_bytes() {
        let (disk, key) = create_key(1);
        let sealed = key.seal(b"thirty-two bytes of signing key!", [7; 24]);
        assert!(
            !sealed.windows(8).any(|part| b"thirty-two bytes of signing key!".windows(8).any(|plain| plain == part))
        );
        let read = KeyFile::read(&disk, Path::new(PATH)).expect("read");
        assert_eq!(read.id(), key.id());
        assert_eq!(read.open(&sealed).as_deref(), Some(&b"thirty-two bytes of signing key!"[..]));
        let (_, other) = create_key(2);
        assert_ne!(other.id(), key.id());
        assert_eq!(other.open(&sealed), None);
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(key.open(&flipped), None, "bit {bit}");
        }
        for length in 0..sealed.len() {
            assert_eq!(key.open(&sealed[..length]), None, "{length} bytes");
        }
    }

    /// The vector was made with another implementation (Python's `pycryptodome`, `ChaCha20_Poly1305` with a nonce of 24 bytes).
    #[test]
    fn ciphertext_matches_independent_vector() {
        let key = KeyFile::new([0x42; 32]);
        let sealed = key.seal(b"a secret", [0x24; 24]);
        assert_eq!(
            hex(&sealed),
            "01242424242424242424242424242424242424242424242424c47ea4000d5629d24c2784c9993d270e95d79bba7717cb0c"
        );
        let key = KeyFile::new(std::array::from_fn(|index| index as u8));
        let sealed = key.seal(b"a secret", std::array::from_fn(|index| 100 + index as u8));
        assert_eq!(hex(&sealed[1 + NONCE_BYTES..]), "1d538ad59c5cecf6e3182acd66f24f310290b8f25e0a2675");
    }

    #[test]
    fn key_file_matches_independent_vector() {
        const TEXT: &[u8] =
            b"highwater-key-1 000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f 8b8a07b6\n";
        assert_eq!(KeyFile::parse(TEXT).expect("a key").id(), 0x22832050f603857f);
        let later = [b"highwater-key-2".as_slice(), &TEXT[15..]].concat();
        assert!(KeyFile::parse(&later).is_none(), "a later version is refused");
    }

    #[test]
    fn key_file_is_never_replaced_and_detects_corruption() {
        let (disk, _) = create_key(1);
        let path = Path::new(PATH);
        assert!(matches!(KeyFile::create(&disk, path, &mut SplitMix::new(2)), Err(KeyFileError::Exists(_))));
        disk.power_loss();
        let text = files::read(&disk, path).expect("read").expect("durable");
        for at in 0..text.len() - 1 {
            let mut changed = text.to_vec();
            changed[at] = if changed[at] == b'0' { b'1' } else { b'0' };
            files::replace(&disk, path, &changed).expect("written");
            assert!(matches!(KeyFile::read(&disk, path), Err(KeyFileError::Form(_))), "byte {at}");
        }
        let file = disk.open(path, OpenMode::Write).expect("exists");
        file.set_length(1 << 20).expect("grown");
        assert!(matches!(KeyFile::read(&disk, path), Err(KeyFileError::Form(_))));
        disk.remove(path).expect("removed");
        assert!(matches!(KeyFile::read(&disk, path), Err(KeyFileError::Missing(_))));
    }
}

//! Content identifiers (CIDs), which address blocks by their hash.

use data_encoding::{Encoding, Specification};
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;
use thiserror::Error;

/// The size of a binary CID.
pub const CID_BYTES: usize = 36;

static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let specification = Specification { symbols: "abcdefghijklmnopqrstuvwxyz234567".into(), ..Specification::new() };
    specification.encoding().expect("32 distinct symbols")
});
/// The multibase prefix of lowercase base32.
const PREFIX: char = 'b';
const VERSION: u8 = 1;
const SHA2_256: u8 = 0x12;
const DIGEST_BYTES: u8 = 32;

/// The encoding of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Codec {
    /// Raw bytes, used for blobs.
    Raw = 0x55,
    /// DAG-CBOR, used for records, tree nodes and commits.
    DagCbor = 0x71,
}

/// A version 1 CID with a SHA-256 hash and one of two codecs. No other kind is supported.
///
/// Source: atproto data model specification, "Link and CID Formats".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cid {
    codec: Codec,
    digest: [u8; 32],
}

/// Why a CID is invalid or unsupported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum CidError {
    /// It is not 36 bytes long.
    #[error("a CID must be {CID_BYTES} bytes long")]
    Length,
    /// It has another version, codec or hash.
    #[error("a CID must be of version 1, dag-cbor or raw, with SHA-256")]
    Kind,
    /// It is not prefixed lowercase base32.
    #[error("a CID must be lowercase base32 with the prefix b")]
    Text,
}

impl Cid {
    /// Computes the CID of a block.
    #[must_use]
    pub fn of(codec: Codec, block: &[u8]) -> Self {
        Self { codec, digest: Sha256::digest(block).into() }
    }

    /// The block's codec.
    #[must_use]
    pub fn codec(&self) -> Codec {
        self.codec
    }

    /// The binary form, as used in links and CAR sections.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; CID_BYTES] {
        let mut bytes = [0; CID_BYTES];
        bytes[..4].copy_from_slice(&[VERSION, self.codec as u8, SHA2_256, DIGEST_BYTES]);
        bytes[4..].copy_from_slice(&self.digest);
        bytes
    }

    /// Parses the binary form.
    /// # Errors
    /// `Length` or `Kind`.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CidError> {
        let bytes: &[u8; CID_BYTES] = bytes.try_into().map_err(|_| CidError::Length)?;
        let codec = match bytes[..4] {
            [VERSION, 0x55, SHA2_256, DIGEST_BYTES] => Codec::Raw,
            [VERSION, 0x71, SHA2_256, DIGEST_BYTES] => Codec::DagCbor,
            _ => return Err(CidError::Kind),
        };
        let mut digest = [0; 32];
        digest.copy_from_slice(&bytes[4..]);
        Ok(Self { codec, digest })
    }

    /// Whether this is the CID of `block`.
    #[must_use]
    pub fn names(&self, block: &[u8]) -> bool {
        Self::of(self.codec, block) == *self
    }
}

impl fmt::Display for Cid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", BASE32.encode_display(&self.to_bytes()))
    }
}

impl fmt::Debug for Cid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Cid {
    type Err = CidError;

    fn from_str(text: &str) -> Result<Self, CidError> {
        let digits = text.strip_prefix(PREFIX).ok_or(CidError::Text)?.as_bytes();
        // The decoder rejects non-zero trailing bits, so a CID has one text form.
        Self::from_bytes(&BASE32.decode(digits).map_err(|_| CidError::Text)?)
    }
}

/// The text form of a CID of any version, codec and hash function.
pub(crate) fn any_to_string(bytes: &[u8]) -> String {
    match bytes {
        [SHA2_256, DIGEST_BYTES, ..] => bs58::encode(bytes).into_string(),
        _ => format!("{PREFIX}{}", BASE32.encode_display(bytes)),
    }
}

/// Whether `text` is a version 1 CID in base32, with any codec and hash function.
pub(crate) fn is_version_1(text: &str) -> bool {
    let decoded = text.strip_prefix(PREFIX).and_then(|digits| BASE32.decode(digits.as_bytes()).ok());
    let Some([VERSION, fields @ ..]) = decoded.as_deref() else { return false };
    let digest = || {
        let (_codec, rest) = split_varint(fields)?;
        let (_hash_function, rest) = split_varint(rest)?;
        split_varint(rest)
    };
    digest().is_some_and(|(length, digest)| length == digest.len() as u64)
}

/// Reads an unsigned varint, which has at most nine bytes.
fn split_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let last = bytes.iter().take(9).position(|byte| byte & 0x80 == 0)?;
    let (varint, rest) = bytes.split_at(last + 1);
    Some((varint.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "bafyreidfayvfuwqa7qlnopdjiqrxzs6blmoeu4rujcjtnci5beludirz2a";

    #[test]
    fn cid_round_trips_as_text_and_bytes() {
        let cid: Cid = TEXT.parse().expect("a CID");
        assert_eq!(cid.codec(), Codec::DagCbor);
        assert_eq!(cid.to_string(), TEXT);
        assert_eq!(Cid::from_bytes(&cid.to_bytes()), Ok(cid));
        let raw = Cid::of(Codec::Raw, b"bytes");
        assert_eq!(raw.to_string().parse(), Ok(raw));
        assert!(raw.names(b"bytes") && !raw.names(b"other"));
    }

    #[test]
    fn version_1_allows_any_codec_and_hash_but_no_wrong_length() {
        let text = |bytes: &[&[u8]]| format!("b{}", BASE32.encode(&bytes.concat()));
        let dag_json_blake2b = [1, 0xa9, 0x02, 0xa0, 0xe4, 0x02, 32];
        assert!(is_version_1(TEXT) && is_version_1(&text(&[&dag_json_blake2b, &[7; 32]])));
        for length in [0, 31, 33] {
            assert!(!is_version_1(&text(&[&dag_json_blake2b, &vec![7; length]])), "{length}");
        }
        for other in ["", "b", "undefined", &TEXT[..TEXT.len() - 3], &TEXT.to_uppercase(), &text(&[&[1], &[0xff; 40]])]
        {
            assert!(!is_version_1(other), "{other}");
        }
    }

    #[test]
    fn unsupported_cids_are_rejected() {
        let parse = |text: &str| text.parse::<Cid>();
        assert_eq!(parse("QmbWqxBEKC3P8tqsKc98xmWNzrzDtRLMiMPL8wBuTGsMnR"), Err(CidError::Text));
        assert_eq!(parse(&TEXT.to_uppercase()), Err(CidError::Text));
        assert_eq!(parse(&TEXT[..58]), Err(CidError::Text));
        assert_eq!(parse("ba"), Err(CidError::Text));
        assert_eq!(parse("b"), Err(CidError::Length));
        // The last digit carries two bits that must be zero.
        assert_eq!(parse(&format!("{}b", &TEXT[..58])), Err(CidError::Text));
        let mut bytes = TEXT.parse::<Cid>().expect("a CID").to_bytes();
        bytes[1] = 0x70;
        assert_eq!(Cid::from_bytes(&bytes), Err(CidError::Kind));
    }
}

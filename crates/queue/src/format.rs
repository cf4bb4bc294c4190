//! The versions of records, checkpoints and forwarded requests (`docs/formats/queue.md`).
//!
//! All use the same types. Version 2 adds enum variants at the end, and the fields marked `since_2`. [`Version1`]
//! leaves those fields out, at any depth. Version 3 changes only how a send is applied.

use highwater_base::codec::DecodeError;
use highwater_base::wire;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::Cell;

/// A format version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Version {
    /// That of release 0.1.0.
    #[default]
    One = 1,
    /// Needs peer protocol 4 on every node.
    Two = 2,
    /// Needs peer protocol 6 on every node.
    Three = 3,
}

impl Version {
    pub(crate) fn from_number(number: u16) -> Result<Self, DecodeError> {
        match number {
            1 => Ok(Self::One),
            2 => Ok(Self::Two),
            3 => Ok(Self::Three),
            other => Err(DecodeError::Version(other)),
        }
    }

    pub(crate) fn encode<T: Serialize>(self, prefix: &[u8], value: &T) -> Vec<u8> {
        match self {
            Self::One => with_version_1(|| wire::encode(prefix, value)),
            Self::Two | Self::Three => wire::encode(prefix, value),
        }
    }

    pub(crate) fn decode<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<T, DecodeError> {
        match self {
            Self::One => with_version_1(|| wire::decode(bytes)),
            Self::Two | Self::Three => wire::decode(bytes),
        }
    }
}

thread_local! {
    /// Serde passes no context to a field's encoder, so the version travels beside the call.
    static IN_VERSION_1: Cell<bool> = const { Cell::new(false) };
}

/// Runs an encoder or a decoder that leaves out the fields of version 2.
pub(crate) fn with_version_1<R>(run: impl FnOnce() -> R) -> R {
    struct VersionGuard(bool);

    impl Drop for VersionGuard {
        fn drop(&mut self) {
            IN_VERSION_1.set(self.0);
        }
    }

    let _restore = VersionGuard(IN_VERSION_1.replace(true));
    run()
}

/// A value that is encoded without the fields of version 2. They decode as their defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version1<T>(pub T);

impl<T: Serialize> Serialize for Version1<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        with_version_1(|| self.0.serialize(serializer))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Version1<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        with_version_1(|| T::deserialize(deserializer)).map(Self)
    }
}

/// A copy of `value` whose fields of version 2 have their defaults.
pub(crate) fn without_version_2_fields<T: Serialize + DeserializeOwned>(value: &T) -> T {
    let bytes = Version::One.encode(&[], value);
    Version::One.decode(&bytes).expect("a value decodes from its own encoding")
}

/// For `#[serde(with)]` on a field that version 2 added.
pub(crate) mod since_2 {
    use super::IN_VERSION_1;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        if IN_VERSION_1.get() { serializer.serialize_unit() } else { value.serialize(serializer) }
    }

    pub fn deserialize<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        if IN_VERSION_1.get() { Ok(T::default()) } else { T::deserialize(from) }
    }
}

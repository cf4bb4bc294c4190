//! The versions of records, checkpoints and forwarded requests (`docs/formats/queue.md`).
//!
//! All use the same types. Version 2 adds enum variants at the end, and the fields marked `since_2`. [`Version1`]
//! leaves those fields out, at any depth. Version 3 changes only how a send is applied. Versions 4 to 7 add more
//! variants, and the fields marked `since_4` to `since_7`. Version 8 changes only how sends and expiries are applied.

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
    /// Needs peer protocol 7 on every node.
    Four = 4,
    /// Needs peer protocol 8 on every node.
    Five = 5,
    /// Needs peer protocol 9 on every node.
    Six = 6,
    /// Needs peer protocol 9 on every node.
    Seven = 7,
    /// Needs peer protocol 10 on every node.
    Eight = 8,
}

impl Version {
    pub(crate) fn from_number(number: u16) -> Result<Self, DecodeError> {
        match number {
            1 => Ok(Self::One),
            2 => Ok(Self::Two),
            3 => Ok(Self::Three),
            4 => Ok(Self::Four),
            5 => Ok(Self::Five),
            6 => Ok(Self::Six),
            7 => Ok(Self::Seven),
            8 => Ok(Self::Eight),
            other => Err(DecodeError::Version(other)),
        }
    }

    pub(crate) fn encode<T: Serialize>(self, prefix: &[u8], value: &T) -> Vec<u8> {
        self.scope(|| wire::encode(prefix, value))
    }

    pub(crate) fn decode<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<T, DecodeError> {
        self.scope(|| wire::decode(bytes))
    }

    /// Runs an encoder or a decoder that leaves out the fields of later versions.
    pub(crate) fn scope<R>(self, run: impl FnOnce() -> R) -> R {
        struct VersionGuard(Version);

        impl Drop for VersionGuard {
            fn drop(&mut self) {
                IN_SCOPE.set(self.0);
            }
        }

        let _restore = VersionGuard(IN_SCOPE.replace(self));
        run()
    }
}

thread_local! {
    /// Serde passes no context to a field's encoder, so the version travels beside the call.
    ///
    /// Outside any scope, values have the encoding that peer protocols 4 to 6 expect.
    static IN_SCOPE: Cell<Version> = const { Cell::new(Version::Three) };
}

/// Runs an encoder or a decoder that leaves out the fields of version 2.
pub(crate) fn with_version_1<R>(run: impl FnOnce() -> R) -> R {
    Version::One.scope(run)
}

/// Defines a wrapper whose value is encoded in one version. The fields of later versions decode as their defaults.
macro_rules! encoded_in {
    (#[$doc:meta] $wrapper:ident, $version:ident) => {
        #[$doc]
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $wrapper<T>(pub T);

        impl<T: Serialize> Serialize for $wrapper<T> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                Version::$version.scope(|| self.0.serialize(serializer))
            }
        }

        impl<'de, T: Deserialize<'de>> Deserialize<'de> for $wrapper<T> {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Version::$version.scope(|| T::deserialize(deserializer)).map(Self)
            }
        }
    };
}

encoded_in! {
    /// A value that is encoded without the fields of version 2.
    Version1, One
}

encoded_in! {
    /// A value that is encoded with the fields of version 4, for a peer of protocol 7.
    Version4, Four
}

encoded_in! {
    /// A value that is encoded with the fields of version 5, for a peer of protocol 8.
    Version5, Five
}

encoded_in! {
    /// A value that is encoded with the fields of version 7, for a peer of protocol 9 or later.
    Version7, Seven
}

/// A copy of `value` whose fields of version 2 have their defaults.
pub(crate) fn without_version_2_fields<T: Serialize + DeserializeOwned>(value: &T) -> T {
    let bytes = Version::One.encode(&[], value);
    Version::One.decode(&bytes).expect("a value decodes from its own encoding")
}

/// Defines a module for `#[serde(with)]` on the fields that a version added. Earlier versions decode them as defaults.
macro_rules! since {
    ($module:ident, $version:ident) => {
        pub(crate) mod $module {
            use super::{IN_SCOPE, Version};
            use serde::{Deserialize, Deserializer, Serialize, Serializer};

            pub fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
                if IN_SCOPE.get() < Version::$version { to.serialize_unit() } else { value.serialize(to) }
            }

            pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
            where
                T: Deserialize<'de> + Default,
                D: Deserializer<'de>,
            {
                if IN_SCOPE.get() < Version::$version { Ok(T::default()) } else { T::deserialize(from) }
            }
        }
    };
}

since!(since_2, Two);
since!(since_4, Four);
since!(since_5, Five);
since!(since_6, Six);
since!(since_7, Seven);

//! Why an operation on a stream in a bucket failed.

use highwater_client::Cause;
use highwater_objects::Fault;

/// The choice that loses nothing comes first.
const WITHOUT_ROOT: &str = "Restore it at the provider. If that is impossible, give this URL to `highwater db dismiss`, \
    which rebuilds the root from the other objects and deletes nothing. Then start as usual";

/// Why an operation on a stream in a bucket failed. Objects are named relative to the stream's URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request failed.
    #[error(transparent)]
    Request(#[from] Fault),
    /// The URL or the connection settings are wrong.
    #[error("{0}")]
    Setup(String),
    /// The provider cannot fence an old writer.
    #[error(
        "{provider} cannot hold a database, because it does not enforce conditional writes: {finding}. Two machines \
         could then both confirm writes. Use another provider, or run a server with an off-site backup to this bucket: \
         `highwater serve --offsite URL --offsite-key-file FILE`"
    )]
    Unsafe {
        /// The provider's name.
        provider: String,
        /// What the probe saw.
        finding: String,
    },
    /// The stream does not exist.
    #[error("there is no such stream")]
    NotFound,
    /// The stream was deleted and created again.
    #[error("the stream was deleted and created again")]
    Replaced,
    /// The stream exists with another content type.
    #[error("the stream exists, with the content type {0}")]
    OtherType(String),
    /// The stream takes no more writes.
    #[error("the stream is closed to writes, because its database has moved. If that move was interrupted, repeat it")]
    Closed,
    /// Another writer owns the stream, under this epoch.
    #[error("another writer owns the stream, under epoch {0}")]
    Fenced(u64),
    /// Retention has removed everything below this offset.
    #[error("retention has removed the bytes below offset {0}")]
    Retained(u64),
    /// The stream ends at this offset, before the read begins.
    #[error("the stream ends at offset {0}")]
    BeyondEnd(u64),
    /// The snapshot has no such part, or there is no snapshot.
    #[error("the snapshot has no such part")]
    NotInSnapshot,
    /// The snapshot is not the one that the request expects.
    #[error("the snapshot has changed meanwhile")]
    SnapshotChanged,
    /// Other requests kept getting in the way. The operation can be repeated.
    #[error("other requests keep changing the stream")]
    Contended,
    /// The root is older than one that was read before.
    #[error(
        "the bucket has gone back to an earlier state, and may lack confirmed writes. Keep the local files, which have \
         them, and start again"
    )]
    WentBack,
    /// The root is missing, but the stream's other objects are there.
    #[error("the object root is missing, but other objects of the database are there. {WITHOUT_ROOT}")]
    RootMissing,
    /// The root fails its checksum.
    #[error("the object root is corrupt. {WITHOUT_ROOT}")]
    RootCorrupt,
    /// An object that the stream needs does not exist.
    #[error("the object {0} is missing")]
    Missing(String),
    /// An object fails its checksum.
    #[error("the object {0} is corrupt")]
    Corrupt(String),
    /// A later release wrote the stream.
    #[error("the database has format version {0}; use the Highwater release that wrote it")]
    Version(u32),
    /// The stream is encrypted, and no key was given.
    #[error("the database is encrypted; give its key with --key-file")]
    KeyNeeded,
    /// The stream has another key.
    #[error("wrong key: the database was encrypted with another --key-file")]
    WrongKey,
    /// A key was given, and the stream is not encrypted.
    #[error("a key was given, but the database is not encrypted; omit --key-file, or use a new prefix")]
    NotEncrypted,
}

impl Error {
    pub(crate) fn kind(&self) -> Cause {
        match self {
            Self::Request(Fault::Unavailable(_)) | Self::Contended | Self::WentBack => Cause::Unavailable,
            Self::Missing(_) | Self::Corrupt(_) => Cause::Damaged,
            Self::NotFound | Self::NotInSnapshot => Cause::NotFound,
            Self::Replaced => Cause::Replaced,
            Self::Retained(_) => Cause::Gone,
            Self::BeyondEnd(_) => Cause::BeyondEnd,
            Self::Closed | Self::Fenced(_) | Self::OtherType(_) | Self::SnapshotChanged => Cause::Conflict,
            Self::RootMissing | Self::RootCorrupt | Self::Version(_) | Self::Unsafe { .. } | Self::Setup(_) => {
                Cause::Invalid
            }
            Self::Request(_) | Self::KeyNeeded | Self::WrongKey | Self::NotEncrypted => Cause::Forbidden,
        }
    }

    /// Whether the same operation may succeed later, without an operator.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.kind() == Cause::Unavailable
    }

    /// Whether the command line or the environment is wrong.
    #[must_use]
    pub fn is_mistake(&self) -> bool {
        matches!(self, Self::Setup(_) | Self::Unsafe { .. } | Self::KeyNeeded | Self::WrongKey | Self::NotEncrypted)
    }

    pub(crate) fn is_damage(&self) -> bool {
        self.kind() == Cause::Damaged
    }
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

//! Node backups: the checkpoint files of every group, and a manifest with their digests.
//!
//! A backup is taken from a running node ([`session`]), copied by a client ([`copy()`]), checked at any time
//! ([`verify()`]) and restored into an empty directory ([`restore()`]). It contains every write acknowledged before it
//! began, and possibly some later ones. Each group is consistent on its own. See `docs/formats/backup.md` for the
//! format.
//!
//! [`restore_from`] and [`verify_from`] work on a [`Reader`], of which each format has one.

pub mod copy;
mod directory;
pub(crate) mod error;
mod examine;
mod forks;
mod item;
pub mod manifest;
pub(crate) mod order;
pub mod pds;
mod queue;
pub(crate) mod reader;
pub mod restore;
pub mod session;
pub mod target;
mod transfer;
pub(crate) mod unused_spool;
pub mod verify;

pub use copy::{Copied, CopyError, Local, Source, copy};
pub use directory::{Directory, PdsDirectory};
pub use examine::{Findings, Loss};
pub use item::{Item, stream_object, streams_below};
pub use manifest::{AbsentGroup, Entry, Manifest, ManifestError};
pub use queue::{RestoredQueue, StoredMessage};
pub use reader::{Contents, Event, FileRanges, Observer, Reader};
pub use restore::{Outcome, RestoreError, RestoreOptions, Restored, restore, restore_files, restore_from};
pub use session::{BackupError, BackupFile, BackupPlan, mark_as_rehearsal};
pub use verify::{BackupFault, Verified, verify, verify_from};

use highwater_base::{GroupId, OwnerId};

/// The chunk size for reading files.
pub const CHUNK_BYTES: u64 = 4 << 20;

/// The owner of a folder in `store/`.
fn owner_of(folder: &str) -> Option<OwnerId> {
    if folder == OwnerId::CONTROL.to_string() {
        return Some(OwnerId::CONTROL);
    }
    let owner = match folder.strip_prefix('s') {
        Some(spool) => OwnerId::spool(spool.parse().ok()?),
        None => OwnerId::group(GroupId(folder.strip_prefix('g')?.parse().ok()?)),
    };
    Some(owner).filter(|owner| owner.to_string() == folder)
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::CHUNK_BYTES as PIECE_BYTES;

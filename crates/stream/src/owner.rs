//! The rule that only a database's owner changes its stream.
//!
//! The *owner* is the writer that claimed the latest epoch of the database's producer. It states that epoch when it
//! changes the snapshot or retention. Earlier releases state none, so a request without an epoch is accepted until the
//! current owner has stated its own.

use crate::command::Operation;
use crate::outcome::StreamRejection;
use crate::state::Stream;
use highwater_base::planted::{Bug, active};
use highwater_base::{Incarnation, Offset};

/// The content type of a database's stream.
pub const DATABASE_CONTENT_TYPE: &str = "application/vnd.ursula.sqlite-vfs.v2";

/// The producer ID with which every owner of a database appends.
pub const DATABASE_PRODUCER_ID: &str = "sqlite-ursula-vfs/2";

/// The end of a database's stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DatabaseHead {
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// Its end.
    pub next: Offset,
    /// The epoch of its owner; 0 if it has none.
    pub epoch: u64,
}

/// If the operation claims a database: the epoch, and the ID of the sender's commit log, with which a claim ends.
#[must_use]
pub fn claim(operation: &Operation) -> Option<(u64, [u8; 16])> {
    match operation {
        Operation::AsOwner { operation, .. } => claim(operation),
        Operation::Append(append) => {
            let key = append.producer.as_ref().filter(|key| key.seq == 0 && key.id == DATABASE_PRODUCER_ID)?;
            Some((key.epoch, *append.body.last_chunk()?))
        }
        _ => None,
    }
}

impl Stream {
    pub fn is_database(&self) -> bool {
        *self.content_type == *DATABASE_CONTENT_TYPE
    }

    /// The epoch of the database's owner, once there is one.
    pub fn owner_epoch(&self) -> Option<u64> {
        let owner = self.producers.get(DATABASE_PRODUCER_ID).filter(|_| self.is_database())?;
        Some(owner.epoch)
    }

    /// The latest epoch that an owner has stated.
    pub fn stated_epoch(&self) -> Option<u64> {
        self.extras.as_deref()?.stated_epoch
    }
}

/// Whether the operation is subject to [`check`].
pub(crate) fn is_checked(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::AsOwner { .. }
            | Operation::StagePart { .. }
            | Operation::DiscardParts { .. }
            | Operation::PublishSnapshot(_)
            | Operation::Retain { .. }
            | Operation::Chunks { .. }
    )
}

/// Checks that the sender of an operation may change the stream.
pub(crate) fn check(stream: &Stream, operation: &Operation) -> Result<(), StreamRejection> {
    let owner = stream.owner_epoch();
    let is_allowed = match operation {
        _ if !stream.is_database() || active(Bug::CopyTrims) => true,
        // The producer's own rules decide a claim.
        Operation::AsOwner { operation, .. } if is_database_append(operation) => true,
        // A branch has no owner until its first write. Any other stream without one may be the target of a copy.
        Operation::AsOwner { epoch: None, .. } => owner.is_none() && stream.origin().is_none(),
        Operation::AsOwner { epoch, .. } => *epoch == owner,
        _ => owner.is_none() || stream.stated_epoch() != owner,
    };
    if is_allowed { Ok(()) } else { Err(StreamRejection::NotOwner) }
}

fn is_database_append(operation: &Operation) -> bool {
    let Operation::Append(append) = operation else { return false };
    append.producer.as_ref().is_some_and(|key| key.id == DATABASE_PRODUCER_ID)
}

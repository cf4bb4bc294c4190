//! Keeps the log that a database may have needed when its capture ended. A rename or a later file may still bring
//! the two together.

use super::index::Index;
use super::need::{has_changed_page, has_frames, is_unwritten_since, lacks_frame};
use crate::formats::journal_format::{Undo, transaction_nonce};
use crate::formats::layout::Layout;
use crate::formats::wal_format::{Chain, committed};
use crate::frontend::capture::platform::{Handle, Part};
use std::io;
use std::path::Path;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) enum NeededLog {
    Wal { file: Arc<dyn Handle>, shm: Option<Arc<dyn Handle>>, end: Chain },
    Journal(Arc<dyn Handle>),
}

/// Where the log of a renamed database is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Whereabouts {
    /// It is beside the database, or has been applied.
    WithDatabase,
    /// It may still follow, or be applied by a connection that has it open.
    Apart,
    /// It was deleted beside the new name, and was not applied.
    Lost,
}

impl NeededLog {
    fn part(&self) -> Part {
        if matches!(self, Self::Wal { .. }) { Part::Wal } else { Part::Journal }
    }

    /// For the `database` that has left `old_name`.
    pub fn locate(&self, database: &dyn Handle, old_name: &Path) -> io::Result<Whereabouts> {
        let (Self::Wal { file, .. } | Self::Journal(file)) = self;
        let beside = |name: &Path| Some(Layout::of(name).sidecar(self.part().suffix()));
        // In this order, because SQLite may apply and delete it in between.
        if database.path().is_some_and(|name| file.path() == beside(&name)) || self.is_applied(database)? == Some(true)
        {
            return Ok(Whereabouts::WithDatabase);
        }
        Ok(if !file.is_deleted() || file.path_at_deletion() == beside(old_name) {
            Whereabouts::Apart
        } else if self.is_applied(database)? == Some(false) && is_unwritten_since(database, &**file)? {
            // Only this second comparison is certain to follow the deletion.
            Whereabouts::Lost
        } else {
            // No event shows who has deleted it there, and later commits explain the difference. Usually SQLite has.
            Whereabouts::WithDatabase
        })
    }

    /// `None` if the log no longer has its pages.
    fn is_applied(&self, database: &dyn Handle) -> io::Result<Option<bool>> {
        match self {
            Self::Journal(file) => {
                let Some(undo) = Undo::read(&**file)? else { return Ok(None) };
                Ok(Some(!has_changed_page(database, &**file, &undo, ..)?))
            }
            Self::Wal { file, shm, end } => {
                let is_reset = !has_frames(&**file, *end)?;
                // After that, because SQLite resets the wal-index first. It does so only after a checkpoint.
                let index = shm.as_ref().map_or(Ok(Index::default()), |shm| Index::read(&**shm))?;
                let has_reached_end = index.follows(*end) || (index.salt == end.salt && index.backfilled >= end.frames);
                let has_checkpoint = has_reached_end && index.backfilled >= index.frames();
                if has_checkpoint || is_reset {
                    return Ok(has_checkpoint.then_some(true));
                }
                let Some(commits) = committed(&**file)? else { return Ok((end.frames == 0).then_some(true)) };
                Ok(lacks_frame(database, &**file, &commits, index)?.map(|lacks| !lacks))
            }
        }
    }

    /// Whether `other` is this log, or a whole copy of it.
    pub(super) fn is_in(&self, other: &dyn Handle) -> io::Result<bool> {
        match self {
            Self::Wal { end, .. } => has_frames(other, *end),
            Self::Journal(file) => {
                let nonce = transaction_nonce(&**file)?;
                Ok(nonce.is_some() && transaction_nonce(other)? == nonce && other.length()? >= file.length()?)
            }
        }
    }
}

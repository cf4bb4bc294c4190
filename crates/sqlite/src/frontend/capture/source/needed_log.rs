//! Keeps the log that a database needed when its capture ended. A rename or a later file may still bring the two together.

use super::index::Index;
use super::need::{has_frames, lacks_frame};
use crate::formats::layout::Layout;
use crate::formats::wal_format::{Chain, committed};
use crate::frontend::capture::platform::{Handle, Part};
use std::io;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) enum NeededLog {
    Wal { file: Arc<dyn Handle>, shm: Option<Arc<dyn Handle>>, end: Chain },
    Journal(Arc<dyn Handle>),
}

impl NeededLog {
    /// Whether `database`, under the name that it has now, may be without it. That is `true` in any doubt.
    pub fn is_missed_by(&self, database: &dyn Handle) -> bool {
        let is_beside = |log: &dyn Handle, part: Part| {
            database.path().is_some_and(|path| log.path() == Some(Layout::of(&path).sidecar(part.suffix())))
        };
        match self {
            Self::Journal(file) => !is_beside(&**file, Part::Journal),
            // In this order, because a last close may come in between.
            Self::Wal { file, shm, end } => {
                !is_beside(&**file, Part::Wal)
                    && !is_checkpointed(database, &**file, shm.as_deref(), *end).unwrap_or(false)
            }
        }
    }

    /// Whether `wal` is this log, or a copy of it.
    pub(super) fn is_in(&self, wal: &dyn Handle) -> io::Result<bool> {
        match self {
            Self::Wal { end, .. } => has_frames(wal, *end),
            Self::Journal(_) => Ok(false),
        }
    }
}

fn is_checkpointed(database: &dyn Handle, wal: &dyn Handle, shm: Option<&dyn Handle>, end: Chain) -> io::Result<bool> {
    let index = shm.map_or(Ok(Index::default()), |shm| Index::read(shm))?;
    // SQLite resets a `-wal` only after a checkpoint.
    if (index.salt == end.salt && index.backfilled >= end.frames) || !has_frames(wal, end)? {
        return Ok(true);
    }
    committed(wal)?.map_or(Ok(true), |commits| Ok(lacks_frame(database, wal, &commits, index)? != Some(true)))
}

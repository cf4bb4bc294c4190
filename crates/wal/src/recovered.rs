//! The result of WAL recovery: the surviving frames, and for each *owner* (a writer such as a Raft group) a verdict on
//! whether it lost any.

pub use crate::types::Verdict;

use crate::reader::LogReader;
use crate::types::{Location, ReadError};
use bytes::Bytes;
use highwater_base::OwnerId;
use std::collections::BTreeMap;
use thiserror::Error;

/// What recovery found for one owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerRecovery {
    /// Any verdict other than `Whole` is recorded durably.
    pub verdict: Verdict,
    /// The last recorded position below which the owner needs nothing.
    pub first_needed: u64,
    /// The number of surviving frames.
    pub frames: u64,
}

/// How the previous run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LastRun {
    /// The log is new.
    New,
    /// The log was closed.
    Clean,
    /// The log was not closed.
    Crashed {
        /// The boot ID is unchanged, so only the process crashed.
        same_boot: bool,
    },
    /// A write or a sync had failed.
    Poisoned(String),
}

/// A recovered frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayedFrame {
    /// Its owner.
    pub owner: OwnerId,
    /// Its type, as the owner defines it.
    pub kind: u8,
    /// Its position in the owner's log.
    pub position: u64,
    /// The location of its payload.
    pub location: Location,
    /// The payload, verified.
    pub payload: Bytes,
}

/// Why a replay ended early.
#[derive(Debug, Error)]
pub enum ReplayError<E> {
    /// A frame could not be read.
    #[error(transparent)]
    Read(ReadError),
    /// The callback returned an error.
    #[error("WAL replay was aborted")]
    Given(E),
}

/// A surviving frame without its payload.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Survivor {
    /// Its owner.
    pub owner: OwnerId,
    /// Its type, as the owner defines it.
    pub kind: u8,
    /// Its position in the owner's log.
    pub position: u64,
    /// The location of its payload.
    pub location: Location,
}

impl Survivor {
    /// Reads its payload. Once the log is in use, that is certain to work only if its owner has not released it.
    /// # Errors
    /// As [`LogReader::read`].
    pub fn read(self, reader: &LogReader) -> Result<ReplayedFrame, ReadError> {
        let Self { owner, kind, position, location } = self;
        Ok(ReplayedFrame { owner, kind, position, location, payload: reader.read(location)? })
    }
}

/// The result of recovery.
pub struct Recovered {
    pub(crate) owners: BTreeMap<OwnerId, OwnerRecovery>,
    pub(crate) unlisted: Verdict,
    pub(crate) last_run: LastRun,
    pub(crate) cut: Option<(u64, u64)>,
    pub(crate) survivors: Vec<Survivor>,
    pub(crate) reader: LogReader,
}

impl Recovered {
    /// Every owner that the log knows.
    #[must_use]
    pub fn owners(&self) -> &BTreeMap<OwnerId, OwnerRecovery> {
        &self.owners
    }

    /// An owner's verdict. An unknown owner is not `Whole` if corruption may have removed all frames of some owner.
    #[must_use]
    pub fn verdict(&self, owner: OwnerId) -> Verdict {
        self.owners.get(&owner).map_or(self.unlisted, |owner| owner.verdict)
    }

    /// How the previous run ended.
    #[must_use]
    pub fn last_run(&self) -> &LastRun {
        &self.last_run
    }

    /// The segment and offset at which a torn tail was cut, if any. Nothing in that tail was acknowledged.
    #[must_use]
    pub fn cut(&self) -> Option<(u64, u64)> {
        self.cut
    }

    /// The surviving frames of all owners, in log order.
    #[must_use]
    pub fn survivors(&self) -> &[Survivor] {
        &self.survivors
    }

    /// The positions of an owner's surviving frames, in log order.
    pub fn positions(&self, owner: OwnerId) -> impl Iterator<Item = u64> {
        self.survivors.iter().filter(move |survivor| survivor.owner == owner).map(|survivor| survivor.position)
    }

    /// Calls `each`, in log order, for every surviving frame of the owners that `wanted` selects.
    ///
    /// An owner that lost frames is included, so its frames may have gaps.
    /// # Errors
    /// `Read` if a frame that recovery found valid can no longer be read; `Given` with the error of `each`.
    pub fn replay<E>(
        &self,
        wanted: impl Fn(OwnerId) -> bool,
        mut each: impl FnMut(ReplayedFrame) -> Result<(), E>,
    ) -> Result<(), ReplayError<E>> {
        for survivor in self.survivors.iter().filter(|survivor| wanted(survivor.owner)) {
            let frame = survivor.read(&self.reader).map_err(ReplayError::Read)?;
            each(frame).map_err(ReplayError::Given)?;
        }
        Ok(())
    }
}

//! The write-ahead log's main type, `Log`. Its calls block on the disk, and it uses no threads or clocks.
//!
//! An *owner* is a writer such as a Raft group. It is *flagged* if it may have lost frames. A *spare* is a preallocated
//! segment file. The *anchor* is a file outside the log that reveals a rollback. A failed write or sync *poisons* the
//! log, which then accepts nothing more.

mod append;
mod invariants;
mod open;
mod reclaim;
#[cfg(test)]
mod tests;

pub use append::{SpareDone, SpareJob};

use crate::anchor::Anchor;
use crate::files::{Files, IoFailure, Spare, with_context};
use crate::format::PAGE;
use crate::format::batch::{Range, Table};
use crate::format::state::{LogOffset, OwnerState, RunState, State};
use crate::reader::LogReader;
use crate::recovered::{Recovered, Verdict};
use crate::types::{
    AppendError, Frame, Location, Metrics, OpenError, Options, Poisoned, ReleaseError, Released, Rollback,
};
use highwater_base::OwnerId;
use highwater_base::planted::{Bug, active};
use highwater_disk::{Disk, File};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The write-ahead log of one data directory.
pub struct Log {
    files: Files,
    options: Options,
    identity: u64,
    owners: BTreeMap<OwnerId, Owner>,
    /// Owners that will release nothing more until the log is reopened.
    abandoned: BTreeSet<OwnerId>,
    /// Oldest first. The last one accepts frames while `tail.open` is set.
    segments: Vec<Segment>,
    tail: Tail,
    /// Segments with lower numbers are no longer part of the log.
    first_segment: u64,
    /// The verdict for unknown owners, until the segment in which all their frames may have been lost is reclaimed.
    unlisted: Verdict,
    next_number: u64,
    spares: Vec<Spare>,
    next_spare: u64,
    /// The last attempt to create a spare found the disk full.
    no_space: bool,
    /// Permits one more attempt.
    retry_space: bool,
    reader: LogReader,
    poisoned: Option<Poisoned>,
    /// Reused to encode every batch, because fresh memory costs more than the copy.
    buffer: Vec<u8>,
    /// A moving average of the size of batches.
    batch_bytes_mean: u64,
    metrics: Metrics,
    anchor: Option<(Arc<dyn File>, PathBuf)>,
    /// Held as long as the log is open.
    _lock: Arc<dyn File>,
}

struct Owner {
    state: OwnerState,
    next_sequence: u64,
}

struct Segment {
    number: u64,
    file: Arc<dyn File>,
    bytes: u64,
    ranges: BTreeMap<OwnerId, Range>,
    /// The file contains corrupt sectors and must not be recycled. Past the end of a later segment they would look like
    /// a lost write.
    garbage: bool,
}

/// File offsets at the end of the newest segment. `write_pos >= record_pos >= flush_pos`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Tail {
    /// Where the next batch goes. After a torn tail was cut, this is past the torn bytes, and only the table is written
    /// there.
    write_pos: u64,
    /// Where the last batch of frames ends.
    record_pos: u64,
    /// Everything before this offset is durable.
    flush_pos: u64,
    /// Whether the segment accepts more frames.
    open: bool,
    /// Where its table starts, once it has one.
    table: Option<u64>,
}

impl Log {
    /// Opens or creates the log in `directory`, and recovers it. The frames that it reports are durable.
    /// # Errors
    /// `Locked`, `Version`, `Options`, `Truncated` or `Io`.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path, options: Options) -> Result<(Self, Recovered), OpenError> {
        open::open(Files { disk, directory: directory.to_path_buf() }, options, None)
    }

    /// Like [`Log::open`], and keeps the file `anchor`, outside `directory`, to detect that the log was replaced by an older copy.
    /// # Errors
    /// As [`Log::open`], or `RolledBack`.
    pub fn open_anchored(
        disk: Arc<dyn Disk>,
        directory: &Path,
        options: Options,
        anchor: &Path,
        rollback: Rollback,
    ) -> Result<(Self, Recovered), OpenError> {
        open::open(Files { disk, directory: directory.to_path_buf() }, options, Some((anchor, rollback)))
    }

    /// Whether `directory` holds a state file or a segment. If not, opening creates a new log.
    /// # Errors
    /// If the directory cannot be listed.
    pub fn exists(disk: &Arc<dyn Disk>, directory: &Path) -> std::io::Result<bool> {
        match (Files { disk: Arc::clone(disk), directory: directory.to_path_buf() }).list() {
            Ok(listing) => Ok(listing.has_state || !listing.segments.is_empty()),
            Err(failure) if failure.error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(failure) => Err(failure.error),
        }
    }

    /// Writes frames as one batch, or as several if they exceed a segment, and returns each payload's location. They
    /// are durable after [`Log::sync`].
    /// # Errors
    /// `Full` or `TooLarge`, after which no frame was written, or `Poisoned`.
    pub fn append(&mut self, frames: &[Frame]) -> Result<Vec<Location>, AppendError> {
        self.check_not_poisoned()?;
        self.append_frames(frames)
    }

    /// Makes all appended frames durable.
    /// # Errors
    /// `Poisoned`. The caller must not report any further frame as durable.
    pub fn sync(&mut self) -> Result<(), Poisoned> {
        self.check_not_poisoned()?;
        if active(Bug::AcknowledgeBeforeSync) {
            return Ok(());
        }
        self.flush()
    }

    /// A reader of this log's frames.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// Records that `owner` needs no position below `first_needed`, and reclaims the oldest segments that no owner
    /// needs. The position becomes durable only when a segment is reclaimed.
    /// # Errors
    /// `Full` if the disk has no space for the state file, or `Poisoned`.
    pub fn release(&mut self, owner: OwnerId, first_needed: u64) -> Result<Released, ReleaseError> {
        self.check_not_poisoned()?;
        if let Some(owner) = self.owners.get_mut(&owner) {
            owner.state.first_needed = owner.state.first_needed.max(first_needed);
        }
        self.reclaim()
    }

    /// Durably drops all frames of `owner` and clears its flag, so that it can start again under a new identity.
    /// # Errors
    /// As [`Log::release`].
    pub fn forget(&mut self, owner: OwnerId) -> Result<Released, ReleaseError> {
        self.check_not_poisoned()?;
        self.forget_owner(owner)
    }

    /// Records that `owner` will neither append nor release again until the log is reopened.
    ///
    /// Its frames stay while the log has space. When the log would be full, the segments that only it needs are
    /// quarantined: their files are kept, they leave the log, and the owner is durably flagged as corrupt.
    pub fn abandon(&mut self, owner: OwnerId) {
        self.abandoned.insert(owner);
    }

    /// The owners that still need the oldest segment, each with its highest position there. The segment is reclaimed
    /// once all have released past that position. Empty if the oldest segment is still being written.
    #[must_use]
    pub fn oldest_segment_needs(&self) -> Vec<(OwnerId, u64)> {
        match self.segments.first() {
            Some(segment) if self.segments.len() > 1 || !self.tail.open => self.retaining_owners(segment).collect(),
            _ => Vec::new(),
        }
    }

    /// Bytes of the segments in use.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// The bytes left for batches when the disk has no space for another segment; `None` if no attempt to create one
    /// has failed. Batches take whole 4 KiB pages.
    #[must_use]
    pub fn free_bytes(&self) -> Option<u64> {
        (self.no_space && self.spares.is_empty()).then(|| self.tail_free_bytes())
    }

    /// As [`Log::free_bytes`], but also limited by `log_bytes_max`: the bytes left for batches until something is released.
    #[must_use]
    pub fn free_bytes_until_release(&self) -> Option<u64> {
        let grows = self.bytes() + self.options.segment_bytes <= self.options.log_bytes_max;
        if grows { self.free_bytes() } else { Some(self.tail_free_bytes()) }
    }

    #[doc(hidden)]
    pub fn room(&self) -> Option<u64> {
        self.free_bytes()
    }

    #[doc(hidden)]
    pub fn room_unreleased(&self) -> Option<u64> {
        self.free_bytes_until_release()
    }

    /// The bytes left for batches in the newest segment.
    fn tail_free_bytes(&self) -> u64 {
        self.segments.last().filter(|_| self.tail.open).map_or(0, |segment| {
            let table = Table::file_bytes(self.owners.len());
            segment.bytes.saturating_sub(self.tail.write_pos + table)
        })
    }

    /// Whether the newest segment is nearly full and there is no spare. The caller should find out whether one can be
    /// created before it accepts more writes.
    #[must_use]
    pub fn ends_soon(&self) -> bool {
        let soon = |segment: &Segment| self.tail.write_pos > segment.bytes / 4 * 3;
        self.spares.is_empty() && self.segments.last().is_some_and(soon)
    }

    /// The largest batch, in bytes on disk, that needs only one write to the newest segment, and no new segment or
    /// spare.
    #[must_use]
    pub fn single_write_bytes_max(&self) -> u64 {
        let left = |segment: &Segment| {
            let table = Table::file_bytes(segment.ranges.len() + 1);
            segment.bytes.saturating_sub(self.tail.write_pos + table)
        };
        let takes = self.tail.open && !self.ends_soon();
        self.segments.last().filter(|_| takes).map_or(0, left)
    }

    /// Lets the next [`Log::prepare`] try again after the disk was full.
    pub fn retry_space(&mut self) {
        self.retry_space = true;
    }

    /// Counters since the log was opened.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics { log_bytes: self.bytes(), room: self.free_bytes(), ..self.metrics }
    }

    /// Syncs, and records that the log was closed.
    /// # Errors
    /// `Poisoned`.
    pub fn close(mut self) -> Result<(), Poisoned> {
        self.check_not_poisoned()?;
        self.flush()?;
        self.on_anchor(|file| file.sync_data())?;
        assert_eq!(self.tail.flush_pos, self.tail.record_pos, "a log that is recorded as clean is fully synced");
        let state = self.state(RunState::Clean);
        self.files.write_state(&state).map_err(|failure| self.poison(&failure))
    }

    fn check_not_poisoned(&self) -> Result<(), Poisoned> {
        self.poisoned.clone().map_or(Ok(()), Err)
    }

    fn flush(&mut self) -> Result<(), Poisoned> {
        let Tail { write_pos, record_pos, flush_pos, .. } = self.tail;
        assert!(write_pos >= record_pos && record_pos >= flush_pos, "positions are out of order: {:?}", self.tail);
        if record_pos == flush_pos {
            return Ok(());
        }
        let Some(segment) = self.segments.last() else { return Ok(()) };
        let (file, number) = (segment.file.clone(), segment.number);
        self.check(file.sync_data(), "syncing", number)?;
        self.tail.flush_pos = record_pos;
        self.metrics.syncs += 1;
        let anchor = self.anchor();
        self.on_anchor(|file| file.write_at(&anchor.encode(), 0))
    }

    /// Whether a sync has covered the frame at `location`.
    pub(crate) fn is_durable(&self, location: &Location) -> bool {
        LogOffset { segment: location.segment, offset: location.offset + u64::from(location.length) } <= self.flushed()
    }

    fn anchor(&self) -> Anchor {
        Anchor { identity: self.identity, synced: self.flushed() }
    }

    /// A full disk only makes the anchor lag. Any other error poisons the log, as for its other files.
    fn on_anchor(&mut self, operation: impl FnOnce(&dyn File) -> std::io::Result<()>) -> Result<(), Poisoned> {
        let Some((file, path)) = &self.anchor else { return Ok(()) };
        match with_context(operation(&**file), "writing", path) {
            Err(failure) if !failure.is_full() => Err(self.poison(&failure)),
            _ => Ok(()),
        }
    }

    /// Poisons the log if `result` is an error.
    fn check<T>(&mut self, result: std::io::Result<T>, verb: &str, segment: u64) -> Result<T, Poisoned> {
        result.or_else(|error| {
            let path = self.files.segment_path(segment);
            with_context(Err(error), verb, &path).map_err(|failure| self.poison(&failure))
        })
    }

    /// Stops the log permanently, and records that in the state file if possible.
    fn poison(&mut self, failure: &IoFailure) -> Poisoned {
        let poisoned = Poisoned { reason: failure.to_string() };
        self.poisoned = Some(poisoned.clone());
        let state = self.state(RunState::Poisoned(poisoned.reason.clone()));
        if let Err(second) = self.files.write_state(&state) {
            // The record only helps operators. Recovery does not depend on it.
            return Poisoned { reason: format!("{}; recording this failure also failed: {second}", poisoned.reason) };
        }
        poisoned
    }

    fn state(&self, run_state: RunState) -> State {
        // A lost segment stays the newest. Otherwise the next start would take the one before for the log's end.
        let newest_start = LogOffset { segment: self.next_number.saturating_sub(1), offset: 0 };
        State {
            identity: self.identity,
            run_state,
            boot_id: self.options.boot_id.clone(),
            first_segment: self.first_segment,
            synced: self.flushed().max(newest_start),
            unlisted: self.unlisted,
            owners: self.owners.iter().map(|(owner, known)| (*owner, known.state)).collect(),
        }
    }

    /// The offset before which everything is durable.
    fn flushed(&self) -> LogOffset {
        self.segments.last().map_or(LogOffset { segment: self.first_segment.max(1) - 1, offset: PAGE }, |segment| {
            LogOffset { segment: segment.number, offset: self.tail.flush_pos }
        })
    }

    /// The owners that keep a segment in the log, each with its highest position there. Flagged owners do not count:
    /// they never release, so their segments are quarantined.
    fn retaining_owners(&self, segment: &Segment) -> impl Iterator<Item = (OwnerId, u64)> {
        self.unreleased_owners(segment).filter(|(owner, _)| !self.is_marked(*owner))
    }

    fn is_marked(&self, owner: OwnerId) -> bool {
        self.owners.get(&owner).is_some_and(|owner| !owner.state.mark.is_intact())
    }

    /// The owners with unreleased frames in a segment, each with its highest position there.
    fn unreleased_owners(&self, segment: &Segment) -> impl Iterator<Item = (OwnerId, u64)> {
        let needed = |(owner, range): (&OwnerId, &Range)| {
            let first_needed = self.owners.get(owner).map_or(0, |owner| owner.state.first_needed);
            (range.position_max >= first_needed).then_some((*owner, range.position_max))
        };
        segment.ranges.iter().filter_map(needed)
    }
}

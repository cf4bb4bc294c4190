//! The WAL's public types: frames, locations, options, recovery verdicts, metrics and errors.
//!
//! An *owner* is one of the writers that share the log, such as a Raft group.

use bytes::Bytes;
use highwater_base::OwnerId;
use highwater_base::codec::{DecodeError, Reader, Writer};
use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// A record that an owner appends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Its owner.
    pub owner: OwnerId,
    /// Its type, as the owner defines it.
    pub kind: u8,
    /// Its position in the owner's log, such as a Raft index. Positions may repeat or decrease.
    pub position: u64,
    /// The owner's bytes.
    pub payload: Bytes,
}

/// The location of a frame's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location {
    /// The segment's number.
    pub segment: u64,
    /// The payload's first byte, in bytes from the start of the segment's file.
    pub offset: u64,
    /// The payload's length in bytes.
    pub length: u32,
}

impl Location {
    /// Bytes of an encoded location.
    pub const ENCODED_BYTES: usize = 20;

    /// Appends the location to a record.
    pub fn encode(&self, writer: &mut Writer) {
        writer.u64(self.segment).u64(self.offset).u32(self.length);
    }

    /// Decodes a location from a record.
    /// # Errors
    /// `Short` if the record is too short.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { segment: reader.u64()?, offset: reader.u64()?, length: reader.u32()? })
    }
}

/// The log's settings.
#[derive(Debug, Clone)]
pub struct Options {
    /// Bytes of a segment's file, a multiple of 4 KiB.
    pub segment_bytes: u64,
    /// The limit on the total size of the segments, without spares. Beyond it, an append returns [`AppendError::Full`].
    pub log_bytes_max: u64,
    /// How many reclaimed segment files are kept for reuse.
    pub spare_segments_max: usize,
    /// The system's boot ID, up to 64 bytes. It is recorded so that a restart can distinguish a process crash from a
    /// machine crash.
    pub boot_id: String,
    /// The identity of a new log; an existing log keeps its own. It should be random, so that no log accepts another's
    /// segments. `None` derives it from the boot ID, which suits only tests: all logs of one boot then share it.
    pub identity_new: Option<u64>,
}

impl Default for Options {
    /// Segments of 64 MiB. At 35 MiB/s one fills in two seconds, and zeroing the next takes a tenth of that.
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            log_bytes_max: 4 << 30,
            spare_segments_max: 4,
            boot_id: String::new(),
            identity_new: None,
        }
    }
}

/// What to do with a log that is older than its anchor, the file outside it that records how far it was synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rollback {
    /// Fail with [`OpenError::RolledBack`].
    Reject,
    /// Open it: the operator has declared a restore.
    Accept,
}

/// The log stopped after an I/O error that left its state on disk unknown.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the WAL stopped: {reason}")]
pub struct Poisoned {
    /// The failed operation and its error.
    pub reason: String,
}

/// Why frames were not appended.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AppendError {
    /// There is no space for another segment. Nothing was written, and a later append may succeed.
    #[error("the WAL is full: {bytes} bytes are in use and no new segment can be allocated")]
    Full {
        /// Bytes of the segments in use.
        bytes: u64,
    },
    /// A frame is larger than a segment. Nothing was written.
    #[error("a frame of {bytes} bytes exceeds the WAL segment capacity of {bytes_max}")]
    TooLarge {
        /// Bytes of the frame's payload.
        bytes: u64,
        /// Bytes of the largest payload that fits.
        bytes_max: u64,
    },
    /// The log has stopped. Frames that were not yet reported durable may or may not survive.
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
}

/// Why a log was not opened.
#[derive(Debug, Error)]
pub enum OpenError {
    /// Another process has it open.
    #[error("{0} is locked: another process has this WAL open")]
    Locked(PathBuf),
    /// A file has an unsupported format version.
    #[error("{path} has unsupported format version {version}; use the Highwater version that wrote it")]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        version: u16,
    },
    /// The options are invalid.
    #[error("invalid WAL options: {0}")]
    Options(&'static str),
    /// A file operation failed.
    #[error("{what} failed: {error}")]
    Io {
        /// The operation and its file.
        what: String,
        /// The system's error.
        error: io::Error,
    },
    /// The newest segment has lost its end.
    #[error(
        "{path} is truncated to {bytes} bytes, so acknowledged writes may be missing. Put the complete file back, or restore \
         a backup; see docs/operations/corruption.md"
    )]
    Truncated {
        /// The segment.
        path: PathBuf,
        /// Its length now.
        bytes: u64,
    },
    /// The log ends before the position in its anchor, or is a different log.
    #[error(
        "{path} was rolled back or replaced: it lacks writes that were acknowledged, up to byte {offset} of segment \
         {segment}. Put the current files back, or accept the loss with `highwater mark-restored` (for the PDS alone, \
         `highwater pds mark-restored`); see docs/operations/restore.md"
    )]
    RolledBack {
        /// The log's directory.
        path: PathBuf,
        /// The segment that was synced last.
        segment: u64,
        /// How far it was synced.
        offset: u64,
    },
}

/// Why a frame was not read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The segment was reclaimed, so the location is stale.
    #[error("WAL segment {0} was already reclaimed")]
    Reclaimed(u64),
    /// A checksum failed, or there is no frame at the location.
    #[error("the frame at offset {offset} of WAL segment {segment} is corrupt")]
    Damaged {
        /// The segment's number.
        segment: u64,
        /// The payload's offset in the segment.
        offset: u64,
    },
    /// The read failed.
    #[error("cannot read WAL segment {segment}: {error}")]
    Io {
        /// The segment's number.
        segment: u64,
        /// The system's error.
        error: io::Error,
    },
}

/// What a release reclaimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Released {
    /// Segments that are no longer part of the log.
    pub segments: u64,
    /// Bytes of their files.
    pub bytes: u64,
}

/// Why space was not reclaimed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReleaseError {
    /// The disk has no space for the state file. Nothing is lost, and a later release tries again.
    #[error("cannot save the WAL state: the disk is full")]
    Full,
    /// The log has stopped.
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
}

/// Whether an owner's frames survived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Every frame that was reported durable and is still needed is present.
    Whole,
    /// A frame at the log's end was fully written but is corrupt. It may have been acknowledged.
    Recovering {
        /// The segment's number.
        segment: u64,
        /// The byte offset in the segment.
        offset: u64,
    },
    /// Frames that were durable are lost.
    Damaged {
        /// The segment's number.
        segment: u64,
        /// The byte offset in the segment.
        offset: u64,
    },
}

impl Verdict {
    /// Whether nothing is missing.
    #[must_use]
    pub fn is_intact(self) -> bool {
        self == Self::Whole
    }

    /// Whether the state file was lost, so that it is unknown which frames are missing. Every owner then has this
    /// verdict. Offset 0 identifies the case: no frame starts there, and a missing segment is `Damaged`.
    #[must_use]
    pub fn is_state_lost(self) -> bool {
        matches!(self, Self::Recovering { offset: 0, .. })
    }
}

/// Counters and gauges of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Metrics {
    /// `fdatasync` calls for batches.
    pub syncs: u64,
    /// Batches written.
    pub batches: u64,
    /// Frames written.
    pub frames: u64,
    /// Bytes of payload written.
    pub bytes: u64,
    /// Submissions rejected because the log was full.
    pub refused: u64,
    /// Segment files created.
    pub segments_made: u64,
    /// Segments reclaimed.
    pub segments_released: u64,
    /// Segments that left the log but whose files were kept, for owners that may have lost frames.
    pub segments_kept: u64,
    /// Bytes of the segments in use.
    pub log_bytes: u64,
    /// As [`Log::free_bytes`](crate::Log::free_bytes).
    pub room: Option<u64>,
}

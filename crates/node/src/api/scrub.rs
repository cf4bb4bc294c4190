//! Scrub progress and the corruption that was found.

use serde::Serialize;

/// A corrupt region on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StorageFault {
    /// The group that owns the file. The control group is numbered after the stream groups.
    pub group: u32,
    /// The file.
    pub file: String,
    /// Position in the file, in bytes.
    pub position: u64,
    /// What is wrong.
    pub what: String,
    /// The affected stream; `None` if it is unknown or the index is corrupt.
    pub stream: Option<String>,
    /// Whether the bytes belong to the stream's snapshot or a staged part, rather than to the stream itself.
    pub snapshot: bool,
    /// The first offset of the stream (or of the part) that cannot be read, as a number of bytes.
    pub from: Option<u64>,
    /// The end of the unreadable range, exclusive.
    pub to: Option<u64>,
}

/// One scrub pass, running or finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct ScrubPass {
    /// Milliseconds since the Unix epoch when it began.
    pub began_ms: u64,
    /// When it ended; absent while it runs.
    pub ended_ms: Option<u64>,
    /// Bytes read so far.
    pub bytes: u64,
    /// Corrupt regions found.
    pub faults: u64,
}

/// Scrub progress and known corruption.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ScrubStatus {
    /// Bytes a second that it may read; 0 if it is off.
    pub bytes_per_second: u64,
    /// The running pass.
    pub running: Option<ScrubPass>,
    /// The last one that ended since the server started.
    pub last: Option<ScrubPass>,
    /// Bytes read since the start.
    pub bytes: u64,
    /// Corrupt regions found by a scrub or a read. A region is dropped once a later scrub no longer finds it.
    pub faults: Vec<StorageFault>,
    /// Corrupt regions beyond the list's size limit.
    pub faults_unlisted: u64,
}

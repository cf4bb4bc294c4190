//! Scrub progress and the corruption that was found.

use serde::Serialize;

/// A place on disk whose bytes cannot be believed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StorageFault {
    /// The group whose file it is; the control group comes behind those of the streams.
    pub group: u32,
    /// The file.
    pub file: String,
    /// Position in the file, in bytes.
    pub position: u64,
    /// What is wrong.
    pub what: String,
    /// The stream whose bytes they are; absent if that is not known, or the index is damaged.
    pub stream: Option<String>,
    /// Whether they are bytes of its snapshot, or of a part for one, and not of the stream.
    pub snapshot: bool,
    /// The first offset of the stream (or of the part) that cannot be read, as a number of bytes.
    pub from: Option<u64>,
    /// The offset behind the last one.
    pub to: Option<u64>,
}

/// One scrub, under way or ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct ScrubPass {
    /// Milliseconds since the Unix epoch when it began.
    pub began_ms: u64,
    /// When it ended; absent while it runs.
    pub ended_ms: Option<u64>,
    /// Bytes read so far.
    pub bytes: u64,
    /// Places found damaged.
    pub faults: u64,
}

/// What the scrub did, and what is known to be damaged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ScrubStatus {
    /// Bytes a second that it may read; 0 if it is off.
    pub bytes_per_second: u64,
    /// The one under way.
    pub running: Option<ScrubPass>,
    /// The last one that ended since the server started.
    pub last: Option<ScrubPass>,
    /// Bytes read since the start.
    pub bytes: u64,
    /// Damaged places, found by a scrub or by a read. One that a later scrub no longer finds is dropped.
    pub faults: Vec<StorageFault>,
    /// Damaged places that are not listed because there are too many.
    pub faults_unlisted: u64,
}

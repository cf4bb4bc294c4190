//! A large spool that recovery has found and left for a job to load, so that the node serves meanwhile.

use super::error::PartitionError;
use super::replay::{Opener, Replay};
use highwater_wal::Survivor;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Frames count for less than an index of the same size, because they also hold the messages' bodies.
const FRAME_BYTES_PER_INDEX_BYTE: u64 = 4;

/// A spool's checkpoint and the WAL frames after it. Nothing else writes or releases them until it has loaded.
#[derive(Debug)]
pub(crate) struct UnloadedSpool {
    pub number: u32,
    pub directory: PathBuf,
    /// The size of its index.
    pub index_bytes: u64,
    /// The position below which it has released the WAL.
    pub released: u64,
    /// Its frames from that position on, in the order of the WAL. The segments of earlier ones may be reclaimed during
    /// the load.
    pub frames: Vec<Survivor>,
    /// Whether the node started as a cluster member.
    pub is_member: bool,
}

impl UnloadedSpool {
    /// An estimate of the work to load it, in bytes of index. A backlog may be all in the WAL.
    pub fn load_bytes(&self) -> u64 {
        let frame_bytes: u64 = self.frames.iter().map(|frame| u64::from(frame.location.length)).sum();
        self.index_bytes + frame_bytes / FRAME_BYTES_PER_INDEX_BYTE
    }

    /// The oldest WAL segment that it needs.
    pub fn segment_oldest(&self) -> Option<u64> {
        self.frames.first().map(|frame| frame.location.segment)
    }

    /// Loads the checkpoint and replays the frames, with the checks of any recovery.
    pub fn load(&self, opener: &Opener) -> Result<Replay, PartitionError> {
        let mut replay = opener.open(self.number, self.directory.clone(), None, self.is_member)?;
        replay.check_continued(self.released)?;
        for frame in &self.frames {
            if opener.is_closing.load(Ordering::Relaxed) {
                return Err(PartitionError::Load("the node is shutting down".to_owned()));
            }
            replay.take(frame.read(&opener.log).map_err(|error| PartitionError::ReadWal(Arc::new(error)))?)?;
        }
        replay.check_origin(opener.node, self.is_member)?;
        if !self.is_member && replay.is_shared(opener.node) {
            return Err(PartitionError::MemberFileMissing);
        }
        replay.retain_earlier_entries();
        Ok(replay)
    }
}

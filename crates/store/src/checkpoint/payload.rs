//! Writes a checkpoint's payload to data files: new data from the WAL, and old data that is merged or compacted.
//!
//! A *run* is the consecutive blocks written for one object, and an *extent* locates a run in a file. A new run may
//! *absorb* (rewrite) the object's trailing extents, which keeps their number low.

use super::{Checkpoint, CheckpointFault, NewExtents, Work, file_fault, io_fault, write_fault};
use crate::compaction::Relocation;
use crate::data::BLOCK_PAYLOAD_BYTES;
use crate::extent::FileExtent;
use crate::files::FileError;
use crate::index::Record;
use crate::log::{LogError, LogSource};
use crate::runs::RunWriter;
use crate::state::State;

/// Bytes of payload that are copied at a time: whole blocks, about a mebibyte.
const COPY_BYTES: u64 = 16 * BLOCK_PAYLOAD_BYTES as u64;

/// The fault, and whether the active file can still be used.
pub(crate) type Failure = (CheckpointFault, bool);

/// The result of verifying an extent.
enum ExtentStatus {
    Intact,
    Corrupt,
    /// It was offloaded after the checkpoint was planned.
    Offloaded,
}

/// The result of writing the payload.
#[derive(Default)]
pub(crate) struct WrittenPayload {
    pub records: Vec<Record>,
    pub new_extents: Vec<NewExtents>,
    /// Bytes of payload copied out of mostly dead files.
    pub copied_bytes: u64,
    /// Files with an extent that could not be copied.
    pub uncompactable: Vec<u32>,
}

impl Checkpoint {
    /// Writes the payload and makes it durable.
    pub(crate) fn move_payload(
        &self,
        log: &dyn LogSource,
        writer: &mut RunWriter<'_>,
    ) -> Result<WrittenPayload, Failure> {
        let mut moved = WrittenPayload::default();
        for work in &self.work {
            match work {
                Work::Remove { key } => moved.records.push(Record::Removed { key: *key }),
                Work::Store { key, state, start_offset, relocations, absorbed } => {
                    let mut added = self.relocate(*key, relocations, writer, &mut moved)?;
                    let (joined, run) = self.move_object(*key, absorbed, log, writer)?;
                    // A record replaces everything from its first extent, so it must list the unmoved extents that
                    // follow.
                    if !joined && !relocations.is_empty() {
                        added.extend_from_slice(absorbed);
                    }
                    added.extend(run);
                    if !added.is_empty() {
                        moved.new_extents.push(NewExtents { key: *key, added: added.clone(), replaced: None });
                    }
                    moved.records.push(Record::Object {
                        key: *key,
                        state: state.as_ref().map(State::to_bytes),
                        start_offset: *start_offset,
                        added,
                    });
                }
            }
        }
        self.sweep(writer, &mut moved)?;
        writer.sync().map_err(write_fault)?;
        if !writer.created().is_empty() {
            let directory = &self.files.directory;
            self.files.disk.sync_directory(directory).map_err(|error| (io_fault(directory.clone(), error), true))?;
        }
        Ok(moved)
    }

    /// Copies extents out of mostly dead files, merging neighbours into one run. Returns the new location of all
    /// `relocations`.
    ///
    /// A corrupt extent stays, and so does its file. A copy would give its blocks valid checksums.
    pub(crate) fn relocate(
        &self,
        key: u64,
        relocations: &[Relocation],
        writer: &mut RunWriter<'_>,
        moved: &mut WrittenPayload,
    ) -> Result<Vec<FileExtent>, Failure> {
        let mut extents = Vec::with_capacity(relocations.len());
        let mut run: Vec<FileExtent> = Vec::new();
        for relocation in relocations {
            let extent = match relocation {
                Relocation::Copy(extent) => match self.verify_extent(key, extent)? {
                    ExtentStatus::Intact => {
                        if run.last().is_some_and(|last| last.end() < extent.start) {
                            self.copy_run(key, &mut run, writer, moved, &mut extents)?;
                        }
                        run.push(*extent);
                        continue;
                    }
                    ExtentStatus::Corrupt => {
                        moved.uncompactable.push(extent.file);
                        extent
                    }
                    ExtentStatus::Offloaded => extent,
                },
                Relocation::Stay(extent) => extent,
            };
            self.copy_run(key, &mut run, writer, moved, &mut extents)?;
            extents.push(*extent);
        }
        self.copy_run(key, &mut run, writer, moved, &mut extents)?;
        Ok(extents)
    }

    /// Verifies every block of an extent.
    fn verify_extent(&self, key: u64, extent: &FileExtent) -> Result<ExtentStatus, Failure> {
        let mut buffer = Vec::new();
        let mut from = extent.start;
        while from < extent.end() {
            let to = extent.end().min(from + COPY_BYTES);
            buffer.clear();
            match self.files.read_local(key, extent, from..to, &mut buffer) {
                Ok(()) => from = to,
                Err(FileError::Corrupt { .. }) => return Ok(ExtentStatus::Corrupt),
                Err(FileError::Offloaded) => return Ok(ExtentStatus::Offloaded),
                Err(error) => return Err((file_fault(error), true)),
            }
        }
        Ok(ExtentStatus::Intact)
    }

    /// Copies consecutive extents of an object as one run, and clears `run`.
    fn copy_run(
        &self,
        key: u64,
        run: &mut Vec<FileExtent>,
        writer: &mut RunWriter<'_>,
        moved: &mut WrittenPayload,
        extents: &mut Vec<FileExtent>,
    ) -> Result<(), Failure> {
        let (Some(first), Some(last)) = (run.first(), run.last()) else { return Ok(()) };
        writer.begin(key, first.start, last.end());
        moved.copied_bytes += last.end() - first.start;
        let mut buffer = Vec::new();
        for extent in run.drain(..) {
            let mut from = extent.start;
            while from < extent.end() {
                let to = extent.end().min(from + COPY_BYTES);
                buffer.clear();
                let read = self.files.read_local(key, &extent, from..to, &mut buffer);
                read.map_err(|error| (file_fault(error), true))?;
                writer.push(&buffer).map_err(write_fault)?;
                from = to;
            }
        }
        extents.extend(writer.end());
        Ok(())
    }

    /// Writes one object's run: the `absorbed` extents, then its data from the WAL. Returns whether they were merged,
    /// and the run's extents.
    fn move_object(
        &self,
        key: u64,
        absorbed: &[FileExtent],
        log: &dyn LogSource,
        writer: &mut RunWriter<'_>,
    ) -> Result<(bool, Vec<FileExtent>), Failure> {
        let moving = self.moving.get(&key).map_or(&[][..], Vec::as_slice);
        let (Some(first), Some(last)) = (moving.first(), moving.last()) else { return Ok((true, Vec::new())) };
        let absorbed_bytes = self.read_absorbed(key, absorbed)?;
        let joined = absorbed_bytes.is_some();
        let absorbed_bytes = absorbed_bytes.unwrap_or_default();
        writer.begin(key, first.start - absorbed_bytes.len() as u64, last.end());
        writer.push(&absorbed_bytes).map_err(write_fault)?;
        let mut payload = Vec::new();
        let mut scratch = Vec::new();
        for extent in moving {
            payload.clear();
            log.read_into(extent.source, &mut payload, &mut scratch)
                .map_err(|source| (CheckpointFault::Log { object: key, source }, true))?;
            let Some(part) = payload.get(extent.within.start as usize..extent.within.end as usize) else {
                let source = LogError::Failed("the WAL frame is shorter than its payload range".into());
                return Err((CheckpointFault::Log { object: key, source }, true));
            };
            writer.push(part).map_err(write_fault)?;
        }
        Ok((joined, writer.end()))
    }

    /// Reads the extents that a run merges. Only a few extents below 4 MiB are ever merged, so the buffer is at most 20
    /// MiB.
    ///
    /// Returns `None` if one is corrupt or was offloaded. All then stay where they are: readers get the error, and the
    /// WAL is not blocked.
    fn read_absorbed(&self, key: u64, absorbed: &[FileExtent]) -> Result<Option<Vec<u8>>, Failure> {
        let mut bytes = Vec::with_capacity(absorbed.iter().map(|extent| extent.length as usize).sum());
        for extent in absorbed {
            match self.files.read_local(key, extent, extent.start..extent.end(), &mut bytes) {
                Ok(()) => {}
                Err(FileError::Corrupt { .. } | FileError::Offloaded) => return Ok(None),
                Err(error) => return Err((file_fault(error), true)),
            }
        }
        Ok(Some(bytes))
    }
}

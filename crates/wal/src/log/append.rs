//! Appends batches of frames to the log, starts new segments, and preallocates files for them (*spares*).

use super::{Log, Owner, Segment, Tail};
use crate::files::{Files, IoFailure, Spare};
use crate::format::batch::{BATCH_HEADER, BatchHeader, BatchKind, FRAME_HEADER, FrameHeader, Range, Table, file_bytes};
use crate::format::sector::{PAGE_DATA, SectorWriter};
use crate::format::segment::SegmentHeader;
use crate::format::state::OwnerState;
use crate::format::{PAGE, SegmentId};
use crate::types::{AppendError, Frame, Location, Poisoned, ReleaseError};
use std::collections::{BTreeMap, BTreeSet};

/// While batches are this large on average, new segments are not zeroed. The first write to an unwritten extent adds a
/// metadata update to its sync, which doubles the time of a small batch but costs a large one less than its zeros would.
const LARGE_BATCH_BYTES: u64 = 128 << 10;

/// Preallocates a segment file. Run it on another thread, so that appends do not wait for it.
pub struct SpareJob {
    files: Files,
    name: String,
    bytes: u64,
    zeroed: bool,
}

/// The result of a [`SpareJob`].
pub struct SpareDone(Result<Spare, IoFailure>);

impl SpareJob {
    /// Creates the file.
    #[must_use]
    pub fn run(self) -> SpareDone {
        SpareDone(self.files.create_spare(&self.name, self.bytes, self.zeroed))
    }
}

/// The frames of one batch, and whether it starts a new segment.
struct PlannedBatch {
    frames: std::ops::Range<usize>,
    fresh: bool,
}

fn data_bytes(frames: &[Frame]) -> u64 {
    let frame = |frame: &Frame| FRAME_HEADER + frame.payload.len() as u64;
    BATCH_HEADER + frames.iter().map(frame).sum::<u64>()
}

/// A larger batch is written in parts, so that the buffer never holds a second copy of it.
const WRITE_BYTES: usize = 2 << 20;

impl Log {
    pub(super) fn append_frames(&mut self, frames: &[Frame]) -> Result<Vec<Location>, AppendError> {
        if frames.is_empty() {
            return Ok(Vec::new());
        }
        let parts = self.plan(frames)?;
        self.reserve_segments(parts.iter().filter(|part| part.fresh).count())?;
        let mut locations = Vec::with_capacity(frames.len());
        for part in parts {
            if part.fresh {
                self.roll()?;
            }
            self.write_batch(&frames[part.frames], &mut locations)?;
        }
        assert_eq!(locations.len(), frames.len(), "every frame is written exactly once");
        Ok(locations)
    }

    /// Assigns frames to segments: all to the current one if they fit, and otherwise to one or more new ones.
    fn plan(&self, frames: &[Frame]) -> Result<Vec<PlannedBatch>, AppendError> {
        let here = self.segments.last().filter(|_| self.tail.open);
        if let Some(segment) = here {
            let new = frames.iter().map(|frame| frame.owner).filter(|owner| !segment.ranges.contains_key(owner));
            let owners = segment.ranges.len() + new.collect::<BTreeSet<_>>().len();
            let needed = file_bytes(data_bytes(frames)) + Table::file_bytes(owners);
            if self.tail.write_pos + needed <= segment.bytes {
                return Ok(vec![PlannedBatch { frames: 0..frames.len(), fresh: false }]);
            }
        }
        let mut parts = Vec::new();
        let (mut start, mut data, mut owners) = (0, BATCH_HEADER, BTreeSet::new());
        for (index, frame) in frames.iter().enumerate() {
            let more = FRAME_HEADER + frame.payload.len() as u64;
            if !self.fits(BATCH_HEADER + more, 1) {
                return Err(self.too_large(frame));
            }
            let count = owners.len() + usize::from(!owners.contains(&frame.owner));
            if !self.fits(data + more, count) {
                parts.push(PlannedBatch { frames: start..index, fresh: true });
                start = index;
                data = BATCH_HEADER;
                owners.clear();
            }
            owners.insert(frame.owner);
            data += more;
        }
        parts.push(PlannedBatch { frames: start..frames.len(), fresh: true });
        Ok(parts)
    }

    /// Whether a batch of `data` bytes from `owners` owners fits into an empty segment.
    fn fits(&self, data: u64, owners: usize) -> bool {
        PAGE + file_bytes(data) + Table::file_bytes(owners) <= self.options.segment_bytes
    }

    fn too_large(&self, frame: &Frame) -> AppendError {
        let pages = self.options.segment_bytes / PAGE;
        let bytes_max = pages.saturating_sub(2) * PAGE_DATA - BATCH_HEADER - FRAME_HEADER;
        AppendError::TooLarge { bytes: frame.payload.len() as u64, bytes_max }
    }

    /// Ensures that the size limit permits `segments` more segments, and that their files exist.
    fn reserve_segments(&mut self, segments: usize) -> Result<(), AppendError> {
        if segments == 0 {
            return Ok(());
        }
        let added = segments as u64 * self.options.segment_bytes;
        if self.bytes() + added > self.options.log_bytes_max {
            match self.quarantine_abandoned() {
                Ok(_) | Err(ReleaseError::Full) => {}
                Err(ReleaseError::Poisoned(error)) => return Err(error.into()),
            }
        }
        let bytes = self.bytes();
        if bytes + added > self.options.log_bytes_max {
            return Err(AppendError::Full { bytes });
        }
        while self.spares.len() < segments {
            let done = self.spare_job().run();
            if !self.take_spare(done)? {
                return Err(AppendError::Full { bytes });
            }
        }
        Ok(())
    }

    fn spare_job(&mut self) -> SpareJob {
        self.next_spare += 1;
        let name = format!("spare-{:016x}", self.next_spare);
        let zeroed = self.batch_bytes_mean < LARGE_BATCH_BYTES;
        SpareJob { files: self.files.clone(), name, bytes: self.options.segment_bytes, zeroed }
    }

    /// Returns a job that preallocates the next segment's file, if one is due. After the disk was full, no job is due
    /// until [`Log::retry_space`] is called or a segment is reclaimed.
    pub fn prepare(&mut self) -> Option<SpareJob> {
        // Start early: at full speed, filling a segment takes about as long as creating one.
        let begun = self.segments.last().is_some_and(|segment| self.tail.write_pos > segment.bytes / 4);
        let may_grow = self.bytes() + self.options.segment_bytes <= self.options.log_bytes_max;
        let needed = self.spares.is_empty() && may_grow && (begun || self.no_space || !self.tail.open);
        if self.poisoned.is_some() || !needed {
            return None;
        }
        // Retry a full disk only once per request.
        let may = std::mem::take(&mut self.retry_space) || !self.no_space;
        may.then(|| self.spare_job())
    }

    /// Accepts the result of a [`SpareJob`]. Returns `false` if the disk was full.
    /// # Errors
    /// `Poisoned` if the job failed for another reason.
    pub fn take_spare(&mut self, done: SpareDone) -> Result<bool, Poisoned> {
        self.check_not_poisoned()?;
        match done.0 {
            Ok(spare) => {
                self.spares.push(spare);
                self.no_space = false;
                self.metrics.segments_made += 1;
                Ok(true)
            }
            Err(failure) if failure.is_full() => {
                self.no_space = true;
                Ok(false)
            }
            Err(failure) => Err(self.poison(&failure)),
        }
    }

    /// Seals the newest segment and starts the next. A spare must exist.
    fn roll(&mut self) -> Result<(), Poisoned> {
        self.seal()?;
        let Some(spare) = self.spares.pop() else {
            let error = std::io::Error::other("no spare segment was allocated");
            return Err(self.poison(&IoFailure { what: "beginning a segment".to_owned(), error, indeterminate: true }));
        };
        let number = self.next_number;
        assert_eq!(self.tail.flush_pos, self.tail.record_pos, "only the newest segment may have unsynced frames");
        assert!(self.segments.last().is_none_or(|last| last.number < number), "segment numbers only increase");
        let adjacent = self.segments.last().is_some_and(|segment| segment.number + 1 == number);
        let header = SegmentHeader {
            segment_id: SegmentId { identity: self.identity, segment: number },
            bytes: self.options.segment_bytes,
            previous_end: if adjacent { self.tail.record_pos } else { 0 },
            previous_table: self.tail.table.filter(|_| adjacent).unwrap_or(0),
        };
        let mut page = vec![0; PAGE as usize];
        let encoded = header.encode();
        page[..encoded.len()].copy_from_slice(&encoded);
        self.check(spare.file.write_at(&page, 0), "writing the header of", number)?;
        self.check(spare.file.sync_all(), "syncing the header of", number)?;
        let named = self.files.name_segment(&spare.path, number);
        named.map_err(|failure| self.poison(&failure))?;
        self.reader.add(number, spare.file.clone(), self.options.segment_bytes);
        let bytes = self.options.segment_bytes;
        self.segments.push(Segment { number, file: spare.file, bytes, ranges: BTreeMap::new(), garbage: false });
        self.tail = Tail { write_pos: PAGE, record_pos: PAGE, flush_pos: PAGE, open: true, table: None };
        self.next_number = number + 1;
        Ok(())
    }

    /// Syncs the newest segment, and writes its table if it has none and the table fits.
    fn seal(&mut self) -> Result<(), Poisoned> {
        self.flush()?;
        let Some(segment) = self.segments.last().filter(|_| self.tail.table.is_none()) else { return Ok(()) };
        let (number, file, at) = (segment.number, segment.file.clone(), self.tail.write_pos);
        self.tail.open = false;
        if at + Table::file_bytes(segment.ranges.len()) > segment.bytes {
            return Ok(());
        }
        assert!(at >= self.tail.record_pos, "the table overwrites no frame: {:?}", self.tail);
        let table = Table { frames_end: self.tail.record_pos, owners: segment.ranges.clone() };
        let mut buffer = std::mem::take(&mut self.buffer);
        table.encode(SegmentId { identity: self.identity, segment: number }, at, &mut buffer);
        let written = file.write_at(&buffer, at);
        self.buffer = buffer;
        self.check(written, "writing the table of", number)?;
        self.check(file.sync_data(), "syncing the table of", number)?;
        self.tail.table = Some(at);
        Ok(())
    }

    fn write_batch(&mut self, frames: &[Frame], locations: &mut Vec<Location>) -> Result<(), Poisoned> {
        assert!(self.poisoned.is_none(), "a poisoned log writes no frames");
        assert!(self.tail.open && self.tail.table.is_none(), "a sealed segment takes no frames: {:?}", self.tail);
        assert!(self.tail.write_pos.is_multiple_of(PAGE), "a batch starts on its own page: {:?}", self.tail);
        assert!(self.tail.write_pos >= self.tail.flush_pos, "durable bytes are never overwritten: {:?}", self.tail);
        let segment = self.segments.last_mut().expect("an open tail has a segment");
        let (number, file) = (segment.number, segment.file.clone());
        let segment_id = SegmentId { identity: self.identity, segment: number };
        let start = self.tail.write_pos;
        let header = BatchHeader {
            kind: BatchKind::Frames,
            count: frames.len() as u32,
            length: data_bytes(frames),
            synced: self.tail.flush_pos,
        };
        let mut written = Ok(());
        let mut write = |bytes: &[u8], offset: u64| {
            assert!(offset + bytes.len() as u64 <= segment.bytes, "a batch stays inside its segment");
            if written.is_ok() {
                written = file.write_at(bytes, offset);
            }
        };
        let mut writer = SectorWriter::new(segment_id, start, &mut self.buffer);
        writer.write(&header.encode(segment_id, start));
        for frame in frames {
            let owner = self
                .owners
                .entry(frame.owner)
                .or_insert_with(|| Owner { state: OwnerState::default(), next_sequence: 1 });
            let header = FrameHeader {
                payload_crc: crc32c::crc32c(&frame.payload),
                length: frame.payload.len() as u32,
                kind: frame.kind,
                owner: frame.owner,
                position: frame.position,
                sequence: owner.next_sequence,
            };
            segment
                .ranges
                .entry(frame.owner)
                .and_modify(|range| range.extend(frame.position, header.sequence))
                .or_insert_with(|| Range::of(frame.position, header.sequence));
            owner.next_sequence += 1;
            let offset = writer.offset();
            writer.write(&header.encode(segment_id, offset));
            let location = Location { segment: number, offset: writer.offset(), length: header.length };
            locations.push(location);
            for part in frame.payload.chunks(WRITE_BYTES) {
                writer.write(part);
                writer.drain(WRITE_BYTES, &mut write);
            }
            self.metrics.frames += 1;
            self.metrics.bytes += frame.payload.len() as u64;
        }
        let rest_at = writer.finish();
        let end = rest_at + self.buffer.len() as u64;
        assert!(end + Table::file_bytes(segment.ranges.len()) <= segment.bytes, "a batch leaves space for the table");
        write(&self.buffer, rest_at);
        self.check(written, "writing to", number)?;
        self.tail.write_pos = end;
        self.tail.record_pos = self.tail.write_pos;
        self.metrics.batches += 1;
        // Capped, so that one huge batch among small ones does not dominate the mean.
        let bytes = (end - start).min(4 * LARGE_BATCH_BYTES);
        self.batch_bytes_mean = (self.batch_bytes_mean * 15 + bytes) / 16;
        Ok(())
    }
}

//! Scans one segment for valid frames, corruption and a torn tail.
//!
//! Each sector ends with a *mark* that shows whether it was written for this segment. A finished segment ends with a
//! *table* that lists each writer's range of frames. A *hole* is a place where frames may be missing.

use crate::format::batch::{BATCH_HEADER, BatchHeader, BatchKind, FRAME_HEADER, FrameHeader, Table};
use crate::format::sector::{DATA, PAGE_DATA, SECTOR, SectorState, classify, file_offset, mark};
use crate::format::{PAGE, SegmentId};
use crate::types::Location;
use highwater_base::OwnerId;
use highwater_disk::File;
use std::io;

const SECTORS: u64 = PAGE / SECTOR;
/// The read size for loading a segment.
const CHUNK: u64 = 1 << 20;

/// A segment in memory, with its data separated from its sector marks.
pub(crate) struct SegmentImage {
    segment_id: SegmentId,
    /// The data of all pages. Page 0 is included, so that data offsets are indexes.
    data: Vec<u8>,
    /// One per sector.
    sector_states: Vec<SectorState>,
    pages: u64,
}

impl SegmentImage {
    /// Loads a file. Unreadable pages count as garbage.
    /// # Errors
    /// If the file's length cannot be read.
    pub(crate) fn load(file: &dyn File, segment_id: SegmentId) -> io::Result<Self> {
        let pages = file.length()? / PAGE;
        let mut image = Self {
            segment_id,
            data: Vec::with_capacity((pages * PAGE_DATA) as usize),
            sector_states: Vec::with_capacity((pages * SECTORS) as usize),
            pages,
        };
        let mut chunk = vec![0; CHUNK.min(pages * PAGE) as usize];
        let mut offset = 0;
        while offset < pages * PAGE {
            let length = CHUNK.min(pages * PAGE - offset) as usize;
            if file.read_exact_at(&mut chunk[..length], offset).is_ok() {
                image.take(&chunk[..length], offset);
            } else {
                for page in (offset..offset + length as u64).step_by(PAGE as usize) {
                    let page_bytes = &mut chunk[..PAGE as usize];
                    if file.read_exact_at(page_bytes, page).is_ok() {
                        image.take(&chunk[..PAGE as usize], page);
                    } else {
                        image.take_unreadable();
                    }
                }
            }
            offset += length as u64;
        }
        Ok(image)
    }

    fn take(&mut self, bytes: &[u8], offset: u64) {
        for (index, sector) in bytes.as_chunks::<{ SECTOR as usize }>().0.iter().enumerate() {
            self.data.extend_from_slice(&sector[..DATA as usize]);
            self.sector_states.push(classify(self.segment_id, offset / SECTOR + index as u64, sector));
        }
    }

    fn take_unreadable(&mut self) {
        self.data.resize(self.data.len() + PAGE_DATA as usize, 0xa5);
        self.sector_states.resize(self.sector_states.len() + SECTORS as usize, SectorState::Garbage);
    }

    fn any(&self, pages: std::ops::Range<u64>, state: SectorState) -> bool {
        self.sector_states[(pages.start * SECTORS) as usize..(pages.end * SECTORS) as usize].contains(&state)
    }

    /// The file offset after the last page that has a written or corrupt sector.
    fn written_end(&self) -> u64 {
        let touched = |page: &u64| {
            self.any(*page..*page + 1, SectorState::Written) || self.any(*page..*page + 1, SectorState::Garbage)
        };
        (1..self.pages).rev().find(touched).map_or(PAGE, |page| (page + 1) * PAGE)
    }

    /// Whether a page is all zeros under a first mark that is nearly zero. Logs written by released versions skip such
    /// a page if it followed the last batch at a restart, so there it is padding and not a hole.
    fn is_padding(&self, page: u64) -> bool {
        let data = &self.data[(page * PAGE_DATA) as usize..][..PAGE_DATA as usize];
        mark(self.segment_id, page * SECTORS).count_ones() <= 2 && data.iter().all(|byte| *byte == 0)
    }

    fn batch_at(&self, page: u64) -> Option<(BatchHeader, u64)> {
        let data = self.data.get((page * PAGE_DATA) as usize..)?;
        let header = BatchHeader::decode(data, self.segment_id, page * PAGE)?;
        let end = page.checked_add(header.length.div_ceil(PAGE_DATA))?;
        (end <= self.pages).then_some((header, end))
    }
}

/// What the state file and the next segment say about a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScanHints {
    /// Whether it is the log's newest segment.
    pub newest: bool,
    /// The file offset before which everything is known to be synced.
    pub synced: u64,
    /// Where its frames end, according to the next segment's header.
    pub frames_end: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FoundFrame {
    /// File offset of the frame's header.
    pub offset: u64,
    pub owner: OwnerId,
    pub kind: u8,
    pub position: u64,
    pub sequence: u64,
    pub location: Location,
}

/// One finding of a scan. Findings are in file order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Frame(FoundFrame),
    /// A corrupt frame whose owner is known. It is `certain` if it is known to have been synced.
    Corrupt {
        frame: FoundFrame,
        certain: bool,
    },
    /// Frames of unknown owners may be missing here.
    Hole {
        offset: u64,
        certain: bool,
    },
}

/// The result of scanning a segment.
pub(crate) struct Scan {
    pub events: Vec<Event>,
    pub table: Option<(u64, Table)>,
    /// The file offset after the last batch of frames that was kept.
    pub frames_end: u64,
    /// The file offset after everything that was written for this segment.
    pub written_end: u64,
    /// Everything before this offset is known to be synced.
    pub known_synced: u64,
    /// Where a torn tail was cut.
    pub cut: Option<u64>,
    /// The file has corrupt sectors, possibly in unused space.
    pub garbage: bool,
}

/// Consecutive pages of one kind.
#[derive(Debug, Clone, Copy)]
enum PageRun {
    Batch {
        page: u64,
        end: u64,
        header: BatchHeader,
    },
    /// Written or padding, but without a valid batch header.
    NoHeader {
        page: u64,
    },
    Unwritten {
        page: u64,
    },
}

impl PageRun {
    fn page(&self) -> u64 {
        match self {
            Self::Batch { page, .. } | Self::NoHeader { page } | Self::Unwritten { page } => *page,
        }
    }
}

fn page_runs(image: &SegmentImage) -> Vec<PageRun> {
    let mut found: Vec<PageRun> = Vec::new();
    let mut page = 1;
    while page < image.pages {
        if let Some((header, end)) = image.batch_at(page) {
            // A restart that cut a torn batch may have written the table into the pages that the batch claims.
            let table = |page: &u64| image.batch_at(*page).is_some_and(|(found, _)| found.kind == BatchKind::Table);
            let end = (page + 1..end).find(table).unwrap_or(end);
            found.push(PageRun::Batch { page, end, header });
            page = end;
            continue;
        }
        let unwritten = image.sector_states[(page * SECTORS) as usize] == SectorState::Unwritten;
        match (found.last(), unwritten) {
            (Some(PageRun::Unwritten { .. }), true) | (Some(PageRun::NoHeader { .. }), false) => {}
            (_, true) if !image.is_padding(page) => found.push(PageRun::Unwritten { page }),
            _ => found.push(PageRun::NoHeader { page }),
        }
        page += 1;
    }
    found
}

/// Scans a segment.
pub(crate) fn scan(image: &SegmentImage, hints: ScanHints) -> Scan {
    let mut found = page_runs(image);
    let table = found.iter().rev().find_map(|run| match run {
        PageRun::Batch { page, header, .. } if header.kind == BatchKind::Table => {
            let data = &image.data[(page * PAGE_DATA) as usize..];
            Table::decode(header, data, image.segment_id, page * PAGE).map(|table| (page * PAGE, table))
        }
        _ => None,
    });
    let frames_end = table.as_ref().map(|(_, table)| table.frames_end).or(hints.frames_end);
    let known_synced = match frames_end {
        _ if !hints.newest => u64::MAX,
        Some(_) => u64::MAX,
        None => found.iter().fold(hints.synced, |synced, run| match run {
            PageRun::Batch { header, .. } => synced.max(header.synced),
            _ => synced,
        }),
    };
    if let Some(frames_end) = frames_end {
        found.retain(|run| run.page() * PAGE < frames_end);
    }
    let mut scanner = Scanner { image, hints, frames_end, known_synced, events: Vec::new(), end: PAGE, cut: None };
    for (index, run) in found.iter().enumerate() {
        let next = found.get(index + 1).map(PageRun::page);
        if !scanner.take(*run, next) {
            break;
        }
    }
    Scan {
        events: scanner.events,
        table,
        frames_end: frames_end.unwrap_or(scanner.end),
        written_end: image.written_end(),
        known_synced,
        cut: scanner.cut,
        garbage: image.pages > 1 && image.any(1..image.pages, SectorState::Garbage),
    }
}

struct Scanner<'a> {
    image: &'a SegmentImage,
    hints: ScanHints,
    frames_end: Option<u64>,
    known_synced: u64,
    events: Vec<Event>,
    end: u64,
    cut: Option<u64>,
}

impl Scanner<'_> {
    /// Scans one run of pages, which ends at page `next`. Returns `false` if the log ends before the run.
    fn take(&mut self, run: PageRun, next: Option<u64>) -> bool {
        let offset = run.page() * PAGE;
        let certain = offset < self.known_synced;
        match run {
            PageRun::Unwritten { .. } if !certain => {
                self.cut = (next.is_some() || self.image.written_end() > offset).then_some(offset);
                return false;
            }
            PageRun::Unwritten { .. } => {
                // An older segment with neither a table nor a successor's header simply ends here.
                if next.is_some() || self.frames_end.is_some() || self.hints.newest {
                    self.events.push(Event::Hole { offset, certain });
                }
            }
            // A corrupt or obsolete table. No frames follow a table.
            PageRun::Batch { header, .. } if header.kind == BatchKind::Table => return !self.hints.newest,
            PageRun::Batch { page, end, header } => {
                let before = self.events.len();
                let clean = self.scan_frames(page, end, Some(header.count), Some(header.length), certain);
                if !clean && !certain && self.image.any(page..end, SectorState::Unwritten) {
                    self.events.truncate(before);
                    self.cut = Some(offset);
                    return false;
                }
                self.end = end * PAGE;
            }
            PageRun::NoHeader { page } => {
                let limit = self.frames_end.map_or(self.image.pages, |end| (end / PAGE).min(self.image.pages));
                let end = next.unwrap_or(limit).max(page + 1).min(self.image.pages);
                self.scan_frames(page, end, None, None, certain);
                self.end = end * PAGE;
            }
        }
        true
    }

    /// Scans the frames of a batch, and returns whether all are present and valid. Without a `count`, a batch ends
    /// where the rest of its page is zeros, and another may start on the next page.
    fn scan_frames(&mut self, page: u64, end: u64, count: Option<u32>, length: Option<u64>, certain: bool) -> bool {
        let (mut at, start) = (page * PAGE_DATA + BATCH_HEADER, page * PAGE_DATA);
        let end = length.map_or(end * PAGE_DATA, |length| start + length);
        let (mut frames, mut clean, mut found_hole) = (0, true, false);
        while count != Some(frames) && at + FRAME_HEADER <= end {
            if let Some((frame, valid, next)) = self.frame_at(at, end) {
                self.events.push(if valid { Event::Frame(frame) } else { Event::Corrupt { frame, certain } });
                clean &= valid;
                frames += 1;
                at = next;
                continue;
            }
            let page_end = (at / PAGE_DATA + 1) * PAGE_DATA;
            if count.is_none() && self.image.data[at as usize..page_end as usize].iter().all(|byte| *byte == 0) {
                at = page_end + BATCH_HEADER;
                continue;
            }
            clean = false;
            found_hole = true;
            self.events.push(Event::Hole { offset: file_offset(at), certain });
            match (at + 1..end.saturating_sub(FRAME_HEADER - 1)).find(|at| self.frame_starts_at(*at, end)) {
                Some(next) => at = next,
                None => break,
            }
        }
        if !found_hole && count.is_some_and(|count| frames < count) {
            self.events.push(Event::Hole { offset: file_offset(at), certain });
            clean = false;
        }
        clean
    }

    /// Whether a valid frame header starts at a data offset.
    fn frame_starts_at(&self, at: u64, end: u64) -> bool {
        let data = &self.image.data[at as usize..end as usize];
        let header = FrameHeader::decode(data, self.image.segment_id, file_offset(at));
        header.is_some_and(|header| FRAME_HEADER + u64::from(header.length) <= end - at)
    }

    /// The frame at a data offset, whether it is valid, and the offset of the next one.
    fn frame_at(&self, at: u64, end: u64) -> Option<(FoundFrame, bool, u64)> {
        let data = &self.image.data[at as usize..end as usize];
        let (segment_id, offset) = (self.image.segment_id, file_offset(at));
        let (header, valid) = match FrameHeader::decode(data, segment_id, offset) {
            Some(header) => (header, true),
            None => (FrameHeader::decode_with_bit_flip(data, segment_id, offset)?, false),
        };
        let payload = data[FRAME_HEADER as usize..].get(..header.length as usize)?;
        let valid = valid && crc32c::crc32c(payload) == header.payload_crc;
        let location =
            Location { segment: segment_id.segment, offset: file_offset(at + FRAME_HEADER), length: header.length };
        let FrameHeader { owner, kind, position, sequence, .. } = header;
        let next = at + FRAME_HEADER + u64::from(header.length);
        Some((FoundFrame { offset, owner, kind, position, sequence, location }, valid, next))
    }
}

//! The bytes of SQLite's `-wal` file: its header, its frames and their checksums.
//!
//! Source: SQLite, "Database File Format", section 4.

use crate::formats::record::is_page_size;
use highwater_disk::File;
use std::collections::BTreeMap;
use std::io;

pub(crate) const HEADER_BYTES: usize = 32;
pub(crate) const FRAME_HEADER_BYTES: usize = 24;

/// The lowest bit is set if checksums read their input as big-endian words.
const MAGIC: u32 = 0x377f_0682;
pub(crate) const VERSION: u32 = 3_007_000;

/// The running checksum that links each frame to the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Checksum(pub [u32; 2]);

impl Checksum {
    /// Continues over `bytes`, whose length is a multiple of eight.
    pub fn update(self, bytes: &[u8], big_endian: bool) -> Self {
        // Two loops, because one would call a function pointer for each word.
        if big_endian { self.add_words(bytes, u32::from_be_bytes) } else { self.add_words(bytes, u32::from_le_bytes) }
    }

    fn add_words(self, bytes: &[u8], read: impl Fn([u8; 4]) -> u32) -> Self {
        let [mut first, mut second] = self.0;
        for [low, high] in bytes.as_chunks::<4>().0.as_chunks::<2>().0 {
            first = first.wrapping_add(read(*low)).wrapping_add(second);
            second = second.wrapping_add(read(*high)).wrapping_add(first);
        }
        Self([first, second])
    }

    /// Reads the checksum that ends a file header or a frame header.
    fn at_end_of(header: &[u8]) -> Self {
        Self([word(header, header.len() - 8), word(header, header.len() - 4)])
    }

    fn store_at_end_of(self, header: &mut [u8]) {
        let start = header.len() - 8;
        header[start..].copy_from_slice(self.0.map(u32::to_be_bytes).as_flattened());
    }
}

/// The first fields of a frame header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Frame {
    pub page: u32,
    /// The size of the database in pages if the frame commits a transaction, otherwise 0.
    pub pages_after: u32,
}

impl Frame {
    pub fn decode(header: &[u8; FRAME_HEADER_BYTES]) -> Self {
        Self { page: word(header, 0), pages_after: word(header, 4) }
    }
}

/// Whether a frame has neither a salt nor a checksum.
pub(crate) fn is_blank(header: &[u8; FRAME_HEADER_BYTES]) -> bool {
    header[8..] == [0; 16]
}

/// A position between two frames, with everything needed to check or write the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Chain {
    pub page_size: u32,
    pub big_endian: bool,
    pub salt: [u8; 8],
    pub checksum: Checksum,
    /// Frames before this position.
    pub frames: u32,
}

impl Chain {
    /// The position after the file header. `None` if that header is invalid.
    fn after_header(header: &[u8; HEADER_BYTES]) -> Option<Self> {
        let big_endian = word(header, 0) & 1 == 1;
        let page_size = word(header, 8);
        let checksum = Checksum::default().update(&header[..24], big_endian);
        let is_wal = word(header, 0) & !1 == MAGIC && word(header, 4) == VERSION && is_page_size(page_size);
        if !is_wal || checksum != Checksum::at_end_of(header) {
            return None;
        }
        let salt = header[16..24].try_into().ok()?;
        Some(Self { page_size, big_endian, salt, checksum, frames: 0 })
    }

    /// The position after the first `frames` frames of `wal`. `None` if the file has no valid header.
    pub fn read(wal: &dyn File, frames: u32) -> io::Result<Option<Self>> {
        let mut header = [0; HEADER_BYTES];
        wal.read_at(&mut header, 0)?;
        let Some(start) = Self::after_header(&header) else { return Ok(None) };
        if frames == 0 {
            return Ok(Some(start));
        }
        let mut last = [0; FRAME_HEADER_BYTES];
        wal.read_exact_at(&mut last, frame_offset(frames, start.page_size))?;
        Ok(Some(Self { checksum: Checksum::at_end_of(&last), frames, ..start }))
    }

    /// Writes a new file header, which invalidates every frame in `wal` that has another salt.
    pub fn start(wal: &dyn File, page_size: u32, salt: [u8; 8]) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        header[..12].copy_from_slice([MAGIC, VERSION, page_size].map(u32::to_be_bytes).as_flattened());
        header[16..24].copy_from_slice(&salt);
        let checksum = Checksum::default().update(&header[..24], false);
        checksum.store_at_end_of(&mut header);
        wal.write_at(&header, 0)?;
        Ok(Self { page_size, big_endian: false, salt, checksum, frames: 0 })
    }

    /// Where the next frame starts.
    pub fn offset(&self) -> u64 {
        frame_offset(self.frames + 1, self.page_size)
    }

    /// Builds the header of the next frame, and moves past that frame.
    pub fn advance(&mut self, frame: Frame, page: &[u8]) -> [u8; FRAME_HEADER_BYTES] {
        let mut header = [0; FRAME_HEADER_BYTES];
        header[..8].copy_from_slice([frame.page, frame.pages_after].map(u32::to_be_bytes).as_flattened());
        header[8..16].copy_from_slice(&self.salt);
        self.checksum = self.checksum.update(&header[..8], self.big_endian).update(page, self.big_endian);
        self.checksum.store_at_end_of(&mut header);
        self.frames += 1;
        header
    }

    /// Moves past the next frame, and returns whether its salt and checksum are valid.
    pub fn accept(&mut self, header: &[u8; FRAME_HEADER_BYTES], page: &[u8]) -> bool {
        let frame = Frame::decode(header);
        self.advance(frame, page) == *header && frame.page != 0
    }

    /// Like [`Self::accept`], for a frame that the wal-index publishes.
    ///
    /// After `ROLLBACK TO` in a transaction that has spilled, SQLite 3.40, unlike 3.55, can commit frames with a blank
    /// salt and checksum. Readers and checkpoints use them. The next checksum then continues from zero, or from a value
    /// that only the wal-index had.
    pub fn accept_published(&mut self, header: &[u8; FRAME_HEADER_BYTES], page: &[u8]) -> bool {
        let mut after_blank = Self { checksum: Checksum::default(), ..*self };
        let is_unchecked = is_blank(header) || (*self == after_blank && header[8..16] == self.salt);
        let is_valid = self.accept(header, page) || after_blank.accept(header, page);
        self.checksum = Checksum::at_end_of(header);
        is_valid || (is_unchecked && Frame::decode(header).page != 0)
    }

    pub fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.page_size as usize
    }

    /// The transaction that starts here. `None` if the valid frames end before its commit.
    pub fn transaction(mut self, read_at: ReadAt<'_>, accept: Accept) -> io::Result<Option<Transaction>> {
        let mut buffer = vec![0; self.frame_bytes()];
        let mut frames = BTreeMap::new();
        let mut first_blank = None;
        while read_at(&mut buffer, self.offset())? == buffer.len() {
            let Some((header, page)) = buffer.split_first_chunk() else { break };
            if !accept(&mut self, header, page) {
                break;
            }
            let Frame { page, pages_after } = Frame::decode(header);
            frames.insert(page, self.frames);
            first_blank = first_blank.or(is_blank(header).then_some(self.frames));
            if pages_after != 0 {
                return Ok(Some(Transaction { frames, pages_after, end: self, first_blank }));
            }
        }
        Ok(None)
    }
}

pub(crate) type Accept = fn(&mut Chain, &[u8; FRAME_HEADER_BYTES], &[u8]) -> bool;

/// Reads from a `-wal`, or from a copy of some of its frames.
pub(crate) type ReadAt<'a> = &'a dyn Fn(&mut [u8], u64) -> io::Result<usize>;

/// Valid frames that end with a commit.
#[derive(Clone)]
pub(crate) struct Transaction {
    /// The last frame of each page. A page beyond `pages_after` is not part of the database.
    pub frames: BTreeMap<u32, u32>,
    pub pages_after: u32,
    pub end: Chain,
    /// The first frame that [is blank](is_blank). A recovery would end before it.
    pub first_blank: Option<u32>,
}

impl Transaction {
    /// Copies the pages into `database`, and syncs it.
    pub fn backfill(&self, wal: &dyn File, database: &dyn File) -> io::Result<()> {
        let page_bytes = u64::from(self.end.page_size);
        let mut page = vec![0; page_bytes as usize];
        for (number, frame) in self.frames.range(..=self.pages_after) {
            read_page(wal, *frame, &mut page)?;
            database.write_at(&page, u64::from(number - 1) * page_bytes)?;
        }
        database.set_length(u64::from(self.pages_after) * page_bytes)?;
        database.sync_all()
    }

    /// One transaction with the effect of both.
    pub fn merged_onto(self, earlier: Option<Self>) -> Self {
        let Some(Self { mut frames, first_blank, .. }) = earlier else { return self };
        frames.extend(self.frames);
        Self { frames, first_blank: first_blank.or(self.first_blank), ..self }
    }
}

/// All transactions that a recovery would find in `wal`, as one.
pub(crate) fn committed(wal: &dyn File) -> io::Result<Option<Transaction>> {
    let Some(mut chain) = Chain::read(wal, 0)? else { return Ok(None) };
    let mut all = None;
    while let Some(next) = chain.transaction(&|buffer, offset| wal.read_at(buffer, offset), Chain::accept)? {
        chain = next.end;
        all = Some(next.merged_onto(all));
    }
    Ok(all)
}

/// Reads the page of a frame. `page` has the page size.
pub(crate) fn read_page(wal: &dyn File, frame: u32, page: &mut [u8]) -> io::Result<()> {
    wal.read_exact_at(page, frame_offset(frame, page.len() as u32) + FRAME_HEADER_BYTES as u64)
}

/// Where a frame starts. Frames count from 1.
pub(crate) fn frame_offset(frame: u32, page_size: u32) -> u64 {
    let frame_bytes = FRAME_HEADER_BYTES as u64 + u64::from(page_size);
    HEADER_BYTES as u64 + u64::from(frame.saturating_sub(1)) * frame_bytes
}

/// Copies the committed transactions of `wal` into `database` and syncs it, as a checkpoint does.
/// Frames after the first invalid one, and frames after the last commit, are ignored. Public for its fuzz target.
/// # Errors
/// Any I/O error.
#[doc(hidden)]
pub fn checkpoint(wal: &dyn File, database: &dyn File) -> io::Result<()> {
    committed(wal)?.map_or(Ok(()), |all| all.backfill(wal, database))
}

fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

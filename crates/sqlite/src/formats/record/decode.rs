//! A streaming decoder for commit records.

use super::{
    BODY_PLAIN, BODY_ZSTD, CHECKSUM_BYTES, CHUNK_HEAD_BYTES, HEADER_BYTES, Header, TRAILER_BYTES, TRAILER_MAGIC,
    VERSION_RANGES, lock_page, ranges,
};
use crate::formats::types::PageNumber;
use highwater_base::Millis;
use highwater_disk::File;
use std::io;
use std::ops::Range;
use thiserror::Error;
use zstd::bulk::Decompressor;
use zstd::zstd_safe::compress_bound;

/// Why bytes are not a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RecordError {
    /// No record begins here.
    #[error("missing record header")]
    Magic,
    /// The header is corrupt.
    #[error("the record header is corrupt")]
    HeaderChecksum,
    /// The format version is unsupported.
    #[error("the record has unsupported format version {0}")]
    Version(u16),
    /// A field has an invalid value.
    #[error("invalid value in record field {0}")]
    Field(&'static str),
    /// A chunk of pages is corrupt.
    #[error("a record chunk is corrupt")]
    ChunkChecksum,
    /// A chunk's images do not decompress to their size.
    #[error("cannot decompress a record chunk")]
    Compression,
    /// The record's trailer is corrupt, or belongs to another record.
    #[error("the record trailer is corrupt")]
    TrailerChecksum,
}

impl From<RecordError> for io::Error {
    fn from(error: RecordError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Fills in a page as it was before the commit that is being decoded.
pub type PreviousPage<'a> = &'a mut dyn FnMut(PageNumber, &mut [u8]) -> io::Result<()>;

type FillPage<'a, E> = &'a mut dyn FnMut(PageNumber, &mut [u8]) -> Result<(), E>;

/// A [`PreviousPage`] that reads a database file, which is zero past its end.
pub fn pages_of(file: &dyn File) -> impl FnMut(PageNumber, &mut [u8]) -> io::Result<()> {
    |number, page| {
        let read = file.read_at(page, u64::from(number - 1) * page.len() as u64)?;
        page[read..].fill(0);
        Ok(())
    }
}

/// What a decoder found.
#[derive(Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A record begins.
    Begin(Header),
    /// Pages of it; `images` holds them one after another, or nothing if the decoder only checks.
    Pages {
        /// Their numbers, ascending.
        numbers: &'a [PageNumber],
        /// Their images.
        images: &'a [u8],
    },
    /// The record is whole.
    Commit {
        /// Its header.
        header: Header,
        /// The database checksum after it.
        checksum: u64,
        /// Its bytes.
        length: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expect {
    Header,
    ChunkHead,
    Chunk { pages: usize, packed: usize },
    Trailer,
}

/// Decodes records from arbitrary chunks of bytes, buffering one page chunk. Checks each size limit before allocating,
/// and each checksum before using the data.
pub struct Decoder {
    decompressor: Option<Decompressor<'static>>,
    expect: Expect,
    header: Header,
    time: Option<Millis>,
    /// The record is of version 3.
    has_ranges: bool,
    /// The decompressed body of such a record's chunk.
    ranges: Vec<u8>,
    buffer: Vec<u8>,
    numbers: Vec<PageNumber>,
    images: Vec<u8>,
    pages_left: u32,
    page_last: PageNumber,
    checksum: u32,
    length: u64,
    /// `buffer` holds the last event, and the next call clears it.
    done: bool,
}

impl Decoder {
    /// A decoder that returns the page images.
    /// # Errors
    /// Those of the decompressor.
    pub fn new() -> io::Result<Self> {
        Ok(Self { decompressor: Some(Decompressor::new()?), ..Self::checking() })
    }

    /// A decoder that checks everything and decompresses nothing.
    #[must_use]
    pub fn checking() -> Self {
        Self {
            decompressor: None,
            expect: Expect::Header,
            header: Header { lsn: 0, synced: 0, page_size: 512, pages_after: 1, page_count: 0 },
            time: None,
            has_ranges: false,
            ranges: Vec::new(),
            buffer: Vec::new(),
            numbers: Vec::new(),
            images: Vec::new(),
            pages_left: 0,
            page_last: 0,
            checksum: 0,
            length: 0,
            done: false,
        }
    }

    /// The commit time of the last record begun, if it has one.
    #[must_use]
    pub fn time(&self) -> Option<Millis> {
        self.time
    }

    /// Whether the bytes taken so far end with a whole record.
    #[must_use]
    pub fn at_boundary(&self) -> bool {
        self.expect == Expect::Header && (self.done || self.buffer.is_empty())
    }

    /// Bytes taken of the record that is not whole yet.
    #[must_use]
    pub fn partial_bytes(&self) -> u64 {
        if self.at_boundary() { 0 } else { self.length + if self.done { 0 } else { self.buffer.len() as u64 } }
    }

    /// Forgets the record that is not whole yet.
    pub fn reset(&mut self) {
        self.buffer.clear();
        self.length = 0;
        self.done = false;
        self.length = 0;
        self.expect = Expect::Header;
    }

    /// Consumes `input` up to the next event. Returns `None` once it is exhausted.
    /// # Errors
    /// See [`RecordError`]. The decoder must then be reset before further use. Unless it only checks, a page of which
    /// the record holds only ranges is an error; use [`Decoder::next_onto`].
    pub fn next(&mut self, input: &mut &[u8]) -> Result<Option<Event<'_>>, RecordError> {
        self.advance(input, &mut |_, _| Err(RecordError::Field("page ranges without the previous page")))
    }

    /// Like [`Decoder::next`], for records of every version. Changed ranges are applied to the page that `previous`
    /// provides, so events always hold complete images.
    /// # Errors
    /// Those of `previous`, or `InvalidData` with a [`RecordError`].
    pub fn next_onto(&mut self, input: &mut &[u8], previous: PreviousPage<'_>) -> io::Result<Option<Event<'_>>> {
        self.advance(input, previous)
    }

    fn advance<E: From<RecordError>>(
        &mut self,
        input: &mut &[u8],
        previous: FillPage<'_, E>,
    ) -> Result<Option<Event<'_>>, E> {
        loop {
            if std::mem::take(&mut self.done) {
                self.buffer.clear();
            }
            let need = self.need();
            let take = input.len().min(need - self.buffer.len());
            let (now, rest) = input.split_at(take);
            self.buffer.extend_from_slice(now);
            *input = rest;
            if self.buffer.len() < need {
                return Ok(None);
            }
            match self.expect {
                Expect::Header => return Ok(Some(Event::Begin(self.header()?))),
                // Its bytes stay in the buffer: the chunk's checksum covers them.
                Expect::ChunkHead => self.chunk_head()?,
                Expect::Chunk { pages, packed } => {
                    let body = self.chunk(pages, packed)?;
                    if self.has_ranges {
                        self.apply_ranges(body, previous)?;
                    } else {
                        self.decompress_images(body)?;
                    }
                    return Ok(Some(Event::Pages { numbers: &self.numbers, images: &self.images }));
                }
                Expect::Trailer => {
                    let (checksum, length) = self.trailer()?;
                    return Ok(Some(Event::Commit { header: self.header, checksum, length }));
                }
            }
        }
    }

    fn need(&self) -> usize {
        match self.expect {
            Expect::Header => HEADER_BYTES,
            Expect::ChunkHead => CHUNK_HEAD_BYTES,
            Expect::Chunk { pages, packed } => CHUNK_HEAD_BYTES + 4 * pages + packed + CHECKSUM_BYTES,
            Expect::Trailer => TRAILER_BYTES,
        }
    }

    fn header(&mut self) -> Result<Header, RecordError> {
        let mut bytes = [0; HEADER_BYTES];
        bytes.copy_from_slice(&self.buffer);
        self.header = Header::decode(&bytes)?;
        self.has_ranges = bytes[4..6] == VERSION_RANGES.to_le_bytes();
        self.time = Header::time_of(&bytes);
        self.checksum = crc32c::crc32c(&bytes[..HEADER_BYTES - CHECKSUM_BYTES]);
        self.length = HEADER_BYTES as u64;
        self.pages_left = self.header.page_count;
        self.page_last = 0;
        self.after_pages();
        Ok(self.header)
    }

    fn after_pages(&mut self) {
        self.expect = if self.pages_left == 0 { Expect::Trailer } else { Expect::ChunkHead };
        self.done = true;
    }

    fn chunk_head(&mut self) -> Result<(), RecordError> {
        let pages = field_u32(&self.buffer, 0) as usize;
        let packed = field_u32(&self.buffer, 4) as usize;
        if pages == 0 || pages > self.header.chunk_pages() || pages > self.pages_left as usize {
            return Err(RecordError::Field("chunk pages"));
        }
        if packed > compress_bound(self.raw_bytes_max(pages)) + usize::from(self.has_ranges) {
            return Err(RecordError::Field("chunk bytes"));
        }
        self.expect = Expect::Chunk { pages, packed };
        Ok(())
    }

    /// The size limit of a chunk's pages before compression.
    fn raw_bytes_max(&self, pages: usize) -> usize {
        let overhead = if self.has_ranges { ranges::OVERHEAD_BYTES_MAX } else { 0 };
        pages * (self.header.page_size as usize + overhead)
    }

    /// Checks the chunk in the buffer, and returns where its body is.
    fn chunk(&mut self, pages: usize, packed: usize) -> Result<Range<usize>, RecordError> {
        let images = CHUNK_HEAD_BYTES + 4 * pages;
        let end = images + packed;
        if field_u32(&self.buffer, end) != crc32c::crc32c(&self.buffer[..end]) {
            return Err(RecordError::ChunkChecksum);
        }
        self.numbers.clear();
        let lock = lock_page(self.header.page_size);
        for index in 0..pages {
            let number = field_u32(&self.buffer, CHUNK_HEAD_BYTES + 4 * index);
            if number <= self.page_last || number > self.header.pages_after || number == lock {
                return Err(RecordError::Field("page number"));
            }
            self.numbers.push(number);
            self.page_last = number;
        }
        self.checksum = crc32c::crc32c_append(self.checksum, &self.buffer[..end]);
        self.length += self.buffer.len() as u64;
        self.pages_left -= pages as u32;
        self.after_pages();
        Ok(images..end)
    }

    fn decompress_images(&mut self, body: Range<usize>) -> Result<(), RecordError> {
        let Some(decompressor) = &mut self.decompressor else { return Ok(()) };
        let bytes = self.numbers.len() * self.header.page_size as usize;
        self.images.resize(bytes, 0);
        match decompressor.decompress_to_buffer(&self.buffer[body], self.images.as_mut_slice()) {
            Ok(length) if length == bytes => Ok(()),
            _ => Err(RecordError::Compression),
        }
    }

    fn apply_ranges<E: From<RecordError>>(&mut self, body: Range<usize>, previous: FillPage<'_, E>) -> Result<(), E> {
        let raw_bytes_max = self.raw_bytes_max(self.numbers.len());
        let Some(decompressor) = &mut self.decompressor else { return Ok(()) };
        let mut input = match self.buffer[body].split_first() {
            Some((&BODY_PLAIN, plain)) => plain,
            Some((&BODY_ZSTD, frame)) => {
                self.ranges.resize(raw_bytes_max, 0);
                let decompressed = decompressor.decompress_to_buffer(frame, self.ranges.as_mut_slice());
                &self.ranges[..decompressed.map_err(|_| RecordError::Compression)?]
            }
            _ => return Err(RecordError::Field("chunk encoding").into()),
        };
        let page_bytes = self.header.page_size as usize;
        self.images.resize(self.numbers.len() * page_bytes, 0);
        for (number, page) in self.numbers.iter().zip(self.images.chunks_exact_mut(page_bytes)) {
            if ranges::needs_previous(input)? {
                previous(*number, page)?;
            }
            ranges::apply(&mut input, page)?;
        }
        if input.is_empty() { Ok(()) } else { Err(RecordError::Field("chunk bytes").into()) }
    }

    fn trailer(&mut self) -> Result<(u64, u64), RecordError> {
        let checksum = crc32c::crc32c_append(self.checksum, &self.buffer[..TRAILER_BYTES - CHECKSUM_BYTES]);
        let length = self.length + TRAILER_BYTES as u64;
        if self.buffer[..4] != TRAILER_MAGIC
            || field_u32(&self.buffer, 20) != checksum
            || field_u64(&self.buffer, 12) != length
        {
            return Err(RecordError::TrailerChecksum);
        }
        self.expect = Expect::Header;
        self.length = 0;
        self.done = true;
        // What follows is of the next record, from its first byte on.
        self.length = 0;
        Ok((field_u64(&self.buffer, 4), length))
    }
}

/// The length and the last page number of the chunk that starts with `prefix`. Neither is verified.
pub(crate) fn chunk_extent(prefix: &[u8]) -> Option<(u64, PageNumber)> {
    let head = prefix.get(..CHUNK_HEAD_BYTES)?;
    let pages = u64::from(field_u32(head, 0));
    let packed = u64::from(field_u32(head, 4));
    let numbers_end = CHUNK_HEAD_BYTES as u64 + 4 * pages;
    let last = prefix.get(CHUNK_HEAD_BYTES..usize::try_from(numbers_end).ok()?)?.last_chunk()?;
    Some((numbers_end + packed + CHECKSUM_BYTES as u64, u32::from_le_bytes(*last)))
}

/// The database checksum in a record's trailer, which is not verified.
pub(crate) fn trailer_checksum(trailer: &[u8]) -> Option<u64> {
    (trailer.len() == TRAILER_BYTES && trailer[..4] == TRAILER_MAGIC).then(|| field_u64(trailer, 4))
}

/// The little-endian number at `offset`. The caller has checked the length.
pub(super) fn field_u32(bytes: &[u8], offset: usize) -> u32 {
    let mut field = [0; 4];
    field.copy_from_slice(&bytes[offset..offset + 4]);
    u32::from_le_bytes(field)
}

/// As [`field_u32`], of eight bytes.
pub(super) fn field_u64(bytes: &[u8], offset: usize) -> u64 {
    let mut field = [0; 8];
    field.copy_from_slice(&bytes[offset..offset + 8]);
    u64::from_le_bytes(field)
}

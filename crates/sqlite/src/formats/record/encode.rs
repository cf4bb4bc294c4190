//! A streaming encoder for commit records.

use super::{
    BODY_PLAIN, BODY_ZSTD, CHUNK_BYTES_MAX, COMPRESSION_LEVEL, FAST_LEVEL, FAST_PAGES_MAX, Header, TRAILER_MAGIC,
    VERSION, VERSION_RANGES, VERSION_TIMED, lock_page, page_hash, ranges,
};
use crate::formats::types::PageNumber;
use highwater_base::Millis;
use std::io;
use std::sync::Mutex;
use zstd::bulk::Compressor;
use zstd::zstd_safe::{CParameter, compress_bound};

/// Where finished bytes go, in order.
pub type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Output is buffered up to this size before it goes to the sink, so that a small commit is one write.
const OUT_BYTES_MAX: usize = CHUNK_BYTES_MAX;

/// The size limit of the process-wide encoder pool: about the number of concurrent commits on a typical machine.
/// Encoders are pooled because each takes about 1.5 MiB, too much for an idle database to hold.
const IDLE_MAX: usize = 4;

static IDLE: Mutex<Vec<Encoder>> = Mutex::new(Vec::new());

/// Encodes records one after another. Buffers one raw chunk, one compressed chunk, and the output of a small record.
pub struct Encoder {
    compressor: Compressor<'static>,
    header: Header,
    version: u16,
    /// With `VERSION_RANGES`, a chunk smaller than this is not compressed.
    compress_bytes_min: usize,
    /// With `VERSION_RANGES`, a chunk that ends within the record's first `plain_bytes` bytes is not compressed.
    plain_bytes: u64,
    numbers: Vec<PageNumber>,
    raw: Vec<u8>,
    packed: Vec<u8>,
    out: Vec<u8>,
    checksum: u32,
    length: u64,
    pages: u32,
}

impl Encoder {
    /// Takes an encoder from the process's pool. [`Encoder::release`] returns it.
    /// # Errors
    /// `OutOfMemory`-like errors of the compressor.
    pub fn take() -> io::Result<Self> {
        // Never block: in a forked child, the thread that held the lock does not exist.
        let idle = IDLE.try_lock().ok().and_then(|mut idle| idle.pop());
        idle.map_or_else(Self::new, Ok)
    }

    /// Returns the encoder to the pool, for the next commit of any database.
    pub fn release(self) {
        if let Ok(mut idle) = IDLE.try_lock()
            && idle.len() < IDLE_MAX
        {
            idle.push(self);
        }
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `release`"]
    pub fn give_back(self) {
        self.release();
    }

    fn new() -> io::Result<Self> {
        Ok(Self {
            compressor: Compressor::new(COMPRESSION_LEVEL)?,
            header: Header { lsn: 0, synced: 0, page_size: 512, pages_after: 1, page_count: 0 },
            version: VERSION,
            compress_bytes_min: 0,
            plain_bytes: 0,
            numbers: Vec::new(),
            raw: Vec::new(),
            packed: Vec::new(),
            out: Vec::new(),
            checksum: 0,
            length: 0,
            pages: 0,
        })
    }

    /// Begins a record, and discards any unfinished one.
    pub fn begin(&mut self, header: Header) {
        self.begin_at(header, None);
    }

    /// Like [`Encoder::begin`], with the commit time.
    pub fn begin_at(&mut self, header: Header, time: Option<Millis>) {
        self.begin_as(time.map_or(VERSION, |_| VERSION_TIMED), header, time);
    }

    /// Begins a record that holds only what changed in each page. Chunks below `compress_bytes_min` stay uncompressed.
    pub fn begin_ranges(&mut self, header: Header, time: Option<Millis>, compress_bytes_min: usize) {
        self.compress_bytes_min = compress_bytes_min;
        self.plain_bytes = 0;
        self.begin_as(VERSION_RANGES, header, time);
    }

    /// After [`Encoder::begin_ranges`], leaves up to `bytes` at the start of the record uncompressed.
    pub(crate) fn compress_after(&mut self, bytes: u64) {
        self.plain_bytes = bytes;
    }

    fn begin_as(&mut self, version: u16, header: Header, time: Option<Millis>) {
        self.version = version;
        self.header = header;
        self.numbers.clear();
        self.raw.clear();
        self.out.clear();
        self.checksum = 0;
        self.length = 0;
        self.pages = 0;
        let bytes = header.encode_as(version, time);
        let (covered, checksum) = bytes.split_at(super::HEADER_BYTES - super::CHECKSUM_BYTES);
        self.put(covered);
        self.put_uncovered(checksum);
    }

    /// Adds page `number`, whose image `fill` writes into the given buffer, and returns its hash.
    ///
    /// Pages must be in ascending order, and within the header's page count and database size.
    /// # Errors
    /// Those of `fill` and of the sink. The record is then invalid.
    pub fn page(
        &mut self,
        number: PageNumber,
        fill: &mut dyn FnMut(&mut [u8]) -> io::Result<()>,
        sink: Sink<'_>,
    ) -> io::Result<u64> {
        let start = self.raw.len();
        self.raw.resize(start + self.header.page_size as usize, 0);
        fill(&mut self.raw[start..])?;
        let hash = page_hash(number, &self.raw[start..]);
        if self.version == VERSION_RANGES {
            let image = self.raw.split_off(start);
            ranges::encode(None, &image, &mut self.raw);
        }
        self.end_page(number, sink)?;
        Ok(hash)
    }

    /// Like [`Encoder::page`], for an image in memory. After [`Encoder::begin_ranges`], only the differences from
    /// `previous` are stored. `previous` must be the page's content before this commit, or `None` if the page was zero
    /// or absent.
    /// # Errors
    /// Those of the sink.
    pub fn changed_page(
        &mut self,
        number: PageNumber,
        previous: Option<&[u8]>,
        image: &[u8],
        sink: Sink<'_>,
    ) -> io::Result<()> {
        if self.version == VERSION_RANGES {
            ranges::encode(previous, image, &mut self.raw);
        } else {
            self.raw.extend_from_slice(image);
        }
        self.end_page(number, sink)
    }

    fn end_page(&mut self, number: PageNumber, sink: Sink<'_>) -> io::Result<()> {
        self.numbers.push(number);
        self.pages += 1;
        if self.numbers.len() == self.header.chunk_pages() { self.end_chunk(sink) } else { Ok(()) }
    }

    /// Ends the record with the database checksum, flushes it to the sink, and returns its length.
    /// # Errors
    /// Those of the sink; `InvalidInput` if the page count differs from the header's.
    pub fn finish(&mut self, database_checksum: u64, sink: Sink<'_>) -> io::Result<u64> {
        if self.pages != self.header.page_count {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a record's pages do not match its header"));
        }
        if !self.numbers.is_empty() {
            self.end_chunk(sink)?;
        }
        let mut trailer = [0; super::TRAILER_BYTES];
        let length = self.length + trailer.len() as u64;
        trailer[..4].copy_from_slice(&TRAILER_MAGIC);
        trailer[4..12].copy_from_slice(&database_checksum.to_le_bytes());
        trailer[12..20].copy_from_slice(&length.to_le_bytes());
        let checksum = crc32c::crc32c_append(self.checksum, &trailer[..20]);
        trailer[20..].copy_from_slice(&checksum.to_le_bytes());
        self.put_uncovered(&trailer);
        self.flush(sink)?;
        Ok(length)
    }

    /// Turns `raw` into the chunk's body in `packed`.
    fn pack(&mut self) -> io::Result<()> {
        self.packed.clear();
        if self.version == VERSION_RANGES {
            if self.raw.len() < self.compress_bytes_min || self.length + self.raw.len() as u64 <= self.plain_bytes {
                self.packed.push(BODY_PLAIN);
                self.packed.extend_from_slice(&self.raw);
                return Ok(());
            }
            self.packed.push(BODY_ZSTD);
        }
        let level = if self.header.page_count <= FAST_PAGES_MAX { FAST_LEVEL } else { COMPRESSION_LEVEL };
        self.compressor.set_parameter(CParameter::CompressionLevel(level))?;
        self.packed.reserve(compress_bound(self.raw.len()));
        let start = self.packed.len() as u64;
        let mut frame = io::Cursor::new(&mut self.packed);
        frame.set_position(start);
        self.compressor.compress_to_buffer(&self.raw, &mut frame).map(drop)
    }

    fn end_chunk(&mut self, sink: Sink<'_>) -> io::Result<()> {
        self.pack()?;
        self.put_chunk(sink)
    }

    /// Adds a whole chunk of an image, which the caller has compressed.
    pub(crate) fn compressed_chunk(
        &mut self,
        numbers: &[PageNumber],
        frame: Vec<u8>,
        sink: Sink<'_>,
    ) -> io::Result<()> {
        assert!(self.version != VERSION_RANGES && self.numbers.is_empty());
        self.numbers.extend_from_slice(numbers);
        self.pages += numbers.len() as u32;
        self.packed = frame;
        self.put_chunk(sink)
    }

    fn put_chunk(&mut self, sink: Sink<'_>) -> io::Result<()> {
        let mut head = Vec::with_capacity(super::CHUNK_HEAD_BYTES + 4 * self.numbers.len());
        head.extend_from_slice(&(self.numbers.len() as u32).to_le_bytes());
        head.extend_from_slice(&(self.packed.len() as u32).to_le_bytes());
        for number in self.numbers.iter() {
            head.extend_from_slice(&number.to_le_bytes());
        }
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&head), &self.packed);
        self.put(&head);
        let packed = std::mem::take(&mut self.packed);
        self.put(&packed);
        self.packed = packed;
        self.put_uncovered(&checksum.to_le_bytes());
        self.numbers.clear();
        self.raw.clear();
        if self.out.len() >= OUT_BYTES_MAX { self.flush(sink) } else { Ok(()) }
    }

    /// Appends bytes and includes them in the record's checksum.
    fn put(&mut self, bytes: &[u8]) {
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        self.put_uncovered(bytes);
    }

    /// Appends bytes without including them in the record's checksum. Embedded checksums must be left out, because a
    /// CRC over data followed by that data's CRC no longer depends on the data.
    fn put_uncovered(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        self.out.extend_from_slice(bytes);
    }

    fn flush(&mut self, sink: Sink<'_>) -> io::Result<()> {
        sink(&self.out)?;
        self.out.clear();
        Ok(())
    }
}

/// Encodes a whole database as the record of commit `lsn`. `read` fills in each page. Returns the database checksum.
pub(crate) fn encode_image(
    lsn: u64,
    time: Option<Millis>,
    (page_size, pages): (u32, PageNumber),
    read: &mut dyn FnMut(PageNumber, &mut [u8]) -> io::Result<()>,
    sink: Sink<'_>,
) -> io::Result<u64> {
    let lock = lock_page(page_size);
    let mut encoder = Encoder::take()?;
    let mut checksum = 0;
    encoder.begin_at(Header::of_image(lsn, (page_size, pages)), time);
    for number in (1..=pages).filter(|number| *number != lock) {
        checksum ^= encoder.page(number, &mut |page| read(number, page), sink)?;
    }
    encoder.finish(checksum, sink)?;
    encoder.release();
    Ok(checksum)
}

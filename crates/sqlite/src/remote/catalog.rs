//! Reads a database's stream on the server, in order to describe the database in a listing or to find a branch point.
//!
//! The stream is a series of batches. Each holds commit records or a claim, which starts a new owner's epoch and
//! records the window: how long history is kept for point-in-time restores. An image is one database copy in the
//! snapshot.

mod describe;
mod history;
mod stamps;

pub use history::Writer;

use crate::formats::batch::manifest::{Image, Manifest};
use crate::formats::batch::{
    BATCH_BYTES_MAX, Batch, Body, Boundary, Claim, Commit, Header, MAGIC, Sink, Splitter, StreamReader, Until,
    encode_data_header,
};
use crate::formats::record;
use crate::local::engine::wall;
use bytes::Bytes;
use highwater_api::databases;
use highwater_base::{Millis, Offset};
use stamps::StampSearch;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};

/// A commit dated further ahead than this indicates a wrong clock. A search by time would stop at it too early.
const CLOCK_SKEW_MS_MAX: u64 = 600_000;

/// How much of the stream's end is searched for the last commit. The last size covers two whole batches.
const TAIL_BYTES: [u64; 2] = [1 << 20, 2 * BATCH_BYTES_MAX + (64 << 10)];

/// The search for the last claim, which holds the window, narrows down to this many bytes and then reads them.
const CLAIM_SEARCH_BYTES: u64 = 2 * TAIL_BYTES[1];

/// The limit on offsets in the tail that are tried as the start of a batch. False matches occur only if the database
/// stores batches as data.
const CANDIDATES_MAX: usize = 64;

/// Bytes of the first read of a replay, which may need no more than one batch.
const FIRST_READ_BYTES: u64 = 64 << 10;

/// The limit on the decompression ratio, so that a client's batches cannot take unbounded server time. No real log
/// compresses this well.
const EXPANSION_MAX: u64 = 256;
const EXPANDED_BYTES_MIN: u64 = 256 << 20;

/// A database's stream at one moment.
pub struct Stored<'a> {
    /// Its first readable offset.
    pub retained: Offset,
    /// Its end.
    pub next: Offset,
    /// The start of its snapshot.
    pub manifest: Option<&'a [u8]>,
    /// Reads up to this many bytes from an offset on.
    pub read: &'a dyn Fn(Offset, u64) -> io::Result<Bytes>,
}

/// A commit's number, and its time if known.
pub type Point = (u64, Option<Millis>);

/// A database in a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The size of the database file, if known.
    pub database_bytes: Option<u64>,
    /// The epoch of its last owner; 0 if unknown.
    pub epoch: u64,
    /// Its last commit.
    pub last: Option<Point>,
    /// The commit of its snapshot.
    pub snapshot: Option<Point>,
    /// The oldest commit that can be restored.
    pub oldest: Option<Point>,
    /// The point-in-time window. `None` keeps all history.
    pub retention_ms: Option<u64>,
}

impl From<Description> for databases::Contents {
    fn from(found: Description) -> Self {
        let point = |(commit, time): Point| databases::Point { commit, time_ms: time.map(|time| time.0) };
        Self {
            database_bytes: found.database_bytes,
            epoch: found.epoch,
            retention_ms: found.retention_ms,
            last: found.last.map(point),
            snapshot: found.snapshot.map(point),
            oldest: found.oldest.map(point),
            expires_at_ms: None,
        }
    }
}

/// The point at which a branch diverges from its source.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BranchStart {
    /// Its last commit.
    pub last: Point,
    /// The fork offset.
    pub offset: Offset,
    /// If that commit ends inside a batch, the batch cut there.
    pub body: Vec<u8>,
}

/// Keeps the last commit that a reader passes, and its record's header.
#[derive(Default)]
struct LastCommitSink {
    header: Vec<u8>,
    commit: Option<Commit>,
    database_bytes: Option<u64>,
    stored_bytes: u64,
    expanded_bytes: u64,
    /// The last `recent_max` commits, oldest first.
    recent: VecDeque<Commit>,
    recent_max: usize,
    stamps: Option<StampSearch>,
}

impl LastCommitSink {
    fn read(&mut self, reader: &mut StreamReader, bytes: &[u8]) -> io::Result<()> {
        self.stored_bytes += bytes.len() as u64;
        reader.push(bytes, self).map_err(invalid)
    }
}

impl Stored<'_> {
    /// Finds the end of the last commit up to `until`.
    /// # Errors
    /// `NotFound` if the stream has no such commit; otherwise as [`Self::describe`].
    pub fn branch_start(&self, until: Until) -> io::Result<BranchStart> {
        let empty = || not_found("the database has no commit yet".to_owned());
        if until == Until::END {
            // The branch's first claim discards an incomplete commit at the end.
            return Ok(BranchStart {
                last: self.describe()?.last.ok_or_else(empty)?,
                offset: self.next,
                body: Vec::new(),
            });
        }
        let start = self.images_up_to(until)?.first().map_or_else(Boundary::default, |image| image.boundary);
        let mut reader = StreamReader::resume(start, until);
        let mut last = LastCommitSink::default();
        self.replay(&mut reader, &mut last)?;
        let end = reader.boundary();
        if let Some(fault) = time_fault(&reader).filter(|_| until.time != Until::END.time) {
            return Err(not_found(fault.to_owned()));
        }
        if until.lsn != Until::END.lsn && end.lsn < until.lsn {
            return Err(not_found(format!("the database has no commit {}; its last commit is {}", until.lsn, end.lsn)));
        }
        let time = last.commit.map_or(end.time, |commit| commit.time);
        Ok(BranchStart { last: (end.lsn, time), offset: end.offset, body: self.cut_batch(end)? })
    }

    /// The offset and the bytes of the snapshot of a branch that ends with `commit`: the images that precede it.
    /// # Errors
    /// As [`Self::branch_start`]; `Unsupported` if the branch would need an image that is not stored as chunks.
    pub fn branch_manifest(&self, commit: u64) -> io::Result<(Offset, Vec<u8>)> {
        let mut images = self.images_up_to(Until::commit(commit))?;
        images.retain(|image| image.chunked.is_some());
        if images.is_empty() && self.retained > Offset(0) {
            let text =
                "the database's snapshot is from an earlier release; run `highwater db snapshot FILE` on it first";
            return Err(io::Error::new(ErrorKind::Unsupported, text));
        }
        let offset = images.first().map_or(Offset(0), |image| image.boundary.offset);
        let retention_ms = self.decode_manifest()?.retention_ms;
        Ok((offset, Manifest { retention_ms, window_start: None, images }.encode()))
    }

    /// Like a restore, ignores an unreadable snapshot if the whole stream is retained.
    fn decode_manifest(&self) -> io::Result<Manifest> {
        let mut manifest = match self.manifest.map(Manifest::decode) {
            Some(Ok(manifest)) => manifest,
            _ if self.retained == Offset(0) => Manifest::default(),
            Some(Err(error)) => return Err(invalid(format!("the snapshot is unreadable: {error}"))),
            None => return Err(invalid("the stream has neither its start nor a snapshot")),
        };
        manifest.images.retain(|image| image.boundary.offset >= self.retained);
        Ok(manifest)
    }

    fn images_up_to(&self, until: Until) -> io::Result<Vec<Image>> {
        let mut images = self.decode_manifest()?.images;
        images.retain(|image| image.fits(until));
        if images.is_empty() && self.retained > Offset(0) {
            return Err(not_found(
                "retention has removed that commit; `highwater db history URL` shows what is left".into(),
            ));
        }
        Ok(images)
    }

    /// The claim that opened `epoch`, and those close to it. Epochs only rise, so this is a binary search.
    fn claims_near(&self, mut from: Offset, mut end: Offset, epoch: u64) -> io::Result<Vec<(Offset, Claim)>> {
        while end.since(from) > CLAIM_SEARCH_BYTES {
            let middle = Offset(from.0 + end.since(from) / 2);
            let Some((batch_end, found_epoch)) = self.batch_after(middle)? else { return Ok(Vec::new()) };
            if found_epoch < epoch {
                from = batch_end;
            } else if batch_end < end {
                end = batch_end;
            } else {
                break;
            }
        }
        let bytes = self.read_range(from, end)?;
        let claims = batches(from, &bytes).filter_map(|(offset, batch)| match batch.body {
            Body::Claim(claim) => Some((offset, claim)),
            Body::Data(_) => None,
        });
        Ok(claims.collect())
    }

    /// The end and the epoch of the first batch that starts at or after `from`.
    fn batch_after(&self, from: Offset) -> io::Result<Option<(Offset, u64)>> {
        for length in [FIRST_READ_BYTES, TAIL_BYTES[1]] {
            let bytes = self.read_range(from, self.next.min(Offset(from.0 + length)))?;
            let header_at = |at: usize| Header::decode(bytes.get(at..)?.first_chunk()?).ok();
            // Commits can hold bytes that look like a header, so another one must follow.
            let batch_at = |at: usize| {
                let header = header_at(at)?;
                let end = at + header.batch_bytes();
                header_at(end).map(|_| (Offset(from.0 + end as u64), header.epoch))
            };
            if let Some(found) = memchr::memmem::find_iter(&bytes, &MAGIC).take(CANDIDATES_MAX).find_map(batch_at) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The batch at a boundary, up to that boundary.
    fn cut_batch(&self, at: Boundary) -> io::Result<Vec<u8>> {
        if at.skip == 0 {
            return Ok(Vec::new());
        }
        let bytes = self.read_range(at.offset, self.next.min(Offset(at.offset.0 + TAIL_BYTES[1])))?;
        match Splitter::at(at.offset.0).next(&mut &bytes[..]).map_err(invalid)? {
            Some(Batch { header, body: Body::Data(payload) }) if at.skip as usize <= payload.len() => {
                let kept = &payload[..at.skip as usize];
                Ok([&encode_data_header(header.epoch, header.lsn, header.offset, kept)[..], kept].concat())
            }
            _ => Err(invalid(format!("no batch of commits is at offset {}", at.offset.0))),
        }
    }

    fn replay(&self, reader: &mut StreamReader, sink: &mut LastCommitSink) -> io::Result<()> {
        let (start, mut length) = (reader.next(), FIRST_READ_BYTES);
        while !reader.is_done() && reader.next() < self.next {
            let bytes = self.read_some(reader.next(), length.min(self.next.since(reader.next())))?;
            sink.read(reader, &bytes)?;
            // A short read has ended with an object, and the next one may be all that is needed.
            if reader.next().since(start) >= FIRST_READ_BYTES {
                length = BATCH_BYTES_MAX;
            }
        }
        Ok(())
    }

    fn read_range(&self, from: Offset, to: Offset) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while let missing @ 1.. = to.since(from).saturating_sub(bytes.len() as u64) {
            bytes.extend_from_slice(&self.read_some(Offset(from.0 + bytes.len() as u64), missing)?);
        }
        Ok(bytes)
    }

    fn read_some(&self, from: Offset, bytes_max: u64) -> io::Result<Bytes> {
        let bytes = (self.read)(from, bytes_max)?;
        if bytes.is_empty() { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(bytes) }
    }
}

/// The batches in the last bytes of a stream, which begin anywhere, at `from`.
///
/// Commits can hold bytes that look like a batch, so the first one must start a chain that ends with the stream.
fn batches(from: Offset, tail: &[u8]) -> impl Iterator<Item = (Offset, Batch)> {
    let reaches_end = |start: &usize| {
        let mut at = *start;
        while let Some(Ok(header)) = tail.get(at..).and_then(<[u8]>::first_chunk).map(Header::decode) {
            at += header.batch_bytes();
        }
        at == tail.len()
    };
    let mut candidates = (0..tail.len()).filter(|at| tail[*at..].starts_with(&MAGIC)).take(CANDIDATES_MAX);
    let start = candidates.find(reaches_end).unwrap_or(tail.len());
    let mut splitter = Splitter::at(from.0 + start as u64);
    let mut rest = &tail[start..];
    let mut expanded_bytes = 0;
    std::iter::from_fn(move || {
        let offset = Offset(splitter.offset());
        let batch = splitter.next(&mut rest).ok()??;
        if let Body::Data(payload) = &batch.body {
            expanded_bytes += payload.len() as u64;
        }
        (expanded_bytes <= EXPANDED_BYTES_MIN).then_some((offset, batch))
    })
}

/// The first record boundary in the last bytes of a stream.
fn first_boundary(from: Offset, tail: &[u8]) -> Option<Boundary> {
    batches(from, tail).find_map(|(offset, batch)| {
        let Body::Data(payload) = &batch.body else { return None };
        let lsn = batch.header.lsn;
        if batch.header.offset == 0 {
            return Some(Boundary { offset, lsn: lsn.checked_sub(1)?, ..Boundary::default() });
        }
        let begins_next =
            |bytes: &[u8]| record_header(bytes).is_some_and(|header| Some(header.lsn) == lsn.checked_add(1));
        let skip = payload.windows(record::HEADER_BYTES).skip(1).position(begins_next)? as u32 + 1;
        Some(Boundary { offset, skip, lsn, ..Boundary::default() })
    })
}

fn record_header(bytes: &[u8]) -> Option<record::Header> {
    record::Header::decode(bytes.first_chunk()?).ok()
}

/// Why a reader that stopped at a time may not have found the last commit made by then.
pub(crate) fn time_fault(reader: &StreamReader) -> Option<&'static str> {
    if reader.boundary().time.is_none() {
        Some(
            "no commit is known to be that old; `highwater db history URL` lists the times, and the numbers for --commit",
        )
    } else if reader.stopped_at() > Some(Millis(wall().0 + CLOCK_SKEW_MS_MAX)) {
        Some(
            "a commit is dated in the future, so a clock is or was wrong; choose from `highwater db history URL` and use --commit",
        )
    } else {
        None
    }
}

fn invalid(fault: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, fault.to_string())
}

fn not_found(text: String) -> io::Error {
    io::Error::new(ErrorKind::NotFound, text)
}

impl Sink for LastCommitSink {
    fn record_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.expanded_bytes += bytes.len() as u64;
        if self.expanded_bytes > EXPANDED_BYTES_MIN.max(EXPANSION_MAX * self.stored_bytes) {
            return Err(invalid("the stream's batches expand beyond any commit log"));
        }
        if let Some(stamps) = &mut self.stamps {
            stamps.push(bytes);
        }
        let missing = record::HEADER_BYTES - self.header.len();
        self.header.extend_from_slice(&bytes[..missing.min(bytes.len())]);
        Ok(())
    }

    fn void(&mut self) {
        self.header.clear();
    }

    fn committed(&mut self, _lsn: u64) -> io::Result<()> {
        let header = record_header(&self.header);
        self.database_bytes = header.map(|header| u64::from(header.pages_after) * u64::from(header.page_size));
        self.header.clear();
        Ok(())
    }

    fn describe(&mut self, commit: Commit) {
        self.commit = Some(commit);
        self.recent.push_back(commit);
        if self.recent.len() > self.recent_max {
            self.recent.pop_front();
        }
        if let Some(stamps) = &mut self.stamps {
            stamps.committed(commit.lsn);
        }
    }
}

//! Splits published `-wal` frames into transactions.

use super::index::Index;
use crate::formats::wal_format::{Chain, Checksum, FRAME_HEADER_BYTES, Frame, Transaction, frame_offset};
use crate::local::engine::PageNumber;
use highwater_disk::File;
use std::io;

/// Consecutive published frames, which end with a commit.
pub(super) struct Span {
    first: Chain,
    /// The position after the last transaction that was returned.
    next: Chain,
    pub end: Chain,
    /// `None` if the frames are read from the `-wal`, which must not be reset until then.
    copy: Option<Vec<u8>>,
}

fn unexpected(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the -wal file {what}"))
}

impl Span {
    /// The frames from `cursor` to `end`, or from the start if the `-wal` was reset after `cursor`.
    pub fn after(cursor: Option<Chain>, end: Chain, wal: &dyn File) -> io::Result<Self> {
        let first = match cursor.filter(|cursor| cursor.salt == end.salt) {
            Some(cursor) => cursor,
            None => Chain::read(wal, 0)?.ok_or_else(|| unexpected("has no valid header"))?,
        };
        if first.salt != end.salt || first.page_size != end.page_size || first.frames >= end.frames {
            return Err(unexpected("does not match its index"));
        }
        Ok(Self { first, next: first, end, copy: None })
    }

    pub fn bytes(&self) -> u64 {
        frame_offset(self.end.frames, self.end.page_size) + self.end.frame_bytes() as u64 - self.first.offset()
    }

    pub fn is_copied(&self) -> bool {
        self.copy.is_some()
    }

    pub fn copy(&mut self, wal: &dyn File) -> io::Result<()> {
        let mut bytes = vec![0; self.bytes() as usize];
        wal.read_exact_at(&mut bytes, self.first.offset())?;
        self.copy = Some(bytes);
        Ok(())
    }

    fn read(&self, wal: &dyn File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let Some(copy) = &self.copy else { return wal.read_at(buffer, offset) };
        let mut rest = copy.get((offset - self.first.offset()) as usize..).unwrap_or_default();
        io::Read::read(&mut rest, buffer)
    }

    /// Validates the next transaction.
    pub fn next_transaction(&mut self, wal: &dyn File) -> io::Result<Option<Transaction>> {
        if self.next.frames == self.end.frames {
            return Ok(None);
        }
        let found = self.next.transaction(&|buffer, offset| self.read(wal, buffer, offset), Chain::accept_published)?;
        let is_end = |at: Chain| at == self.end || at == Chain { checksum: Checksum::default(), ..self.end };
        let published = found.filter(|found| found.end.frames < self.end.frames || is_end(found.end));
        let mut transaction = published.ok_or_else(|| unexpected("has a published frame that is invalid"))?;
        self.next = transaction.end;
        if transaction.end.frames == self.end.frames {
            transaction.end = self.end;
        }
        Ok(Some(transaction))
    }

    /// A connection with the exclusive lock resets the `-wal` despite the reader locks. It writes the header first.
    pub fn require_intact(&self, wal: &dyn File) -> io::Result<()> {
        let is_intact = self.is_copied() || Chain::read(wal, 0)?.is_some_and(|start| start.salt == self.end.salt);
        if is_intact { Ok(()) } else { Err(unexpected("was reset while it was read")) }
    }

    pub fn read_page(&self, wal: &dyn File, frame: u32, page: &mut [u8]) -> io::Result<()> {
        let offset = frame_offset(frame, self.end.page_size) + FRAME_HEADER_BYTES as u64;
        if self.read(wal, page, offset)? == page.len() { Ok(()) } else { Err(unexpected("was truncated")) }
    }
}

/// Every transaction up to the wal-index's `end`, as one.
pub(super) fn merge_published(end: Option<Chain>, wal: &dyn File) -> io::Result<Option<Transaction>> {
    let Some(end) = end else { return Ok(None) };
    let mut span = Span::after(None, end, wal)?;
    let mut all = None;
    while let Some(next) = span.next_transaction(wal)? {
        all = Some(next.merged_onto(all));
    }
    Ok(all)
}

/// Whether at least `wanted` commits end at or before the published position `end`. `false` if in doubt.
pub(super) fn has_commits(wal: &dyn File, end: Chain, wanted: u32) -> bool {
    let mut bytes = vec![0; end.frame_bytes()];
    let mut later_commit = None;
    let mut found = 0;
    // Backwards, so that one huge transaction takes one read.
    for number in (1..=end.frames).rev() {
        let Ok(()) = wal.read_exact_at(&mut bytes, frame_offset(number, end.page_size)) else { return false };
        let (header, page) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>().expect("a frame has a header");
        let frame = Frame::decode(header);
        let commit = (frame.pages_after != 0).then(|| (frame.page, page.to_vec()));
        // SQLite can repeat a commit frame to fill a sector.
        found += u32::from(commit.is_some() && commit != later_commit);
        later_commit = commit;
        if found >= wanted {
            return true;
        }
    }
    false
}

type Pages = Vec<(PageNumber, Vec<u8>)>;

/// The pages of each transaction that `shm` publishes. Public for its fuzz target.
/// # Errors
/// The files do not match, or cannot be read.
pub fn read_published(shm: &dyn File, wal: &dyn File, copies: bool) -> io::Result<Vec<Pages>> {
    let mut transactions = Vec::new();
    let Some(end) = Index::read(shm)?.end else { return Ok(transactions) };
    let mut span = Span::after(None, end, wal)?;
    if copies && span.bytes() <= wal.length()? {
        span.copy(wal)?;
    }
    while let Some(transaction) = span.next_transaction(wal)? {
        let mut pages = Vec::new();
        for (number, frame) in transaction.frames {
            let mut page = vec![0; end.page_size as usize];
            span.read_page(wal, frame, &mut page)?;
            pages.push((number, page));
        }
        transactions.push(pages);
    }
    Ok(transactions)
}

//! Splits published `-wal` frames into transactions.

use super::index::Index;
use crate::formats::wal_format::{Chain, Checksum, FRAME_HEADER_BYTES, ReadAt, Transaction, frame_offset};
use crate::local::engine::PageNumber;
use highwater_disk::File;
use std::io;
use std::sync::Arc;

/// Consecutive committed transactions.
pub(crate) struct Span {
    first: Chain,
    pub end: Chain,
    pub transactions: Vec<Transaction>,
    store: Store,
}

enum Store {
    Copy(Vec<u8>),
    /// A reset can overwrite the frames at any time.
    Wal(Arc<dyn File>),
}

/// `None` unless valid frames lead from `at` to `end`.
fn split(mut at: Chain, end: Chain, read: ReadAt<'_>) -> io::Result<Option<Vec<Transaction>>> {
    let mut transactions = Vec::new();
    while at.frames < end.frames {
        let Some(transaction) = at.transaction(read, Chain::accept_published)? else { return Ok(None) };
        at = transaction.end;
        transactions.push(transaction);
    }
    Ok((at == end || at == Chain { checksum: Checksum::default(), ..end }).then_some(transactions))
}

impl Span {
    /// `None` if the `-wal` does not have these frames. They are copied if they fit into `copy_bytes_max`.
    pub fn read(wal: Arc<dyn File>, first: Chain, end: Chain, copy_bytes_max: u64) -> io::Result<Option<Self>> {
        let mut span = Self { first, end, transactions: Vec::new(), store: Store::Wal(wal.clone()) };
        if span.bytes() <= copy_bytes_max {
            let mut copy = vec![0; span.bytes() as usize];
            span.read_at(&mut copy, first.offset())?;
            span.store = Store::Copy(copy);
        }
        let Some(transactions) = split(first, end, &|buffer, offset| span.read_at(buffer, offset))? else {
            return Ok(None);
        };
        // A transaction that has spilled writes blank frames until its commit. Having no salt, those that follow a reset
        // would pass for the frames that they overwrite. A reset writes the header first.
        let has_unchecked =
            first.checksum == Checksum::default() || transactions.iter().any(|it| it.first_blank.is_some());
        if has_unchecked && Chain::read(&*wal, 0)?.is_none_or(|start| start.salt != end.salt) {
            return Ok(None);
        }
        Ok(Some(Self { transactions, ..span }))
    }

    pub fn bytes(&self) -> u64 {
        u64::from(self.end.frames.saturating_sub(self.first.frames)) * self.end.frame_bytes() as u64
    }

    pub fn is_copied(&self) -> bool {
        matches!(self.store, Store::Copy(_))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match &self.store {
            Store::Wal(wal) => wal.read_at(buffer, offset),
            Store::Copy(copy) => {
                io::Read::read(&mut copy.get((offset - self.first.offset()) as usize..).unwrap_or_default(), buffer)
            }
        }
    }

    /// The fewest commits that can have written the frames. SQLite can repeat a commit frame to fill a sector.
    pub fn commits_min(&self) -> io::Result<u32> {
        let mut commits = 0;
        let mut previous = None;
        for transaction in &self.transactions {
            let mut frame = vec![0; self.end.frame_bytes()];
            self.read_at(&mut frame, frame_offset(transaction.end.frames, self.end.page_size))?;
            frame[16..FRAME_HEADER_BYTES].fill(0);
            commits += u32::from(transaction.frames.len() > 1 || previous.as_ref() != Some(&frame));
            previous = Some(frame);
        }
        Ok(commits)
    }

    /// Whether every page that was read so far was the span's. A reset writes the header first.
    pub fn is_intact(&self) -> bool {
        let Store::Wal(wal) = &self.store else { return true };
        let is_end = |at: Chain| self.transactions.last().is_some_and(|last| last.end == at);
        Chain::read(&**wal, self.end.frames).is_ok_and(|at| at.is_some_and(is_end))
    }

    pub fn read_page(&self, frame: u32, page: &mut [u8]) -> io::Result<()> {
        let offset = frame_offset(frame, self.end.page_size) + FRAME_HEADER_BYTES as u64;
        if self.read_at(page, offset)? == page.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

type Pages = Vec<(PageNumber, Vec<u8>)>;

/// The pages of each transaction that `shm` publishes. Public for its fuzz target.
/// # Errors
/// The files do not match, or cannot be read.
pub fn read_published(shm: &dyn File, wal: &dyn File, copies: bool) -> io::Result<Vec<Pages>> {
    let mismatch = || io::Error::new(io::ErrorKind::InvalidData, "the -wal file does not match its index");
    let Some(end) = Index::read(shm)?.end else { return Ok(Vec::new()) };
    let first = Chain::read(wal, 0)?.ok_or_else(mismatch)?;
    let mut copy = vec![0; wal.length()?.saturating_sub(first.offset()) as usize];
    wal.read_at(&mut copy, first.offset())?;
    let span = Span { first, end, transactions: Vec::new(), store: Store::Copy(copy) };
    let read = |buffer: &mut [u8], at| if copies { span.read_at(buffer, at) } else { wal.read_at(buffer, at) };
    let read_page = |(number, frame)| {
        let mut page = vec![0; end.page_size as usize];
        span.read_page(frame, &mut page).map(|()| (number, page))
    };
    let transactions = split(first, end, &read)?.ok_or_else(mismatch)?;
    transactions.into_iter().map(|transaction| transaction.frames.into_iter().map(read_page).collect()).collect()
}

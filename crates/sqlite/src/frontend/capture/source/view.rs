//! Reads pages as a new connection would have seen them at one poll: with the commits of the `-wal`, and without the
//! transaction of the journal. Nothing keeps the files still, so the caller checks afterwards what has changed.

use super::journal::Fate;
use super::reader::Reader;
use crate::formats::first_page::{HEADER_BYTES, database_pages, first_trunk};
use crate::formats::journal_format::{Undo, free_leaves};
use crate::formats::reserved::is_encrypted;
use crate::formats::wal_format::{Chain, Transaction, read_page};
use crate::frontend::capture::platform::Handle;
use crate::local::bind::existing::read_shape;
use crate::local::engine::PageNumber;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

pub(crate) struct View {
    pub database: Arc<dyn Handle>,
    pub wal: Option<(Arc<dyn Handle>, Transaction)>,
    journal: Option<Arc<dyn Handle>>,
    undo: Option<Undo>,
    pub page_size: u32,
    /// 0 if the file has no commit.
    pub pages: PageNumber,
    pub header: [u8; HEADER_BYTES],
    /// The length of the database file.
    file_bytes: u64,
    /// Why the file is no database.
    pub defect: Option<String>,
}

impl View {
    pub(super) fn of(database: Arc<dyn Handle>, reader: &Reader) -> Self {
        Self {
            database,
            wal: reader.wal.as_ref().and_then(|wal| wal.file.clone().zip(wal.all.clone())),
            journal: reader
                .journal
                .as_ref()
                .filter(|journal| journal.fate != Fate::Keep)
                .and_then(|journal| journal.file.clone()),
            undo: None,
            page_size: 0,
            pages: 0,
            header: [0; HEADER_BYTES],
            file_bytes: 0,
            defect: None,
        }
    }

    /// Finds the size and the header.
    pub(super) fn measure(&mut self) -> io::Result<()> {
        let read = self.database.read_at(&mut self.header, 0)?;
        let length = self.database.length()?;
        self.file_bytes = length;
        // After the file, because SQLite writes the journal first.
        self.undo = self.read_undo()?;
        (self.page_size, self.pages) = match (&self.wal, &self.undo, read_shape(self.header, read, length)) {
            _ if length == 0 => (0, 0),
            (Some((_, commits)), ..) => (commits.end.page_size, commits.pages_after),
            (_, Some(undo), _) => (undo.page_size, undo.pages),
            (.., Ok(shape)) => (shape.page_size, shape.pages),
            (.., Err(defect)) => {
                self.defect = Some(defect.to_string());
                (0, 0)
            }
        };
        if self.pages > 0 && !self.is_from_file(1) {
            let first = self.page(1)?;
            self.header.copy_from_slice(&first[..HEADER_BYTES]);
        }
        if self.wal.is_none() {
            self.pages = database_pages(&self.header, self.pages);
        }
        Ok(())
    }

    fn read_undo(&self) -> io::Result<Option<Undo>> {
        self.journal.as_ref().map_or(Ok(None), |journal| Undo::read(&**journal))
    }

    pub fn has_hot_journal(&self) -> bool {
        self.undo.is_some()
    }

    /// The pages that the running transaction may have written by now.
    pub(super) fn journaled_now(&self) -> io::Result<Vec<PageNumber>> {
        Ok(self.read_undo()?.map(|undo| undo.offsets.into_keys().collect()).unwrap_or_default())
    }

    pub(super) fn journaled(&self) -> impl Iterator<Item = PageNumber> {
        self.undo.iter().flat_map(|undo| undo.offsets.keys().copied())
    }

    pub fn is_in_wal(&self, number: PageNumber) -> bool {
        self.wal.as_ref().is_some_and(|(_, commits)| commits.frames.contains_key(&number))
    }

    pub(super) fn is_from_file(&self, number: PageNumber) -> bool {
        !self.is_in_wal(number) && !self.undo.as_ref().is_some_and(|undo| undo.offsets.contains_key(&number))
    }

    /// Whether a file of this length lacks pages that the view has taken from it.
    pub(super) fn is_cut_off_at(&self, bytes: u64) -> bool {
        bytes < self.file_bytes.min(self.offset(self.pages + 1))
    }

    /// Whether a reset may have overwritten frames. It writes the header first.
    pub(super) fn is_wal_reset(&self) -> io::Result<bool> {
        let Some((wal, commits)) = &self.wal else { return Ok(false) };
        Ok(Chain::read(&**wal, 0)?.is_none_or(|start| start.salt != commits.end.salt))
    }

    /// The first trunk of the free list, and its leaves. That is where SQLite takes and returns pages.
    pub(super) fn first_free_pages(&self) -> io::Result<Option<(PageNumber, BTreeSet<PageNumber>)>> {
        let trunk = first_trunk(&self.header);
        if !(2..=self.pages).contains(&trunk) || is_encrypted(&self.header) {
            return Ok(None);
        }
        Ok(Some((trunk, free_leaves(&self.page(trunk)?, self.pages).into_iter().collect())))
    }

    pub(super) fn offset(&self, number: PageNumber) -> u64 {
        u64::from(number - 1) * u64::from(self.page_size)
    }

    fn page(&self, number: PageNumber) -> io::Result<Vec<u8>> {
        let mut page = vec![0; self.page_size as usize];
        self.read(number, &mut page).map(|()| page)
    }

    /// Fills `buffer` with whole pages from `first` on. Pages beyond the end are zero.
    pub fn read(&self, first: PageNumber, buffer: &mut [u8]) -> io::Result<()> {
        let read = self.database.read_at(buffer, self.offset(first))?;
        buffer[read..].fill(0);
        for (page, number) in buffer.chunks_exact_mut(self.page_size as usize).zip(first..) {
            let logged = if number > self.pages {
                page.fill(0);
                continue;
            } else if let Some((wal, commits)) = &self.wal
                && let Some(frame) = commits.frames.get(&number)
            {
                read_page(&**wal, *frame, page)
            } else if let Some((journal, undo)) = self.journal.as_ref().zip(self.undo.as_ref())
                && let Some(offset) = undo.offsets.get(&number)
            {
                journal.read_exact_at(page, *offset)
            } else {
                continue;
            };
            match logged {
                // The log was truncated, which the caller's check finds like any other reuse.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                other => other?,
            }
        }
        Ok(())
    }
}

//! Writes payload to data files. A *run* is a sequence of blocks with consecutive bytes of one object.

use crate::data::{self, BLOCK_PAYLOAD_BYTES, PAGE_BYTES};
use crate::extent::FileExtent;
use crate::files::Files;
use highwater_disk::{File, OpenMode};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Bytes collected for one write.
const WRITE_BYTES: usize = 1 << 20;
/// Bytes written between syncs. A large checkpoint must neither fill the page cache nor make a WAL sync wait for all of
/// it. Each sync waits behind a WAL batch, so small values make checkpoints slower than the WAL: at 2 MiB the WAL
/// filled up.
const SYNC_BYTES: u64 = 32 << 20;
/// The smallest part of a run that is split off to fill a file. Less space stays unused, which is at most 0.4 % of the
/// file.
const SPLIT_BYTES_MIN: u64 = 256 << 10;

/// The data file that the next run goes into.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Active {
    /// Its number.
    pub file: u32,
    /// The position after the last byte that an index may reference.
    pub end: u32,
}

/// A failed operation on a data file.
#[derive(Debug)]
pub(crate) struct WriteFault {
    pub path: PathBuf,
    pub source: io::Error,
    /// Whether a sync failed, which leaves the file's contents on disk unknown.
    pub sync: bool,
}

/// An open data file with its write buffer.
struct BufferedFile {
    number: u32,
    file: Arc<dyn File>,
    /// Where `buffer` goes.
    position: u32,
    buffer: Vec<u8>,
    /// Bytes before `position` that were not synced.
    unsynced: u64,
    /// Where this writer started: on a fresh page after the file's previous end.
    begin: u32,
}

impl BufferedFile {
    fn end(&self) -> u64 {
        u64::from(self.position) + self.buffer.len() as u64
    }

    /// The file's number and size, if anything was written to it.
    fn written_size(&self) -> Option<(u32, u64)> {
        (self.end() > u64::from(self.begin)).then(|| (self.number, self.end()))
    }
}

/// The run being written. Its extents are allocated before its bytes arrive.
struct Run {
    object: u64,
    /// Object offset of the next byte.
    next: u64,
    /// The object offset after the last byte.
    end: u64,
    extents: Vec<FileExtent>,
    /// Payload of the block being filled.
    block: Vec<u8>,
}

/// Writes runs into data files. Each file is synced when it is full, and the last one by [`RunWriter::sync`].
pub(crate) struct RunWriter<'a> {
    files: &'a Files,
    file_bytes_max: u32,
    /// The active file when the writer started.
    before: Option<Active>,
    next_file: u32,
    output: Option<BufferedFile>,
    run: Option<Run>,
    /// The files that this writer created.
    created: Vec<u32>,
    /// The files that this writer has finished, with their sizes.
    finished: Vec<(u32, u64)>,
}

impl<'a> RunWriter<'a> {
    pub fn new(files: &'a Files, file_bytes_max: u32, active: Option<Active>, next_file: u32) -> Self {
        Self {
            files,
            file_bytes_max,
            before: active,
            next_file,
            output: None,
            run: None,
            created: Vec::new(),
            finished: Vec::new(),
        }
    }

    /// The files that this writer created.
    pub fn created(&self) -> &[u32] {
        &self.created
    }

    /// Files that were written, and their bytes.
    pub fn file_sizes(&self) -> Vec<(u32, u64)> {
        let open = self.output.as_ref().and_then(BufferedFile::written_size);
        self.finished.iter().copied().chain(open).collect()
    }

    /// Number of the next data file.
    pub fn next_file(&self) -> u32 {
        self.next_file
    }

    /// Begins the run of the object offsets `start..end`.
    pub fn begin(&mut self, object: u64, start: u64, end: u64) {
        assert!(self.run.is_none() && start < end, "runs follow each other, and none is empty");
        self.run = Some(Run { object, next: start, end, extents: Vec::new(), block: Vec::new() });
    }

    /// Adds the run's next bytes.
    pub fn push(&mut self, mut bytes: &[u8]) -> Result<(), WriteFault> {
        let mut run = self.run.take().expect("a run was begun");
        while !bytes.is_empty() {
            if run.extents.last().is_none_or(|extent| extent.end() == run.next) {
                let extent = self.allocate_extent(run.next, run.end - run.next)?;
                run.extents.push(extent);
            }
            let extent_end = run.extents.last().map_or(run.end, FileExtent::end);
            let space = (BLOCK_PAYLOAD_BYTES - run.block.len()).min((extent_end - run.next) as usize);
            let (now, later) = bytes.split_at(space.min(bytes.len()));
            run.block.extend_from_slice(now);
            run.next += now.len() as u64;
            bytes = later;
            if run.block.len() == BLOCK_PAYLOAD_BYTES || run.next == extent_end {
                self.block(run.object, run.next - run.block.len() as u64, &run.block)?;
                run.block.clear();
            }
        }
        self.run = Some(run);
        Ok(())
    }

    /// Ends the run and returns its extents. All its bytes must have been pushed.
    pub fn end(&mut self) -> Vec<FileExtent> {
        let run = self.run.take().expect("a run was begun");
        assert!(run.next == run.end && run.block.is_empty(), "every byte of the run was pushed");
        run.extents
    }

    /// Allocates the next extent, of at most `length` bytes, and opens a new file if necessary.
    fn allocate_extent(&mut self, start: u64, length: u64) -> Result<FileExtent, WriteFault> {
        if self.output.is_none()
            && let Some(active) = self.before
        {
            self.output = self.reopen(active)?;
        }
        let fits = |output: &BufferedFile| {
            data::payload_within(u64::from(self.file_bytes_max).saturating_sub(output.end()))
                >= length.min(SPLIT_BYTES_MIN)
        };
        if !self.output.as_ref().is_some_and(fits) {
            self.sync()?;
            self.finished.extend(self.output.as_ref().and_then(BufferedFile::written_size));
            self.output = Some(self.create_file()?);
        }
        let output = self.output.as_ref().expect("opened above");
        let space = data::payload_within(u64::from(self.file_bytes_max) - output.end());
        let length = u32::try_from(length.min(space)).expect("a file is below 4 GiB");
        Ok(FileExtent { start, length, file: output.number, position: output.end() as u32 })
    }

    /// Reopens the active file, unless it is full.
    fn reopen(&self, active: Active) -> Result<Option<BufferedFile>, WriteFault> {
        let position = active.end.next_multiple_of(PAGE_BYTES);
        if position >= self.file_bytes_max {
            return Ok(None);
        }
        let path = self.files.path(active.file);
        let opened = self.files.disk.open(&path, OpenMode::Write).and_then(|file| {
            // After a failed sync, the cached file may be longer than the one on disk. A later sync persists the length
            // only if it changes, so truncate first.
            if file.length()? > u64::from(active.end) {
                file.set_length(u64::from(active.end))?;
            }
            Ok(file)
        });
        match opened {
            Ok(file) => Ok(Some(BufferedFile {
                number: active.file,
                file,
                position,
                buffer: Vec::new(),
                unsynced: 0,
                begin: position,
            })),
            Err(source) => Err(WriteFault { path, source, sync: false }),
        }
    }

    fn create_file(&mut self) -> Result<BufferedFile, WriteFault> {
        let number = self.next_file;
        let path = self.files.path(number);
        // Use up the number even on failure, because the file may exist anyway.
        self.next_file += 1;
        self.created.push(number);
        let opened = self.files.disk.open(&path, OpenMode::CreateNew);
        let file = opened.map_err(|source| WriteFault { path, source, sync: false })?;
        let buffer = data::encode_file_header(self.files.owner, number);
        Ok(BufferedFile { number, file, position: 0, buffer, unsynced: 0, begin: 0 })
    }

    fn block(&mut self, object: u64, start: u64, payload: &[u8]) -> Result<(), WriteFault> {
        let output = self.output.as_mut().expect("an extent was placed");
        data::encode_block(&mut output.buffer, output.number, object, start, payload);
        if output.buffer.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), WriteFault> {
        let Some(output) = &mut self.output else { return Ok(()) };
        let written = output.file.write_at(&output.buffer, u64::from(output.position));
        written.map_err(|source| WriteFault { path: self.files.path(output.number), source, sync: false })?;
        output.position += output.buffer.len() as u32;
        output.unsynced += output.buffer.len() as u64;
        output.buffer.clear();
        // Keeps the disk busy while the next buffer is filled.
        output.file.start_writeback();
        if output.unsynced >= SYNC_BYTES { self.sync_and_drop_cache() } else { Ok(()) }
    }

    /// Syncs the written data and drops it from the page cache. The WAL still has it, and data that is read often
    /// returns to the cache anyway. Keeping it would take fresh memory, which in a virtual machine costs ten times as
    /// much as the copy.
    fn sync_and_drop_cache(&mut self) -> Result<(), WriteFault> {
        let Some(output) = &mut self.output else { return Ok(()) };
        let synced = output.file.sync_data();
        synced.map_err(|source| WriteFault { path: self.files.path(output.number), source, sync: true })?;
        let length = std::mem::take(&mut output.unsynced);
        // Only a hint.
        drop(output.file.forget_cached(u64::from(output.position) - length, length));
        Ok(())
    }

    /// Writes what is left and syncs the file.
    pub fn sync(&mut self) -> Result<(), WriteFault> {
        self.flush()?;
        self.sync_and_drop_cache()
    }

    /// The active file for the next checkpoint.
    pub fn active(&self) -> Option<Active> {
        let written = self.output.as_ref().map(|output| Active { file: output.number, end: output.end() as u32 });
        written.or(self.before)
    }

    /// Removes what was written, as far as possible. Nothing references it.
    ///
    /// Returns the previous active file, if it is `reusable` and could be truncated to its old length.
    pub fn undo(mut self, reusable: bool) -> Option<Active> {
        let touched = self.output.take().is_some();
        for file in &self.created {
            assert!(!self.files.is_referenced(*file), "a failed checkpoint removes only its own files");
            // A name that stays is an orphan, which the next open removes.
            drop(self.files.disk.remove(&self.files.path(*file)));
        }
        let active = self.before.filter(|_| reusable)?;
        if !touched {
            return Some(active);
        }
        let opened = self.files.disk.open(&self.files.path(active.file), OpenMode::Write);
        opened.and_then(|file| file.set_length(u64::from(active.end))).ok().map(|()| active)
    }
}

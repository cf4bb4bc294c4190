//! One store's data files: names, open handles, reads and verification.
//!
//! A file may be *offloaded* to an object store, and later *recalled* (downloaded again). A *pin* defers all deletions
//! while a checkpoint's files are copied.

pub(crate) use crate::names::{number, path};

use crate::cold::{self, ColdError, ColdFile, ColdStore, RemoteLocation};
use crate::data::{self, BLOCK_BYTES, BLOCK_HEADER_BYTES, BLOCK_PAYLOAD_BYTES, DataFault};
use crate::extent::FileExtent;
use highwater_base::{Lock as _, OwnerId};
use highwater_disk::{Disk, File, OpenMode};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use thiserror::Error;

/// The read size for verification, and for files in an object store.
const READ_BYTES: usize = 1 << 20;

/// The read size for serving from disk: small enough that the bytes are still in the CPU cache when they are verified
/// and copied.
pub(crate) const READ_STEP_BYTES: usize = 256 << 10;

// One call reads whole blocks.
const _: () = assert!(READ_BYTES.is_multiple_of(BLOCK_BYTES) && READ_STEP_BYTES.is_multiple_of(BLOCK_BYTES));

/// Why payload could not be read from a data file.
#[derive(Debug, Error)]
pub(crate) enum FileError {
    /// The file was deleted since the read was planned.
    #[error("the data file was deleted")]
    Deleted,
    /// The file does not hold what the index says.
    #[error("{}, byte {position}: {fault}", path.display())]
    Corrupt { path: PathBuf, position: u64, fault: DataFault },
    /// The file is in the object store, which is unavailable.
    #[error("{object}: {why}")]
    Unreachable { object: String, why: String },
    /// The file is in the object store, and the caller wanted only local files.
    #[error("the data file was moved to the object store")]
    Offloaded,
    /// The disk's error.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Open handles, and what is known about each file.
#[derive(Default)]
struct Handles {
    /// Least recently used first.
    open: Vec<(u32, Arc<dyn File>)>,
    /// The files that the store references. If one is missing, that is corruption; any other was deleted.
    referenced: BTreeSet<u32>,
    /// Pins that are held.
    pins: usize,
    /// Files that are deleted once no pin is held.
    deferred: Vec<u32>,
    /// Files with a complete or partial object. The objects of unreferenced files are due for deletion.
    cold: BTreeMap<u32, RemoteLocation>,
}

/// The data files of one store, shared by the store, its readers and its checkpoints.
pub(crate) struct Files {
    pub disk: Arc<dyn Disk>,
    pub directory: PathBuf,
    pub owner: OwnerId,
    handles_max: usize,
    handles: Mutex<Handles>,
    pub tier: Option<ColdStore>,
    /// Whether a file was recalled since the last compaction was planned.
    recalled: AtomicBool,
}

impl Files {
    pub fn new(disk: Arc<dyn Disk>, directory: PathBuf, owner: OwnerId, handles_max: usize) -> Self {
        let handles = Mutex::new(Handles::default());
        let recalled = AtomicBool::new(false);
        Self { disk, directory, owner, handles_max, handles, tier: None, recalled }
    }

    /// Adds the object store and the files that have markers.
    pub fn with_cold(mut self, tier: Option<ColdStore>, cold: BTreeMap<u32, RemoteLocation>) -> Self {
        self.tier = tier;
        self.handles().cold = cold;
        self
    }

    fn handles(&self) -> MutexGuard<'_, Handles> {
        // The state is consistent between any two statements, so a poisoned lock is harmless.
        self.handles.locked()
    }

    /// The path of a data file.
    pub fn path(&self, file: u32) -> PathBuf {
        path(&self.directory, file)
    }

    /// Marks a file as referenced.
    pub fn mark_referenced(&self, file: u32) {
        self.handles().referenced.insert(file);
    }

    /// Marks a file as unreferenced, and closes its handle so that deleting it frees its space.
    pub fn mark_unreferenced(&self, file: u32) {
        let mut handles = self.handles();
        handles.referenced.remove(&file);
        handles.open.retain(|(open, _)| *open != file);
    }

    /// Deletes files, or defers that while a pin is held.
    pub fn delete(&self, mut numbers: Vec<u32>) {
        let mut handles = self.handles();
        assert!(!numbers.iter().any(|file| handles.referenced.contains(file)), "a referenced file is never deleted");
        if handles.pins > 0 {
            handles.deferred.append(&mut numbers);
        }
        drop(handles);
        for number in numbers {
            // A file that stays is an orphan, which the next open removes.
            drop(self.disk.remove(&self.path(number)));
        }
    }

    pub fn pin(&self) {
        self.handles().pins += 1;
    }

    pub fn unpin(&self) {
        let mut handles = self.handles();
        assert!(handles.pins > 0, "each pin is released once");
        handles.pins -= 1;
        let deferred = if handles.pins == 0 { std::mem::take(&mut handles.deferred) } else { Vec::new() };
        drop(handles);
        self.delete(deferred);
    }

    /// Whether nothing may be deleted.
    pub fn pinned(&self) -> bool {
        self.handles().pins > 0
    }

    fn corrupt(&self, file: u32, position: u64, fault: DataFault) -> FileError {
        FileError::Corrupt { path: self.location(file), position, fault }
    }

    /// The path of a data file or, if it is offloaded, the URL of its object.
    pub fn location(&self, file: u32) -> PathBuf {
        let offloaded = self.cold(file).filter(|cold| cold.moved);
        offloaded.map_or_else(|| self.path(file), |cold| self.object_url(file, &cold).into())
    }

    fn io(&self, file: u32, source: io::Error) -> FileError {
        match cold::cause(&source) {
            None => FileError::Io { path: self.path(file), source },
            // It was recalled or deleted during the read.
            Some(ColdError::Missing) if !self.is_offloaded(file) => FileError::Deleted,
            Some(ColdError::Missing) if !self.is_referenced(file) => FileError::Deleted,
            Some(ColdError::Missing) => self.corrupt(file, 0, DataFault::Missing),
            Some(ColdError::Unreachable(why) | ColdError::Source(why)) => {
                let object = self.cold(file).map_or_else(String::new, |cold| self.object_url(file, &cold));
                FileError::Unreachable { object, why: why.clone() }
            }
        }
    }

    /// A handle of the file. Its header is verified when it is first opened.
    pub fn open(&self, file: u32) -> Result<Arc<dyn File>, FileError> {
        if let Some(handle) = self.cached_handle(file) {
            return Ok(handle);
        }
        let handle = match self.disk.open(&self.path(file), OpenMode::Read) {
            Ok(handle) => handle,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return self.open_offloaded(file),
            Err(error) => return Err(self.io(file, error)),
        };
        self.verify_header(file, handle)
    }

    /// As [`Self::open`], but fails for an offloaded file.
    fn open_local(&self, file: u32) -> Result<Arc<dyn File>, FileError> {
        if self.is_offloaded(file) { Err(FileError::Offloaded) } else { self.open(file) }
    }

    /// Opens a file that was not found on disk.
    fn open_offloaded(&self, file: u32) -> Result<Arc<dyn File>, FileError> {
        if let Some(object) = self.object_of(file) {
            return Ok(object);
        }
        // It may have been recalled meanwhile.
        match self.disk.open(&self.path(file), OpenMode::Read) {
            Ok(handle) => self.verify_header(file, handle),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.io(file, error)),
            Err(_) if self.is_referenced(file) => Err(self.corrupt(file, 0, DataFault::Missing)),
            Err(_) => Err(FileError::Deleted),
        }
    }

    fn verify_header(&self, file: u32, handle: Arc<dyn File>) -> Result<Arc<dyn File>, FileError> {
        let mut header = [0; BLOCK_HEADER_BYTES];
        let length = handle.read_at(&mut header, 0).map_err(|error| self.io(file, error))?;
        data::check_file_header(&header[..length], self.owner, file).map_err(|fault| self.corrupt(file, 0, fault))?;
        self.cache_handle(file, &handle);
        Ok(handle)
    }

    fn cached_handle(&self, file: u32) -> Option<Arc<dyn File>> {
        let open = &mut self.handles().open;
        let index = open.iter().position(|(number, _)| *number == file)?;
        let entry = open.remove(index);
        let handle = entry.1.clone();
        open.push(entry);
        Some(handle)
    }

    fn cache_handle(&self, file: u32, handle: &Arc<dyn File>) {
        let mut handles = self.handles();
        let known = handles.open.iter().any(|(number, _)| *number == file);
        if known || !handles.referenced.contains(&file) || self.handles_max == 0 {
            return;
        }
        if handles.open.len() >= self.handles_max {
            handles.open.remove(0);
        }
        handles.open.push((file, handle.clone()));
    }

    /// Appends the bytes of `object` in `range`, which must be inside `extent`, to `out`. `scratch` is a reusable
    /// buffer.
    ///
    /// Reads and verifies only the blocks that hold them.
    pub fn read(
        &self,
        object: u64,
        extent: &FileExtent,
        range: Range<u64>,
        out: &mut Vec<u8>,
        scratch: &mut Vec<u8>,
    ) -> Result<(), FileError> {
        assert!(
            extent.start <= range.start && range.start < range.end && range.end <= extent.end(),
            "within the extent"
        );
        let handle = self.open(extent.file)?;
        self.read_from(&*handle, object, extent, range, out, scratch)
    }

    /// As [`Self::read`], but only from disk, because a checkpoint must not wait for an object store.
    pub fn read_local(
        &self,
        object: u64,
        extent: &FileExtent,
        range: Range<u64>,
        out: &mut Vec<u8>,
    ) -> Result<(), FileError> {
        let handle = self.open_local(extent.file)?;
        self.read_from(&*handle, object, extent, range, out, &mut Vec::new())
    }

    fn read_from(
        &self,
        handle: &dyn File,
        object: u64,
        extent: &FileExtent,
        range: Range<u64>,
        out: &mut Vec<u8>,
        scratch: &mut Vec<u8>,
    ) -> Result<(), FileError> {
        let payload = BLOCK_PAYLOAD_BYTES as u64;
        let run = u64::from(extent.length);
        let from = range.start - extent.start;
        let to = range.end - extent.start;
        let step = if self.is_offloaded(extent.file) { READ_BYTES } else { READ_STEP_BYTES };
        let mut block = from / payload;
        while block * payload < to {
            let blocks = (to.div_ceil(payload) - block).min((step / BLOCK_BYTES) as u64);
            let bytes = data::run_bytes((run - block * payload).min(blocks * payload)) as usize;
            let position = u64::from(extent.position) + block * BLOCK_BYTES as u64;
            if scratch.len() < bytes {
                scratch.resize(bytes, 0);
            }
            let buffer = &mut scratch[..bytes];
            let length = handle.read_at(buffer, position).map_err(|error| self.io(extent.file, error))?;
            for (index, bytes) in buffer[..length].chunks(BLOCK_BYTES).enumerate() {
                let first = (block + index as u64) * payload;
                let expected = (run - first).min(payload) as usize;
                let block_position = position + (index * BLOCK_BYTES) as u64;
                let bytes = data::check_block(bytes, extent.file, object, extent.start + first, expected)
                    .map_err(|fault| self.corrupt(extent.file, block_position, fault))?;
                let low = from.max(first) - first;
                let high = to.min(first + expected as u64) - first;
                out.extend_from_slice(&bytes[low as usize..high as usize]);
            }
            if length < buffer.len() {
                return Err(self.corrupt(extent.file, position + length as u64, DataFault::Short));
            }
            block += blocks;
        }
        Ok(())
    }
}

impl Files {
    /// Verifies every block of an extent, bypassing the page cache. Reports each corrupt block with its position, its
    /// object offsets and the fault, and continues. Deleted files are skipped, and so are offloaded ones while the
    /// object store is unavailable.
    ///
    /// Returns the bytes read, or `None` if `pace` asked to stop. Sets `is_unreachable` when the object store fails.
    pub fn check(
        &self,
        object: u64,
        extent: &FileExtent,
        pace: &mut dyn FnMut(u64) -> bool,
        report: &mut dyn FnMut(u64, Range<u64>, String),
        is_unreachable: &mut bool,
    ) -> Option<u64> {
        let whole = extent.start..extent.end();
        let opened = if *is_unreachable { self.open_local(extent.file) } else { self.open(extent.file) };
        let handle = match opened {
            Ok(handle) => handle,
            Err(FileError::Deleted | FileError::Offloaded | FileError::Unreachable { .. }) => return Some(0),
            Err(FileError::Corrupt { position, fault, .. }) => {
                report(position, whole, fault.to_string());
                return Some(0);
            }
            Err(FileError::Io { source, .. }) => {
                report(u64::from(extent.position), whole, source.to_string());
                return Some(0);
            }
        };
        let payload = BLOCK_PAYLOAD_BYTES as u64;
        let step = (READ_BYTES / BLOCK_BYTES) as u64 * payload;
        let mut from = extent.start;
        let mut bytes = 0;
        let mut buffer = Vec::new();
        while from < extent.end() {
            let to = extent.end().min(from + step);
            let position = u64::from(extent.position) + (from - extent.start) / payload * BLOCK_BYTES as u64;
            let length = data::run_bytes(to - from);
            if !pace(length) {
                return None;
            }
            // Only a hint. If it fails, the read may come from the cache.
            drop(handle.forget_cached(position, length));
            buffer.resize(length as usize, 0);
            match handle.read_at(&mut buffer, position) {
                Ok(read) => self.check_blocks(object, extent, from..to, &buffer[..read], position, report),
                Err(error) if cold::cause(&error).is_some() => {
                    match self.io(extent.file, error) {
                        FileError::Corrupt { position, fault, .. } => report(position, whole, fault.to_string()),
                        FileError::Unreachable { .. } => *is_unreachable = true,
                        _ => {}
                    }
                    return Some(bytes);
                }
                Err(_) => self.check_block_by_block(&*handle, object, extent, from..to, position, report),
            }
            drop(handle.forget_cached(position, length));
            from = to;
            bytes += length;
        }
        Some(bytes)
    }

    /// Checks the blocks of `range`, whose bytes were read at `position`.
    fn check_blocks(
        &self,
        object: u64,
        extent: &FileExtent,
        range: Range<u64>,
        bytes: &[u8],
        position: u64,
        report: &mut dyn FnMut(u64, Range<u64>, String),
    ) {
        let mut from = range.start;
        let mut at = 0;
        while from < range.end {
            let to = range.end.min(from + BLOCK_PAYLOAD_BYTES as u64);
            let end = bytes.len().min(at + BLOCK_BYTES);
            let block = bytes.get(at..end).unwrap_or_default();
            if let Err(fault) = data::check_block(block, extent.file, object, from, (to - from) as usize) {
                report(position + at as u64, from..to, fault.to_string());
            }
            from = to;
            at += BLOCK_BYTES;
        }
    }

    /// Reads and checks block by block after a large read failed, so that a bad sector affects only one block.
    fn check_block_by_block(
        &self,
        handle: &dyn File,
        object: u64,
        extent: &FileExtent,
        range: Range<u64>,
        position: u64,
        report: &mut dyn FnMut(u64, Range<u64>, String),
    ) {
        let mut from = range.start;
        let mut at = position;
        while from < range.end {
            let to = range.end.min(from + BLOCK_PAYLOAD_BYTES as u64);
            let mut block = vec![0; BLOCK_HEADER_BYTES + (to - from) as usize];
            match handle.read_at(&mut block, at) {
                Ok(read) => self.check_blocks(object, extent, from..to, &block[..read], at, report),
                Err(error) => report(at, from..to, error.to_string()),
            }
            from = to;
            at += BLOCK_BYTES as u64;
        }
    }
}

/// Offloaded files.
impl Files {
    pub fn cold(&self, file: u32) -> Option<RemoteLocation> {
        self.handles().cold.get(&file).copied()
    }

    pub fn is_referenced(&self, file: u32) -> bool {
        self.handles().referenced.contains(&file)
    }

    /// Whether a file is in the object store and not on disk.
    pub fn is_offloaded(&self, file: u32) -> bool {
        self.cold(file).is_some_and(|cold| cold.moved)
    }

    /// The offloaded files.
    pub fn offloaded(&self) -> BTreeSet<u32> {
        self.handles().cold.iter().filter(|(_, cold)| cold.moved).map(|(file, _)| *file).collect()
    }

    /// Whether an upload of the file was ever started, which a local marker file records.
    pub fn has_marker(&self, file: u32) -> bool {
        self.handles().cold.contains_key(&file)
    }

    /// Records a file's new location, and closes its local handle.
    pub fn set_cold(&self, file: u32, cold: RemoteLocation) {
        let mut handles = self.handles();
        handles.cold.insert(file, cold);
        handles.open.retain(|(open, _)| *open != file);
    }

    pub fn forget_cold(&self, file: u32) {
        self.handles().cold.remove(&file);
    }

    /// `Some` if the file may be offloaded now, with the marker of an earlier attempt if there was one.
    pub fn may_offload(&self, file: u32) -> Option<Option<RemoteLocation>> {
        let handles = self.handles();
        let cold = handles.cold.get(&file).copied();
        let may = handles.pins == 0 && handles.referenced.contains(&file) && !cold.is_some_and(|cold| cold.moved);
        may.then_some(cold)
    }

    /// Whether a file's object is no longer needed.
    pub fn may_be_erased(&self, file: u32) -> bool {
        let handles = self.handles();
        handles.pins == 0 && !handles.referenced.contains(&file)
    }

    /// The files whose objects are no longer needed.
    pub fn erasable(&self) -> Vec<u32> {
        let handles = self.handles();
        if handles.pins > 0 {
            return Vec::new();
        }
        handles.cold.keys().filter(|file| !handles.referenced.contains(file)).copied().collect()
    }

    /// The URL of a file's object, for messages.
    pub fn object_url(&self, file: u32, cold: &RemoteLocation) -> String {
        let store_url = self.tier.as_ref().map_or_else(String::new, |tier| tier.0.place());
        format!("{}/{}", store_url.trim_end_matches('/'), cold.name(self.owner, file))
    }

    fn object_of(&self, file: u32) -> Option<Arc<dyn File>> {
        let cold = self.cold(file).filter(|cold| cold.moved)?;
        let tier = self.tier.as_ref()?.0.clone();
        Some(Arc::new(ColdFile { tier, name: cold.name(self.owner, file), bytes: cold.bytes }))
    }

    /// Opens any file of the store by name, without verifying it.
    pub fn open_named(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let path = self.directory.join(name);
        match self.disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                number(name).and_then(|file| self.object_of(file)).ok_or(error)
            }
            opened => opened,
        }
    }

    /// Records that a file was recalled, so that a compaction is due.
    pub fn note_recalled(&self) {
        self.recalled.store(true, Ordering::Relaxed);
    }

    pub fn recalled(&self) -> bool {
        self.recalled.load(Ordering::Relaxed)
    }

    /// Returns and clears that flag.
    pub fn take_recalled(&self) -> bool {
        self.recalled.swap(false, Ordering::Relaxed)
    }
}

//! Opens a store: reads the index and removes leftover files. Payload is not read.

use crate::cold::{RemoteLocation, marker};
use crate::files::{self, Files};
use crate::index::{self, Name, Opened, ScanError};
use crate::options::Options;
use crate::residence::{Keep, Visited};
use crate::residents::Residents;
use crate::store::Store;
use crate::usage::FileSurvey;
use bytes::Bytes;
use highwater_base::OwnerId;
use highwater_disk::{Disk, OpenMode};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use thiserror::Error;

/// The contents of a store's last checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Loaded {
    /// The position that the last checkpoint covers; the log is replayed from the next one on.
    pub applied: u64,
    /// The caller's metadata of that checkpoint.
    pub meta: Bytes,
    /// Every object's key and state, in key order. The state is empty if none was stored.
    pub objects: Vec<(u64, Bytes)>,
}

/// Why a store did not open. Its files are unchanged.
#[derive(Debug, Error)]
pub enum OpenError {
    /// A file has an unsupported format version.
    #[error("{} has unsupported format version {version}; use the Highwater version that wrote it", path.display())]
    Version {
        /// The file.
        path: PathBuf,
        /// Its version.
        version: u16,
    },
    /// A file is corrupt or missing.
    #[error("{} is corrupt: {what}", path.display())]
    Damaged {
        /// The file or folder.
        path: PathBuf,
        /// The position and the fault.
        what: String,
    },
    /// The caller rejected an object's state.
    #[error("object {key}: {what}")]
    Refused {
        /// The object's key.
        key: u64,
        /// The caller's reason.
        what: String,
    },
    /// Data files are offloaded, but no object store is configured.
    #[error("{}: {files} data files are in an object store, but `object_store` is not set", path.display())]
    NoObjectStore {
        /// The folder.
        path: PathBuf,
        /// How many.
        files: usize,
    },
    /// The disk's error.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

pub(crate) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> OpenError + use<> {
    let path = path.to_path_buf();
    |source| OpenError::Io { path, source }
}

pub(crate) fn scan_error(path: PathBuf, error: ScanError) -> OpenError {
    match error {
        ScanError::Io(source) => OpenError::Io { path, source },
        ScanError::Version(version) => OpenError::Version { path, version },
        ScanError::Rejected { key, what } => OpenError::Refused { key, what },
        other => OpenError::Damaged { path, what: other.to_string() },
    }
}

/// The directory's files, by kind.
#[derive(Default)]
pub(crate) struct Listing {
    pub generations: BTreeSet<u64>,
    temporary: Vec<String>,
    data: BTreeSet<u32>,
    markers: BTreeSet<u32>,
}

impl Listing {
    pub fn of(disk: &dyn Disk, directory: &Path) -> Result<Self, OpenError> {
        let names = match disk.list(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names.map_err(io_error(directory))?,
        };
        let mut listing = Self::default();
        for name in names {
            match (index::name(&name), files::number(&name)) {
                (Name::Generation(generation), _) => {
                    listing.generations.insert(generation);
                }
                (Name::Temporary, _) => listing.temporary.push(name),
                (Name::Other, Some(number)) => {
                    listing.data.insert(number);
                }
                (Name::Other, None) if marker::is_temporary(&name) => listing.temporary.push(name),
                (Name::Other, None) => listing.markers.extend(marker::number(&name)),
            }
        }
        Ok(listing)
    }
}

/// Durably creates the directory and an empty index.
///
/// The parent directories are synced first, so that the whole path of a visible index is durable.
fn create(disk: &dyn Disk, directory: &Path, owner: OwnerId, options: &Options) -> Result<(), OpenError> {
    disk.create_directory(directory).map_err(io_error(directory))?;
    for above in directory.ancestors().skip(1).take(2).filter(|above| !above.as_os_str().is_empty()) {
        disk.sync_directory(above).map_err(io_error(above))?;
    }
    let path = index::path(directory, 1);
    let head = index::Head { file_next: 1, ..Default::default() };
    index::write_base(disk, directory, owner, (1, 0), options.index_block_bytes as usize, |_| Ok(head))
        .map_err(|error| scan_error(path.clone(), error))?;
    disk.rename(&index::temporary_path(directory, 1), &path).map_err(io_error(&path))
}

/// A store whose last checkpoint is known, but whose objects are not loaded yet.
pub struct Opening {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    owner: OwnerId,
    options: Options,
    listing: Listing,
    index: PathBuf,
    opened: Opened,
    interrupt: Option<Arc<AtomicBool>>,
}

impl Opening {
    /// Makes [`Self::load`] fail with an I/O error as soon as `flag` is set.
    #[must_use]
    pub fn interrupted_by(self, flag: Arc<AtomicBool>) -> Self {
        Self { interrupt: Some(flag), ..self }
    }

    /// The position that the last checkpoint covers; the log is replayed from the next one on.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.opened.head.applied
    }

    /// The caller's metadata of that checkpoint.
    #[must_use]
    pub fn meta(&self) -> &Bytes {
        &self.opened.head.meta
    }

    /// Calls `visit` for each object in key order, to decide whether it stays in memory. Then removes what a crash
    /// left.
    /// # Errors
    /// A corrupt index, a missing data file, an I/O error, or `Refused` with the error of `visit`. No file has changed,
    /// unless removing the leftovers failed.
    pub fn load(self, visit: &mut dyn FnMut(Visited) -> Result<Keep, String>) -> Result<Store, OpenError> {
        let Self { disk, directory, owner, options, listing, index, opened, interrupt } = self;
        let head = opened.head.clone();
        let mut residents = Residents::default();
        let mut survey = FileSurvey::default();
        let loaded = opened.read(&mut |key, entry| {
            if interrupt.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed)) {
                return Err(ScanError::Io(io::ErrorKind::Interrupted.into()));
            }
            for extent in entry.extents.iter() {
                survey.add(extent);
            }
            let visited = Visited { key, state: entry.state, evictable: true };
            let keep = visit(visited).map_err(|what| ScanError::Rejected { key, what })?;
            if keep == Keep::Resident {
                residents.insert(key, entry.extents);
            }
            Ok(())
        });
        let loaded = loaded.map_err(|error| scan_error(index.clone(), error))?;
        let referenced: BTreeSet<u32> = survey.usage.iter().map(|(file, _)| file).collect();
        let cold = read_markers(&*disk, &directory, owner, &listing, &referenced)?;
        let local = local_files(&directory, &listing, &referenced, &cold, &options)?;
        loaded.repair_tail().map_err(io_error(&index))?;
        let is_kept = |file| local.contains(file) || cold.get(file).is_some_and(|cold| cold.moved);
        assert!(referenced.iter().all(is_kept), "no file that the index needs counts as a leftover");
        remove_leftovers(&*disk, &directory, &listing, &local)?;
        let newest = listing.data.last().max(listing.markers.last()).map_or(0, |file| file + 1);
        let next_file = head.file_next.max(newest);
        let handles_max = if owner.as_spool().is_some() { options.spool_handles_max } else { options.handles_max };
        let files = Files::new(disk, directory, owner, handles_max);
        let files = Arc::new(files.with_cold(options.cold.clone(), cold));
        let torn_bytes = loaded.torn_bytes;
        let mut store = Store::new(files, options, loaded, residents, survey, next_file);
        store.read_file_sizes(&referenced);
        store.applied = head.applied;
        store.torn_bytes = torn_bytes;
        Ok(store)
    }
}

impl Store {
    /// Starts to open the store in `directory`, or creates an empty one. The caller must hold the data directory's
    /// lock.
    /// # Errors
    /// A corrupt or unsupported index, or an I/O error. No file has changed.
    pub fn opening(
        disk: Arc<dyn Disk>,
        directory: &Path,
        owner: OwnerId,
        options: Options,
    ) -> Result<Opening, OpenError> {
        let mut listing = Listing::of(&*disk, directory)?;
        if listing.generations.is_empty() {
            if !listing.data.is_empty() || !listing.markers.is_empty() {
                let what = "there are data files, but no index".into();
                return Err(OpenError::Damaged { path: directory.into(), what });
            }
            create(&*disk, directory, owner, &options)?;
            listing = Listing::of(&*disk, directory)?;
        }
        let generation = listing.generations.pop_last().expect("an index exists or was just created");
        let index = index::path(directory, generation);
        let file = disk.open(&index, OpenMode::Write).map_err(io_error(&index))?;
        let opened = index::open(file, index.clone(), owner, generation);
        let opened = opened.map_err(|error| scan_error(index.clone(), error))?;
        Ok(Opening { disk, directory: directory.into(), owner, options, listing, index, opened, interrupt: None })
    }

    /// The size of the index in `directory`, on which the time to open its store depends. Reads no file.
    /// # Errors
    /// An I/O error.
    pub fn index_file_bytes(disk: &dyn Disk, directory: &Path) -> Result<u64, OpenError> {
        let Some(generation) = Listing::of(disk, directory)?.generations.pop_last() else { return Ok(0) };
        let index = index::path(directory, generation);
        disk.open(&index, OpenMode::Read).and_then(|file| file.length()).map_err(io_error(&index))
    }

    /// Opens a store with every object resident.
    ///
    /// Reads the index and nothing of the payload, and removes what a crash left behind.
    /// # Errors
    /// As [`Self::opening`] and [`Opening::load`].
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        owner: OwnerId,
        options: Options,
    ) -> Result<(Self, Loaded), OpenError> {
        let opening = Self::opening(disk, directory, owner, options)?;
        let mut loaded = Loaded { applied: opening.applied(), meta: opening.meta().clone(), objects: Vec::new() };
        let store = opening.load(&mut |visited| {
            loaded.objects.push((visited.key, visited.state));
            Ok(Keep::Resident)
        })?;
        Ok((store, loaded))
    }
}

impl Store {
    /// Reads the data files' sizes. If that fails for a file, the estimate from its extents stays.
    fn read_file_sizes(&mut self, referenced: &BTreeSet<u32>) {
        for file in referenced {
            let offloaded = self.files.cold(*file).filter(|cold| cold.moved).map(|cold| cold.bytes);
            let opened = || self.files.disk.open(&self.files.path(*file), OpenMode::Read);
            let bytes = offloaded.map_or_else(|| opened().and_then(|opened| opened.length()), Ok);
            if let Ok(bytes) = bytes {
                self.usage.record_size(*file, bytes);
            }
        }
        self.update_compaction_due();
    }
}

/// Reads the markers. An unreadable marker is an error only if its file is needed and not on disk.
fn read_markers(
    disk: &dyn Disk,
    directory: &Path,
    owner: OwnerId,
    listing: &Listing,
    referenced: &BTreeSet<u32>,
) -> Result<BTreeMap<u32, RemoteLocation>, OpenError> {
    let mut cold = BTreeMap::new();
    for file in &listing.markers {
        let path = marker::path(directory, *file);
        let needed = referenced.contains(file) && !listing.data.contains(file);
        match marker::Marker::read(disk, directory, owner, *file) {
            Ok(marker) => {
                cold.insert(*file, marker.cold);
            }
            Err(_) if !needed => {}
            Err(marker::MarkerError::Io(source)) => return Err(OpenError::Io { path, source }),
            Err(marker::MarkerError::Version(version)) => return Err(OpenError::Version { path, version }),
            Err(other) => return Err(OpenError::Damaged { path, what: other.to_string() }),
        }
    }
    Ok(cold)
}

/// The referenced files that must be on disk. A local copy of an offloaded file is not among them: it was about to be
/// removed.
fn local_files(
    directory: &Path,
    listing: &Listing,
    referenced: &BTreeSet<u32>,
    cold: &BTreeMap<u32, RemoteLocation>,
    options: &Options,
) -> Result<BTreeSet<u32>, OpenError> {
    let (offloaded, local): (BTreeSet<_>, BTreeSet<_>) =
        referenced.iter().partition(|file| cold.get(file).is_some_and(|cold| cold.moved));
    if let Some(missing) = local.difference(&listing.data).next() {
        let path = files::path(directory, *missing);
        return Err(OpenError::Damaged { path, what: "the file is missing".into() });
    }
    if !offloaded.is_empty() && options.cold.is_none() {
        return Err(OpenError::NoObjectStore { path: directory.into(), files: offloaded.len() });
    }
    Ok(local)
}

/// Removes what a crash left behind.
fn remove_leftovers(
    disk: &dyn Disk,
    directory: &Path,
    listing: &Listing,
    referenced: &BTreeSet<u32>,
) -> Result<(), OpenError> {
    // The newest index's rename must be durable before an older index is removed.
    disk.sync_directory(directory).map_err(io_error(directory))?;
    let indexes = listing.generations.iter().map(|generation| index::path(directory, *generation));
    let temporary = listing.temporary.iter().map(|name| directory.join(name));
    let orphans = listing.data.difference(referenced).map(|file| files::path(directory, *file));
    for path in indexes.chain(temporary).chain(orphans) {
        disk.remove(&path).map_err(io_error(&path))?;
    }
    Ok(())
}

//! Loads objects into memory and evicts them.
//!
//! An object is *resident* if its extents are in memory. For any other object, the index on disk is current. The caller
//! holds a resident object's state, and receives it when the object is loaded.
//!
//! # Usage
//! 1. Before reading or changing an object, call [`Store::residence`].
//! 2. If it is [`Residence::Stored`], take a [`Store::lookup`] and call [`Lookup::find`] on an I/O thread.
//! 3. Pass the result to [`Store::admit`]. If that returns `false`, the index has changed: start again.
//!
//! Call [`Store::create`] for each new object. [`Store::evict`] does no I/O, and succeeds only for an object that has
//! not changed since the last checkpoint.

use crate::index::{Identity, ObjectEntry, ScanError, View};
use crate::store::Store;
use bytes::Bytes;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use thiserror::Error;

/// Where an object's current version is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Residence {
    /// In memory.
    Resident,
    /// Nowhere: the store has neither state nor payload of it.
    Absent,
    /// Only on disk. About one absent object in a hundred is also reported as stored, until it is looked up.
    Stored,
}

/// Whether an object stays in memory when the store opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// It is resident.
    Resident,
    /// It is left on disk.
    Stored,
}

/// An object found while the store opens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Visited {
    /// Its key.
    pub key: u64,
    /// Its state; empty if none was stored. It is a slice of an index block, so copy it to keep it for long.
    pub state: Bytes,
    /// Whether it may be left on disk; always true.
    pub evictable: bool,
}

/// The result of looking up one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The version of the index that was searched.
    version: (Identity, usize),
    key: u64,
    entry: Option<ObjectEntry>,
}

impl Found {
    /// The object's key.
    #[must_use]
    pub fn key(&self) -> u64 {
        self.key
    }

    /// The object's state, empty if it was never given one; `None` if there is no such object.
    #[must_use]
    pub fn state(&self) -> Option<&Bytes> {
        self.entry.as_ref().map(|entry| &entry.state)
    }
}

/// Why a lookup failed. The store is unchanged.
#[derive(Debug, Error)]
pub enum LookupError {
    /// The index is corrupt.
    #[error("{} is corrupt at byte {position}: {what}", path.display())]
    Damaged {
        /// The index file.
        path: PathBuf,
        /// Position of the block in it, in bytes.
        position: u64,
        /// What is wrong.
        what: String,
    },
    /// The disk's error.
    #[error("{}: {source}", path.display())]
    Io {
        /// The index file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

impl LookupError {
    fn new(path: PathBuf, error: ScanError) -> Self {
        match error {
            ScanError::Io(source) => Self::Io { path, source },
            ScanError::Corrupt { position, what } => Self::Damaged { path, position, what },
            other => Self::Damaged { path, position: 0, what: other.to_string() },
        }
    }
}

/// A snapshot of the index, for looking up objects from any thread.
#[derive(Debug, Clone)]
pub struct Lookup {
    view: Arc<View>,
}

impl Lookup {
    /// The keys and states in the index, in order, from a key on. [`Store::residence`] says which are current.
    pub fn scan(&self, from: u64) -> impl Iterator<Item = Result<(u64, Bytes), LookupError>> {
        let objects = self.view.objects_from(from);
        objects.map(|object| {
            object
                .map(|(key, entry)| (key, entry.state))
                .map_err(|error| LookupError::new(self.view.path.clone(), error))
        })
    }

    /// Looks up objects, in the order of `keys`. A block that holds several is read once.
    /// # Errors
    /// A corrupt index, with the position, or an I/O error. There are no partial results.
    pub fn find(&self, keys: &[u64]) -> Result<Vec<Found>, LookupError> {
        let entries = self.view.find(keys).map_err(|error| LookupError::new(self.view.path.clone(), error))?;
        let found = |(key, entry)| Found { version: self.view.version(), key, entry };
        Ok(keys.iter().copied().zip(entries).map(found).collect())
    }
}

impl Store {
    /// Where an object's current version is. Does no I/O.
    #[must_use]
    pub fn residence(&self, key: u64) -> Residence {
        if self.is_resident(key) {
            return Residence::Resident;
        }
        let stored = !self.is_known_absent(key) && self.index.view.may_hold(key);
        if stored { Residence::Stored } else { Residence::Absent }
    }

    /// Whether an object that is not resident is known not to exist. Changed objects are never evicted, so one that
    /// changed and is not resident was removed.
    fn is_known_absent(&self, key: u64) -> bool {
        self.is_changed(key) || self.known_absent.keys.contains(&key)
    }

    pub(crate) fn assert_in_memory(&self, key: u64) {
        assert!(self.residence(key) != Residence::Stored, "object {key} is on disk and was not looked up");
    }

    /// A snapshot of the index, for finding objects that are not resident. Cheap, and does no I/O.
    #[must_use]
    pub fn lookup(&self) -> Lookup {
        Lookup { view: Arc::clone(&self.index.view) }
    }

    /// Applies a lookup's result: the object becomes resident, or is known to be absent.
    ///
    /// Returns `false`, and changes nothing, if the object is not [`Residence::Stored`] or the index has changed since
    /// the lookup. Call [`Self::residence`] again, and repeat the lookup if necessary.
    pub fn admit(&mut self, found: &Found) -> bool {
        // A result from an older index may predate a change, move or removal.
        if found.version != self.index.view.version() {
            return false;
        }
        // An object that was just found needs no filter check.
        let stored = match found.entry {
            Some(_) => !self.is_resident(found.key) && !self.is_known_absent(found.key),
            None => self.residence(found.key) == Residence::Stored,
        };
        if !stored {
            return false;
        }
        match &found.entry {
            Some(entry) => self.residents.insert(found.key, entry.extents.clone()),
            None => self.known_absent.insert(found.key),
        }
        true
    }

    /// Records that an object is absent unless it is resident, whatever the filters say. For callers that keep every
    /// object in memory. Does no I/O.
    pub fn note_absent(&mut self, key: u64) {
        if self.residence(key) == Residence::Stored {
            self.known_absent.insert(key);
        }
    }

    /// Registers a new object without payload. [`Self::append`] registers one that has payload.
    ///
    /// # Panics
    /// If it is stored and not resident.
    pub fn create(&mut self, key: u64) {
        self.assert_in_memory(key);
        self.create_new(key);
    }

    /// As [`Self::create`], for a key that was never used, so that it need not be looked up first.
    pub fn create_new(&mut self, key: u64) {
        if !self.is_resident(key) {
            self.created.insert(key);
        }
        self.residents.ensure(key);
    }

    /// Evicts an object. Returns `false` if it is not resident, or has changed since the index was written. The caller
    /// must not evict an object with changes that it has not yet passed to a checkpoint.
    pub fn evict(&mut self, key: u64) -> bool {
        if !self.residents.contains(key) || self.is_changed(key) {
            return false;
        }
        assert!(
            self.index.view.may_hold(key),
            "object {key} did not change since the index, and the index does not hold it"
        );
        self.residents.remove(key);
        true
    }

    /// The number of resident objects, and the store's approximate memory for them in bytes.
    #[must_use]
    pub fn resident(&self) -> (u64, u64) {
        (self.residents.count(), self.residents.bytes())
    }

    /// The memory of the index's tables in bytes, which is all that evicted objects cost.
    #[must_use]
    pub fn table_bytes(&self) -> u64 {
        self.index.view.layers.iter().map(|layer| layer.bytes()).sum()
    }
}

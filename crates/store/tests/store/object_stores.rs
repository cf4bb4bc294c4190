//! Fake object stores, and helpers that offload files to them.

use crate::world::{World, small};
use bytes::Bytes;
use highwater_disk::{Disk, OpenMode, SimDisk};
use highwater_store::{ColdError, ColdStore, ColdTier, Erased, Folder, GenerationId, MoveError, Options, UploadId};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

pub const GENERATION: GenerationId = GenerationId(7);

/// An injected object store fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Injected {
    #[default]
    Nothing,
    /// It is unreachable.
    Down,
    /// It acknowledges an upload and stores nothing.
    Loses,
    /// It acknowledges an upload and stores only a part.
    Truncates,
    /// It flips a bit of what it keeps.
    Flips,
    /// It returns short reads.
    ShortRead,
    /// An upload fails halfway.
    BreaksOff,
}

/// An object store in memory.
#[derive(Default)]
pub struct FakeObjectStore {
    pub objects: Mutex<BTreeMap<String, Vec<u8>>>,
    pub injected: Mutex<Injected>,
    /// Names that were ever written, in order.
    pub written: Mutex<Vec<String>>,
}

impl FakeObjectStore {
    pub fn set(&self, injected: Injected) {
        *self.injected.lock().expect("no test panics with it") = injected;
    }

    pub fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.objects.lock().expect("no test panics with it")
    }

    fn injected(&self) -> Result<Injected, ColdError> {
        match *self.injected.lock().expect("no test panics with it") {
            Injected::Down => Err(ColdError::Unreachable("connection refused".to_owned())),
            other => Ok(other),
        }
    }
}

impl ColdTier for FakeObjectStore {
    fn put(&self, name: &str, bytes: u64, next_chunk: &mut dyn FnMut() -> io::Result<Bytes>) -> Result<(), ColdError> {
        let injected = self.injected()?;
        let mut object = Vec::new();
        loop {
            let chunk = next_chunk().map_err(|error| ColdError::Source(error.to_string()))?;
            if chunk.is_empty() {
                break;
            }
            object.extend_from_slice(&chunk);
        }
        assert_eq!(object.len() as u64, bytes);
        match injected {
            Injected::Loses => return Ok(()),
            Injected::Truncates | Injected::BreaksOff => object.truncate(object.len() / 2),
            Injected::Flips => object[bytes as usize / 2] ^= 4,
            _ => {}
        }
        self.written.lock().expect("no test panics with it").push(name.to_owned());
        self.objects().insert(name.to_owned(), object);
        match injected {
            Injected::BreaksOff => Err(ColdError::Unreachable("connection reset".to_owned())),
            _ => Ok(()),
        }
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        let injected = self.injected()?;
        let objects = self.objects();
        let object = objects.get(name).ok_or(ColdError::Missing)?;
        let from = object.len().min(offset as usize);
        let to = object.len().min(from + length as usize);
        let to = if injected == Injected::ShortRead { from + (to - from) / 2 } else { to };
        Ok(Bytes::copy_from_slice(&object[from..to]))
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        self.injected()?;
        self.objects().remove(name);
        Ok(())
    }

    fn place(&self) -> String {
        "fake://bucket".to_owned()
    }
}

pub fn with(tier: Arc<dyn ColdTier>) -> Options {
    Options { cold: Some(ColdStore(tier)), ..small() }
}

/// The path of the directory-backed object store on a simulated disk.
pub const FOLDER: &str = "/cold";

pub fn folder(disk: &SimDisk) -> Options {
    with(Arc::new(Folder::new(Arc::new(disk.clone()), FOLDER)))
}

pub fn create_folder(disk: &SimDisk) {
    disk.create_directory(Path::new(FOLDER)).expect("create");
    disk.sync_directory(Path::new("/")).expect("sync");
}

/// Names of the objects in the folder.
pub fn names(disk: &SimDisk) -> Vec<String> {
    let files = disk.files().into_iter().map(|(path, _)| path);
    files.filter(|path| path.starts_with(FOLDER)).map(|path| path.display().to_string()).collect()
}

/// Writes over bytes of a file.
pub fn corrupt_byte(disk: &dyn Disk, path: &Path, offset: u64) {
    let file = disk.open(path, OpenMode::Write).expect("there");
    file.write_at(&[0xa5; 16], offset).expect("write");
}

impl World {
    pub fn move_one(&self, file: u32, generation: GenerationId, nonce: u64) -> Result<Option<u64>, MoveError> {
        self.reader.offload(file, UploadId { life: generation, nonce }, &mut |_| true)
    }

    /// Offloads every eligible file, and returns their number.
    pub fn move_all(&self) -> Result<usize, MoveError> {
        let candidates = self.store.plan_cold().candidates;
        let mut moved = 0;
        for candidate in &candidates {
            moved += usize::from(self.move_one(candidate.file, GENERATION, 100 + u64::from(candidate.file))?.is_some());
        }
        Ok(moved)
    }

    pub fn recall_all(&self) -> Result<usize, MoveError> {
        let mut back = 0;
        for file in self.store.plan_cold().recalls {
            back += usize::from(self.reader.recall(file, &mut |_| true)?.is_some());
        }
        Ok(back)
    }

    pub fn erase_all(&self) -> Result<usize, MoveError> {
        let mut erased = 0;
        for file in self.store.plan_cold().erasable {
            erased += usize::from(self.reader.erase(file, GENERATION)? == Erased::Deleted);
        }
        Ok(erased)
    }
}

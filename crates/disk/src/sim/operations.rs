//! The simulated disk's implementation of `Disk` and `File`.

use super::faults::{Operation, crashed_error};
use super::inode::{Inode, SECTOR};
use super::names::{Entry, Shared, normalize};
use super::{ENDLESS, Outcome, SimDisk, State, lock};
use crate::memory::Memory;
use crate::traits::{Disk, File, OpenMode};
use highwater_base::Random;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

struct SimFile {
    state: Arc<Mutex<State>>,
    inode: Shared,
    number: u64,
    boot: u64,
    writable: bool,
}

impl SimDisk {
    fn handle(&self, state: &mut State, file: Shared, mode: OpenMode) -> Arc<dyn File> {
        state.next_number += 1;
        lock(&file).handles += 1;
        Arc::new(SimFile {
            state: self.state.clone(),
            inode: file,
            number: state.next_number,
            boot: state.boot,
            writable: mode != OpenMode::Read,
        })
    }

    fn create(&self, state: &mut State, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        if !state.names.has_parent(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let planned = state.begin(Operation::Open, &[path], [0; 3])?;
        if let Outcome::Failed(error) = planned {
            return Err(error);
        }
        if !matches!(planned, Outcome::Died { happened: false }) {
            state.next_number += 1;
            let mut inode = Inode::new(state.next_number, path);
            inode.links = 1;
            state.names.add(path, Entry::File(Arc::new(Mutex::new(inode))));
        }
        if let Outcome::Died { .. } = planned {
            return Err(crashed_error());
        }
        let file = state.file(path)?;
        Ok(self.handle(state, file, mode))
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let path = normalize(path);
        let mut state = lock(&self.state);
        if state.faults.stopped {
            return Err(crashed_error());
        }
        match (state.names.get(&path), mode) {
            (Some(_), OpenMode::CreateNew) => Err(io::ErrorKind::AlreadyExists.into()),
            (Some(Entry::Directory), _) => Err(io::ErrorKind::IsADirectory.into()),
            (Some(Entry::File(file)), _) => {
                state.faults.inject(Operation::Open, &[&path])?;
                Ok(self.handle(&mut state, file, mode))
            }
            (None, OpenMode::Create | OpenMode::CreateNew) => self.create(&mut state, &path, mode),
            (None, OpenMode::Read | OpenMode::Write) => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let path = normalize(path);
        let mut state = lock(&self.state);
        if state.faults.stopped {
            return Err(crashed_error());
        }
        let mut missing: Vec<_> = path.ancestors().filter(|path| state.names.get(path).is_none()).collect();
        missing.reverse();
        if missing.is_empty() && !state.names.is_directory(&path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        for directory in missing {
            if !state.names.has_parent(directory) {
                return Err(io::ErrorKind::NotADirectory.into());
            }
            let planned = state.begin(Operation::CreateDirectory, &[directory], [0; 3])?;
            match planned {
                Outcome::Failed(error) => return Err(error),
                Outcome::Died { happened } => {
                    if happened {
                        state.names.add(directory, Entry::Directory);
                    }
                    return Err(crashed_error());
                }
                Outcome::Done => state.names.add(directory, Entry::Directory),
            }
        }
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let path = normalize(path);
        let mut state = lock(&self.state);
        if state.faults.stopped {
            return Err(crashed_error());
        }
        if !state.names.is_directory(&path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        match state.begin(Operation::SyncDirectory, &[&path], [0; 3])? {
            Outcome::Failed(error) => Err(error),
            Outcome::Died { happened } => {
                if happened {
                    state.names.sync(&path);
                }
                Err(crashed_error())
            }
            Outcome::Done => {
                state.names.sync(&path);
                Ok(())
            }
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (normalize(from), normalize(to));
        let mut state = lock(&self.state);
        if state.faults.stopped {
            return Err(crashed_error());
        }
        let file = state.file(&from)?;
        if !state.names.has_parent(&to) {
            return Err(io::ErrorKind::NotFound.into());
        }
        if state.names.is_directory(&to) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let planned = state.begin(Operation::Rename, &[&from, &to], [0; 3])?;
        let (happens, result) = outcome(planned);
        if happens && from != to {
            if let Ok(replaced) = state.file(&to) {
                state.unlink(&replaced);
            }
            lock(&file).path.clone_from(&to);
            state.names.rename(&from, &to);
        }
        result
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let path = normalize(path);
        let mut state = lock(&self.state);
        if state.faults.stopped {
            return Err(crashed_error());
        }
        let file = state.file(&path)?;
        let planned = state.begin(Operation::Remove, &[&path], [0; 3])?;
        let (happens, result) = outcome(planned);
        if happens {
            state.names.remove(&path);
            state.unlink(&file);
        }
        result
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        let path = normalize(path);
        let mut state = lock(&self.state);
        if state.faults.stopped {
            return Err(crashed_error());
        }
        if !state.names.is_directory(&path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        if !state.names.list(&path).is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let planned = state.begin(Operation::Remove, &[&path], [0; 3])?;
        let (happens, result) = outcome(planned);
        if happens {
            state.names.remove(&path);
        }
        result
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let path = normalize(path);
        let state = lock(&self.state);
        if state.faults.stopped {
            return Err(crashed_error());
        }
        if !state.names.is_directory(&path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(state.names.list(&path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = lock(&self.state);
        if state.faults.stopped {
            return Err(crashed_error());
        }
        Ok(state.names.get(&normalize(path)).is_some())
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let state = lock(&self.state);
        if state.faults.stopped {
            return Err(crashed_error());
        }
        state.names.get(&normalize(path)).ok_or(io::ErrorKind::NotFound)?;
        Ok(state.capacity.map_or(ENDLESS, |capacity| capacity.saturating_sub(state.used)))
    }
}

/// Whether an atomic operation takes effect, and its result.
fn outcome(planned: Outcome) -> (bool, io::Result<()>) {
    match planned {
        Outcome::Done => (true, Ok(())),
        Outcome::Failed(error) => (false, Err(error)),
        Outcome::Died { happened } => (happened, Err(crashed_error())),
    }
}

/// How many bytes of a write survive a crash: all of them, or those up to a sector boundary.
fn torn_length(offset: u64, bytes: usize, random: &mut impl Random) -> usize {
    let length = random.below(bytes as u64 + 1);
    if length == bytes as u64 {
        return bytes;
    }
    let end = offset + length;
    (end - end % SECTOR as u64).saturating_sub(offset) as usize
}

impl SimFile {
    fn writable(&self) -> io::Result<()> {
        // EBADF, as for a descriptor opened for reading.
        if self.writable { Ok(()) } else { Err(io::Error::from_raw_os_error(9)) }
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = lock(&self.state);
        state.check_running(self.boot)?;
        let mut inode = lock(&self.inode);
        match state.begin(Operation::Sync, &[&inode.path], [inode.number, 0, 0])? {
            Outcome::Done => {
                inode.sync();
                Ok(())
            }
            Outcome::Failed(error) => {
                inode.sync_failed();
                Err(error)
            }
            Outcome::Died { happened } => {
                if happened {
                    inode.sync();
                }
                Err(crashed_error())
            }
        }
    }
}

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = lock(&self.state);
        state.check_running(self.boot)?;
        let inode = lock(&self.inode);
        state.faults.inject(Operation::Read, &[&inode.path])?;
        Ok(inode.read(buffer, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.writable()?;
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        state.check_running(self.boot)?;
        let mut inode = lock(&self.inode);
        let planned = state.begin(Operation::Write, &[&inode.path], [inode.number, offset, bytes.len() as u64])?;
        state.trace_bytes(bytes);
        let (length, result) = match planned {
            Outcome::Done => (bytes.len(), Ok(())),
            Outcome::Failed(error) => (state.random.below(bytes.len() as u64 + 1) as usize, Err(error)),
            Outcome::Died { happened: true } => (bytes.len(), Err(crashed_error())),
            Outcome::Died { happened: false } => {
                (torn_length(offset, bytes.len(), &mut state.random), Err(crashed_error()))
            }
        };
        if let Err(full) = state.allocate_space(inode.growth_of_write(offset, length)) {
            let part = state.random.below(length as u64) as usize;
            if state.allocate_space(inode.growth_of_write(offset, part)).is_ok() {
                inode.write(&bytes[..part], offset, &mut state.random);
            }
            return Err(full);
        }
        inode.write(&bytes[..length], offset, &mut state.random);
        result
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.writable()?;
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        state.check_running(self.boot)?;
        let mut inode = lock(&self.inode);
        let planned = state.begin(Operation::SetLength, &[&inode.path], [inode.number, length, 0])?;
        let (happens, result) = outcome(planned);
        if happens {
            let before = inode.charged_bytes();
            inode.set_length(length, &mut state.random);
            state.used = state.used.saturating_sub(before - inode.charged_bytes());
        }
        result
    }

    fn length(&self) -> io::Result<u64> {
        lock(&self.state).check_running(self.boot)?;
        Ok(lock(&self.inode).length())
    }

    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        self.writable()?;
        let mut state = lock(&self.state);
        state.check_running(self.boot)?;
        let mut inode = lock(&self.inode);
        let planned = state.begin(Operation::Reserve, &[&inode.path], [inode.number, offset, length])?;
        let (happens, result) = outcome(planned);
        if happens {
            state.allocate_space(inode.growth_of_reserve(offset + length))?;
            inode.reserve(offset + length);
        }
        result
    }

    fn allocate(&self, length: u64) -> io::Result<bool> {
        self.reserve(0, length)?;
        self.set_length(length.max(self.length()?)).map(|()| true)
    }

    fn try_lock(&self) -> io::Result<bool> {
        lock(&self.state).check_running(self.boot)?;
        Ok(lock(&self.inode).sharing.lock(self.number, true))
    }

    fn try_lock_shared(&self) -> io::Result<bool> {
        lock(&self.state).check_running(self.boot)?;
        Ok(lock(&self.inode).sharing.lock(self.number, false))
    }

    fn try_lock_range(&self, offset: u64, length: u64) -> io::Result<bool> {
        lock(&self.state).check_running(self.boot)?;
        Ok(lock(&self.inode).sharing.lock_range(self.number, offset..offset + length))
    }

    fn is_range_locked(&self, offset: u64, length: u64) -> io::Result<bool> {
        lock(&self.state).check_running(self.boot)?;
        Ok(lock(&self.inode).sharing.is_range_locked(self.number, &(offset..offset + length)))
    }

    fn disown(&self) {
        lock(&self.inode).sharing.release(self.number);
    }

    fn map(&self, offset: u64, bytes: usize) -> io::Result<Arc<dyn Memory>> {
        lock(&self.state).check_running(self.boot)?;
        Ok(lock(&self.inode).sharing.map(offset, bytes))
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        if state.boot != self.boot {
            return;
        }
        let mut inode = lock(&self.inode);
        inode.handles = inode.handles.saturating_sub(1);
        inode.sharing.release(self.number);
        state.free_if_unreferenced(&inode);
    }
}

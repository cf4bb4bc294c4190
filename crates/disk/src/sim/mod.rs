//! A simulated in-memory disk for crash tests. It guarantees only what was synced.
//!
//! After [`SimDisk::power_loss`], a file holds everything that was synced. The seed decides about the rest: it is all
//! lost, or all kept, or each page is old, new, intermediate, or torn at 512 bytes. Lengths change independently of
//! contents. Each unsynced change to a directory may or may not have happened, in any order. A failed sync marks its
//! pages clean, so the next sync succeeds and they can still be lost.

mod faults;
mod inode;
mod names;
mod operations;
mod sharing;
#[cfg(test)]
mod tests;

pub use faults::{EIO, ENOSPC, Operation};

use faults::{Faults, crashed_error};
use highwater_base::random::SplitMix;
use highwater_base::{Lock as _, Random};
use inode::{Inode, PowerLossOutcome};
use names::{Entry, Names, Shared, normalize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

/// The free bytes that a disk without a capacity reports.
const ENDLESS: u64 = 1 << 50;

/// The simulated disk. A clone is the same disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

struct State {
    random: SplitMix,
    names: Names,
    faults: Faults,
    /// Increases with every crash, which invalidates older handles.
    boot: u64,
    next_number: u64,
    operations: u64,
    trace: u64,
    capacity: Option<u64>,
    used: u64,
}

/// Ignores poisoning: the state is plain data, and stays valid after a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.locked()
}

/// The outcome of a mutating operation.
enum Outcome {
    /// It succeeds.
    Done,
    /// It fails with this error, and takes effect partly or not at all.
    Failed(io::Error),
    /// The machine crashes during it.
    Died { happened: bool },
}

impl State {
    fn check_running(&self, boot: u64) -> io::Result<()> {
        if self.faults.stopped || self.boot != boot { Err(crashed_error()) } else { Ok(()) }
    }

    /// Counts a mutating operation, adds it to the trace, and decides its outcome.
    fn begin(&mut self, operation: Operation, paths: &[&Path], numbers: [u64; 3]) -> io::Result<Outcome> {
        if self.faults.stopped {
            return Err(crashed_error());
        }
        self.operations += 1;
        self.trace_value(operation as u64);
        numbers.into_iter().for_each(|number| self.trace_value(number));
        paths.iter().for_each(|path| self.trace_bytes(path.as_os_str().as_encoded_bytes()));
        if self.faults.stop_at.is_some_and(|stop| self.operations >= stop) {
            self.faults.stopped = true;
            self.trace_value(u64::MAX);
            return Ok(Outcome::Died { happened: self.random.below(2) == 0 });
        }
        Ok(match self.faults.inject(operation, paths) {
            Ok(()) => Outcome::Done,
            Err(error) => {
                self.trace_value(u64::MAX - 1);
                Outcome::Failed(error)
            }
        })
    }

    fn trace_value(&mut self, value: u64) {
        let mixed = (self.trace ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.trace = mixed ^ (mixed >> 29);
    }

    fn trace_bytes(&mut self, bytes: &[u8]) {
        self.trace_value(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks::<8>();
        words.iter().for_each(|word| self.trace_value(u64::from_le_bytes(*word)));
        rest.iter().for_each(|byte| self.trace_value(u64::from(*byte)));
    }

    fn allocate_space(&mut self, bytes: u64) -> io::Result<()> {
        if self.capacity.is_some_and(|capacity| bytes > 0 && self.used + bytes > capacity) {
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        self.used += bytes;
        Ok(())
    }

    /// Frees a file's space once it has no name and no handle.
    fn free_if_unreferenced(&mut self, inode: &Inode) {
        if inode.links == 0 && inode.handles == 0 {
            self.used = self.used.saturating_sub(inode.charged_bytes());
        }
    }

    /// Drops handles and locks, and recounts links and space.
    fn restart(&mut self) {
        self.boot += 1;
        self.faults.stopped = false;
        self.faults.stop_at = None;
        self.used = 0;
        for (file, links) in self.names.files().into_values() {
            let mut inode = lock(&file);
            inode.restart();
            inode.links = links;
            self.used += inode.charged_bytes();
        }
    }

    fn file(&self, path: &Path) -> io::Result<Shared> {
        match self.names.get(path) {
            Some(Entry::File(file)) => Ok(file),
            Some(Entry::Directory) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Removes one of a file's names.
    fn unlink(&mut self, file: &Shared) {
        let mut inode = lock(file);
        inode.links = inode.links.saturating_sub(1);
        self.free_if_unreferenced(&inode);
    }
}

impl SimDisk {
    /// An empty disk. `seed` determines all random choices.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let state = State {
            random: SplitMix::new(seed),
            names: Names::default(),
            faults: Faults::default(),
            boot: 0,
            next_number: 1,
            operations: 0,
            trace: 0,
            capacity: None,
            used: 0,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// A copy of this disk with its synced and unsynced state, but without its handles, faults and scheduled crash.
    /// `seed` determines its random choices. Pages are copied on write.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Self {
        let state = lock(&self.state);
        let mut forked = State {
            random: SplitMix::new(seed),
            names: state.names.fork(),
            faults: Faults::default(),
            boot: state.boot,
            next_number: state.next_number,
            operations: state.operations,
            trace: state.trace,
            capacity: state.capacity,
            used: 0,
        };
        forked.restart();
        Self { state: Arc::new(Mutex::new(forked)) }
    }

    /// Simulates a power loss and a restart. Unsynced changes are lost, kept, torn or reordered at random. All handles
    /// and locks are dropped and the crash is cleared, but scheduled errors remain.
    pub fn power_loss(&self) {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        let outcome = match state.random.below(8) {
            0..=1 => PowerLossOutcome::Lost,
            2 => PowerLossOutcome::Persisted,
            _ => PowerLossOutcome::Mixed,
        };
        state.names.lose_power(outcome, &mut state.random);
        for (file, _) in state.names.files().into_values() {
            lock(&file).lose_power(outcome, &mut state.random);
        }
        state.restart();
    }

    /// Simulates a process crash. All written data stays, handles and locks are dropped, and the crash is cleared.
    pub fn crash_process(&self) {
        lock(&self.state).restart();
    }

    /// Sets the disk's capacity; `None` is unlimited. A page counts from when it is written or reserved until its file
    /// has neither a name nor a handle.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        lock(&self.state).capacity = bytes;
    }

    /// The space in use, in bytes of whole pages.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        lock(&self.state).used
    }

    /// Makes the next `operation` on a path that contains `path` fail with EIO.
    pub fn fail_next(&self, operation: Operation, path: &str) {
        self.fail(operation, path, 0, 1, EIO);
    }

    /// Lets `operation` succeed `after` more times on any path, and then fail once with EIO.
    pub fn fail_after(&self, after: u64, operation: Operation) {
        self.fail(operation, "", after, 1, EIO);
    }

    /// Lets `operation` succeed `after` more times on a path that contains `path`, and then fail `times` times with the
    /// operating system's `error` ([`EIO`], [`ENOSPC`]).
    pub fn fail(&self, operation: Operation, path: &str, after: u64, times: u64, error: i32) {
        lock(&self.state).faults.add(operation, path, after, times, error);
    }

    /// Clears all scheduled errors and the crash.
    pub fn clear_faults(&self) {
        lock(&self.state).faults.clear();
    }

    /// Schedules a crash during mutating operation number `operation`, counted from 1 as in [`SimDisk::operations`].
    /// That operation takes effect fully, in whole sectors or not at all. It and every later call fail, until
    /// [`SimDisk::power_loss`] or [`SimDisk::crash_process`].
    pub fn stop_at(&self, operation: u64) {
        lock(&self.state).faults.stop_at = Some(operation);
    }

    /// Whether the crash of [`SimDisk::stop_at`] has happened.
    #[must_use]
    pub fn stopped(&self) -> bool {
        lock(&self.state).faults.stopped
    }

    /// Durably flips one bit of the byte at `offset`.
    /// # Errors
    /// `NotFound` if there is no such file, `UnexpectedEof` if it is too short.
    pub fn flip_bit(&self, path: &Path, offset: u64) -> io::Result<()> {
        let mut state = lock(&self.state);
        let file = state.file(&normalize(path))?;
        let bit = state.random.below(8) as u32;
        let flipped = lock(&file).flip(offset, bit);
        if flipped { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// The number of mutating operations so far, including opens that created a file.
    #[must_use]
    pub fn operations(&self) -> u64 {
        lock(&self.state).operations
    }

    /// A hash of all mutating operations, their data, their order and their faults. Equal runs have equal hashes.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        lock(&self.state).trace
    }

    /// All files with their contents as the running system sees them, by path.
    #[must_use]
    pub fn files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let state = lock(&self.state);
        let read = |file: Shared| {
            let inode = lock(&file);
            let mut bytes = vec![0; inode.length() as usize];
            inode.read(&mut bytes, 0);
            bytes
        };
        state.names.all_files().into_iter().map(|(path, file)| (path, read(file))).collect()
    }
}

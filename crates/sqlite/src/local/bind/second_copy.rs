//! Lets a restore write two files in one pass. The second is optional: after any trouble, the caller copies the first.

use highwater_disk::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

/// An empty file that is to get the same writes as another.
pub(crate) struct SecondCopy {
    file: Arc<dyn File>,
    is_attached: AtomicBool,
    is_abandoned: AtomicBool,
}

impl SecondCopy {
    pub fn new(file: Arc<dyn File>) -> Arc<Self> {
        Arc::new(Self { file, is_attached: AtomicBool::new(false), is_abandoned: AtomicBool::new(false) })
    }

    /// Syncs it. Returns whether it has every byte of the first file.
    pub fn finish(&self) -> bool {
        self.repeat(|file| file.sync_all());
        self.is_complete()
    }

    fn is_complete(&self) -> bool {
        self.is_attached.load(SeqCst) && !self.is_abandoned.load(SeqCst)
    }

    /// A file that writes to both. `None` if an earlier attempt has left bytes in either.
    pub(super) fn attach(self: &Arc<Self>, first: Arc<dyn File>) -> Option<Arc<dyn File>> {
        let was_attached = self.is_attached.swap(true, SeqCst);
        if was_attached || !matches!(first.length(), Ok(0)) {
            self.abandon();
            return None;
        }
        Some(Arc::new(Both { first, second: self.clone() }))
    }

    fn abandon(&self) {
        self.is_abandoned.store(true, SeqCst);
        // The disk may be full.
        drop(self.file.set_length(0));
    }

    fn repeat(&self, change: impl FnOnce(&dyn File) -> io::Result<()>) {
        let changed = if self.is_complete() { change(&*self.file) } else { Ok(()) };
        if changed.is_err() {
            self.abandon();
        }
    }
}

struct Both {
    first: Arc<dyn File>,
    second: Arc<SecondCopy>,
}

impl File for Both {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.second.repeat(|file| file.write_at(bytes, offset));
        self.first.write_at(bytes, offset).or_else(|_| {
            self.second.abandon();
            self.first.write_at(bytes, offset)
        })
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.second.repeat(|file| file.set_length(length));
        self.first.set_length(length)
    }

    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        self.second.repeat(|file| file.reserve(offset, length));
        self.first.reserve(offset, length)
    }

    fn start_writeback(&self) {
        self.first.start_writeback();
        self.second.file.start_writeback();
    }

    fn sync_data(&self) -> io::Result<()> {
        self.first.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.start_writeback();
        self.first.sync_all()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.first.read_at(buffer, offset)
    }

    fn length(&self) -> io::Result<u64> {
        self.first.length()
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.first.try_lock()
    }

    fn modified_ns(&self) -> io::Result<Option<u64>> {
        self.first.modified_ns()
    }

    fn identity(&self) -> io::Result<Option<u64>> {
        self.first.identity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_disk::sim::{Operation, SimDisk};
    use highwater_disk::{Disk as _, OpenMode};

    const BLOCK: [u8; 4096] = [7; 4096];

    fn files(disk: &SimDisk) -> [Arc<dyn File>; 2] {
        ["/first", "/second"].map(|path| disk.open(path.as_ref(), OpenMode::Create).unwrap())
    }

    /// Returns whether the copy is complete, and the blocks of both files.
    fn write_blocks(prepare: impl Fn(&SimDisk)) -> (bool, [u64; 2]) {
        let disk = SimDisk::new(1);
        let [first, second] = files(&disk);
        let copy = SecondCopy::new(second.clone());
        let both = copy.attach(first.clone()).unwrap();
        prepare(&disk);
        for number in 0..10 {
            both.write_at(&BLOCK, number * 4096).unwrap();
        }
        both.set_length(9 * 4096).unwrap();
        (copy.finish(), [first, second].map(|file| file.length().unwrap() / 4096))
    }

    #[test]
    fn trouble_costs_only_the_copy() {
        assert_eq!(write_blocks(|_| ()), (true, [9, 9]));
        assert_eq!(write_blocks(|disk| disk.fail_next(Operation::Write, "second")), (false, [9, 0]));
        for blocks in [14, 15] {
            assert_eq!(write_blocks(|disk| disk.set_capacity(Some(blocks * 4096))), (false, [9, 0]));
        }
    }

    #[test]
    fn repeated_or_resumed_restore_has_no_copy() {
        let [first, second] = files(&SimDisk::new(1));
        let repeated = SecondCopy::new(second.clone());
        assert!(repeated.attach(first.clone()).is_some());
        assert!(repeated.attach(first.clone()).is_none() && !repeated.finish());
        first.write_at(&BLOCK, 0).unwrap();
        let resumed = SecondCopy::new(second);
        assert!(resumed.attach(first).is_none() && !resumed.finish());
    }
}

//! Test helper that counts disk operations and can inject a panic into one.

use highwater_disk::File;
use highwater_disk::watched::{Call, Watcher};
use std::cell::RefCell;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

/// Counts the file syncs on a disk.
#[derive(Default)]
pub struct Counts {
    pub syncs: AtomicU64,
    /// Whether the next write panics, as a fault in the extension would.
    pub panics: AtomicBool,
    pub files: Mutex<Vec<Weak<dyn File>>>,
}

impl Watcher for Counts {
    fn opened(&self, file: &Arc<dyn File>) {
        self.files.lock().expect("no panic").push(Arc::downgrade(file));
    }

    fn after(&self, call: Call, _path: &Path, _bytes: u64) {
        if matches!(call, Call::Write | Call::Sync) {
            step();
        }
    }

    fn before(&self, call: Call, _path: &Path, _bytes: u64) {
        if call == Call::Write {
            step();
        }
        match call {
            Call::Sync => drop(self.syncs.fetch_add(1, Ordering::Relaxed)),
            Call::Write => assert!(!self.panics.swap(false, Ordering::Relaxed), "a planted fault"),
            Call::Open | Call::Read | Call::SyncDirectory => {}
        }
    }
}

thread_local! {
    /// Called at each point where a test may kill this thread's process.
    pub static STEP: RefCell<Option<Box<dyn FnMut()>>> = const { RefCell::new(None) };
}

pub fn step() {
    STEP.with_borrow_mut(|step| step.as_mut().map(|step| step()));
}

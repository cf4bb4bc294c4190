//! Tells a yielded source at once when a descriptor of its database is closed, even while the database sleeps.

use super::source::Source;
use crate::sys::guard::lock;
use crate::sys::spawn::spawn;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::{Arc, LazyLock, Mutex, Weak};

/// One thread serves every database. It has an instance of its own, so that writes do not wake it.
static EVENTS: LazyLock<Option<Arc<OwnedFd>>> = LazyLock::new(|| {
    let events = Arc::new(inotify::init(CreateFlags::CLOEXEC).ok()?);
    let read = events.clone();
    spawn("highwater-closes", move || report_closes(&read)).ok().map(|_| events)
});
static SOURCES: Mutex<BTreeMap<i32, Weak<Source>>> = Mutex::new(BTreeMap::new());

pub(super) struct CloseWatch {
    events: &'static OwnedFd,
    watch: i32,
}

impl CloseWatch {
    /// `None` if the file cannot be watched.
    pub fn start(source: &Arc<Source>) -> Option<Self> {
        let events = EVENTS.as_deref()?;
        let mut sources = lock(&SOURCES);
        let watch = inotify::add_watch(events, &source.paths[0], WatchFlags::CLOSE | WatchFlags::MASK_CREATE).ok()?;
        sources.insert(watch, Arc::downgrade(source));
        Some(Self { events, watch })
    }
}

impl Drop for CloseWatch {
    fn drop(&mut self) {
        lock(&SOURCES).remove(&self.watch);
        // That of a deleted file has ended already.
        _ = inotify::remove_watch(self.events, self.watch);
    }
}

fn report_closes(events: &OwnedFd) {
    let mut buffer = [MaybeUninit::uninit(); 1 << 10];
    let mut reader = inotify::Reader::new(events, &mut buffer);
    // Maintenance also finds a lost lock, only later.
    loop {
        let event = match reader.next() {
            Ok(event) => event,
            Err(Errno::INTR) => continue,
            Err(_) => return,
        };
        let source = lock(&SOURCES).get(&event.wd()).and_then(Weak::upgrade);
        if let Some(source) = source {
            drop(source.shield(event.events().contains(ReadFlags::CLOSE_NOWRITE)));
        }
    }
}

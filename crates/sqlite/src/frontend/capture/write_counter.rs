//! Counts the writes to a database file, in order with the deletion of its `-shm`. File times are too coarse for that.

#[cfg(target_os = "linux")]
pub(super) use linux::WriteCounter;
#[cfg(not(target_os = "linux"))]
pub(super) use unsupported::WriteCounter;

#[cfg(target_os = "linux")]
mod linux {
    use crate::frontend::capture::close_watch::CloseWatch;
    use crate::frontend::capture::closing::{FileEvent, Writes};
    use crate::frontend::capture::source::Source;
    use crate::sys::guard::lock;
    use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
    use rustix::io::Errno;
    use std::collections::BTreeMap;
    use std::mem::MaybeUninit;
    use std::os::fd::OwnedFd;
    use std::sync::{Arc, LazyLock, Mutex};

    /// A program that ends closes them all at once, and each of them then needs its threads.
    const DATABASES_MAX: usize = 64;

    /// One instance serves every database, since a user has few.
    static EVENTS: LazyLock<Option<OwnedFd>> =
        LazyLock::new(|| inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok());
    static COUNTS: Mutex<BTreeMap<Watches, Writes>> = Mutex::new(BTreeMap::new());

    /// Those of the database and of its `-shm`.
    type Watches = [i32; 2];

    pub(in crate::frontend::capture) struct WriteCounter {
        events: &'static OwnedFd,
        watches: Watches,
        /// A yield needs both, for the same time.
        _closes: CloseWatch,
    }

    impl WriteCounter {
        pub fn is_available() -> bool {
            EVENTS.is_some() && lock(&COUNTS).len() < DATABASES_MAX
        }

        /// `None` if the files cannot be watched.
        pub fn start(source: &Arc<Source>) -> Option<Self> {
            let [database, _, shm] = &source.paths;
            let closes = CloseWatch::start(source)?;
            let events = EVENTS.as_ref()?;
            let mut counts = lock(&COUNTS);
            // A second name of a file would share its watch, and end it for both.
            let watch = |path, flags| inotify::add_watch(events, path, flags | WatchFlags::MASK_CREATE).ok();
            let database = watch(database, WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE)?;
            let Some(shm) = watch(shm, WatchFlags::ATTRIB) else {
                _ = inotify::remove_watch(events, database);
                return None;
            };
            counts.insert([database, shm], Writes::default());
            Some(Self { events, watches: [database, shm], _closes: closes })
        }

        /// It has every write whose call has returned.
        pub fn read(&self) -> Writes {
            let mut counts = lock(&COUNTS);
            let mut buffer = [MaybeUninit::uninit(); 1 << 10];
            let mut reader = inotify::Reader::new(self.events, &mut buffer);
            loop {
                match reader.next() {
                    Ok(event) if event.events().contains(ReadFlags::QUEUE_OVERFLOW) => assume_copies(&mut counts),
                    Ok(event) => {
                        let found = counts.iter_mut().find(|(watches, _)| watches.contains(&event.wd()));
                        if let Some(((_, writes), event)) = found.zip(meaning(event.events())) {
                            writes.note(event);
                        }
                    }
                    Err(Errno::INTR) => {}
                    Err(error) => {
                        if error != Errno::AGAIN {
                            assume_copies(&mut counts);
                        }
                        return counts[&self.watches];
                    }
                }
            }
        }
    }

    impl Drop for WriteCounter {
        fn drop(&mut self) {
            let mut counts = lock(&COUNTS);
            counts.remove(&self.watches);
            for watch in self.watches {
                // That of a deleted file has ended already.
                _ = inotify::remove_watch(self.events, watch);
            }
        }
    }

    fn meaning(flags: ReadFlags) -> Option<FileEvent> {
        match flags {
            ReadFlags::MODIFY => Some(FileEvent::DatabaseWritten),
            ReadFlags::CLOSE_WRITE => Some(FileEvent::DatabaseClosed),
            ReadFlags::ATTRIB => Some(FileEvent::IndexChanged),
            _ => None,
        }
    }

    /// Lost events count as the worst ones, which cost a comparison.
    fn assume_copies(counts: &mut BTreeMap<Watches, Writes>) {
        for writes in counts.values_mut() {
            writes.note(FileEvent::DatabaseWritten);
            writes.note(FileEvent::DatabaseClosed);
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod unsupported {
    use crate::frontend::capture::closing::Writes;
    use crate::frontend::capture::source::Source;
    use std::sync::Arc;

    /// Without one, capture keeps its locks.
    pub(in crate::frontend::capture) enum WriteCounter {}

    impl WriteCounter {
        pub fn is_available() -> bool {
            false
        }

        pub fn start(_source: &Arc<Source>) -> Option<Self> {
            None
        }

        pub fn read(&self) -> Writes {
            match *self {}
        }
    }
}

//! Reads the kernel's events for every database of this process, and catches their logs.
//!
//! One thread does that, even while a database sleeps. It never reads or syncs a file, because a log can be gone
//! within a millisecond.

use super::catcher::Catcher;
use super::interface::{Event, Part, Signal};
use super::os::Identity;
use super::read_only::open_part;
use crate::sys::guard::lock;
use crate::sys::spawn::spawn;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex};

/// Writes gather for this long, so that a busy program does not pay for a wake-up with each.
const GATHERING: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };

/// Stands for the database's inode in the table of names, where no file can have it.
const INODE: &[u8] = b"/";

static HUB: LazyLock<Option<Arc<Hub>>> = LazyLock::new(|| {
    let instance = || inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok();
    let hub = Arc::new(Hub { events: instance()?, creations: instance()?, table: Mutex::default() });
    let shared = hub.clone();
    spawn("highwater-events", move || shared.run()).ok().map(|_| hub)
});

struct Hub {
    /// Everything, in order.
    events: OwnedFd,
    /// Only wakes the thread.
    creations: OwnedFd,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// By the watch of their directory, and then by file name.
    names: BTreeMap<i32, BTreeMap<Vec<u8>, Vec<u64>>>,
    subscribers: BTreeMap<u64, Subscriber>,
    last_id: u64,
}

struct Subscriber {
    database: PathBuf,
    /// The file that had this name at the start.
    file: Option<Identity>,
    catcher: Catcher,
    signal: Arc<Signal>,
}

pub(super) struct Subscription {
    hub: &'static Hub,
    id: u64,
    /// The subscription's entries in the table of names.
    entries: Vec<(i32, Vec<u8>)>,
    creation_watch: i32,
    pub watched_inode: Option<Identity>,
}

impl Subscription {
    /// `None` if the directory cannot be watched.
    pub fn start(database: &Path, signal: Arc<Signal>) -> Option<Self> {
        let hub = HUB.as_deref()?;
        let (directory, name) = (database.parent()?, database.file_name()?.as_encoded_bytes().to_vec());
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::MOVE_SELF;
        let writes = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | WatchFlags::EXCL_UNLINK;
        let is_mounted_alone = mount_of(database) != mount_of(directory);
        let file = Identity::at(database);
        let mut table = lock(&hub.table);
        let watch = inotify::add_watch(&hub.events, directory, names | writes | WatchFlags::MASK_ADD).ok()?;
        let creation_watch = inotify::add_watch(&hub.creations, directory, WatchFlags::CREATE).ok()?;
        let mut entries = vec![(watch, name)];
        // A directory does not report the writes to a file that is mounted alone.
        if is_mounted_alone {
            entries.push((inotify::add_watch(&hub.events, database, writes | WatchFlags::MASK_ADD).ok()?, Vec::new()));
        }
        let inode_watch =
            inotify::add_watch(&hub.events, database, WatchFlags::CLOSE_WRITE | WatchFlags::MASK_ADD).ok();
        entries.extend(inode_watch.map(|watch| (watch, INODE.to_vec())));
        let watched_inode = file.filter(|_| inode_watch.is_some() && Identity::at(database) == file);
        table.last_id += 1;
        let id = table.last_id;
        for (watch, name) in entries.clone() {
            table.names.entry(watch).or_default().entry(name).or_default().push(id);
        }
        table
            .subscribers
            .insert(id, Subscriber { database: database.to_owned(), file, catcher: Catcher::default(), signal });
        Some(Self { hub, id, entries, creation_watch, watched_inode })
    }

    pub fn events(&self) -> io::Result<Vec<Event>> {
        let mut table = lock(&self.hub.table);
        loop {
            table.catch_up(&self.hub.events);
            let subscriber = table.subscriber(self.id);
            let has_opened = subscriber.open_logs()?;
            if !has_opened {
                return Ok(subscriber.catcher.take());
            }
        }
    }

    pub fn has_other_name(&self) -> bool {
        let subscribers = &lock(&self.hub.table).subscribers;
        let own = &subscribers[&self.id];
        subscribers.values().any(|other| other.file == own.file && other.database != own.database)
    }

    pub fn lose_events(&self) {
        lock(&self.hub.table).subscriber(self.id).catcher.lose_events();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut table = lock(&self.hub.table);
        table.subscribers.remove(&self.id);
        for (watch, name) in &self.entries {
            let names = table.names.entry(*watch).or_default();
            names.entry(name.clone()).or_default().retain(|id| *id != self.id);
            names.retain(|_, ids| !ids.is_empty());
            if names.is_empty() {
                table.names.remove(watch);
                // The watches of a deleted directory have ended already.
                _ = inotify::remove_watch(&self.hub.events, *watch);
            }
        }
        if !table.names.contains_key(&self.entries[0].0) {
            _ = inotify::remove_watch(&self.hub.creations, self.creation_watch);
        }
    }
}

/// Source: `proc_pid_fdinfo(5)`.
fn mount_of(path: &Path) -> Option<String> {
    let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let fields = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    fields.lines().find(|line| line.starts_with("mnt_id:")).map(str::to_owned)
}

impl Hub {
    fn run(&self) {
        loop {
            // After a failed wait, the loop only comes around earlier.
            _ = poll(&mut [PollFd::new(&self.events, PollFlags::IN)], None);
            _ = rustix::io::read(&self.creations, &mut [0; 4 << 10]);
            lock(&self.table).catch_up(&self.events);
            _ = poll(&mut [PollFd::new(&self.creations, PollFlags::IN)], Some(&GATHERING));
        }
    }
}

impl Subscriber {
    fn open_logs(&mut self) -> io::Result<bool> {
        self.catcher.open_logs(&|part| open_part(&self.database, part))
    }
}

impl Table {
    fn subscriber(&mut self, id: u64) -> &mut Subscriber {
        self.subscribers.get_mut(&id).expect("a subscriber lasts as long as its subscription")
    }

    fn catch_up(&mut self, events: &OwnedFd) {
        let mut touched = BTreeSet::new();
        let mut has_opened = true;
        while std::mem::take(&mut has_opened) {
            self.read(events, &mut touched);
            for id in &touched {
                let subscriber = self.subscriber(*id);
                if subscriber.catcher.is_catching() {
                    // The reader meets a failure again, and reports it.
                    has_opened |= subscriber.open_logs().unwrap_or(false);
                }
            }
        }
        for id in touched {
            self.subscriber(id).signal.raise();
        }
    }

    /// Delivers every event that was queued before this call.
    fn read(&mut self, events: &OwnedFd, touched: &mut BTreeSet<u64>) {
        let mut buffer = [MaybeUninit::uninit(); 8 << 10];
        let mut reader = inotify::Reader::new(events, &mut buffer);
        loop {
            match reader.next() {
                Ok(event) if !event.events().contains(ReadFlags::QUEUE_OVERFLOW) => self.deliver(&event, touched),
                Err(Errno::AGAIN) => return,
                Err(Errno::INTR) => {}
                lost => {
                    for (id, subscriber) in &mut self.subscribers {
                        subscriber.catcher.lose_events();
                        touched.insert(*id);
                    }
                    if lost.is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn deliver(&mut self, event: &inotify::Event<'_>, touched: &mut BTreeSet<u64>) {
        let Some(names) = self.names.get(&event.wd()) else { return };
        let mut note = |ids: &[u64], event: Event| {
            for id in ids {
                touched.insert(*id);
                self.subscribers.entry(*id).and_modify(|subscriber| subscriber.catcher.note(event.clone()));
            }
        };
        if event.events().contains(ReadFlags::MOVE_SELF) {
            for ids in names.values() {
                note(ids, Event::Removed(Part::Database));
            }
        }
        if let (Some(ids), ReadFlags::CLOSE_WRITE) = (names.get(INODE), event.events()) {
            note(ids, Event::InodeClosed);
        }
        let meaning = match event.events() {
            ReadFlags::CREATE | ReadFlags::MOVED_TO => Event::Created,
            ReadFlags::DELETE | ReadFlags::MOVED_FROM => Event::Removed,
            ReadFlags::MODIFY => Event::Written,
            ReadFlags::CLOSE_WRITE => Event::Closed,
            _ => return,
        };
        let name = event.file_name().unwrap_or_default().to_bytes();
        for part in Part::LOGS.into_iter().chain([Part::Database]) {
            if let Some(ids) = name.strip_suffix(part.suffix().as_bytes()).and_then(|database| names.get(database)) {
                note(ids, meaning(part));
                match (part, event.events()) {
                    // SQLite renames no journal. This one has no writer, and may undo pages that were logged before it came.
                    (Part::Journal, ReadFlags::MOVED_TO) => note(ids, Event::Closed(part)),
                    (Part::Database, ReadFlags::MOVED_TO) => note(ids, Event::MovedIn),
                    _ => {}
                }
            }
        }
    }
}

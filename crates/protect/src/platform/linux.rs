//! The calls for Linux.

use super::mount_table::MountTable;
use super::{Change, Use, Watch, Writing};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use rustix::process::{self, DumpableBehavior, Gid, Pid, Signal, Uid, WaitOptions};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};
use std::collections::{BTreeSet, HashMap};
use std::ffi::{OsStr, c_int};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;
use std::{fs, io, thread};

/// A path of this executable that stays valid when an upgrade replaces the file.
pub fn own_executable() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Has the kernel send `signal` to the command when the thread that started it ends.
pub fn signal_on_parent_death(command: &mut Command, signal: Signal) {
    // SAFETY: the closure makes one system call and does not allocate.
    unsafe { command.pre_exec(move || Ok(process::set_parent_process_death_signal(Some(signal))?)) };
}

/// Waits for one of the blocked `signals`. Returns it, or -1, and whether a terminal sent it.
pub(crate) fn wait_for_signal(signals: &libc::sigset_t) -> (c_int, bool) {
    // SAFETY: all zeros is a valid `siginfo_t`, and the call writes nothing else.
    unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        let signal = libc::sigwaitinfo(signals, &raw mut info);
        (signal, info.si_code == libc::SI_KERNEL)
    }
}

/// Makes this process the parent of its orphaned descendants.
pub fn adopt_orphans() -> io::Result<()> {
    match process::set_child_subreaper(Some(process::getpid())) {
        // QEMU's user emulation lacks the call. Commands still run there, but their orphans are not stopped.
        Err(Errno::INVAL) => Ok(()),
        other => Ok(other?),
    }
}

/// Reaps the descendants that have ended, and returns whether any is left.
pub fn has_descendants(_group: Pid) -> bool {
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Err(Errno::CHILD) => return false,
            Ok(None) | Err(_) => return true,
        }
    }
}

/// Signals every descendant of this process, even one that has left the command's process group.
pub fn signal_descendants(_group: Pid, signal: Signal) {
    let mut processes = processes();
    let mut parents = vec![process::getpid()];
    while let Some(parent) = parents.pop() {
        for (child, _) in processes.extract_if(.., |(_, its_parent)| *its_parent == parent) {
            // It may have ended since.
            _ = process::kill_process(child, signal);
            parents.push(child);
        }
    }
}

/// Has the kernel send `SIGCONT` to `pid` when the returned descriptors close, even if this process is killed.
pub(crate) fn continue_on_close(pid: Pid) -> io::Result<[OwnedFd; 2]> {
    /// The `libc` crate lacks it on some targets.
    const F_SETSIG: c_int = 10;
    let (reader, writer) = io::pipe()?;
    let ends = [OwnedFd::from(reader), OwnedFd::from(writer)];
    let settings =
        [(libc::F_SETOWN, pid.as_raw_nonzero().get()), (F_SETSIG, libc::SIGCONT), (libc::F_SETFL, libc::O_ASYNC)];
    // Whichever end closes first, the other one signals its owner.
    for end in &ends {
        for (command, value) in settings {
            // SAFETY: the descriptor is open, and each command takes an integer.
            if unsafe { libc::fcntl(end.as_raw_fd(), command, value) } == -1 {
                return Err(io::Error::last_os_error());
            }
        }
    }
    Ok(ends)
}

/// Every process, with its parent.
pub(crate) fn processes() -> Vec<(Pid, Pid)> {
    // The `/proc` of another PID namespace numbers them differently.
    if !fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&std::process::id().to_string())) {
        return Vec::new();
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    pids.filter_map(|pid| Some((pid, parent_of(pid)?))).collect()
}

fn parent_of(pid: Pid) -> Option<Pid> {
    let status = fs::read(format!("/proc/{}/status", pid.as_raw_nonzero())).ok()?;
    let status = String::from_utf8_lossy(&status);
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    Pid::from_raw(parent.trim().parse().ok()?)
}

/// Calls `read`, which looks into this folder of `/proc`. In a container, root lacks `CAP_SYS_PTRACE`, so the files of
/// a program that runs as another user can be read only as that user. A thread of its own then takes that user's IDs.
pub(crate) fn inspect<T: Send>(folder: &Path, read: impl Fn() -> T + Sync) -> T {
    static DUMPABLE: OnceLock<Result<DumpableBehavior, Errno>> = OnceLock::new();
    let is_denied =
        || fs::File::open(folder.join("maps")).is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied);
    let read_as_owner = || {
        let owner = fs::metadata(folder).ok().filter(|owner| owner.uid() != 0)?;
        let dumpable = DUMPABLE.get_or_init(process::dumpable_behavior).ok()?;
        // The real and saved IDs stay root's, so that user cannot signal or trace the thread.
        let switched = set_thread_res_gid(None, Gid::from_raw(owner.gid()), None)
            .and_then(|()| set_thread_res_uid(None, Uid::from_raw(owner.uid()), None));
        // A change of IDs clears this for the whole process. Other commands need it to open our files through `/proc`.
        _ = process::set_dumpable_behavior(dumpable);
        switched.ok().map(|()| read())
    };
    let on_own_thread =
        || thread::scope(|scope| thread::Builder::new().spawn_scoped(scope, read_as_owner).ok()?.join().ok()?);
    (process::geteuid().is_root() && is_denied()).then(on_own_thread).flatten().unwrap_or_else(&read)
}

/// Whether a signal has stopped this process of ours. In another PID namespace, the number is another program's.
pub(crate) fn is_suspended(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(" (highwater) T "))
}

/// Calls `action` with a short path that leads to `directory`.
pub fn with_short_path<T>(directory: &Path, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let directory = fs::File::open(directory)?;
    action(format!("/proc/self/fd/{}", directory.as_raw_fd()).as_ref())
}

/// Makes everything durable that was written to the file system of `path`.
pub(crate) fn sync_file_system(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(fs::File::open(path)?)?)
}

/// Reports changed paths. The kernel queues a change before the call that makes it returns.
pub(crate) struct Watcher {
    events: OwnedFd,
    directories: HashMap<i32, PathBuf>,
    /// The paths that are reported once. Hard links share their watch.
    awaited: HashMap<i32, BTreeSet<PathBuf>>,
    /// Those of them whose report was an open.
    opened: BTreeSet<PathBuf>,
    /// The events that were read last, in order.
    changes: Vec<(PathBuf, Change)>,
    mounts: MountTable,
}

impl Watcher {
    /// Whether [`Self::changed`] can tell that a path has not changed.
    pub(crate) const IS_EXACT: bool = true;

    pub(crate) fn new() -> io::Result<Self> {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        Ok(Self {
            events,
            directories: HashMap::new(),
            awaited: HashMap::new(),
            opened: BTreeSet::new(),
            changes: Vec::new(),
            mounts: MountTable::open(),
        })
    }

    pub(crate) fn watch(&mut self, path: &Path, watch: Watch) -> io::Result<()> {
        let entries = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::CLOSE_WRITE;
        let next_change = WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::MOVE_SELF | WatchFlags::ONESHOT;
        let flags = match watch {
            // The application's own folder may have become a capture folder too, and its writes stay watched.
            Watch::Entries => entries | WatchFlags::MASK_ADD,
            Watch::EntriesAndWrites => entries | WatchFlags::MODIFY,
            Watch::Everything => {
                entries | WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::ONLYDIR | WatchFlags::EXCL_UNLINK
            }
            Watch::Uses => WatchFlags::OPEN | WatchFlags::CLOSE | WatchFlags::ONLYDIR | WatchFlags::EXCL_UNLINK,
            Watch::NextChange => next_change,
            Watch::NextUse => next_change | WatchFlags::OPEN,
        };
        let descriptor = inotify::add_watch(&self.events, path, flags | WatchFlags::DONT_FOLLOW)?;
        if matches!(watch, Watch::NextChange | Watch::NextUse) {
            self.awaited.entry(descriptor).or_default().insert(path.to_owned());
        } else {
            self.directories.insert(descriptor, path.to_owned());
        }
        Ok(())
    }

    /// Whether no event waits for [`Self::changed`].
    pub(crate) fn is_quiet(&self) -> bool {
        rustix::io::ioctl_fionread(&self.events) == Ok(0) && self.mounts.is_quiet()
    }

    /// The paths that have changed since the last call. `None` if any may have.
    pub(crate) fn changed(&mut self) -> io::Result<Option<BTreeSet<PathBuf>>> {
        // A watch stays on the folder that a mount has covered, so writes to the new one would pass unseen.
        let mut mounted = self.mounts.changes();
        mounted.retain(|point| self.directories.values().any(|folder| point.parent() == Some(folder)));
        let mut changed = self.read_events(|_, _| {}, |_, _| {})?;
        if let Some(changed) = &mut changed {
            changed.append(&mut mounted);
        }
        Ok(changed)
    }

    /// The files whose [`Watch::NextUse`] has ended with an open, as far as [`Self::changed`] has read.
    pub(crate) fn take_opened(&mut self) -> BTreeSet<PathBuf> {
        std::mem::take(&mut self.opened)
    }

    pub(crate) fn take_changes(&mut self) -> Vec<(PathBuf, Change)> {
        std::mem::take(&mut self.changes)
    }

    /// For a watcher that has only [`Watch::Uses`]. Equal uses in a row count once, and an overflow loses some.
    pub(crate) fn read_uses(&mut self, mut on_use: impl FnMut(PathBuf, Use)) {
        let mut buffer = [MaybeUninit::uninit(); 8 << 10];
        let mut reader = inotify::Reader::new(&self.events, &mut buffer);
        while let Ok(event) = reader.next() {
            let (flags, folder) = (event.events(), self.directories.get(&event.wd()));
            if flags.contains(ReadFlags::IGNORED) {
                self.directories.remove(&event.wd());
            } else if let Some((folder, name)) = folder.zip(event.file_name())
                && !flags.contains(ReadFlags::ISDIR)
            {
                let kind = if flags.contains(ReadFlags::OPEN) { Use::Opened } else { Use::Closed };
                on_use(folder.join(OsStr::from_bytes(name.to_bytes())), kind);
            }
        }
    }

    /// Lets another thread wait for events.
    pub(crate) fn queue(&self) -> io::Result<EventQueue> {
        self.events.try_clone().map(EventQueue)
    }

    pub(crate) fn count_folders(&self) -> usize {
        self.directories.len()
    }

    /// Like [`Self::changed`] without the mounts, and calls `on_write` for each write and each close by a writer, and
    /// `on_move` with the old and the new path of a rename.
    pub(crate) fn read_events(
        &mut self,
        mut on_write: impl FnMut(&Path, Writing),
        mut on_move: impl FnMut(&Path, &Path),
    ) -> io::Result<Option<BTreeSet<PathBuf>>> {
        let mut buffer = [MaybeUninit::uninit(); 8 << 10];
        let mut reader = inotify::Reader::new(&self.events, &mut buffer);
        let mut changed = BTreeSet::new();
        let mut has_overflowed = false;
        let mut last_move = None;
        self.changes.clear();
        loop {
            let event = match reader.next() {
                Err(Errno::AGAIN) => return Ok((!has_overflowed).then_some(changed)),
                Err(Errno::INTR) => continue,
                event => event?,
            };
            has_overflowed |= event.events().contains(ReadFlags::QUEUE_OVERFLOW);
            let reported = if event.events().contains(ReadFlags::OPEN) { &mut self.opened } else { &mut changed };
            reported.extend(self.awaited.remove(&event.wd()).unwrap_or_default());
            if event.events().contains(ReadFlags::IGNORED) {
                self.directories.remove(&event.wd());
            } else if let Some(path) = self.directories.get(&event.wd()) {
                let name = event.file_name().map(|name| OsStr::from_bytes(name.to_bytes()));
                let path = name.map_or_else(|| path.clone(), |name| path.join(name));
                if event.events().contains(ReadFlags::CLOSE_WRITE) {
                    on_write(&path, Writing::Ended);
                } else if event.events().contains(ReadFlags::MODIFY) {
                    on_write(&path, Writing::GoesOn);
                }
                if event.events().contains(ReadFlags::MOVED_FROM) {
                    last_move = Some((event.cookie(), path.clone()));
                } else if let Some((_, old)) = last_move.take_if(|(cookie, _)| *cookie == event.cookie()) {
                    on_move(&old, &path);
                }
                let change = match event.events() {
                    ReadFlags::MODIFY => Change::Write,
                    ReadFlags::CLOSE_WRITE => Change::Close,
                    flags if flags.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM) => Change::Removal,
                    _ => Change::Entry,
                };
                self.changes.push((path.clone(), change));
                changed.insert(path);
            }
        }
    }
}

/// The kernel's queue of a [`Watcher`].
pub(crate) struct EventQueue(OwnedFd);

impl EventQueue {
    /// Returns `false` if none has come within `timeout`.
    pub(crate) fn await_event(&self, timeout: Duration) -> bool {
        let timeout = Timespec::try_from(timeout).ok();
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], timeout.as_ref()) != Ok(0)
    }
}

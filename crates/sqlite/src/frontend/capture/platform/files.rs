//! The real files of a database.

#[cfg(target_os = "linux")]
use super::inotify::Subscription;
use super::interface::{Event, Files, Guard, Handle, Logs, Part, Signal};
use super::os::{Access, EXCLUSIVE, Identity, LockFile, Version, file_clock};
use super::processes;
use super::read_only::{open_part, path_of};
use highwater_disk::{Disk as _, OsDisk};
use std::ffi::OsStr;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) struct OsFiles {
    database: PathBuf,
    #[cfg(target_os = "linux")]
    subscription: Option<Subscription>,
    signal: Arc<Signal>,
    started: Instant,
}

impl OsFiles {
    pub fn watch(database: &Path) -> Self {
        let signal = Arc::<Signal>::default();
        Self {
            database: database.to_owned(),
            #[cfg(target_os = "linux")]
            subscription: Subscription::start(database, signal.clone()),
            signal,
            started: Instant::now(),
        }
    }
}

impl Files for OsFiles {
    fn open(&self, part: Part) -> io::Result<Option<Arc<dyn Handle>>> {
        open_part(&self.database, part)
    }

    fn version(&self, part: Part) -> io::Result<Option<Version>> {
        Version::at(&path_of(&self.database, part))
    }

    fn events(&self) -> io::Result<Vec<Event>> {
        #[cfg(target_os = "linux")]
        if let Some(subscription) = &self.subscription {
            return subscription.events();
        }
        let mut logs = Logs::new();
        for part in Part::LOGS {
            logs.extend(self.open(part)?.map(|file| (part, file)));
        }
        Ok(vec![Event::Found(logs)])
    }

    fn distrust_events(&self) {
        #[cfg(target_os = "linux")]
        if let Some(subscription) = &self.subscription {
            subscription.lose_events();
        }
    }

    fn has_events(&self) -> bool {
        #[cfg(target_os = "linux")]
        return self.subscription.is_some();
        #[cfg(not(target_os = "linux"))]
        false
    }

    #[cfg(target_os = "linux")]
    fn watches_inode(&self, file: Identity) -> bool {
        self.subscription.as_ref().is_some_and(|subscription| subscription.watched_inode == Some(file))
    }

    #[cfg(not(target_os = "linux"))]
    fn watches_inode(&self, _: Identity) -> bool {
        false
    }

    fn signal(&self) -> &Signal {
        &self.signal
    }

    fn try_lease(&self, part: Part) -> io::Result<Option<Guard>> {
        let file = LockFile::open_to_read(&path_of(&self.database, part))?;
        match file.lease(Access::Shared) {
            Ok(()) => Ok(Some(Box::new(file))),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    #[cfg(target_os = "linux")]
    fn lease_next_log(&self, part: Part) -> io::Result<Option<Guard>> {
        super::next_log::lease(&self.database, part)
    }

    #[cfg(not(target_os = "linux"))]
    fn lease_next_log(&self, _: Part) -> io::Result<Option<Guard>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn try_exclude(&self) -> Option<Guard> {
        let file = LockFile::open(&self.database).ok()?;
        file.try_lock(Access::Exclusive, EXCLUSIVE).ok()?.then(|| Box::new(file) as _)
    }

    fn exists(&self, path: &[u8]) -> bool {
        Path::new(OsStr::from_bytes(path)).exists()
    }

    fn sync_directory(&self) -> io::Result<()> {
        OsDisk::default().sync_directory(self.database.parent().unwrap_or(Path::new(".")))
    }

    fn has_unlocked_user(&self) -> bool {
        processes::unlocked_user(&path_of(&self.database, Part::Wal), &path_of(&self.database, Part::Index)).is_some()
    }

    fn has_wal_user(&self) -> bool {
        processes::has_writer_with_log(&self.database, &path_of(&self.database, Part::Wal))
    }

    fn has_copier(&self, writer_version: u32) -> bool {
        processes::has_copier(&self.database, writer_version)
    }

    fn has_other_capture(&self) -> bool {
        #[cfg(target_os = "linux")]
        if let Some(subscription) = &self.subscription {
            return subscription.has_other_name();
        }
        self.database.metadata().is_ok_and(|file| file.nlink() > 1)
    }

    fn dot_lock(&self) -> Option<Identity> {
        let mut path = self.database.as_os_str().to_owned();
        path.push(".lock");
        Path::new(&path).symlink_metadata().ok().filter(Metadata::is_dir).as_ref().map(Identity::of)
    }

    fn file_clock(&self) -> Duration {
        file_clock()
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

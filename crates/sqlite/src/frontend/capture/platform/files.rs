//! The real files of a database.

#[cfg(target_os = "linux")]
use super::inotify::Subscription;
use super::interface::{Event, Files, Guard, Handle, Logs, Part, Signal};
use super::os::{Access, EXCLUSIVE, Identity, LockFile, Version, file_clock, if_found};
use super::processes;
use highwater_disk::{Disk as _, File, OsDisk};
use std::ffi::OsStr;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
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

fn path_of(database: &Path, part: Part) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(part.suffix());
    path.into()
}

pub(super) fn open_part(database: &Path, part: Part) -> io::Result<Option<Arc<dyn Handle>>> {
    let path = path_of(database, part);
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let Some(file) = if_found(LockFile::open_to_read(&path)).map_err(named)? else { return Ok(None) };
    let found = file.0.metadata()?;
    Ok(found.is_file().then(|| Arc::new(ReadOnly { file, id: Identity::of(&found) }) as _))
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

    fn has_write_only_user(&self) -> bool {
        processes::has_write_only_user(&self.database)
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

struct ReadOnly {
    file: LockFile,
    id: Identity,
}

impl Handle for ReadOnly {
    fn id(&self) -> Identity {
        self.id
    }

    fn version(&self) -> io::Result<Version> {
        Ok(Version::of(&self.file.0.metadata()?))
    }

    fn other_lock(&self, bytes: Range<u64>) -> io::Result<Access> {
        self.file.other_lock(bytes)
    }

    fn try_share(&self, bytes: Range<u64>) -> io::Result<bool> {
        self.file.try_lock(Access::Shared, bytes)
    }

    fn share(&self, bytes: Range<u64>) -> io::Result<()> {
        self.file.lock(Access::Shared, bytes)
    }

    fn unlock(&self, bytes: Range<u64>) -> io::Result<()> {
        self.file.lock(Access::Unlocked, bytes)
    }

    fn is_deleted(&self) -> bool {
        self.file.0.metadata().map_or(true, |file| file.nlink() == 0)
    }

    fn is_open_for_writing(&self) -> Option<bool> {
        self.file.is_open_for_writing()
    }

    fn path(&self) -> Option<PathBuf> {
        std::fs::read_link(format!("/proc/self/fd/{}", self.file.0.as_raw_fd())).ok()
    }
}

impl File for ReadOnly {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            match self.file.0.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => done += read?,
            }
        }
        Ok(done)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.0.metadata()?.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.0.sync_all()
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn reserve(&self, _: u64, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn try_lock(&self) -> io::Result<bool> {
        Err(ErrorKind::Unsupported.into())
    }
}

//! A directory as a bucket. An object is a file, which is synced before it gets its name.
//!
//! Only their owner can read new files and directories. Those that exist keep their modes.

use crate::blocking::BlockingCalls;
use crate::mounts::SeenDirectories;
use crate::store::{Condition, Fault, Listed, Object, Objects, Pending, Store};
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use highwater_base::{Digest, Lock as _, Millis};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::task::{Context, Waker};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Held while a file in its directory is compared and replaced. No URL can have this name, and no incarnation.
const LOCK_FILE: &str = "_0000000000000000";
const LOCK_RETRY: Duration = Duration::from_millis(2);
/// A disk that spins up, or syncs behind another program's writes, needs seconds.
const DISK_TIMEOUT_MIN: Duration = Duration::from_secs(20);

/// Like the mounts themselves, this belongs to the whole process.
static SEEN: Mutex<SeenDirectories> = Mutex::new(SeenDirectories::new());
static CALLS: BlockingCalls = BlockingCalls::new();

/// The whole file system. An object's name is its absolute path without the first slash.
pub struct FileSystem;

impl Store for FileSystem {
    fn objects(&self, timeout: Duration) -> Box<dyn Objects + '_> {
        Box::new(Files { timeout })
    }

    fn block_on(&self, mut task: LocalBoxFuture<'_, ()>) {
        // Each request blocks until it is done, so the task only ever yields.
        while task.poll_unpin(&mut Context::from_waker(Waker::noop())).is_pending() {}
    }

    fn time(&self) -> Option<Millis> {
        Some(Millis(SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_millis() as u64))
    }

    fn anchor(&self, folder: &str) {
        SEEN.locked().add_anchor(Path::new("/").join(folder));
    }

    fn provider(&self) -> String {
        "this file system".to_owned()
    }
}

#[derive(Clone, Copy)]
struct Files {
    /// How long to wait for the disk, or for another process's lock.
    timeout: Duration,
}

/// A result counts only if the disk was there both before and after the request.
fn while_mounted<T>(path: &Path, run: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    SEEN.locked().check(path)?;
    let result = run(path);
    SEEN.locked().check(path)?;
    result
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    // A protected directory may have a database or a subdirectory with an object's name.
    if path.is_dir() { Ok(None) } else { unless_missing(fs::read(path)) }
}

fn version(bytes: &[u8]) -> String {
    Digest::of(bytes).to_string()
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Creates the missing directories of a path, so that they survive a power cut.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let Some(parent) = path.parent() else { return Ok(()) };
    SEEN.locked().allow_missing(path)?;
    create_directory(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ if !path.is_dir() => Err(ErrorKind::NotADirectory.into()),
        Err(_) => sync(parent),
        Ok(()) => {
            give_to_owner_of(parent, path);
            sync(parent)
        }
    }
}

/// A command that root runs must not leave what the application's user cannot read. Only root can change an owner.
fn give_to_owner_of(directory: &Path, created: &Path) {
    if let Ok(directory) = directory.metadata()
        && directory.uid() != 0
    {
        drop(lchown(created, Some(directory.uid()), None));
    }
}

/// The entries of a directory that `is_wanted` accepts, sorted by name.
fn entries(path: &Path, is_wanted: impl Fn(&str, fs::FileType) -> bool) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in unless_missing(fs::read_dir(path))?.into_iter().flatten() {
        let entry = entry?;
        let kind = unless_missing(entry.file_type())?;
        names
            .extend(entry.file_name().into_string().ok().filter(|name| kind.is_some_and(|kind| is_wanted(name, kind))));
    }
    names.sort();
    Ok(names)
}

impl Files {
    /// Runs a request when it is polled.
    fn request<T: Send + 'static>(
        self,
        name: &str,
        run: impl FnOnce(&Path) -> io::Result<T> + Clone + Send + 'static,
    ) -> Pending<'static, T> {
        let path = PathBuf::from(format!("/{name}"));
        async move {
            // A stop makes several requests, which must not each wait that long for a disk that hangs.
            let timeout = if CALLS.count_overdue() > 0 { self.timeout } else { self.timeout.max(DISK_TIMEOUT_MIN) };
            let target = path.clone();
            CALLS.run(timeout, move || while_mounted(&target, run)).map_err(|error| {
                let text = format!("{}: {error}", path.display());
                match error.kind() {
                    ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::NotADirectory => {
                        Fault::Denied(text)
                    }
                    ErrorKind::Unsupported => Fault::Unsupported(text),
                    _ => Fault::Unavailable(text),
                }
            })
        }
        .boxed_local()
    }

    fn lock(&self, directory: &Path) -> io::Result<File> {
        let file = File::options().create(true).append(true).mode(0o600).open(directory.join(LOCK_FILE))?;
        give_to_owner_of(directory, &directory.join(LOCK_FILE));
        let started = Instant::now();
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) if started.elapsed() < self.timeout => std::thread::sleep(LOCK_RETRY),
                Err(TryLockError::WouldBlock) => return Err(io::Error::other("another process keeps it locked")),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }

    fn write(&self, path: &Path, bytes: &[u8], condition: &Condition) -> io::Result<bool> {
        let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
        create_directory(directory)?;
        // The temporary file's name starts with a dot, which no object's does.
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        give_to_owner_of(directory, file.path());
        file.write_all(bytes)?;
        file.as_file().sync_data()?;
        let is_stored = match condition {
            Condition::None => file.persist(path).map(|_| true)?,
            Condition::Absent => match file.persist_noclobber(path) {
                Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => false,
                persisted => persisted.map(|_| true)?,
            },
            Condition::Version(expected) => {
                let _lock = self.lock(directory)?;
                let is_current = read(path)?.is_some_and(|stored| version(&stored) == *expected);
                if is_current {
                    file.persist(path)?;
                }
                is_current
            }
        };
        // Also after a rejection: the caller may confirm what an interrupted attempt left unsynced.
        sync(directory)?;
        Ok(is_stored)
    }
}

impl Objects for Files {
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<Object>> {
        self.request(name, |path| Ok(read(path)?.map(|bytes| Object { version: version(&bytes), bytes: bytes.into() })))
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Vec<u8>, condition: Condition) -> Pending<'a, bool> {
        let (files, bytes) = (*self, Bytes::from(bytes));
        self.request(name, move |path| files.write(path, &bytes, &condition))
    }

    fn list<'a>(&'a self, folder: &'a str, after: Option<&'a str>, limit: usize) -> Pending<'a, Vec<Listed>> {
        let after = after.map(str::to_owned);
        self.request(folder, move |path| {
            let after = after.as_deref();
            let names = entries(path, |name, kind| !kind.is_dir() && !name.starts_with('.') && Some(name) > after)?;
            let mut listed = Vec::new();
            for name in names.into_iter().take(limit) {
                // The file may have been deleted meanwhile.
                listed.extend(
                    unless_missing(path.join(&name).metadata())?.map(|file| Listed { name, bytes: file.len() }),
                );
            }
            Ok(listed)
        })
    }

    fn folders<'a>(&'a self, folder: &'a str) -> Pending<'a, Vec<String>> {
        self.request(folder, |path| entries(path, |_, kind| kind.is_dir()))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        self.request(name, |path| unless_missing(fs::remove_file(path)).map(drop))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn unmounted_disk_is_an_outage_and_takes_no_object() {
        let root = tempfile::tempdir().unwrap();
        let mount = root.path().join("mount");
        let name = format!("{}/app/chunk/a", mount.strip_prefix("/").unwrap().display());
        let files = Files { timeout: Duration::ZERO };
        let put = || files.put(&name, vec![1], Condition::None).now_or_never().unwrap();
        assert!(put().is_ok());
        fs::rename(&mount, root.path().join("disk")).unwrap();
        fs::create_dir(&mount).unwrap();
        assert!(matches!(put(), Err(Fault::Unavailable(_))));
        assert!(matches!(files.get(&name).now_or_never(), Some(Err(Fault::Unavailable(_)))));
        assert_eq!(mount.read_dir().unwrap().count(), 0);
    }

    #[test]
    fn new_files_are_private_and_a_shared_directory_stays_shared() {
        let shared = tempfile::tempdir().unwrap();
        fs::set_permissions(&shared, fs::Permissions::from_mode(0o775)).unwrap();
        let folder = shared.path().join("app");
        for condition in [Condition::Absent, Condition::Version(version(b"a"))] {
            assert!(Files { timeout: Duration::ZERO }.write(&folder.join("root"), b"a", &condition).unwrap());
        }
        let paths = [folder.join("root"), folder.join(LOCK_FILE), folder, shared.path().to_owned()];
        assert_eq!(
            paths.map(|path| path.metadata().unwrap().permissions().mode() & 0o777),
            [0o600, 0o600, 0o700, 0o775]
        );
    }
}

//! Implements `Disk` and `File` on the operating system's file systems.

use crate::locks::{self, Access};
use crate::memory::{self, Mapped, Memory};
use crate::traits::{Disk, File, OpenMode};
use rustix::fs::OFlags;
use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// The operating system's file systems.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsDisk {
    private: bool,
    owner: Option<Owner>,
}

/// A user and a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Owner {
    user: u32,
    group: u32,
}

impl OsDisk {
    /// A disk that creates files with the process's umask.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A disk that creates directories with mode 0700 and files with mode 0600, whatever the umask.
    #[must_use]
    pub fn private() -> Self {
        Self { private: true, owner: None }
    }

    /// As [`Self::private`]. If the process is root, new files and directories belong to the owner of `directory`, who
    /// could not open them otherwise.
    #[must_use]
    pub fn private_in(directory: &Path) -> Self {
        let found = fs::metadata(directory).ok().filter(|_| rustix::process::geteuid().is_root());
        let owner = found.map(|found| Owner { user: found.uid(), group: found.gid() });
        Self { private: true, owner: owner.filter(|owner| owner.user != 0) }
    }

    fn options(self) -> fs::OpenOptions {
        let mut options = fs::OpenOptions::new();
        options.read(true);
        if self.private {
            options.mode(0o600);
        }
        options
    }

    /// Creates a file that must not exist.
    fn create_new_file(self, path: &Path) -> io::Result<fs::File> {
        let file = self.options().write(true).create_new(true).open(path)?;
        self.set_owner(&file)?;
        Ok(file)
    }

    /// Changes a new file's owner, if one is set.
    fn set_owner(self, file: &fs::File) -> io::Result<()> {
        let Some(Owner { user, group }) = self.owner else { return Ok(()) };
        std::os::unix::fs::fchown(file, Some(user), Some(group))
    }
}

struct OsFile(Arc<fs::File>);

#[cfg(all(target_os = "linux", not(feature = "portable")))]
impl OsFile {
    /// Returns whether the file system supports the call.
    fn fallocate(&self, flags: rustix::fs::FallocateFlags, offset: u64, length: u64) -> io::Result<bool> {
        use rustix::io::Errno;
        if length == 0 {
            return Ok(true);
        }
        loop {
            match rustix::fs::fallocate(&self.0, flags, offset, length) {
                Err(Errno::INTR) => {}
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(false),
                other => return other.map(|()| true).map_err(io::Error::from),
            }
        }
    }
}

impl Disk for OsDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = match mode {
            OpenMode::Read => self.options().open(path)?,
            OpenMode::Write => self.options().write(true).open(path)?,
            OpenMode::CreateNew => self.create_new_file(path)?,
            // Change the owner only of a file that is known to be new. Another user's directory may hold a link to any
            // file.
            OpenMode::Create if self.owner.is_some() => match self.create_new_file(path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => self.options().write(true).open(path)?,
                created => created?,
            },
            OpenMode::Create => self.options().write(true).create(true).truncate(false).open(path)?,
        };
        let file: Arc<dyn File> = Arc::new(OsFile(Arc::new(file)));
        Ok(file)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let mut builder = fs::DirBuilder::new();
        if self.private {
            builder.mode(0o700);
        }
        if self.owner.is_none() {
            return builder.recursive(true).create(path);
        }
        if path.is_dir() {
            return Ok(());
        }
        if let Some(above) = path.parent().filter(|above| !above.as_os_str().is_empty()) {
            self.create_directory(above)?;
        }
        builder.create(path)?;
        let flags = (OFlags::DIRECTORY | OFlags::NOFOLLOW).bits() as i32;
        self.set_owner(&fs::OpenOptions::new().read(true).custom_flags(flags).open(path)?)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        // The parent of a bare file name is empty, which means the working directory.
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        fs::File::open(path)?.sync_all()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            let name = entry?.file_name().into_string();
            names.push(name.map_err(|name| io::Error::other(format!("the name {name:?} is not UTF-8")))?);
        }
        names.sort_unstable();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let space = rustix::fs::statvfs(path)?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    }

    #[cfg(target_os = "macos")]
    fn boot_uuid(&self) -> Option<String> {
        let mut text = [0u8; 64];
        let mut length = text.len();
        let name = c"kern.bootsessionuuid";
        // SAFETY: the call writes at most `length` bytes to `text`.
        let result = unsafe {
            libc::sysctlbyname(name.as_ptr(), text.as_mut_ptr().cast(), &raw mut length, std::ptr::null_mut(), 0)
        };
        let uuid = std::ffi::CStr::from_bytes_until_nul(&text).ok()?;
        (result == 0).then(|| uuid.to_string_lossy().into_owned())
    }
}

impl File for OsFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            match self.0.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    /// Combines the inode number with the creation time, if the file system has one, because inode numbers are reused.
    /// The device number is left out: it depends on the order in which disks are detected.
    fn identity(&self) -> io::Result<Option<u64>> {
        let metadata = self.0.metadata()?;
        let created = metadata.created().ok().and_then(|created| created.duration_since(std::time::UNIX_EPOCH).ok());
        let created_ns = created.map_or(0, |created| u64::try_from(created.as_nanos()).unwrap_or(u64::MAX));
        // The odd factor spreads the inode number over all bits, so that the two values do not cancel out.
        Ok(Some(metadata.ino().wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ created_ns))
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        self.fallocate(rustix::fs::FallocateFlags::KEEP_SIZE, offset, length).map(drop)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn allocate(&self, length: u64) -> io::Result<bool> {
        self.fallocate(rustix::fs::FallocateFlags::empty(), 0, length)
    }

    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    fn reserve(&self, _offset: u64, _length: u64) -> io::Result<()> {
        Ok(())
    }

    fn try_lock(&self) -> io::Result<bool> {
        locks::try_lock_file(&self.0, Access::Exclusive)
    }

    fn try_lock_range(&self, offset: u64, length: u64) -> io::Result<bool> {
        locks::try_lock_range(&self.0, Access::Exclusive, offset, length)
    }

    fn is_range_locked(&self, offset: u64, length: u64) -> io::Result<bool> {
        locks::is_range_locked(&self.0, offset, length)
    }

    fn try_lock_shared(&self) -> io::Result<bool> {
        locks::try_lock_file(&self.0, Access::Shared)
    }

    fn disown(&self) {
        let Ok(null) = fs::File::open("/dev/null") else { return };
        // SAFETY: the descriptor number stays open and ours; only the file behind it changes.
        unsafe {
            libc::dup2(null.as_raw_fd(), self.0.as_raw_fd());
            libc::fcntl(self.0.as_raw_fd(), libc::F_SETFD, libc::FD_CLOEXEC);
        }
    }

    fn map(&self, offset: u64, bytes: usize) -> io::Result<Arc<dyn Memory>> {
        memory::allocate(&self.0, offset, bytes)?;
        Ok(Arc::new(Mapped::new(self.0.clone(), offset, bytes)?))
    }

    fn map_sparse(&self, offset: u64, bytes: usize) -> io::Result<Arc<dyn Memory>> {
        let mapped = Mapped::new(self.0.clone(), offset, bytes)?;
        mapped.disable_readahead();
        Ok(Arc::new(mapped))
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn start_writeback(&self) {
        // SAFETY: the descriptor is open. The next sync reports any error.
        unsafe { libc::sync_file_range(self.0.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn forget_cached(&self, offset: u64, length: u64) -> io::Result<()> {
        let length = std::num::NonZeroU64::new(length);
        Ok(rustix::fs::fadvise(&self.0, offset, length, rustix::fs::Advice::DontNeed)?)
    }

    fn modified_ns(&self) -> io::Result<Option<u64>> {
        let metadata = self.0.metadata()?;
        let seconds = u64::try_from(metadata.mtime()).unwrap_or(0);
        Ok(Some(seconds.saturating_mul(1_000_000_000).saturating_add(metadata.mtime_nsec() as u64)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_round_trips_and_holes_read_as_zeros() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = OsDisk::new();
        let path = folder.path().join("a");
        assert_eq!(disk.open(&path, OpenMode::Read).err().map(|e| e.kind()), Some(io::ErrorKind::NotFound));
        let file = disk.open(&path, OpenMode::CreateNew).expect("new");
        assert_eq!(disk.open(&path, OpenMode::CreateNew).err().map(|e| e.kind()), Some(io::ErrorKind::AlreadyExists));
        file.reserve(0, 1 << 16).expect("reserve");
        assert_eq!(file.length().expect("length"), 0);
        file.write_at(b"water", 10).expect("write");
        file.sync_data().expect("sync");
        disk.sync_directory(folder.path()).expect("sync directory");
        let mut buffer = [1; 32];
        let read = disk.open(&path, OpenMode::Read).expect("open").read_at(&mut buffer, 5).expect("read");
        assert_eq!(&buffer[..read], b"\0\0\0\0\0water");
        assert_eq!(disk.list(folder.path()).expect("list"), ["a"]);
        assert!(disk.free_bytes(&path).expect("space") > 0);
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    #[test]
    fn allocated_file_has_blocks_and_reads_as_zeros() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a");
        let file = OsDisk::new().open(&path, OpenMode::CreateNew).expect("new");
        assert!(file.allocate(1 << 20).expect("allocate"), "TMPDIR must be on a file system with fallocate");
        assert!(fs::metadata(&path).expect("metadata").blocks() * 512 >= 1 << 20);
        assert!(fs::read(&path).expect("read") == vec![0; 1 << 20]);
    }

    /// The mode of a path, as `chmod` takes it.
    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("it is there").mode() & 0o777
    }

    /// Key files must not be readable by other users.
    #[test]
    fn private_disk_ignores_the_umask() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = OsDisk::private();
        let (above, below) = (folder.path().join("data"), folder.path().join("data/wal"));
        disk.create_directory(&below).expect("made");
        for name in ["new", "created"] {
            let how = if name == "new" { OpenMode::CreateNew } else { OpenMode::Create };
            disk.open(&below.join(name), how).expect("made");
            assert_eq!(mode(&below.join(name)), 0o600, "{name}");
        }
        assert_eq!((mode(&above), mode(&below)), (0o700, 0o700));
    }

    /// A key file that root created in a service's directory kept the service from starting.
    #[test]
    fn root_creates_files_for_the_directory_owner() {
        let folder = tempfile::tempdir().expect("a folder");
        if !rustix::process::geteuid().is_root() {
            // Only root may give files away; for other users, the refusal shows that it is attempted.
            assert_eq!(OsDisk::private_in(folder.path()).owner, None);
            let disk = OsDisk { private: true, owner: Some(Owner { user: 0, group: 0 }) };
            let file = disk.open(&folder.path().join("file"), OpenMode::Create).map(drop);
            for created in [file, disk.create_directory(&folder.path().join("folder"))] {
                assert_eq!(created.map_err(|error| error.kind()), Err(io::ErrorKind::PermissionDenied));
            }
            return;
        }
        std::os::unix::fs::chown(folder.path(), Some(12_345), Some(54_321)).expect("root may");
        let owner = |path: &Path| fs::metadata(path).map(|found| (found.uid(), found.gid())).expect("it is there");
        let disk = OsDisk::private_in(folder.path());
        let below = folder.path().join("store/part");
        disk.create_directory(&below).expect("made");
        disk.create_directory(&below).expect("it is there");
        let (theirs, roots) = (below.join("theirs"), folder.path().join("roots"));
        disk.open(&theirs, OpenMode::Create).expect("made");
        fs::write(&roots, b"before").expect("written");
        disk.open(&roots, OpenMode::Create).expect("it is there");
        for path in [&below, below.parent().expect("a folder"), &theirs] {
            assert_eq!(owner(path), (12_345, 54_321), "{}", path.display());
        }
        assert_eq!(owner(&roots).0, 0, "an existing file should keep its owner");
        assert_eq!(OsDisk::private_in(Path::new("/")).owner, None, "a root-owned directory needs no change of owner");
    }

    #[test]
    fn a_lock_excludes_a_second_handle_until_the_first_is_dropped() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("lock");
        let disk = OsDisk::new();
        let first = disk.open(&path, OpenMode::Create).expect("open");
        let second = disk.open(&path, OpenMode::Create).expect("open");
        assert!(first.try_lock().expect("lock"));
        assert!(!second.try_lock().expect("lock"));
        drop(first);
        assert!(second.try_lock().expect("lock"));
    }

    #[test]
    fn a_range_lock_excludes_other_handles_and_record_locks() {
        use std::os::fd::AsRawFd;
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("database");
        let disk = OsDisk::new();
        let first = disk.open(&path, OpenMode::Create).expect("open");
        let second = disk.open(&path, OpenMode::Create).expect("open");
        assert!(first.try_lock_range(1 << 30, 512).expect("lock"));
        assert!(!second.try_lock_range((1 << 30) + 511, 1).expect("lock"));
        assert!(second.try_lock_range(0, 1).expect("lock"), "another range");
        drop(first);
        let plain = fs::OpenOptions::new().write(true).open(&path).expect("open");
        // SAFETY: plain data, and an open descriptor.
        let locked = unsafe {
            let mut lock: libc::flock = std::mem::zeroed();
            (lock.l_type, lock.l_start, lock.l_len) = (libc::F_WRLCK as libc::c_short, (1 << 30) + 2, 510);
            libc::fcntl(plain.as_raw_fd(), libc::F_SETLK, &lock)
        };
        assert_eq!(locked, 0);
        assert!(!second.try_lock_range(1 << 30, 512).expect("lock"), "a record lock, as stock SQLite takes it");
    }
}

//! Keeps a database's mode and owner, so that a restore neither exposes it nor locks its application out.
//!
//! The database's stream has no place for them that earlier releases can read. They go into a small stream beside it,
//! and only if a restore would not arrive at them by itself (`docs/formats/capture.md`).

use super::context::{CaptureError, Context, Options, Result};
use super::lines::LineStream;
use crate::formats::first_page::HEADER_BYTES;
use crate::formats::journal_format::{JOURNAL_MODE, ROLLBACK_JOURNAL};
use crate::formats::layout::{CAPTURE_SUFFIX, Layout};
use crate::formats::record::is_zero;
use crate::local::bind::existing::read_shape;
use crate::sys::guard::lock;
use highwater_client::code::{Class, Coded as _};
use highwater_client::exchange::PROGRESS_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt, OpenOptionsExt as _, PermissionsExt, fchown, lchown};
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) const STREAM_SUFFIX: &str = "/file-access";
pub(super) const CONTENT_TYPE: &str = "application/vnd.highwater.file-access.v1";
const DEFAULT_MODE: u32 = 0o644;
const DEFAULT_DIRECTORY_MODE: u32 = 0o755;
const STICKY_AND_SHARED: u32 = 0o1002;
const ROOT: u32 = 0;
const PAGE_BYTES_MAX: u64 = 65_536;
/// The worker waits this long for the server, and then tries again after the interval.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
const PUBLISH_INTERVAL: Duration = Duration::from_secs(60);
/// Later attempts wait longer, or a slow bucket would never get the record.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// How an earlier release treated a file. This one records only the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Handling {
    #[default]
    Followed,
    /// An earlier release switched the file to WAL mode.
    Switched,
    Watched,
    AlwaysWatched,
}

impl Handling {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn report_switch(self, context: &Context) {
        if self == Self::Switched && !context.has_rollback_journal() {
            let command = super::advice::leave_wal(context);
            context.notice(format!("an earlier release switched it to WAL mode. To switch back, run {command}"));
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Access {
    mode: u32,
    uid: u32,
    gid: u32,
    #[serde(default, skip_serializing_if = "Handling::is_default")]
    pub handling: Handling,
    /// The file has a rollback journal, which its stream cannot say.
    #[serde(default, rename = "rollback", skip_serializing_if = "std::ops::Not::not")]
    pub is_rollback: bool,
    /// The owner of the file's directory, if that is neither the file's nor root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    directory_uid: Option<u32>,
}

/// The mode and the owner of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryAccess(Access);

impl DirectoryAccess {
    /// `None` if a start would create the same, or if the directory is gone.
    #[must_use]
    pub fn of(directory: &Path) -> Option<Self> {
        Access::at(directory).filter(|access| *access != Access::own(DEFAULT_DIRECTORY_MODE)).map(Self)
    }

    /// Gives them to a directory that a start has created.
    /// # Errors
    /// This user may not.
    pub fn apply(self, directory: &Path) -> io::Result<()> {
        self.0.apply_to_directory(directory)
    }
}

/// One line of the stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(flatten)]
    pub file: Access,
    /// From the file's own up to the protected directory. Empty if a restore would create the same.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<Access>,
}

fn directories_of(context: &Context) -> impl Iterator<Item = &Path> {
    let above = context.source.database.ancestors().skip(1);
    above.take_while(|path| context.root().is_some_and(|root| path.starts_with(root)))
}

impl Record {
    fn of(context: &Context) -> Option<Self> {
        let mut directories: Vec<_> = directories_of(context).map(Access::at).collect::<Option<_>>()?;
        if directories.iter().all(|access| *access == Access::own(DEFAULT_DIRECTORY_MODE)) {
            directories.clear();
        }
        Some(Self { file: Access::of(context)?, directories })
    }

    /// Whether this process would create the same.
    fn is_default(&self) -> bool {
        self.file == Access::own(DEFAULT_MODE) && self.directories.is_empty()
    }

    /// Whether a restore arrives at it from this last line.
    fn is_implied_by(&self, last: Option<Self>) -> bool {
        last.map_or(self.is_default(), |last| last == *self)
    }

    /// Changes only the directories that this start has created, and each of them once.
    pub fn restore_directories(&self, context: &Context) -> io::Result<()> {
        if self.directories.is_empty() {
            return Ok(());
        }
        let Some(setup) = &context.setup else { return Ok(()) };
        self.file.claim_tree(&context.folder)?;
        for (path, access) in directories_of(context).zip(&self.directories) {
            let is_new = lock(&setup.new_directories).remove(path);
            if is_new && let Err(error) = access.apply_to_directory(path) {
                context.notice(format!("warning: {} does not get its owner and mode back: {error}", path.display()));
            }
        }
        Ok(())
    }
}

impl Access {
    pub fn at(path: &Path) -> Option<Self> {
        let file = path.metadata().ok()?;
        let mode = file.mode() & if file.is_dir() { 0o3777 } else { 0o666 };
        Some(Self { uid: file.uid(), gid: file.gid(), ..Self::own(mode) })
    }

    /// The mode and the owner of the source.
    pub fn of(context: &Context) -> Option<Self> {
        let is_rollback = context.has_rollback_journal() || context.is_source_empty();
        let file = Self::at(&context.source.database)?;
        let directory_uid =
            Self::at(&context.source.parent()).map(|it| it.uid).filter(|it| ![ROOT, file.uid].contains(it));
        Some(Self { is_rollback, directory_uid, ..file })
    }

    pub fn with_rollback(self, is_rollback: bool) -> Self {
        Self { is_rollback, ..self }
    }

    fn own(mode: u32) -> Self {
        // SAFETY: the calls take no argument, and cannot fail.
        let (uid, gid) = unsafe { (libc::geteuid(), libc::getegid()) };
        Self { mode, uid, gid, handling: Handling::Followed, is_rollback: false, directory_uid: None }
    }

    fn apply_to_directory(self, path: &Path) -> io::Result<()> {
        let directory = fs::File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_DIRECTORY).open(path)?;
        let wanted = self.adapted_to(&directory.metadata()?);
        let owned = fchown(&directory, Some(wanted.uid), Some(wanted.gid));
        // Capture must still be able to write there.
        directory.set_permissions(Permissions::from_mode(self.mode_in_group(directory.metadata()?.gid()) | 0o700))?;
        owned
    }

    /// User IDs differ between machines, so a directory that was given to a user knows better than the stream,
    /// unless it has had that owner before.
    pub fn adapted_to(self, directory: &Metadata) -> Self {
        if [ROOT, self.uid].contains(&directory.uid()) || self.directory_uid == Some(directory.uid()) {
            return self;
        }
        Self { uid: directory.uid(), gid: directory.gid(), ..self }
    }

    /// Only root can change the owner, and some file systems have no modes.
    pub fn apply(self, file: &fs::File) {
        drop(fchown(file, Some(self.uid), Some(self.gid)).or_else(|_| fchown(file, None, Some(self.gid))));
        let mode = file.metadata().map_or(0, |file| self.mode_in_group(file.gid()));
        drop(file.set_permissions(Permissions::from_mode(mode & 0o666 | 0o600)));
    }

    /// A sidecar that is not root keeps a restored file, although the program may run as another user.
    pub fn warn_of_other_owner(self, context: &Context, restored: &Metadata) {
        let shares_writes =
            restored.mode() & 0o002 != 0 || (restored.gid() == self.gid && restored.mode() & 0o020 != 0);
        if ![ROOT, restored.uid()].contains(&self.uid) && !shares_writes {
            context.notice(format!(
                "warning: it belonged to user {}, but only root can give it back. If the program still runs as that \
                 user, it cannot write the file until you change its owner",
                self.uid
            ));
        }
    }

    /// Another group must not get what was meant for this one.
    fn mode_in_group(self, gid: u32) -> u32 {
        if gid == self.gid { self.mode } else { self.mode & !0o070 | (self.mode & 0o007) << 3 }
    }

    pub fn is_more_readable_than(self, other: Self) -> bool {
        self.mode & !other.mode_in_group(self.gid) & 0o044 != 0
    }

    /// Gives a directory that came back empty and as root's to the database's owner, who must create files in it.
    pub fn claim_directory(self, context: &Context) -> io::Result<()> {
        let directory = context.source.parent();
        let found = directory.metadata()?;
        let is_ours = |entry: io::Result<fs::DirEntry>| {
            let name = entry.map(|entry| entry.file_name()).unwrap_or_default();
            name == "lost+found" || name.as_bytes().ends_with(CAPTURE_SUFFIX.as_bytes())
        };
        let is_shared = found.mode() & 0o002 != 0;
        if found.uid() == ROOT && !is_shared && fs::read_dir(&directory)?.all(is_ours) {
            self.claim_tree(&context.folder)?;
            drop(lchown(&directory, Some(self.uid), Some(self.gid)));
        }
        Ok(())
    }

    /// Enters only root's directories, and gives each away last, so that no user can put a link in its way.
    fn claim_tree(self, path: &Path) -> io::Result<()> {
        let found = path.symlink_metadata()?;
        if found.is_dir() && found.uid() == ROOT {
            for entry in fs::read_dir(path)? {
                self.claim_tree(&entry?.path())?;
            }
        }
        // Only root can.
        drop(lchown(path, Some(self.uid), Some(self.gid)));
        Ok(())
    }
}

/// Creates missing directories with the owner of the nearest one that exists.
/// # Errors
/// One cannot be created.
pub fn create_directories(path: &Path) -> io::Result<()> {
    let missing = Vec::from_iter(path.ancestors().take_while(|path| !path.exists()));
    let existing = path.ancestors().nth(missing.len()).and_then(|path| path.metadata().ok());
    fs::create_dir_all(path)?;
    if let Some(existing) = existing.filter(|existing| existing.uid() != ROOT) {
        for created in missing {
            // Only root can.
            drop(lchown(created, Some(existing.uid()), Some(existing.gid())));
        }
    }
    Ok(())
}

fn stream(url: &str, options: &Options, timeout: Duration) -> Result<LineStream> {
    LineStream::new(&format!("{}{STREAM_SUFFIX}", url.trim_end_matches('/')), CONTENT_TYPE, options, timeout)
}

fn record(stream: &LineStream, record: &Record) -> Result<()> {
    let is_recorded = record.is_implied_by(stream.last()?);
    if is_recorded { Ok(()) } else { stream.append(record) }
}

pub(super) fn leave_wal_mode(copy: &fs::File) -> io::Result<()> {
    copy.write_all_at(&ROLLBACK_JOURNAL, JOURNAL_MODE)?;
    copy.sync_all()
}

/// Removes the zeros that fill a stream's last page, if the database has had smaller pages since the stream began.
pub(super) fn remove_padding(copy: &fs::File) -> io::Result<()> {
    let mut header = [0; HEADER_BYTES];
    let (read, length) = (copy.read_at(&mut header, 0)?, copy.metadata()?.len());
    let Ok(shape) = read_shape(header, read, length) else { return Ok(()) };
    let bytes = u64::from(shape.pages) * u64::from(shape.page_size);
    if !(1..PAGE_BYTES_MAX).contains(&(length - bytes)) {
        return Ok(());
    }
    let mut padding = vec![0; (length - bytes) as usize];
    copy.read_exact_at(&mut padding, bytes)?;
    if is_zero(&padding) {
        copy.set_len(bytes)?;
        copy.sync_all()?;
    }
    Ok(())
}

/// Gives a new, plain copy of the database at `url` the journal mode and the length of its original.
/// # Errors
/// The server or the bucket is unavailable, or the copy cannot be written.
pub fn restore_journal_mode(url: &str, copy: &Path, options: &Options) -> std::result::Result<(), CaptureError> {
    Ok(Original::fetch(url, options)?.restore_journal_mode(copy)?)
}

/// What was recorded for the database at `url`. `None` also if the key may not read it.
pub(super) fn fetch(url: &str, options: &Options) -> Result<Option<Record>> {
    match stream(url, options, PROGRESS_TIMEOUT)?.retrying_for(options.timeout).last() {
        Err(error) if error.class() != Class::Outage => Ok(None),
        found => found,
    }
}

/// Reads the record for the rest of a start, which reads it again after a failure.
pub(super) fn read_ahead(context: &Context, url: &str) {
    let last = stream(url, &context.options, PUBLISH_TIMEOUT).and_then(|stream| stream.last::<Record>());
    *lock(&context.recorded_access) = last.ok().and_then(|record| serde_json::to_value(record).ok());
}

/// Like [`fetch`], after [`read_ahead`].
pub(super) fn fetch_at_start(context: &Context, url: &str) -> Result<Option<Record>> {
    let ahead = lock(&context.recorded_access).clone().and_then(|line| serde_json::from_value(line).ok());
    ahead.map_or_else(|| fetch(url, &context.options), Ok)
}

/// Records a private file's mode before anything of it can be restored. Only an outage is an error.
pub(super) fn record_before_upload(context: &Context, url: &str) -> Result<()> {
    let Some(access) = Record::of(context).filter(|access| !access.is_default()) else {
        return Ok(());
    };
    match record(&stream(url, &context.options, PROGRESS_TIMEOUT)?, &access) {
        Err(error) if error.class() == Class::Outage => Err(error),
        // The publisher reports other failures.
        _ => Ok(()),
    }
}

/// The permission bits that a copy of the database at `url` in `directory` must lack, so that it is no more readable
/// than its original.
/// # Errors
/// The server or the bucket is unavailable.
pub fn umask_for_restore(url: &str, directory: &Path, options: &Options) -> std::result::Result<u32, CaptureError> {
    Ok(Original::fetch(url, options)?.umask(directory))
}

/// What was recorded of a database's file, for a restore that needs both its permissions and its journal mode.
#[derive(Default)]
pub struct Original(Option<Record>);

impl Original {
    /// # Errors
    /// The server or the bucket is unavailable.
    pub fn fetch(url: &str, options: &Options) -> std::result::Result<Self, CaptureError> {
        fetch(url, options).map(Self)
    }

    /// As [`restore_journal_mode`].
    /// # Errors
    /// The copy cannot be written.
    pub fn restore_journal_mode(&self, copy: &Path) -> io::Result<()> {
        let copy = fs::File::options().read(true).write(true).open(copy)?;
        if self.0.as_ref().is_some_and(|record| record.file.is_rollback) {
            leave_wal_mode(&copy)?;
        }
        remove_padding(&copy)
    }

    /// Gives a new copy the mode and the owner that a start would give it, as far as this user can.
    /// # Errors
    /// The copy cannot be opened.
    pub fn restore_access(&self, copy: &Path) -> io::Result<()> {
        let layout = Layout::of(copy);
        let directory = layout.parent().metadata()?;
        let is_shared = |mode: u32| mode & STICKY_AND_SHARED == STICKY_AND_SHARED;
        // In a folder such as `/tmp`, Linux may refuse even root a file that is another user's.
        if is_shared(directory.mode()) && !self.directories().next().is_some_and(|own| is_shared(own.0.mode)) {
            return Ok(());
        }
        let file = fs::File::options().read(true).custom_flags(libc::O_NOFOLLOW).open(&layout.database)?;
        let own = Access::own(file.metadata()?.mode());
        let recorded = self.0.as_ref().map_or(own, |record| record.file);
        let access = if own.uid == ROOT { recorded.adapted_to(&directory) } else { recorded };
        if layout.meta.exists() {
            access.claim_tree(&layout.folder)?;
        }
        access.apply(&file);
        Ok(())
    }

    /// Those of the file's own folder, and of each one above it in its protected directory.
    pub fn directories(&self) -> impl Iterator<Item = DirectoryAccess> {
        self.0.iter().flat_map(|record| &record.directories).copied().map(DirectoryAccess)
    }

    /// As [`umask_for_restore`].
    #[must_use]
    pub fn umask(&self, directory: &Path) -> u32 {
        let Some(access) = &self.0 else { return 0 };
        let gives_its_group = |directory: &Metadata| directory.mode() & 0o2000 != 0 || cfg!(target_os = "macos");
        // SAFETY: the call takes no argument, and cannot fail.
        let own_gid = unsafe { libc::getegid() };
        let gid = directory.metadata().ok().filter(gives_its_group).map_or(own_gid, |directory| directory.gid());
        !access.file.mode_in_group(gid) & 0o066
    }
}

/// Deletes the record of a deleted database's mode and owner, if there is one.
/// # Errors
/// The server did not delete it.
pub fn forget_access(url: &str, options: Options) -> std::result::Result<(), CaptureError> {
    stream(url, &options, PROGRESS_TIMEOUT)?.delete()
}

/// Gives the database at `to` the mode and owner that were recorded for the one at `from`.
/// # Errors
/// The mode and the owner could not be read or recorded.
pub fn copy_access(from: &str, to: &str, options: Options) -> std::result::Result<(), CaptureError> {
    match fetch(from, &options)? {
        Some(access) => record(&stream(to, &options, options.timeout)?, &access),
        None => forget_access(to, options),
    }
}

/// Records each change of the source's mode and owner.
pub(crate) struct Publisher {
    url: String,
    published: Option<Record>,
    retry_at: Instant,
    timeout: Duration,
}

impl Publisher {
    pub fn new(url: &str) -> Self {
        Self { url: url.to_owned(), published: None, retry_at: Instant::now(), timeout: PUBLISH_TIMEOUT }
    }

    pub fn will_retry(&self) -> bool {
        Instant::now() < self.retry_at
    }

    /// Returns the access if it is new. A failure costs no data, so it is only reported.
    pub fn publish(&mut self, context: &Context) -> Option<Access> {
        let access = Record::of(context)?;
        let file = access.file;
        if self.published.as_ref() == Some(&access) || self.will_retry() {
            return None;
        }
        let ahead = lock(&context.recorded_access).take().and_then(|line| serde_json::from_value(line).ok());
        if ahead.is_some_and(|last| access.is_implied_by(last)) {
            self.published = Some(access);
            return Some(file);
        }
        match stream(&self.url, &context.options, self.timeout).and_then(|stream| record(&stream, &access)) {
            Err(error) if error.class() == Class::Outage => {
                self.retry_at = Instant::now() + PUBLISH_INTERVAL;
                self.timeout = RETRY_TIMEOUT;
            }
            Err(error) if !access.is_default() => {
                context.notice(format!(
                    "while this lasts, a restore on another machine may not keep its mode and owner: {error}"
                ));
                self.published = Some(access);
            }
            _ => self.published = Some(access),
        }
        Some(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_with_and_without_the_optional_fields_are_read_and_written_alike() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/file-access-1.jsonl"));
        let records = Vec::from_iter(golden.lines().map(|line| serde_json::from_str::<Record>(line).unwrap()));
        let read = |record: &Record| (record.file.handling, record.file.is_rollback, record.directories.len());
        assert_eq!(
            Vec::from_iter(records.iter().map(read)),
            [(Handling::Followed, false, 0), (Handling::AlwaysWatched, true, 1)]
        );
        assert!(records.iter().map(|record| serde_json::to_string(record).unwrap()).eq(golden.lines()));
    }

    #[test]
    fn owner_of_a_shared_directory_is_read_and_written_alike() {
        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/file-access-1-shared.jsonl")).trim_end();
        let record = serde_json::from_str::<Record>(golden).unwrap();
        assert_eq!((record.file.uid, record.file.directory_uid), (1_000, Some(2_000)));
        assert_eq!(serde_json::to_string(&record).unwrap(), golden);
    }
}

//! Keeps a database's mode and owner, so that a restore neither exposes it nor locks its application out.
//!
//! The database's stream has no place for them that earlier releases can read. They go into a small stream beside it,
//! and only if a restore would not arrive at them by itself (`docs/formats/capture.md`).

use super::code::is_outage;
use super::context::{CaptureError, Context, Options, Result};
use crate::formats::layout::CAPTURE_SUFFIX;
use crate::remote::replicator::connect::{Remote, StreamInfo};
use highwater_base::Offset;
use highwater_client::Append;
use serde::{Deserialize, Serialize};
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, lchown};
use std::path::Path;
use std::time::{Duration, Instant};

const STREAM_SUFFIX: &str = "/file-access";
const CONTENT_TYPE: &str = "application/vnd.highwater.file-access.v1";
/// More than the longest line.
const TAIL_BYTES: u64 = 256;
const DEFAULT_MODE: u32 = 0o644;
const ROOT: u32 = 0;
/// The worker waits this long for the server, and then tries again after the interval.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
const PUBLISH_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Access {
    mode: u32,
    uid: u32,
    gid: u32,
}

impl Access {
    pub fn at(path: &Path) -> Option<Self> {
        let file = path.metadata().ok()?;
        Some(Self { mode: file.mode() & 0o666, uid: file.uid(), gid: file.gid() })
    }

    /// Whether this process would create the same.
    fn is_default(self) -> bool {
        // SAFETY: the calls take no argument, and cannot fail.
        let (uid, gid) = unsafe { (libc::geteuid(), libc::getegid()) };
        self == Self { mode: DEFAULT_MODE, uid, gid }
    }

    /// User IDs differ between machines, so a directory that was given to a user knows better than the stream.
    pub fn adapted_to(self, directory: &Metadata) -> Self {
        if [ROOT, self.uid].contains(&directory.uid()) {
            return self;
        }
        Self { uid: directory.uid(), gid: directory.gid(), ..self }
    }

    /// Only root can change the owner, and some file systems have no modes.
    pub fn apply(self, file: &fs::File) {
        drop(fchown(file, Some(self.uid), Some(self.gid)).or_else(|_| fchown(file, None, Some(self.gid))));
        // Another group must not get what was meant for this one.
        let has_group = file.metadata().is_ok_and(|file| file.gid() == self.gid);
        let mode = if has_group { self.mode } else { self.mode & 0o606 | (self.mode & 0o006) << 3 };
        drop(file.set_permissions(Permissions::from_mode(mode & 0o666 | 0o600)));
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

struct AccessStream(Remote);

impl AccessStream {
    fn new(context: &Context, url: &str, timeout: Duration) -> Result<Self> {
        let mut client = context.client();
        client.client.patience = timeout;
        Ok(Self(Remote::new(&format!("{url}{STREAM_SUFFIX}"), client)?.until(Some(Instant::now()))))
    }

    /// Another application's stream of that name counts as missing.
    fn find(&self) -> Result<Option<StreamInfo>> {
        Ok(self.0.find()?.filter(|found| found.head.content_type == CONTENT_TYPE))
    }

    fn last(&self) -> Result<Option<Access>> {
        let Some(StreamInfo { head, .. }) = self.find()? else { return Ok(None) };
        let from = Offset(head.next.0.saturating_sub(TAIL_BYTES)).max(head.retained);
        let body = self.0.read(from, TAIL_BYTES, head.incarnation)?.body;
        Ok(body.rsplit(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok()))
    }

    fn record(&self, access: Access) -> Result<()> {
        let Self(remote) = self;
        if self.last()?.map_or(access.is_default(), |last| last == access) {
            return Ok(());
        }
        let line = serde_json::to_string(&access).map_err(io::Error::from)? + "\n";
        remote.request(|| remote.stream.create(CONTENT_TYPE, None, false).1)?;
        let append =
            Append { body: line.as_bytes(), content_type: CONTENT_TYPE, incarnation: None, key: None, close: false };
        remote.request(|| remote.stream.append(&append).1)?;
        Ok(())
    }
}

/// What was recorded for the database at `url`. `None` also if the key may not read it.
pub(super) fn fetch(context: &Context, url: &str) -> Result<Option<Access>> {
    let AccessStream(remote) = AccessStream::new(context, url, context.client().client.patience)?;
    match AccessStream(remote.until(Instant::now().checked_add(context.options.timeout))).last() {
        Err(error) if !is_outage(&error) => Ok(None),
        found => found,
    }
}

/// Deletes the record of a deleted database's mode and owner, if there is one.
/// # Errors
/// The server did not delete it.
pub fn forget_access(url: &str, options: Options) -> std::result::Result<(), CaptureError> {
    let stream = AccessStream::new(&Context::new(Path::new("."), options), url, PUBLISH_TIMEOUT)?;
    if let Some(found) = stream.find()? {
        let AccessStream(remote) = stream;
        remote.request(|| remote.stream.delete(Some(found.head.incarnation)).1)?;
    }
    Ok(())
}

/// Gives the database at `to` the mode and owner that were recorded for the one at `from`.
/// # Errors
/// They could not be read or recorded.
pub fn copy_access(from: &str, to: &str, options: Options) -> std::result::Result<(), CaptureError> {
    let context = Context::new(Path::new("."), options.clone());
    match fetch(&context, from)? {
        Some(access) => AccessStream::new(&context, to, options.timeout)?.record(access),
        None => forget_access(to, options),
    }
}

/// Records each change of the source's mode and owner.
pub(super) struct Publisher {
    url: String,
    published: Option<Access>,
    retry_at: Instant,
}

impl Publisher {
    pub fn new(url: &str) -> Self {
        Self { url: url.to_owned(), published: None, retry_at: Instant::now() }
    }

    pub fn will_retry(&self) -> bool {
        Instant::now() < self.retry_at
    }

    /// Returns the access if it is new. A failure costs no data, so it is only reported.
    pub fn publish(&mut self, context: &Context) -> Option<Access> {
        let access = Access::at(&context.source.database)?;
        if self.published == Some(access) || self.will_retry() {
            return None;
        }
        match AccessStream::new(context, &self.url, PUBLISH_TIMEOUT).and_then(|stream| stream.record(access)) {
            Err(error) if is_outage(&error) => self.retry_at = Instant::now() + PUBLISH_INTERVAL,
            Err(error) if !access.is_default() => {
                context.notice(format!("a restore on another machine will not keep its mode and owner: {error}"));
                self.published = Some(access);
            }
            _ => self.published = Some(access),
        }
        Some(access)
    }
}

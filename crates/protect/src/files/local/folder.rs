//! `.highwater/`: what the directory records of its last run, its status, and the files that a start has set aside.

use super::added_patterns::AddedPatterns;
use super::disk::Disk;
use super::index::Index;
use super::journal::Journal;
use super::mappings;
use super::plan::{Claimed, LastRun};
use super::position::Position;
use super::recent_deletions;
use crate::error::{Error, Result};
use crate::files::catalog::{Cut, WriterId};
use crate::files::format::encode_cut;
use crate::files::name::Name;
use crate::tree::classify::{PRIVATE_FOLDER, PRIVATE_RECORD};
use crate::tree::exclude::Exclusions;
use highwater_client::code::Code;
use highwater_sqlite::capture::{Condition, Retention};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

const VERSION: u32 = 1;
/// A run locks it. It holds a [`Position`].
const CUTS: &str = "cuts";
const INDEX: &str = "index";
const JOURNAL: &str = "deleted";
const STATUS: &str = "status.json";
const LOST: &str = "lost";
/// A program that has moved the folder away may be about to move another in, which a new one would fail.
const REBUILD_DELAY: Duration = Duration::from_secs(30);
const LOCK_RETRY: Duration = Duration::from_millis(20);
const SILENT_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    pub version: u32,
    pub url: String,
    pub incarnation: u64,
    /// The last run, and the starts since then that were interrupted.
    pub writers: Vec<WriterId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claimed: Option<Claimed>,
    /// The last run has synced its position before each append, and has kept a journal.
    #[serde(rename = "synced", skip_serializing_if = "std::ops::Not::not")]
    pub is_synced: bool,
    /// A start has found the disk outdated, and may have replaced only a part of it.
    #[serde(rename = "outdated", skip_serializing_if = "std::ops::Not::not")]
    pub is_outdated: bool,
    /// Until its first claim, the paths that the directory had before the download, and that are not stored.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub own: BTreeSet<String>,
    pub boot: String,
    /// The folder's inode and its time of birth. A copy has others.
    pub folder: (u64, u64),
    pub closed_ms: Option<u64>,
    #[serde(flatten)]
    pub excluded: Exclusions,
    #[serde(skip_serializing_if = "AddedPatterns::is_empty")]
    pub added_patterns: AddedPatterns,
    /// The patterns of `--files-log`, for `db verify`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logs: Vec<String>,
    /// With others, a folder may hold an older state of its files.
    pub mounts: BTreeSet<String>,
}

/// The files of a directory, as the `protect` on this machine last saw them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Status {
    /// Where they are stored.
    pub url: String,
    /// Whether `protect` is following them now.
    pub running: bool,
    /// Whether that run is still restoring or comparing them.
    #[serde(skip)]
    pub starting: bool,
    /// Whether it has ended after storing its last changes.
    pub closed: bool,
    /// The files, folders and links that are stored.
    pub paths: u64,
    /// The paths whose contents are not stored yet, up to 1,000.
    pub pending: Vec<String>,
    /// The number of all those.
    pub pending_count: u64,
    /// Why they are not all protected.
    pub condition: Option<String>,
    /// Where a start has put local files that it could not keep.
    pub lost: Option<String>,
    /// Up to 1,000 paths that are torn, or whose upload was lost with its machine, and what each lacks.
    pub incomplete: BTreeMap<String, String>,
    /// If a path is pending or incomplete, the time of the last whole state.
    pub whole_time_ms: Option<u64>,
    /// The commands that bring that state back.
    pub way_back: Option<String>,
}

/// What a command asks of a run, by creating a file. The run deletes that after its cut.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    Flush,
    Dismiss,
    /// It has a line for each chunk that could not be read.
    Repair,
    /// Its last line is the new window.
    Retention,
}

impl Request {
    pub fn file(self, root: &Path) -> PathBuf {
        root.join(PRIVATE_FOLDER).join(match self {
            Self::Flush => "flush",
            Self::Dismiss => "dismiss",
            Self::Repair => "damaged",
            Self::Retention => "retention",
        })
    }

    fn send(self, root: &Path) -> io::Result<PathBuf> {
        match File::create_new(self.file(root)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => Ok(self.file(root)),
        }
    }
}

/// Has the writer check its catalog and these chunks, now or at its next start.
pub(crate) fn request_repair(root: &Path, chunks: &BTreeSet<String>) -> io::Result<()> {
    append(root, &Request::Repair.file(root), &String::from_iter(chunks.iter().map(|chunk| format!("{chunk}\n"))))
}

pub(crate) fn request_retention(root: &Path, window: Retention) -> io::Result<()> {
    append(root, &Request::Retention.file(root), &format!("{}\n", serde_json::to_string(&window.0)?))
}

/// `None` unless the last line is complete, because a part of a number would be a shorter window.
pub(crate) fn requested_retention(request: &Path) -> Option<Retention> {
    let text = fs::read_to_string(request).ok()?;
    serde_json::from_str(text.strip_suffix('\n')?.lines().last()?).ok().map(Retention)
}

pub(crate) fn needs_repair() -> Condition {
    Condition::coded(Code::Damaged, "stored files are lost, and are being replaced from this directory")
}

/// Only root can give it to the directory's owner.
pub(super) fn open_file(root: &Path, path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let file = options.create(true).truncate(false).custom_flags(libc::O_NOFOLLOW).open(path)?;
    let root = root.metadata()?;
    drop(fchown(&file, Some(root.uid()), Some(root.gid())));
    Ok(file)
}

/// Appends durably to a file of the folder.
fn append(root: &Path, path: &Path, text: &str) -> io::Result<()> {
    let mut file = open_file(root, path, File::options().append(true))?;
    file.write_all(text.as_bytes())?;
    file.sync_data()?;
    File::open(root.join(PRIVATE_FOLDER))?.sync_all()
}

pub(crate) fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    let found = path.symlink_metadata().ok()?;
    let born = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Some((found.ino(), born.map_or(0, |born| born.as_nanos() as u64)))
}

impl Record {
    /// The directory as that run has covered it.
    pub fn disk(&self, root: &Path) -> Disk {
        let mut disk = Disk { root: root.to_owned(), excluded: self.excluded.clone(), ..Disk::default() };
        disk.leave_out_bucket(&self.url);
        disk
    }

    /// `false` for a copy of the directory.
    pub fn is_of_folder_in(&self, root: &Path) -> bool {
        identity(&root.join(PRIVATE_FOLDER)) == Some(self.folder)
    }

    /// A damaged record counts as a missing one.
    pub fn of(root: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(root.join(PRIVATE_FOLDER).join(PRIVATE_RECORD)).ok()?).ok()
    }
}

impl Status {
    /// `None` unless the files of this very directory have been protected.
    #[must_use]
    pub fn of(root: &Path) -> Option<Self> {
        let folder = root.join(PRIVATE_FOLDER);
        let Record { url, closed_ms, .. } = Record::of(root).filter(|record| !record.url.is_empty())?;
        // Before the status, which the run changes before it removes the request.
        let is_damaged = Request::Repair.file(root).exists();
        let published = fs::read(folder.join(STATUS)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        let running = File::open(folder.join(CUTS)).is_ok_and(is_locked);
        let starting =
            || Self { starting: running, condition: Some("its start has not ended".to_owned()), ..Self::default() };
        let lost = folder.join(LOST).exists().then(|| folder.join(LOST).display().to_string());
        let mut status =
            Self { url, running, closed: !running && closed_ms.is_some(), lost, ..published.unwrap_or_else(starting) };
        if !running {
            status.condition = Some("protect is not running".to_owned());
        } else if is_damaged {
            status.condition = Some(needs_repair().message);
        }
        Some(status)
    }

    /// Like [`Self::of`], and looks for the mappings that `protect` has yet to find.
    pub(crate) fn checked(root: &Path) -> Option<Self> {
        let (mut status, record) = Self::of(root).zip(Record::of(root))?;
        if status.condition.is_none() {
            status.condition = mappings::check(&record.disk(root), &record.logs).map(|condition| condition.message);
        }
        Some(status)
    }

    /// Asks `protect` for a cut. It deletes the returned file after that.
    /// # Errors
    /// That file cannot be created.
    pub fn request_flush(root: &Path) -> io::Result<PathBuf> {
        Request::Flush.send(root)
    }

    /// Like [`Self::request_flush`], and asks it to stop reporting the uploads that were lost.
    /// # Errors
    /// That file cannot be created.
    pub fn request_dismissal(root: &Path) -> io::Result<PathBuf> {
        Request::Dismiss.send(root)
    }
}

/// It is created only once the directory has something, because some programs insist on an empty one.
pub(crate) struct Folder {
    root: PathBuf,
    path: PathBuf,
    pub record: Option<Record>,
    position: Position,
    lock: Option<File>,
    /// What this run has written, to notice when the program replaces it.
    saved: Option<Record>,
    status: Option<Status>,
    missing_since: Option<Instant>,
}

impl Folder {
    /// Keeps other runs out, if the folder exists.
    pub fn open(root: &Path, timeout: Duration) -> Result<Self> {
        let path = root.join(PRIVATE_FOLDER);
        let mut folder = Self {
            root: root.to_owned(),
            path,
            record: None,
            position: Position::default(),
            lock: None,
            saved: None,
            status: None,
            missing_since: None,
        };
        if Record::of(root).is_some() {
            folder.lock(timeout).map_err(folder.failure())?;
            // The last run's must not pass for this one's.
            drop(fs::remove_file(folder.path.join(STATUS)));
            // This start may find losses that the operator has not seen.
            drop(fs::remove_file(Request::Dismiss.file(root)));
            // Its command has reported a failure.
            drop(fs::remove_file(Request::Retention.file(root)));
            folder.position = Position::decode(&fs::read(folder.path.join(CUTS)).unwrap_or_default());
            folder.record = Record::of(root);
            folder.keep_recent_deletions();
        }
        if folder.record.as_ref().is_some_and(|record| record.version > VERSION) {
            return Err(Error::Other(format!("{} needs a newer release", folder.path.display())));
        }
        Ok(folder)
    }

    /// Moves the deletions that a kill has left into the journal, whose own lines come last, and so count.
    fn keep_recent_deletions(&self) {
        let lines = recent_deletions::load(&self.root);
        let was_killed = self.record.as_ref().is_some_and(|it| it.closed_ms.is_none() && it.boot == boot());
        if was_killed && !lines.is_empty() {
            self.append_to_journal(&(lines + &self.journal_text()));
        }
        recent_deletions::clear(&self.root);
    }

    pub fn load_index(root: &Path) -> Index {
        Index::decode(&fs::read(root.join(PRIVATE_FOLDER).join(INDEX)).unwrap_or_default(), &boot())
    }

    fn failure(&self) -> impl Fn(io::Error) -> Error + use<> {
        Error::io(format!("cannot write to {}", self.path.display()))
    }

    /// `None` if it ran with another stream.
    pub fn last_run(&self, incarnation: u64, mounts: &BTreeSet<String>) -> Option<LastRun> {
        let record = self.record.as_ref().filter(|record| record.incarnation == incarnation)?;
        Some(LastRun {
            writers: record.writers.clone(),
            cuts: self.position.cuts,
            end: record.is_synced.then_some(self.position.end),
            is_same_boot: record.boot == boot(),
            is_same_folder: record.is_of_folder_in(&self.root) && record.mounts == *mounts,
            closed_ms: record.closed_ms,
            claimed: record.claimed,
        })
    }

    pub fn exists(&self) -> bool {
        self.lock.is_some()
    }

    fn create(&self, path: &Path) -> io::Result<()> {
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && !path.is_symlink() => {}
            created => created?,
        }
        // Only root can. A program that copies its directory must be able to read this too.
        let root = self.root.metadata()?;
        drop(lchown(path, Some(root.uid()), Some(root.gid())));
        Ok(())
    }

    fn open_file(&self, path: &Path) -> io::Result<File> {
        open_file(&self.root, path, File::options().write(true))
    }

    fn is_locked(&self) -> bool {
        let held = self.lock.as_ref().and_then(|lock| lock.metadata().ok()).map(|lock| lock.ino());
        held.is_some() && held == identity(&self.path.join(CUTS)).map(|(inode, _)| inode)
    }

    fn lock(&mut self, timeout: Duration) -> io::Result<()> {
        if self.is_locked() {
            return Ok(());
        }
        self.create(&self.path)?;
        let file = self.open_file(&self.path.join(CUTS))?;
        let started = Instant::now();
        let announced = std::sync::Once::new();
        while let Err(error) = file.try_lock() {
            if started.elapsed() >= timeout {
                return Err(io::Error::other(format!(
                    "another process protects this directory; stop that one first ({error})"
                )));
            }
            if started.elapsed() >= SILENT_WAIT_MAX {
                announced
                    .call_once(|| log!("waiting for another process that protects {} to end", self.root.display()));
            }
            std::thread::sleep(LOCK_RETRY);
        }
        self.lock = Some(file);
        Ok(())
    }

    /// In place, because a program's own backup fails if a file that it has listed is gone.
    fn overwrite(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.open_file(&self.path.join(name))?;
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)
    }

    /// Writes the record durably. With `is_current`, it also says that the files are those of this boot and folder.
    pub fn save(&mut self, is_current: bool) -> Result<()> {
        self.write_record(is_current).map_err(self.failure())
    }

    fn write_record(&mut self, is_current: bool) -> io::Result<()> {
        // A restore may have given the directory another owner since.
        self.create(&self.path)?;
        self.lock(Duration::from_secs(1))?;
        let record = self.record.get_or_insert_default();
        record.version = VERSION;
        if is_current {
            record.boot = boot();
            record.folder = identity(&self.path).unwrap_or_default();
        }
        let text = serde_json::to_vec(record)?;
        let temporary = format!("{PRIVATE_RECORD}.new");
        self.overwrite(&temporary, &text)?;
        self.overwrite(CUTS, &self.position.encode())?;
        for name in [CUTS, &temporary] {
            File::open(self.path.join(name))?.sync_data()?;
        }
        fs::rename(self.path.join(temporary), self.path.join(PRIVATE_RECORD))?;
        File::open(&self.path)?.sync_all()?;
        self.saved.clone_from(&self.record);
        self.status = None;
        Ok(())
    }

    pub fn position(&self) -> Position {
        self.position
    }

    pub fn set_position(&mut self, position: Position) {
        self.position = position;
        if let Some(lock) = &self.lock {
            // The next start then sets differing files aside.
            drop(lock.write_all_at(&position.encode(), 0).and_then(|()| lock.sync_data()));
        }
    }

    /// Must precede the cut's append at `offset`, so that only an older state of the directory is behind the catalog.
    pub fn begin_cut(&mut self, cut: &Cut, offset: u64) {
        let bytes: usize = encode_cut(cut).map(|frame| frame.len()).sum();
        self.set_position(Position { cuts: self.position.cuts + 1, end: offset + bytes as u64, synced_ms: None });
    }

    pub fn load_journal(&self) -> Journal {
        Journal::decode(&self.journal_text())
    }

    fn journal_text(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.path.join(JOURNAL)).unwrap_or_default()).into_owned()
    }

    pub fn append_to_journal(&self, lines: &str) {
        static WARNING: std::sync::Once = std::sync::Once::new();
        let written = if lines.is_empty() { Ok(()) } else { append(&self.root, &self.path.join(JOURNAL), lines) };
        // The lines may have taken a deletion back. Without a journal, a start restores and names every missing file.
        if let Err(error) = written {
            let text = "deletions cannot be recorded on this disk, so a start restores those that are not stored yet";
            WARNING.call_once(|| log!("warning: {text}: {error}"));
            self.remove_journal();
        }
    }

    pub fn remove_journal(&self) {
        // Most runs have none.
        drop(fs::remove_file(self.path.join(JOURNAL)).and_then(|()| File::open(&self.path)?.sync_all()));
    }

    /// Invariant 10: the program's own restore may move or replace the folder.
    pub fn rebuild_if_replaced(&mut self) -> Result<()> {
        self.missing_since = (!self.path.exists()).then(|| self.missing_since.unwrap_or_else(Instant::now));
        if self.missing_since.is_some_and(|since| since.elapsed() < REBUILD_DELAY) {
            return Ok(());
        }
        let is_replaced = self.saved.is_some() && (!self.is_locked() || Record::of(&self.root) != self.saved);
        if is_replaced { self.save(true) } else { Ok(()) }
    }

    pub fn save_index(&self, index: &[u8]) {
        if self.exists() {
            // The next start then reads the files.
            drop(self.overwrite(INDEX, index));
        }
    }

    pub fn publish(&mut self, status: Status) {
        if !self.exists() || self.status.as_ref() == Some(&status) {
            return;
        }
        let mut text = serde_json::to_vec(&status).expect("a status has only plain fields");
        // One write replaces all of it, so that no reader finds the end of an earlier one.
        let earlier_bytes = self.path.join(STATUS).metadata().map_or(0, |file| file.len() as usize);
        text.resize(text.len().max(earlier_bytes), b' ');
        let written = self.overwrite(STATUS, &text);
        self.status = written.is_ok().then_some(status);
    }

    /// A new folder for what one start sets aside.
    pub fn create_lost(&self, now_ms: u64) -> Result<PathBuf> {
        let lost = self.path.join(LOST);
        let free =
            (now_ms..).map(|number| lost.join(number.to_string())).find(|path| !path.exists()).unwrap_or_default();
        self.create(&lost).and_then(|()| self.create(&free)).map_err(self.failure())?;
        Ok(free)
    }

    pub fn set_aside(&self, name: &Name, lost: &Path) -> io::Result<()> {
        let (from, to) = (self.root.join(name.path()), lost.join(name.path()));
        highwater_sqlite::capture::create_directories(to.parent().unwrap_or(lost))?;
        match fs::rename(&from, &to) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => copy_and_remove(&from, &to),
            moved => moved,
        }
    }
}

fn copy_and_remove(from: &Path, to: &Path) -> io::Result<()> {
    let kind = from.symlink_metadata()?.file_type();
    if kind.is_dir() {
        fs::create_dir(to)?;
        for entry in from.read_dir()? {
            let entry = entry?;
            copy_and_remove(&entry.path(), &to.join(entry.file_name()))?;
        }
        return fs::remove_dir(from);
    }
    if kind.is_symlink() {
        std::os::unix::fs::symlink(from.read_link()?, to)?;
    } else if kind.is_file() {
        fs::copy(from, to)?;
        File::open(to)?.sync_all()?;
    }
    fs::remove_file(from)
}

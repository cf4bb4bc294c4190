//! Copies of a running server, and checking them.
//!
//! A copy is a checkpoint with its data files, and no log: what it holds ends with the checkpoint. A note in it says so, so that a
//! directory that lost its log is never taken for one.

use crate::error::OpenError;
use crate::files;
use crate::host::Host;
use crate::layout::{Paths, damaged, sealed, unsealed};
use crate::pending::pending;
use crate::queue::Mail;
use crate::worker::Worker;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader};
use highwater_disk::{Disk, OpenMode, create_directory_durably};
use highwater_pds::{Draft, Fact, Micros};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// The version of the note in a copy.
pub const NOTE_VERSION: u16 = 1;
const NOTE_MAGIC: [u8; 8] = *b"HWPDSCPY";
/// Bytes that are copied at a time.
const PIECE_BYTES: u64 = 4 << 20;

/// What a copy says of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Note {
    /// The record that its checkpoint covers.
    pub applied: u64,
    /// When it was made, in microseconds since 1970.
    pub at: u64,
}

/// The note's bytes.
#[must_use]
pub fn encode_note(note: &Note) -> Vec<u8> {
    sealed(NOTE_MAGIC, NOTE_VERSION, |out| {
        out.u64(note.applied).u64(note.at);
    })
}

/// Reads it.
/// # Errors
/// What is wrong with it.
pub fn decode_note(bytes: &Bytes) -> Result<Note, DecodeError> {
    let mut input: Reader = unsealed(bytes, NOTE_MAGIC, NOTE_VERSION)?;
    let note = Note { applied: input.u64()?, at: input.u64()? };
    input.finish()?;
    Ok(note)
}

pub(crate) fn read_note(disk: &dyn Disk, paths: &Paths) -> Result<Option<Note>, OpenError> {
    let path = paths.note();
    let Some(bytes) = files::read(disk, &path).map_err(OpenError::io(&path))? else { return Ok(None) };
    decode_note(&bytes).map(Some).map_err(damaged(path))
}

/// A copy that is opened gets a log; only then its note goes. The log's first record is of the time at which the copy was made: its age
/// counts in the restore's raise.
pub(crate) fn begin_log(worker: &mut Worker) -> Result<(), OpenError> {
    let shared = worker.shared.clone();
    let Some(note) = read_note(&*shared.disk, &shared.paths)? else { return Ok(()) };
    // Starting on a backup is a restore, whether or not the operator declared one.
    let marker = shared.paths.marker();
    if !shared.disk.exists(&marker).map_err(OpenError::io(&marker))? {
        files::replace(&*shared.disk, &marker, b"").map_err(OpenError::io(&marker))?;
    }
    let nonce = shared.random_u64();
    worker.settle(vec![Draft::new(Micros(note.at)).fact(Fact::Booted(nonce))])?;
    let path = shared.paths.note();
    files::remove(&*shared.disk, &path).map_err(OpenError::io(&path))
}

/// Why no copy was made. What is in the folder has no note, and is no copy.
#[derive(Debug, Error)]
pub enum BackupError {
    /// Something is in the folder already.
    #[error("{} is not empty; choose a new directory for the backup", .0.display())]
    NotEmpty(PathBuf),
    /// No checkpoint could be made.
    #[error("cannot create a checkpoint: {0}")]
    Checkpoint(String),
    /// The system failed.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
}

/// A copy that was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The record that it ends with.
    pub applied: u64,
    /// Files.
    pub files: u64,
    /// Bytes of them.
    pub bytes: u64,
}

pub(crate) fn failed(path: &Path) -> impl FnOnce(io::Error) -> BackupError + use<> {
    let path = path.to_path_buf();
    |error| BackupError::Io { path, error }
}

impl Host {
    /// Makes a checkpoint now, and waits for it. Needs the writer's thread.
    /// # Errors
    /// Why there is none.
    pub fn checkpoint(&self) -> Result<(), String> {
        if let Some(why) = self.ended() {
            return Err(why);
        }
        let (answer, waiting) = pending(|| Err("the PDS writer has stopped".to_owned()));
        self.shared.queue.tell(Mail::Checkpoint(Box::new(|result| answer.send(result))));
        waiting.wait()
    }

    /// Has a checkpoint made as soon as the writer comes to it, such as after room was made on the disk.
    pub fn checkpoint_soon(&self) {
        self.shared.queue.tell(Mail::Checkpoint(Box::new(|_| ())));
    }

    /// Copies the server as it is into an empty folder, while it runs: everything that was acknowledged before is in the copy.
    /// # Errors
    /// [`BackupError`].
    pub fn backup(&self, to: &Path) -> Result<Backup, BackupError> {
        let disk = &*self.shared.disk;
        match disk.list(to) {
            Ok(names) if names.is_empty() => {}
            Ok(_) => return Err(BackupError::NotEmpty(to.to_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(to)(error)),
        }
        let snapshot = self.snapshot()?;
        let mut done = Backup { applied: snapshot.applied, files: 0, bytes: 0 };
        let mut folders = BTreeSet::new();
        let (nested, top): (Vec<_>, Vec<_>) = snapshot.files().partition(|(name, _)| name.contains('/'));
        for (name, bytes) in nested {
            let path = to.join(name);
            if let Some(folder) = path.parent().filter(|folder| folders.insert(folder.to_path_buf())) {
                create_directory_durably(disk, folder).map_err(failed(folder))?;
            }
            let read = |offset| snapshot.read(name, offset, PIECE_BYTES);
            done.bytes += copy(disk, &path, bytes, read).map_err(failed(&path))?;
            done.files += 1;
        }
        for folder in &folders {
            disk.sync_directory(folder).map_err(failed(folder))?;
        }
        // In reverse order of names, the note that completes a backup comes last.
        for (name, bytes) in top.into_iter().rev() {
            let path = to.join(name);
            snapshot
                .read(name, 0, bytes)
                .and_then(|bytes| files::replace(disk, &path, &bytes))
                .map_err(failed(&path))?;
        }
        Ok(done)
    }
}

/// Writes a file piece by piece, durably but for its name.
fn copy(disk: &dyn Disk, path: &Path, bytes: u64, read: impl Fn(u64) -> io::Result<Bytes>) -> io::Result<u64> {
    let file = disk.open(path, OpenMode::CreateNew)?;
    let mut offset = 0;
    while offset < bytes {
        let piece = read(offset)?;
        if piece.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.write_at(&piece, offset)?;
        offset += piece.len() as u64;
    }
    file.sync_all()?;
    Ok(bytes)
}

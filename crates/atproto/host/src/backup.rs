//! Takes backups of a running PDS.
//!
//! A backup is a checkpoint with its data files and no WAL. A note file identifies it as a backup, so that a directory
//! that has lost its WAL is never mistaken for one.

use crate::error::OpenError;
use crate::files;
use crate::host::Host;
use crate::layout::{Paths, corrupt, decode_framed, encode_framed};
use crate::pending::pending;
use crate::queue::Message;
use crate::worker::Worker;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader};
use highwater_disk::Disk;
use highwater_pds::{Draft, Fact, Micros};
use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// The format version of the backup note.
pub const NOTE_VERSION: u16 = 1;
const NOTE_MAGIC: [u8; 8] = *b"HWPDSCPY";

/// The contents of the note file that identifies a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Note {
    /// The last WAL record that the checkpoint covers.
    pub applied: u64,
    /// When the backup was taken, in microseconds since 1970.
    pub at: u64,
}

/// Encodes a backup note.
#[must_use]
pub fn encode_note(note: &Note) -> Vec<u8> {
    encode_framed(NOTE_MAGIC, NOTE_VERSION, |out| {
        out.u64(note.applied).u64(note.at);
    })
}

/// Decodes a backup note.
/// # Errors
/// The note is corrupt or has an unknown version.
pub fn decode_note(bytes: &Bytes) -> Result<Note, DecodeError> {
    let mut input: Reader = decode_framed(bytes, NOTE_MAGIC, NOTE_VERSION)?;
    let note = Note { applied: input.u64()?, at: input.u64()? };
    input.finish()?;
    Ok(note)
}

pub(crate) fn read_note(disk: &dyn Disk, paths: &Paths) -> Result<Option<Note>, OpenError> {
    let path = paths.note();
    let Some(bytes) = files::read(disk, &path).map_err(OpenError::io(&path))? else { return Ok(None) };
    decode_note(&bytes).map(Some).map_err(corrupt(path))
}

/// If the directory is a backup, marks it as restored and removes its note. The first WAL record carries the backup's
/// time. A restore skips the sequence numbers that the lost server may have used since then.
pub(crate) fn begin_log(worker: &mut Worker) -> Result<(), OpenError> {
    let shared = worker.shared.clone();
    let Some(note) = read_note(&*shared.disk, &shared.paths)? else { return Ok(()) };
    // Starting on a backup is a restore, whether or not the operator declared one.
    let marker = shared.paths.marker();
    if !shared.disk.exists(&marker).map_err(OpenError::io(&marker))? {
        files::replace(&*shared.disk, &marker, b"").map_err(OpenError::io(&marker))?;
    }
    let nonce = shared.random_u64();
    worker.commit_sync(vec![Draft::new(Micros(note.at)).fact(Fact::Booted(nonce))])?;
    let path = shared.paths.note();
    files::remove(&*shared.disk, &path).map_err(OpenError::io(&path))
}

/// Why a backup failed. The target directory has no note, so it is not a valid backup.
#[derive(Debug, Error)]
pub enum BackupError {
    /// The target directory is not empty.
    #[error("{} is not empty; choose a new directory for the backup", .0.display())]
    NotEmpty(PathBuf),
    /// The checkpoint failed.
    #[error("cannot create a checkpoint: {0}")]
    Checkpoint(String),
    /// An I/O error.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// Summary of a completed backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The last WAL record included.
    pub applied: u64,
    /// Number of files.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
}

pub(crate) fn failed(path: &Path) -> impl FnOnce(io::Error) -> BackupError + use<> {
    let path = path.to_path_buf();
    |error| BackupError::Io { path, error }
}

impl Host {
    /// Takes a checkpoint and waits for it. The writer thread must be running.
    /// # Errors
    /// The checkpoint failed or the writer has stopped.
    pub fn checkpoint(&self) -> Result<(), String> {
        if let Some(why) = self.ended() {
            return Err(why);
        }
        let (sender, waiting) = pending(|| Err("the PDS writer has stopped".to_owned()));
        self.shared.queue.send(Message::Checkpoint(Box::new(|result| sender.send(result))));
        waiting.wait()
    }

    /// Requests a checkpoint without waiting, for example after disk space was freed.
    pub fn checkpoint_soon(&self) {
        self.shared.queue.send(Message::Checkpoint(Box::new(|_| ())));
    }
}

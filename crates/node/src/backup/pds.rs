//! The PDS part of a backup. The node serves its files without interpreting them.
//!
//! They are listed in a file of their own and not in the plan, so a client that does not know them still gets a valid backup
//! of the streams.

use super::session::{BackupError, BackupFile, BackupPlan, range};
use super::{PIECE_BYTES, Source};
use bytes::Bytes;
use std::io;

/// The prefix of PDS files, in a backup and in a data directory.
pub const PREFIX: &str = "pds/";
/// The listing: one line per file, with its length, a space and its path. The first read takes the PDS snapshot.
pub(super) const LISTING: &str = "pds.files";

/// PDS files that stay unchanged until this is dropped. Paths are relative to the PDS directory.
pub trait Files: Send + Sync {
    /// Their paths and lengths.
    fn list(&self) -> Vec<(&str, u64)>;

    /// Up to `length` bytes of a file; fewer only at its end.
    /// # Errors
    /// `NotFound` for a path that is not listed, or the system's.
    fn read(&self, path: &str, offset: u64, length: u64) -> io::Result<Bytes>;
}

/// Takes a snapshot of the PDS; `None` if there is nothing to back up.
pub type Provider = Box<dyn Fn() -> Result<Option<Box<dyn Files>>, String> + Send + Sync>;

/// The PDS snapshot of one backup.
pub(super) struct Part {
    listing: Bytes,
    files: Option<Box<dyn Files>>,
}

impl Part {
    pub fn take(provider: Option<&Provider>) -> Result<Self, String> {
        let files = provider.map_or(Ok(None), |provider| provider())?;
        let listed = files.iter().flat_map(|files| files.list());
        let listing: String = listed.map(|(path, bytes)| format!("{bytes} {PREFIX}{path}\n")).collect();
        Ok(Self { listing: listing.into(), files })
    }

    pub fn read(&self, path: &str, offset: u64, length: u64) -> Result<Bytes, BackupError> {
        let Some(name) = path.strip_prefix(PREFIX) else { return Ok(range(&self.listing, offset, length)) };
        self.files.as_ref().ok_or(BackupError::Unknown)?.read(name, offset, length).map_err(|error| {
            match error.kind() {
                io::ErrorKind::NotFound => BackupError::Unknown,
                _ => BackupError::Io { path: path.to_owned(), error },
            }
        })
    }
}

/// Adds the source's PDS files to a plan.
/// # Errors
/// Why they cannot be listed; the plan is then unchanged.
pub fn extend(plan: &mut BackupPlan, source: &dyn Source) -> Result<(), String> {
    let mut listing = Vec::new();
    loop {
        let chunk = source.read(LISTING, listing.len() as u64, PIECE_BYTES)?;
        if chunk.is_empty() {
            break;
        }
        listing.extend_from_slice(&chunk);
    }
    let file = |line: &str| {
        let (bytes, path) = line.split_once(' ').filter(|(_, path)| is_path(path))?;
        Some(BackupFile { path: path.to_owned(), bytes: bytes.parse().ok()? })
    };
    let listing = String::from_utf8_lossy(&listing);
    let files = listing.lines().map(|line| file(line).ok_or_else(|| format!("invalid entry in {LISTING}: {line:?}")));
    plan.files.extend(files.collect::<Result<Vec<_>, _>>()?);
    plan.files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(())
}

/// Whether a path stays inside the PDS directory.
pub(super) fn is_path(path: &str) -> bool {
    let plain = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
    };
    path.strip_prefix(PREFIX).is_some_and(|rest| rest.split('/').all(plain))
}

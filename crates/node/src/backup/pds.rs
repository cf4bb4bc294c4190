//! Adds the PDS files to a backup. The node serves these files without interpreting them.
//!
//! The files have a separate listing and are not in the server's [`BackupPlan`] (the list of files to copy). A client
//! without PDS support therefore still gets a valid backup of the streams.

pub use crate::api::backup::{Files, PREFIX, Provider};

use super::{CHUNK_BYTES, Source};
use crate::api::backup::{BackupFile, BackupPlan, LISTING};

/// Reads the source's listing of PDS files and adds them to `plan`.
/// # Errors
/// The listing cannot be read or has an invalid entry. The plan is then unchanged.
pub fn extend(plan: &mut BackupPlan, source: &dyn Source) -> Result<(), String> {
    let mut listing = Vec::new();
    loop {
        let chunk = source.read(LISTING, listing.len() as u64, CHUNK_BYTES)?;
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

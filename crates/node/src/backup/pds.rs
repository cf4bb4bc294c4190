//! The PDS part of a backup. The node serves its files without interpreting them.
//!
//! They are listed in a file of their own and not in the plan, so a client that does not know them still gets a valid backup
//! of the streams.

pub use crate::api::backup::{Files, PREFIX, Provider};

use super::{CHUNK_BYTES, Source};
use crate::api::backup::{BackupFile, BackupPlan, LISTING};

/// Adds the source's PDS files to a plan.
/// # Errors
/// Why they cannot be listed; the plan is then unchanged.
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

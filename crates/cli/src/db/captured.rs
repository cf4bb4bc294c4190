//! Lets the other `db` commands take the file of a captured database.

use super::capture::report::options;
use crate::exit;
use anyhow::Result;
use highwater_client::code::{Code, Coded as _};
use highwater_sqlite::capture::{self, Options};
use std::path::{Path, PathBuf};

/// The bound database that stands for `file`: its mirror, or the file itself.
pub fn bound(file: &Path) -> PathBuf {
    capture::mirror_of(file).unwrap_or_else(|| file.to_owned())
}

pub fn is_captured(file: &Path) -> bool {
    capture::mirror_of(file).is_some()
}

/// With `force`, the file is logged even if it does not continue its stream.
pub fn log_changes(file: &Path, force: bool) -> Result<()> {
    capture::log_changes(file, Options { adopt: force, ..options() }).map_err(exit::of)
}

/// `None` if the file is being written.
pub fn differing_pages(file: &Path) -> Result<Option<Vec<u32>>> {
    match capture::differing_pages(file, options()) {
        Err(error) if error.kind() == Code::Busy => Ok(None),
        pages => pages.map(Some).map_err(exit::of),
    }
}

pub fn move_to_extension(file: &Path, url: &str) -> Result<()> {
    capture::move_to_extension(file, url, options()).map_err(exit::of)
}

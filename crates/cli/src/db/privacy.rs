//! Keeps a restored database as private as its original.

use crate::exit;
use anyhow::Result;
use highwater_client::Nodes;
use highwater_sqlite::capture::{CaptureError, Options, umask_for_restore};
use rustix::fs::{Mode, RawMode};
use rustix::process::umask;
use std::path::Path;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Narrows this process's umask until it is dropped, so that unfinished files are private too.
pub(super) struct Privacy {
    before: Mode,
}

impl Privacy {
    /// For a copy at `file` of the database at `url`.
    pub fn of_original(url: &str, file: &Path, nodes: Option<Nodes>) -> Result<Self> {
        // Nothing is created then.
        if file.metadata().is_ok_and(|file| file.len() > 0) {
            return Ok(Self::without(0));
        }
        let options = Options { nodes, timeout: TIMEOUT, ..Options::default() };
        let bits = umask_for_restore(url, file.parent().unwrap_or(file), &options);
        bits.map(Self::without).map_err(exit::of(CaptureError::code))
    }

    fn without(bits: u32) -> Self {
        let before = umask(Mode::RWXG | Mode::RWXO);
        umask(before | Mode::from_raw_mode(bits as RawMode));
        Self { before }
    }
}

impl Drop for Privacy {
    fn drop(&mut self) {
        umask(self.before);
    }
}

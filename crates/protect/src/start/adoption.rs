//! Notices a start with `--adopt` that was interrupted. Its databases are adopted one at a time, and the files last, so
//! an ordinary start would keep some of this disk's and restore the rest.
//!
//! A mark on the disk covers the start. The URL's record covers the upload that follows, for every other disk.

use crate::error::{Error, Result};
use crate::files::{Opening, now_ms, show_time};
use crate::member::Directory;
use crate::ownership::Ownership;
use crate::tree::classify::{CAPTURE_SUFFIX, with_suffix};
use highwater_client::code::Code;
use highwater_sqlite::capture::{Condition, PendingStart, RollbackRecord, WriterRecord, key_flag, quoted};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// In the capture folder of each database. It holds the Unix milliseconds before the adoption.
const MARK: &str = "adopting";

fn mark_of(file: &Path) -> PathBuf {
    with_suffix(file, CAPTURE_SUFFIX).join(MARK)
}

/// When the interrupted adoption of these databases began.
fn began_ms(databases: &BTreeSet<PathBuf>) -> Option<u64> {
    databases.iter().filter_map(|file| fs::read_to_string(mark_of(file)).ok()?.parse().ok()).min()
}

/// Must precede the first claim, and follow the creation of the capture folders.
pub(super) fn begin(databases: &BTreeSet<PathBuf>) -> Result<()> {
    let text = began_ms(databases).unwrap_or_else(now_ms).to_string();
    for mark in databases.iter().map(|file| mark_of(file)).filter(|mark| mark.parent().is_some_and(Path::exists)) {
        write_durably(&mark, &text).map_err(Error::io(format!("cannot write {}", mark.display())))?;
    }
    Ok(())
}

fn write_durably(mark: &Path, text: &str) -> io::Result<()> {
    // In place, so that an interrupted repetition keeps the mark.
    let mut file =
        File::options().write(true).create(true).truncate(false).custom_flags(libc::O_NOFOLLOW).open(mark)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    File::open(mark.with_file_name("."))?.sync_all()
}

/// Must precede the program, because a mark that stays refuses the next start.
pub(super) fn end(databases: &BTreeSet<PathBuf>) -> Result<()> {
    for mark in databases.iter().map(|file| mark_of(file)).filter(|mark| mark.exists()) {
        let removed = fs::remove_file(&mark).and_then(|()| File::open(mark.with_file_name("."))?.sync_all());
        removed.map_err(Error::io(format!("cannot remove {}", mark.display())))?;
    }
    Ok(())
}

/// For a start without `--adopt`.
pub(super) fn refuse_if_interrupted(databases: &BTreeSet<PathBuf>, directory: &Directory) -> Result<()> {
    let Some(began_ms) = began_ms(databases) else { return Ok(()) };
    let url = &directory.ownership.url;
    let text = format!(
        "a start with --adopt was interrupted, so only a part of {} may have been adopted. To keep the stored \
         directory, move this one away, and run `highwater db rollback {} --at {}{}` unless another machine has run \
         since. To finish the adoption, start once more with --adopt",
        directory.root.display(),
        quoted(url),
        show_time(began_ms),
        key_flag(url)
    );
    Err(Error::Capture(Condition::coded(Code::Undecided, text)))
}

/// How a disk relates to the stored directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    /// Adopting it would take several uploads, between which the stored directory is a mix.
    may_mix: bool,
    /// It is the stored directory, or a later state of that.
    is_current: bool,
}

impl Facts {
    /// Must precede the choice of the databases, after which the disk counts as adopted.
    pub fn of_files(files: &Opening) -> Self {
        Self { may_mix: files.has_stored_files() && !files.wrote_last(), is_current: files.wrote_last() }
    }

    pub fn of_databases(pending: &[&PendingStart]) -> Self {
        let changed = pending.iter().filter(|it| it.keeps_changes()).count();
        Self { may_mix: changed > 1, is_current: !pending.iter().any(|it| it.replaces_file()) }
    }
}

/// The adoption that the record shows after this start. Unless it is `restarted`, this run is the one that stores it.
fn decide(earlier: Option<RollbackRecord>, facts: Facts, is_adopting: bool, now_ms: u64) -> Option<RollbackRecord> {
    if is_adopting && (facts.may_mix || earlier.is_some()) {
        let mut adoption = RollbackRecord::default();
        adoption.is_adoption = true;
        // Once another disk has run, going back further would undo its writes too.
        adoption.at_ms = earlier.filter(|it| !it.restarted).map_or(now_ms, |it| it.at_ms);
        return Some(adoption);
    }
    let mut earlier = earlier?;
    earlier.restarted |= !facts.is_current;
    Some(earlier)
}

/// Has the URL's record show an adoption until it is stored. Returns whether this run is the one that stores it.
pub(super) fn record(record: &WriterRecord, facts: Facts, is_adopting: bool, ownership: &Ownership) -> bool {
    let earlier = record.rollback.clone().filter(|it| it.is_adoption);
    let Some(adoption) = decide(earlier, facts, is_adopting, now_ms()) else { return false };
    let is_own = !adoption.restarted;
    ownership.set_adoption(adoption);
    is_own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_adoption_is_shown_until_a_current_disk_stores_it() {
        const BEGAN_MS: u64 = 1;
        const NOW_MS: u64 = 2;
        let (current, other) = (Facts { may_mix: false, is_current: true }, Facts { may_mix: true, is_current: false });
        // Whether another disk has run since the earlier adoption, the disk, `--adopt`, and the same fact afterwards.
        let table = [
            (None, current, true, None),
            (None, other, false, None),
            (None, other, true, Some((NOW_MS, false))),
            (Some(false), current, false, Some((BEGAN_MS, false))),
            (Some(false), current, true, Some((BEGAN_MS, false))),
            (Some(false), other, false, Some((BEGAN_MS, true))),
            (Some(true), current, false, Some((BEGAN_MS, true))),
            (Some(true), other, true, Some((NOW_MS, false))),
        ];
        for (restarted, facts, is_adopting, expected) in table {
            let earlier = restarted.map(|restarted| {
                let mut earlier = RollbackRecord::default();
                (earlier.at_ms, earlier.restarted) = (BEGAN_MS, restarted);
                earlier
            });
            let shown = decide(earlier, facts, is_adopting, NOW_MS).map(|it| (it.at_ms, it.restarted));
            assert_eq!(shown, expected, "{restarted:?} {facts:?} {is_adopting}");
        }
    }
}

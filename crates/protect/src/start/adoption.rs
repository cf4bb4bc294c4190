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
use highwater_sqlite::capture::{Condition, RollbackRecord, WriterRecord, key_flag, quoted};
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

/// Has the URL's record show an adoption until it is stored. Returns whether this run is the one that stores it.
pub(super) fn record(record: &WriterRecord, files: Option<&Opening>, is_adopting: bool, ownership: &Ownership) -> bool {
    let earlier = record.rollback.clone().filter(|it| it.is_adoption);
    let wrote_last = files.is_some_and(Opening::wrote_last);
    // The disk that wrote last has nothing to mix with.
    if is_adopting && files.is_some_and(Opening::has_stored_files) && (!wrote_last || earlier.is_some()) {
        let mut adoption = RollbackRecord::default();
        adoption.is_adoption = true;
        adoption.at_ms = earlier.filter(|it| !it.restarted).map_or_else(now_ms, |it| it.at_ms);
        ownership.set_adoption(adoption);
        return true;
    }
    let Some(mut earlier) = earlier else { return false };
    earlier.restarted |= !wrote_last;
    let is_own = !earlier.restarted;
    ownership.set_adoption(earlier);
    is_own
}

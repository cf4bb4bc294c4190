//! Test helpers that read and compare databases with stock SQLite, without the extension.

use crate::fixture::{ProcessOutput, program, text};
use std::path::Path;

/// Debian's shell.
pub const SHELL: &str = "/usr/bin/sqlite3";

/// The stock shell's output for `sql` on a closed database. Does not modify the file.
#[track_caller]
pub fn stock(path: &Path, sql: &str) -> String {
    let uri = format!("file:{}?mode=ro&immutable=1", path.display());
    ProcessOutput::of(program(SHELL).args(["-bail", &uri, sql]), b"").ok()
}

/// Runs `sql` on a file with the stock shell, without the extension.
#[track_caller]
pub fn stock_write(path: &Path, sql: &str) {
    ProcessOutput::of(program(SHELL).args(["-bail", text(path), sql]), b"").ok();
}

/// Fails unless the file is a valid database.
#[track_caller]
pub fn assert_integrity(path: &Path) {
    assert_eq!(stock(path, "PRAGMA integrity_check"), "ok\n", "{}", path.display());
}

/// Fails unless two closed databases are valid and have the same contents.
#[track_caller]
pub fn assert_same(one: &Path, other: &Path) {
    assert_integrity(one);
    assert_integrity(other);
    let (left, right) = (stock(one, ".dump"), stock(other, ".dump"));
    assert!(left == right, "{} and {} hold different rows", one.display(), other.display());
}

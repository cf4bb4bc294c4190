//! Stress test: concurrent writers and checkpoints on many SQLite connections of one process.

use crate::content::assert_same;
use crate::fixture::{ProcessOutput, Server, disk_folder, extension, highwater, program, script, text};
use crate::session::{PYTHON, bound};

/// A restore must match the database. SQLite's race on resetting the WAL is too narrow to hit here; the extension's
/// `wal_reset.py` forces it.
///
/// `HIGHWATER_STRESS_SECONDS` sets the duration of this test.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn concurrent_writers_and_checkpoints_lose_no_page() {
    let seconds = std::env::var("HIGHWATER_STRESS_SECONDS").unwrap_or_else(|_| "12".to_owned());
    let folder = disk_folder();
    let server = Server::start(folder.path());
    let url = &server.url("stress/reset");
    let file = &bound(folder.path(), url);
    let mut command = program(PYTHON);
    let output_text =
        ProcessOutput::of(command.arg(script("stress.py")).arg(extension()).arg(file).arg(&seconds), b"").ok();
    println!("{output_text}");
    assert!(output_text.contains("nothing is missing"), "{output_text}");
    let restarts = output_text.split("WAL restarts ").nth(1).and_then(|rest| rest.lines().next());
    let restarts: u64 = restarts.and_then(|number| number.parse().ok()).expect("the script counts restarts");
    assert!(restarts > 20, "too few WAL restarts for a meaningful test: {output_text}");
    highwater(["db", "verify", text(file), url]).ok();
    let copy = folder.path().join("copy.db");
    highwater(["db", "restore", url, text(&copy)]).ok();
    assert_same(file, &copy);
}

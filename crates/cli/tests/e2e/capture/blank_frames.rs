//! Commits that the wal-index publishes, and that SQLite's recovery drops because a frame has no checksum.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::line;
use super::place::{Kind, Place};
use super::programs::create;
use super::site::{ROWS, WAL_MODE, insert};
use crate::content::{SHELL, stock, stock_write};
use crate::fixture::{ProcessOutput, program, text};
use std::fs;
use std::os::unix::fs::FileExt as _;

const FILE: &str = "data/app.db";
const WAL_HEADER_BYTES: u64 = 32;
const FRAME_BYTES: u64 = 24 + 4096;
/// Where a frame's salt and checksum begin.
const SALT: u64 = 8;

fn with_database() -> Place {
    let place = Place::new(Kind::Folder);
    create(&place, FILE, 1);
    stock_write(&place.path(FILE), WAL_MODE);
    place
}

/// Commits rows 2 and 3 with one frame each, and dies. One of those frames is then as SQLite 3.40 can write it, whatever
/// version the shell has.
fn commit_and_die(place: &Place, blank_frame: u64) {
    let arguments = [insert(2), insert(3), ".system kill -9 $PPID".to_owned()];
    ProcessOutput::of(program(SHELL).arg(text(&place.path(FILE))).args(arguments), b"");
    let wal = fs::File::options().write(true).open(place.path("data/app.db-wal")).expect("a -wal");
    assert_eq!(wal.metadata().expect("a file").len(), WAL_HEADER_BYTES + 2 * FRAME_BYTES);
    wal.write_all_at(&[0; 16], WAL_HEADER_BYTES + blank_frame * FRAME_BYTES + SALT).expect("it is written");
}

/// Regression: the program lost those commits, its next ones were not replicated, and the stop damaged its file.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_after_a_kill_keeps_them() {
    for (path, url, blank_frame) in [("data/", "URL/app.db", 0), ("data/", "URL/app.db", 1), (FILE, "URL", 1)] {
        let place = with_database();
        let gated = place.gated(&format!("URL {path}"));
        unseen(&gated, || commit_and_die(&place, blank_frame));
        confirm(&gated);
        drop(gated);
        assert_eq!(place.sql(&format!("URL {path}"), FILE, &format!("{}; {ROWS}", insert(4))).ok(), "1,2,3,4\n");
        assert_eq!(place.restored(url), "1,2,3,4");
        assert_eq!(stock(&place.path(FILE), "PRAGMA integrity_check"), "ok\n");
    }
}

/// Regression: the stream followed the file back, or missed its next commits.
#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn recovery_during_a_run_stops_the_program_and_a_start_restores_them() {
    for (blank_frame, stays_open) in [(0, false), (0, true), (1, false), (1, true)] {
        let place = with_database();
        let gated = place.gated("URL data/");
        unseen(&gated, || commit_and_die(&place, blank_frame));
        confirm(&gated);
        let open = rusqlite::Connection::open(place.path(FILE)).unwrap();
        let (client, mut response) = gated.connection();
        open.execute_batch(&insert(4)).unwrap();
        let open = stays_open.then_some(open);
        drop(std::io::Write::write_all(&mut response, b"saved\n"));
        assert_ne!(line(&client), Ok("saved\n".to_owned()), "{blank_frame} {stays_open}");
        gated.capture.ends(1, "SQLite has dropped commits");
        drop(open);
        assert_eq!(place.sql("URL data/", FILE, ROWS).ok(), "1,2,3\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_goes_on_after_a_checkpoint() {
    let place = with_database();
    let gated = place.gated("URL data/");
    let open = rusqlite::Connection::open(place.path(FILE)).unwrap();
    open.execute_batch(ROWS).unwrap();
    unseen(&gated, || commit_and_die(&place, 0));
    confirm(&gated);
    unseen(&gated, || {
        for row in [4, 5] {
            open.execute_batch(&format!("PRAGMA wal_checkpoint(TRUNCATE); {}", insert(row))).unwrap();
        }
    });
    confirm(&gated);
    assert_eq!(place.restored("URL/app.db"), "1,2,3,4,5");
    gated.capture.stop();
}

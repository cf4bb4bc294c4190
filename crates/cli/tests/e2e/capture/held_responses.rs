//! Databases that leave their names while a response waits for them.

use super::closing::unseen;
use super::directories::confirm;
use super::gate::{assert_silent, line, respond};
use super::place::{Kind, Place};
use super::programs::create;
use super::site::insert;
use super::vacated::{LIVE, rename};
use crate::content::stock_write;
use crate::fixture::wait_for;
use rusqlite::Connection;
use std::fs;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

const NEW: &str = "data/new.db";
/// Long enough for a round to begin its wait, or for a capture to end.
const STEP: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Move {
    Rename,
    RenameWhileOpen,
    /// The `-wal` stays behind, and the member with it.
    RenameWithoutWal,
    CopyAndDelete,
    CopyAndReplace,
    CopyAndOverwrite,
    /// The file that is renamed has only just replaced the first.
    SaveAndRotate,
}

const MOVES: [Move; 7] = [
    Move::Rename,
    Move::RenameWhileOpen,
    Move::RenameWithoutWal,
    Move::CopyAndDelete,
    Move::CopyAndReplace,
    Move::CopyAndOverwrite,
    Move::SaveAndRotate,
];

/// Regression: a file that had left before its first state was logged counted as a temporary one.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_follows_a_new_database_to_its_next_name() {
    for how in MOVES {
        let place = Place::new(Kind::Server);
        create(&place, "data/other.db", 1);
        let gated = place.gated("URL data/");
        confirm(&gated);
        let held = || place.link.held_request.lock().expect("no panic");
        *held() = Some(("PUT /v1/stream/apps/app/new.db ", false));
        place.link.refuses_commits.store(true, SeqCst);
        create(&place, "built.db", 7);
        // A second commit, so that a file with only one is plainly another database.
        stock_write(&place.path("built.db"), "CREATE TABLE other (n)");
        rename(&place, "built.db", NEW);
        let open = matches!(how, Move::RenameWhileOpen | Move::RenameWithoutWal).then(|| {
            let open = Connection::open(place.path(NEW)).unwrap();
            let mode = if how == Move::RenameWithoutWal { "WAL" } else { "DELETE" };
            let statements = format!("{}; DELETE FROM t WHERE n = 8; PRAGMA wal_checkpoint", insert(8));
            open.execute_batch(&format!("PRAGMA journal_mode = {mode}; {statements}")).unwrap();
            open
        });
        let client = respond(&gated);
        wait_for("the creation of its stream", || held().filter(|(_, has_come)| *has_come));
        std::thread::sleep(STEP);
        create(&place, "next.db", 9);
        let copy = |from, to| _ = fs::copy(place.path(from), place.path(to)).unwrap();
        unseen(&gated, || match how {
            Move::Rename | Move::RenameWhileOpen | Move::RenameWithoutWal => rename(&place, NEW, LIVE),
            Move::CopyAndDelete => {
                copy(NEW, LIVE);
                fs::remove_file(place.path(NEW)).unwrap();
            }
            Move::CopyAndReplace => {
                copy(NEW, LIVE);
                rename(&place, "next.db", NEW);
            }
            Move::CopyAndOverwrite => {
                copy(NEW, LIVE);
                copy("next.db", NEW);
            }
            Move::SaveAndRotate => {
                copy(NEW, "saved.db");
                for (from, to) in [("saved.db", NEW), (NEW, LIVE), ("next.db", NEW)] {
                    rename(&place, from, to);
                }
            }
        });
        *held() = None;
        std::thread::sleep(STEP);
        eprintln!("{how:?}");
        assert_silent(&client);
        place.link.refuses_commits.store(false, SeqCst);
        assert_eq!(line(&client), Ok("saved\n".to_owned()), "{how:?}");
        assert_eq!(place.restored("URL/app.db"), "7", "{how:?}");
        drop(open);
    }
}

/// Regression: the wait for one that had been sent and closed failed, and began again with every later one.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn response_passes_while_scratch_databases_come_and_go() {
    const ALIVE: u32 = 3;
    // The longer life is enough for a stream, and the shorter is not.
    for interval in [300, 60].map(Duration::from_millis) {
        let place = Place::new(Kind::Server);
        create(&place, LIVE, 1);
        create(&place, "built.db", 2);
        let gated = place.gated("URL data/");
        confirm(&gated);
        place.link.delay_ms.store(100, SeqCst);
        let scratch = |number: u32| place.path(&format!("data/scratch-{number}.db"));
        std::thread::scope(|scope| {
            let mut responses = None;
            for number in 0.. {
                fs::copy(place.path("built.db"), scratch(number)).unwrap();
                std::thread::sleep(interval);
                let Some(oldest) = number.checked_sub(ALIVE) else { continue };
                fs::remove_file(scratch(oldest)).unwrap();
                if responses.get_or_insert_with(|| scope.spawn(|| (0..2).for_each(|_| confirm(&gated)))).is_finished() {
                    break;
                }
            }
        });
    }
}

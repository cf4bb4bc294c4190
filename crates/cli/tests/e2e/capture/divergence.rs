//! A bucket or a server that was taken back without a marker, and then written to by another machine.

use super::gate::respond;
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::copy_folder;
use std::fs;
use std::path::Path;

const OWN: &str = "own/app.db";

/// Changes the files of the bucket, or those of the server while it is down.
fn with_store(place: &mut Place, kind: Kind, change: impl FnOnce(&Path)) {
    if kind == Kind::Folder {
        return change(&place.path("replica"));
    }
    let server = place.server();
    server.terminate();
    change(&server.data);
    server.restart();
}

/// The stream's end. In a bucket, that is the name and the size of its last slot.
fn end(place: &Place, kind: Kind) -> String {
    if kind == Kind::Server {
        return place.run("stream head URL --json").json()["next_offset"].as_u64().expect("an offset").to_string();
    }
    let last = place.last_slot();
    format!("{:?} {}", last.file_name(), last.metadata().expect("it exists").len())
}

/// Runs `protect` once for each row. Its commits all have one size, and a run without a row adds only a claim.
fn write(place: &Place, file: &str, rows: &[Option<u64>]) {
    for row in rows {
        let sql = row.map_or(ROWS.to_owned(), |row| format!("UPDATE t SET n = {row}"));
        place.sql(&format!("URL {file}"), file, &sql).ok();
    }
}

/// [`OWN`] has the row 2. The stream is as long, and has the row 3 from the `other` machine, which may have a `copy` of the disk.
fn diverged(kind: Kind, other: &str, ends_with_claim: bool) -> Place {
    let mut place = Place::new(kind);
    let earlier = place.path("earlier");
    let runs = |row| if ends_with_claim { vec![Some(row), None] } else { vec![Some(row)] };
    place.sql(&format!("URL {OWN}"), OWN, &format!("{CREATE}; UPDATE t SET n = 9")).ok();
    with_store(&mut place, kind, |store| copy_folder(store, &earlier));
    copy_folder(&place.path("own"), &place.path("copy"));
    write(&place, OWN, &runs(2));
    let own_end = end(&place, kind);
    with_store(&mut place, kind, |store| {
        fs::remove_dir_all(store).expect("it can be removed");
        fs::rename(&earlier, store).expect("it can be renamed");
    });
    write(&place, other, &runs(3));
    assert_eq!(end(&place, kind), own_end);
    place
}

fn kept_rows(place: &Place) -> Vec<String> {
    let lost = fs::read_dir(place.path(&format!("{OWN}-capture/mirror-highwater/lost"))).expect("a folder");
    let kept = lost.flatten().map(|entry| entry.path()).filter(|path| path.extension() == Some("db".as_ref()));
    kept.map(|file| stock(&file, ROWS).trim().to_owned()).collect()
}

/// Regression: the start took the other history for its own. It then appended commits that no restore could apply, or
/// overwrote the only copy of its rows.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_keeps_its_file_if_another_history_has_a_batch_that_ends_where_its_own_does() {
    for kind in [Kind::Folder, Kind::Server] {
        for case in [
            ("new/app.db", false, &[][..], "3,7"),
            ("new/app.db", false, &[None], "3,7"),
            ("new/app.db", false, &[Some(4)], "4,7"),
            ("copy/app.db", false, &[], "3,7"),
            ("copy/app.db", true, &[], "3,7"),
            ("copy/app.db", true, &[Some(4)], "4,7"),
        ] {
            let (other, ends_with_claim, later_runs, expected) = case;
            let place = diverged(kind, other, ends_with_claim);
            write(&place, other, later_runs);
            place.sql(&format!("URL {OWN}"), OWN, &insert(7)).fails(0, &["is kept in"]);
            assert_eq!(place.restored("URL"), expected, "{kind:?} {case:?}");
            assert_eq!(kept_rows(&place), ["2"], "{kind:?} {case:?}");
        }
    }
}

/// Regression: with the other machine's commit expired, the start appended commits that no restore could apply.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_tells_another_history_of_the_same_length_by_its_snapshot() {
    const OTHER: &str = "new/app.db";
    for kind in [Kind::Folder, Kind::Server] {
        let place = diverged(kind, OTHER, false);
        place.run(&format!("db retention {OTHER} 0")).ok();
        place.run(&format!("db snapshot {OTHER}")).ok();
        place.sql(&format!("URL {OWN}"), OWN, &insert(7)).fails(0, &["is kept in"]);
        assert_eq!(place.restored("URL"), "3,7", "{kind:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_in_an_outage_confirms_nothing_on_another_history_of_the_same_length() {
    let mut place = diverged(Kind::Server, "new/app.db", false);
    place.set_down(true);
    let gated = place.gated(&format!("URL {OWN} --timeout-s 2"));
    stock_write(&place.path(OWN), &insert(7));
    let _client = respond(&gated);
    place.set_down(false);
    gated.capture.ends(100, "fenced");
    assert_eq!(place.restored("URL"), "3");
    assert_eq!(place.sql(&format!("URL {OWN}"), OWN, ROWS).ok(), "3\n");
    assert!(kept_rows(&place).contains(&"2,7".to_owned()));
}

//! A bucket or a server that was taken back without a marker, and then written to by another machine.

use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, insert};
use crate::content::stock;
use crate::fixture::copy_folder;
use std::fs;

/// Changes the files of the bucket, or those of the server while it is down.
fn with_store(place: &mut Place, kind: Kind, change: impl FnOnce(&std::path::Path)) {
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

/// Commits each row in a run of its own. All those commits have one size, so two histories can have one length.
fn write(place: &Place, file: &str, rows: &[u64]) {
    for row in rows {
        place.sql(&format!("URL {file}"), file, &format!("UPDATE t SET n = {row}")).ok();
    }
}

/// Regression: the start took the other history for its own. It then appended commits that no restore could apply, or
/// overwrote the only copy of its rows.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_keeps_its_file_if_another_history_has_a_batch_that_ends_where_its_own_does() {
    for kind in [Kind::Folder, Kind::Server] {
        for (other_rows, starts_again) in [(&[3][..], false), (&[3], true), (&[3, 4], false)] {
            let mut place = Place::new(kind);
            let earlier = place.path("earlier");
            place.sql("URL own.db", "own.db", &format!("{CREATE}; UPDATE t SET n = 9")).ok();
            with_store(&mut place, kind, |store| copy_folder(store, &earlier));
            write(&place, "own.db", &[2]);
            let own_end = end(&place, kind);
            with_store(&mut place, kind, |store| {
                fs::remove_dir_all(store).unwrap();
                fs::rename(&earlier, store).unwrap();
            });
            write(&place, "other.db", &other_rows[..1]);
            assert_eq!(end(&place, kind), own_end);
            write(&place, "other.db", &other_rows[1..]);
            if starts_again {
                place.run("protect URL other.db -- true").ok();
            }

            place.sql("URL own.db", "own.db", &insert(7)).fails(0, &["is kept in"]);
            let expected = format!("{},7", other_rows[other_rows.len() - 1]);
            assert_eq!(place.restored("URL"), expected, "{kind:?} {starts_again}");
            let lost = fs::read_dir(place.path("own.db-capture/mirror-highwater/lost")).unwrap();
            let mut kept = lost.map(|entry| entry.unwrap().path()).filter(|it| it.extension() == Some("db".as_ref()));
            assert_eq!(stock(&kept.next().expect("a file"), ROWS), "2\n");
        }
    }
}

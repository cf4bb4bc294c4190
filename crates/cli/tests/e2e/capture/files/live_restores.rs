//! A restore of a directory whose program is running.

use super::busy::await_protection;
use super::{read, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::{ProcessOutput, wait_for};
use std::fs;

const WARNING: &str = "written during this restore";

/// Restores into `copy`. After `a.db` and before `b.db`, the program renames `inbox` and then writes these databases.
fn restore_around(written: &[&str]) -> (Place, ProcessOutput) {
    let place = Place::new(Kind::Server);
    write(&place, "data/inbox", "job");
    stock_write(&place.path("data/a.db"), CREATE);
    place.sql("URL data/ --files", "data/b.db", CREATE).ok();
    let gated = place.gated("URL data/");
    await_protection(&place);
    let held = || place.link.held_request.lock().expect("no panic");
    *held() = Some(("GET /v1/stream/apps/app/b.db/file-access", false));
    let output = std::thread::scope(|scope| {
        let restore = scope.spawn(|| place.run("db restore URL copy/"));
        wait_for("the request", || held().filter(|(_, has_come)| *has_come));
        fs::rename(place.path("data/inbox"), place.path("data/done")).expect("it is renamed");
        for name in written {
            let file = place.path(&format!("data/{name}"));
            stock_write(&file, &if file.exists() { insert(2) } else { CREATE.to_owned() });
            confirm(&gated);
        }
        *held() = None;
        restore.join().expect("no panic")
    });
    (place, output)
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_files_are_those_of_the_one_database_that_was_written() {
    let (place, output) = restore_around(&["b.db"]);
    assert!(!output.stderr.contains("warning"), "{}", output.stderr);
    output.ok();
    assert_eq!(stock(&place.path("copy/b.db"), ROWS).trim(), "1,2");
    assert_eq!(["copy/inbox", "copy/done"].map(|name| read(&place, name)), [None, Some("job".into())]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_that_the_restore_has_passed_keeps_its_files() {
    for passed in ["a.db", "new.db"] {
        let (place, output) = restore_around(&[passed, "b.db"]);
        output.fails(0, &[WARNING]);
        assert_eq!(["a", "b"].map(|it| stock(&place.path(&format!("copy/{it}.db")), ROWS)), ["1\n", "1,2\n"]);
        assert_eq!(read(&place, "copy/inbox").as_deref(), Some("job"), "{passed}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restore_beside_the_writer_has_a_renamed_file_once() {
    let place = Place::new(Kind::S3);
    write(&place, "data/jobs/0", "job");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/");
    confirm(&gated);
    // Several renames then fall between the restore's reads.
    place.link.listing_delay_ms.store(20, std::sync::atomic::Ordering::SeqCst);
    std::thread::scope(|scope| {
        let restore = scope.spawn(|| place.run("db restore URL copy/").ok());
        for number in (0..60).take_while(|_| !restore.is_finished()) {
            let name = |number: u32| place.path(&format!("data/jobs/{number}"));
            fs::rename(name(number), name(number + 1)).unwrap();
            confirm(&gated);
        }
    });
    assert_eq!(place.path("copy/jobs").read_dir().unwrap().count(), 1);
}

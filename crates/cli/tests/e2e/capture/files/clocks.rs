//! Earlier times of a directory whose machine had a wrong clock for a while.

use super::{read, write};
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::ProcessOutput;
use crate::readers::clock_shim;
use highwater_base::{Clock as _, rfc3339};

const WARNING: &str = "clock was wrong";

/// One run writes `early` with a clock that is this far ahead. Returns a time after the next, which has a file and a row.
fn run_ahead(place: &Place, seconds: &str) -> String {
    write(place, "data/note", "first");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let mut ahead = place.command("protect URL data/ -- cp data/note data/early");
    ProcessOutput::of(ahead.env("LD_PRELOAD", clock_shim(&place.path(""))).env("SHIFT_SECONDS", seconds), b"").ok();
    let change = |text: &str, row: u64| {
        write(place, "data/note", text);
        stock_write(&place.path("data/app.db"), &insert(row));
        place.run("protect URL data/ -- true").ok();
    };
    change("second", 2);
    let time = rfc3339::format(highwater_disk::SystemClock::new().wall());
    change("third", 3);
    time
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn files_that_are_dated_in_the_future_hide_no_later_ones() {
    let place = Place::new(Kind::Folder);
    let time = run_ahead(&place, "3600");
    let restored = place.run(&format!("db restore URL then/ --at {time}"));
    assert!(restored.status == 0 && !restored.stderr.contains(WARNING), "{}", restored.stderr);
    assert_eq!(
        ["then/note", "then/early"].map(|name| read(&place, name)),
        [Some("second".into()), Some("first".into())]
    );
    assert_eq!(stock(&place.path("then/app.db"), ROWS), "1,2\n");

    let undo = place.run(&format!("db rollback URL --at {time} --yes")).ok();
    place.follow(&undo.replace("db rollback", "db rollback --yes"), "rollback").ok();
    assert_eq!(place.sql("URL new/", "new/app.db", ROWS).ok(), "1,2,3\n");
    assert_eq!(read(&place, "new/note").as_deref(), Some("third"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_time_that_the_clock_has_shown_twice_is_reported() {
    let place = Place::new(Kind::Folder);
    let time = run_ahead(&place, "300");
    place.run(&format!("db restore URL then/ --at {time}")).fails(0, &[WARNING]);
    place.run(&format!("db rollback URL --at {time} --yes")).fails(0, &[WARNING]);
}

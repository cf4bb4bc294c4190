//! A restore to a time at which a file and its commit were not both stored.

use super::busy::await_protection;
use super::{listed, read, write};
use crate::capture::directories::confirm;
use crate::capture::gate::Gated;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::wait_for;
use highwater_base::{Clock as _, rfc3339};
use std::fs;
use std::sync::atomic::Ordering::SeqCst;

/// Row 2 is confirmed.
fn start() -> (Place, Gated) {
    let place = Place::new(Kind::S3);
    write(&place, "data/inbox", "3");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/");
    await_protection(&place);
    stock_write(&place.path("data/app.db"), &insert(2));
    confirm(&gated);
    (place, gated)
}

pub(super) fn now() -> String {
    rfc3339::format(highwater_disk::SystemClock::new().wall())
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_commits_of_a_killed_run_do_not_precede_their_files() {
    let (mut place, gated) = start();
    place.set_down(true);
    write(&place, "data/export", "2");
    stock_write(&place.path("data/app.db"), "DELETE FROM t WHERE n = 2");
    wait_for("the commit", || {
        (place.run("db status data/app.db --json").json()["commits"]["pending"] == 1).then_some(())
    });
    drop(gated);
    place.set_down(false);
    let time = now();
    place.run("protect URL data/ -- true").ok();

    place.run(&format!("db restore URL then/ --at {time}")).ok();
    place.run(&format!("db rollback URL --at {time} --yes")).ok();
    place.run("protect URL new/ -- true").ok();
    for root in ["then", "new"] {
        let rows = stock(&place.path(&format!("{root}/app.db")), ROWS);
        assert_eq!((rows.trim(), read(&place, &format!("{root}/export"))), ("1,2", None), "{root}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_file_does_not_precede_a_commit_that_was_logged_late() {
    let (place, gated) = start();
    place.link.refuses_commits.store(true, SeqCst);
    stock_write(&place.path("data/app.db"), &insert(3));
    fs::rename(place.path("data/inbox"), place.path("data/done")).unwrap();
    wait_for("the cut", || listed(&place, "URL").contains("done").then_some(()));
    drop(gated);
    place.link.refuses_commits.store(false, SeqCst);
    let time = now();
    // The next start finds that commit by a comparison.
    fs::remove_dir_all(place.path("data/app.db-capture")).unwrap();
    write(&place, "data/later", "");
    place.run("protect URL data/ --adopt -- true").ok();
    assert_eq!(place.restored("URL/app.db"), "1,2,3");

    place.run(&format!("db restore URL then/ --at {time}")).ok();
    assert_eq!(stock(&place.path("then/app.db"), ROWS), "1,2\n");
    assert_eq!(["then/inbox", "then/done"].map(|name| read(&place, name)), [Some("3".into()), None]);
}

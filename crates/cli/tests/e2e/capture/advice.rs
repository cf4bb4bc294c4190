//! Follows each piece of advice in capture's messages to the letter, and checks the data afterwards.

use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, Site, follow, insert};
use crate::content::{stock, stock_write};
use crate::fixture::{highwater, text};
use crate::tcp_proxy::{self, Verdict};
use std::fs;

/// With row 1, under a name that a shell needs quoted.
fn site() -> Site {
    let mut site = Site::empty();
    site.file = site.path("Ann's app.db");
    site.sql(&site.file, &[], CREATE).ok();
    site
}

#[track_caller]
fn refused(site: &Site, status: i32, code: &str) -> String {
    site.sql(&site.file, &[], ROWS).fails(status, &[code]).to_owned()
}

/// The next start runs, and the program and the stream have these rows.
#[track_caller]
fn assert_rows(site: &Site, rows: &str) {
    assert_eq!(site.sql(&site.file, &[], ROWS).ok().trim(), rows);
    assert_eq!(site.restored(ROWS), rows);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_was_never_captured() {
    let site = site();
    let forget = || fs::remove_dir_all(site.private("")).unwrap();
    stock_write(&site.file, &insert(2));
    forget();
    follow(&refused(&site, 1, "not_empty"), "--adopt").ok();
    assert_rows(&site, "1,2");
    stock_write(&site.file, &insert(3));
    forget();
    refused(&site, 1, "move the file away");
    fs::rename(&site.file, site.path("moved.db")).unwrap();
    assert_rows(&site, "1,2");
    assert_eq!(stock(&site.path("moved.db"), ROWS), "1,2,3\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_was_set_aside_or_logged() {
    let site = site();
    let old = fs::read(&site.file).unwrap();
    stock_write(&site.file, &insert(2));
    let logged = site.sql(&site.file, &[], ROWS).stderr;
    fs::write(&site.file, &old).unwrap();
    let push = || highwater(["db", "push", text(&site.file)]).fails(1, &["stale_file"]).to_owned();
    let set_aside = follow(&push(), "db exec").fails(0, &["copy it back"]).to_owned();
    assert_rows(&site, "1,2");
    fs::copy(site.status()["lost"][0]["path"].as_str().unwrap(), &site.file).unwrap();
    follow(&set_aside, "--adopt").ok();
    assert_rows(&site, "1");

    site.sql(&site.file, &[], &insert(3)).ok();
    follow(&logged, "rollback").ok();
    assert_rows(&site, "1");
    site.sql(&site.file, &[], &insert(4)).ok();
    fs::write(&site.file, &old).unwrap();
    follow(&push(), "--force").ok();
    assert_rows(&site, "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_is_open_or_undecided() {
    let site = site();
    site.sql(&site.path("other.db"), &[], &insert(2)).ok();
    let application = site.connect();
    application.execute_batch(&insert(3)).unwrap();
    let message = refused(&site, 5, "in_use");
    drop(application);
    follow(&message, "--adopt").ok();
    assert_rows(&site, "1,3");

    site.sql(&site.path("other.db"), &[], &insert(4)).ok();
    stock_write(&site.file, &insert(5));
    fs::remove_file(site.private("mirror-highwater/meta")).unwrap();
    let state = fs::read_to_string(site.private("state.json")).unwrap();
    // As an earlier release wrote it.
    fs::write(site.private("state.json"), state.replace("lineage", "unknown")).unwrap();
    follow(&refused(&site, 1, "undecided"), "--adopt").ok();
    assert_rows(&site, "1,3,5");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_or_moved_server() {
    let mut site = site();
    site.server.kill();
    let unsent = site.sql(&site.file, &["--timeout-s", "0"], &insert(2)).fails(5, &["unsent"]).to_owned();
    site.server.restart();
    follow(&unsent, "push").ok();
    assert_eq!(site.restored(ROWS), "1,2");

    let port = tcp_proxy::start(site.server.port, |(): &mut (), _| Verdict::Pass, |(): &mut (), _| Verdict::Pass);
    site.url = format!("http://127.0.0.1:{port}/v1/stream/apps/site");
    follow(&refused(&site, 1, "bound_elsewhere"), "set-url").ok();
    assert_rows(&site, "1,2");
    site.url = site.server.url("apps/second");
    follow(&refused(&site, 1, "bound_elsewhere"), "--adopt").ok();
    assert_rows(&site, "1,2");

    site.lose_server();
    highwater(["db", "push", text(&site.file)]).fails(3, &["not_found"]);
    site.sql(&site.path("other.db"), &[], "CREATE TABLE other (n)").ok();
    let pushed = highwater(["db", "push", text(&site.file)]);
    stock_write(&site.file, &insert(3));
    let message = follow(pushed.fails(1, &["recreated"]), "db exec").fails(1, &["recreated"]).to_owned();
    follow(&message, "--adopt").ok();
    assert_rows(&site, "1,2,3");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restored_server() {
    let mut site = site();
    site.back_server_up();
    for (n, (marks, advice)) in (2..).zip([(true, "rejoin"), (true, "--adopt"), (false, "--adopt")]) {
        site.sql(&site.file, &[], &format!("UPDATE t SET n = {n}")).ok();
        if !marks {
            site.back_server_up();
            site.sql(&site.file, &[], "CREATE TABLE later (n)").ok();
        }
        site.restore_server(marks);
        if !marks {
            highwater(["db", "rejoin", text(&site.file)]).fails(1, &["server_lost_data", "mark-restored"]);
        }
        follow(&refused(&site, 1, "recreated"), advice).ok();
        assert_rows(&site, &n.to_string());
    }
    site.sql(&site.file, &[], "UPDATE t SET n = 9").ok();
    site.restore_server(true);
    refused(&site, 1, "-capture away");
    fs::rename(&site.file, site.path("moved.db")).unwrap();
    fs::rename(site.private(""), site.path("moved.db-capture")).unwrap();
    assert_rows(&site, "4");
}

/// Regression: the advice was to let the last writer repair it, which found nothing in a single database.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn corrupt_object_is_repaired_by_the_machine_that_wrote_last() {
    let place = Place::new(Kind::Folder);
    for sql in [CREATE, &insert(2)] {
        place.sql("URL app.db", "app.db", sql).ok();
    }
    let last = place.last_slot();
    let mut bytes = fs::read(&last).unwrap();
    bytes[100] ^= 1;
    fs::write(last, bytes).unwrap();

    let refused = place.run("protect URL new/app.db -- true");
    let refusal = refused.fails(1, &["damaged", "machine that wrote last"]);
    place.follow(&refusal.replace("PATH", "app.db"), "verify").fails(1, &["damaged"]);
    place.run("protect URL app.db -- true").ok();
    assert_eq!(place.sql("URL new/app.db", "new/app.db", ROWS).ok(), "1,2\n");
}

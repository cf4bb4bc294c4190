//! Which instance gets a URL.

use super::directories::confirm;
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, insert};
use crate::content::stock_write;
use crate::fixture::copy_folder;
use highwater_sqlite::capture::host_name;
use std::fs;
use std::sync::atomic::Ordering::SeqCst;

#[test]
#[first_tier(OneMachineConfirms)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_with_another_name_or_none_leaves_the_deployment_running() {
    for (kind, name, stream) in
        [(Kind::Folder, "a.db", "URL"), (Kind::S3, "", "URL/a.db"), (Kind::Server, "", "URL/a.db")]
    {
        let place = Place::new(kind);
        place.sql(&format!("URL old/{name}"), "old/a.db", CREATE).ok();
        let production = place.gated(&format!("URL old/{name} --deployment production"));
        let strays = [
            format!("protect URL new/{name} --deployment blue"),
            format!("protect URL new/{name} --adopt"),
            format!("db exec --capture {stream} copy.db"),
        ];
        let refusals =
            strays.map(|line| place.run(&format!("{line} -- true")).fails(2, &["wrong_deployment"]).to_owned());
        stock_write(&place.path("old/a.db"), &insert(2));
        confirm(&production);

        place.follow(&refusals[0], "db deployment").ok();
        let new = place.sql(&format!("URL new/{name} --deployment blue"), "new/a.db", ROWS);
        assert!(!new.stderr.contains("takes over"), "this is the same host: {}", new.stderr);
        assert_eq!(new.ok(), "1,2\n");
        stock_write(&place.path("old/a.db"), &insert(3));
        production.capture.ends(100, &format!("was on the host {}", host_name()));

        place.run("db move URL URL-moved --yes").ok();
        assert_eq!(place.run("db deployment URL-moved --json").json()["deployment"], "blue");
        let start = || place.sql(&format!("URL-moved moved/{name}"), "moved/a.db", ROWS);
        place.follow(start().fails(2, &["wrong_deployment"]), "--clear").ok();
        assert_eq!(start().ok(), "1,2\n");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_that_started_in_an_outage_is_refused_when_that_ends() {
    for (kind, name, stream) in [(Kind::S3, "a.db", "URL"), (Kind::Server, "", "URL/a.db")] {
        let mut place = Place::new(kind);
        place.sql(&format!("URL data1/{name} --deployment production"), "data1/a.db", CREATE).ok();
        copy_folder(&place.path("data1"), &place.path("copy"));
        let production = place.gated(&format!("URL data1/{name} --deployment production"));
        place.set_down(true);
        let copy = place.sidecar(&format!("URL copy/{name} --timeout-s 1"));
        stock_write(&place.path("copy/a.db"), &insert(9));
        place.set_down(false);
        copy.ends(2, "wrong_deployment");
        stock_write(&place.path("data1/a.db"), &insert(2));
        confirm(&production);
        assert_eq!(place.restored(stream), "1,2");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn refused_start_marks_nothing_and_advice_carries_the_name() {
    let place = Place::new(Kind::Folder);
    place.sql("URL a.db", "a.db", CREATE).ok();
    stock_write(&place.path("b.db"), "CREATE TABLE t AS SELECT 7 AS n");
    let refused = place.run("protect URL b.db --deployment \"Ann's\" -- true");
    assert!(place.run("db deployment URL --json").json()["deployment"].is_null());
    place.run("db deployment URL \"Ann's\"").ok();
    place.follow(refused.fails(1, &["not_empty"]), "--adopt").ok();
    assert_eq!(place.restored("URL"), "7");
    place.run("db deployment URL-typo production").fails(3, &["nothing is protected"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn new_instance_claims_although_listings_are_slow() {
    let place = Place::new(Kind::S3);
    place.sql("URL old.db", "old.db", CREATE).ok();
    let old = place.gated("URL old.db");
    place.link.listing_delay_ms.store(1_200, SeqCst);
    let new = place.sql("URL new.db", "new.db", ROWS);
    assert!(new.ok() == "1\n" && !new.stderr.contains("may be behind"), "{}", new.stderr);
    place.link.listing_delay_ms.store(0, SeqCst);
    stock_write(&place.path("old.db"), &insert(2));
    assert_eq!(place.run("db status new.db --json").json()["standby"], false);
    old.capture.ends(100, "fenced");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directory_leaves_the_applications_below_its_url_alone() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        place.sql("URL outer/", "outer/a.db", CREATE).ok();
        place.sql("URL/staging inner/", "inner/a.db", CREATE).ok();
        let inner = place.gated("URL/staging inner/");
        let outer = place.sidecar("URL outer/");
        assert!(!place.path("outer/staging").exists());

        fs::create_dir(place.path("outer/staging")).unwrap();
        stock_write(&place.path("outer/staging/b.db"), CREATE);
        outer.ends(1, "other_owner");
        let outer = place.sidecar("URL outer/");
        place.run("db status outer --check").fails(5, &["b.db"]);
        stock_write(&place.path("inner/a.db"), &insert(2));
        confirm(&inner);
        assert_eq!(place.restored("URL/staging/a.db"), "1,2");

        // This one begins while the outer directory runs.
        place.run("protect URL/later later/ -- true").ok();
        fs::create_dir(place.path("outer/later")).unwrap();
        stock_write(&place.path("outer/later/c.db"), CREATE);
        outer.ends(1, "other_owner");

        place.run("db move URL URL-moved --yes").fails(0, &["staging is another protected directory"]);
        stock_write(&place.path("inner/a.db"), &insert(3));
        confirm(&inner);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_on_a_part_of_a_directory_takes_nothing_from_it_for_good() {
    let place = Place::new(Kind::Folder);
    fs::create_dir_all(place.path("whole/sub")).unwrap();
    place.sql("URL whole/", "whole/sub/a.db", CREATE).ok();
    for row in [2, 3] {
        place.sql("URL/sub part/", "part/a.db", &insert(row)).ok();
    }
    place.sql("URL/sub/a.db one.db --deployment other", "one.db", &insert(4)).ok();
    let start = || place.sql("URL new/ --deployment production", "new/sub/a.db", ROWS);
    place.follow(start().fails(2, &["wrong_deployment"]), "db deployment").ok();
    assert_eq!(start().ok(), "1,2,3,4\n");
    place.run("db deployment URL/sub/a.db --clear").ok();
    place.run("protect URL/sub part/ -- true").fails(2, &["wrong_deployment"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn mark_that_is_refused_admits_no_start_and_one_that_is_lost_is_written_again() {
    let place = Place::new(Kind::Folder);
    place.sql("URL a.db --deployment production", "a.db", CREATE).ok();
    let record = place.path("replica/app/.protect/writer");
    fs::remove_file(record.join("root")).unwrap();
    place.run("protect URL a.db --deployment production -- true").fails(0, &["is unusable"]);
    place.run("protect URL b.db -- true").fails(2, &["wrong_deployment"]);
    // Unlike a mode, this refuses root too.
    fs::remove_dir_all(&record).and_then(|()| fs::write(&record, "")).unwrap();
    place.run("protect URL b.db -- true").fails(2, &["which deployment"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_start_names_the_other_host_that_it_replaces() {
    let place = Place::new(Kind::Server);
    place.sql("URL a.db", "a.db", CREATE).ok();
    let record = highwater_protect::ownership::record_at(&place.url, &Default::default()).unwrap();
    record.update(|record| record.host = Some("web-1".to_owned())).unwrap();
    place.sql("URL a.db", "a.db", ROWS).fails(0, &["takes over from the host web-1"]);
}

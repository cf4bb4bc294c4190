//! Which writes to a `*.log` may lag.

use super::{read, tree, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::fixture::signal;
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

fn append(place: &Place, name: &str, bytes: &[u8]) -> File {
    let mut file = File::options().create(true).append(true).open(place.path(name)).expect("it opens");
    file.write_all(bytes).expect("it is written");
    file
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_response_waits_for_every_change_of_a_log_but_appended_text() {
    let place = Place::new(Kind::Folder);
    // The journal grows past this limit, which counts only its new bytes.
    let gated = place.gated("URL data/ --files --files-wait 1kB");
    let record = b"\0\x01one".repeat(150);
    let mut journal = append(&place, "data/000003.log", &record);
    let mut upload = append(&place, "data/crash.log", b"one");
    for name in ["data/rewritten.log", "data/deleted.log"] {
        write(&place, name, "old");
    }
    confirm(&gated);
    journal.write_all(&record).unwrap();
    upload.write_all(b"two").unwrap();
    drop(upload);
    let mut rewritten = File::create(place.path("data/rewritten.log")).unwrap();
    rewritten.write_all(b"new and longer").unwrap();
    fs::remove_file(place.path("data/deleted.log")).unwrap();
    confirm(&gated);
    drop(gated);

    place.run("db restore URL new/").ok();
    assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn appended_text_and_named_logs_hold_no_response() {
    for (flags, line) in [("", "GET /caf\u{e9} \x1b[32m200\n"), ("--files-log '*.log'", "\0")] {
        let place = Place::new(Kind::Server);
        let gated = place.gated(&format!("URL data/ --files {flags}"));
        let log_and_respond = || {
            for _ in 0..3 {
                append(&place, "data/app.log", line.repeat(100_000).as_bytes());
                confirm(&gated);
            }
        };
        log_and_respond();
        place.link.stalls_uploads.store(true, SeqCst);
        log_and_respond();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_busy_log_holds_no_response_during_an_outage() {
    let mut place = Place::new(Kind::Server);
    let gated = place.gated("URL data/ --files");
    let mut log = append(&place, "data/app.log", b"start\n");
    confirm(&gated);
    place.set_down(true);
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| (0..500).for_each(|_| confirm(&gated)));
        while !reading.is_finished() {
            log.write_all(b"GET / 200\n").unwrap();
            std::thread::sleep(Duration::from_micros(50));
        }
    });
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn verify_accepts_the_unsent_end_of_a_log_only_while_protect_runs() {
    let place = Place::new(Kind::Folder);
    let gated = place.gated("URL data/ --files");
    let mut log = append(&place, "data/app.log", b"start\n");
    confirm(&gated);
    std::thread::scope(|scope| {
        let verifying = scope.spawn(|| place.run("db verify data").ok());
        while !verifying.is_finished() {
            log.write_all(b"GET / 200\n").unwrap();
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    drop(gated);
    place.run("protect URL data/ -- true").ok();
    log.write_all(b"unsent\n").unwrap();
    assert_eq!(place.run("db verify data").status, 4);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stop_stores_a_change_in_the_middle_of_a_large_log() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/app.log", "one\n".repeat(3 << 20));
    let gated = place.gated("URL data/ --files");
    confirm(&gated);
    let log = File::options().write(true).open(place.path("data/app.log")).unwrap();
    log.write_all_at(b"two\n", 6 << 20).unwrap();
    log.write_all_at(b"two\n", 12 << 20).unwrap();
    drop(log);
    confirm(&gated);
    signal(&gated.capture.process, Signal::TERM);
    gated.capture.ends(0, "all changes are stored");

    place.run("db restore URL new/").ok();
    assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_change_in_the_middle_of_a_large_log_is_found_while_it_runs() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/app.log", "one\n".repeat(7 << 20));
    let gated = place.gated("URL data/ --files");
    confirm(&gated);
    let log = File::options().write(true).open(place.path("data/app.log")).unwrap();
    signal(&gated.capture.process, Signal::STOP);
    log.write_all_at(b"two\n", 18 << 20).unwrap();
    log.write_all_at(b"two\n", 28 << 20).unwrap();
    signal(&gated.capture.process, Signal::CONT);
    // Each sending of the logs compares four more chunks.
    for _ in 0..2 {
        place.run("db push data").ok();
    }
    place.run("db restore URL new/").ok();
    assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_response_waits_for_binary_data_in_the_middle_of_an_append_to_a_log() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/app.log", "text");
    let gated = place.gated("URL data/ --files");
    confirm(&gated);
    let bytes = [vec![b'a'; 100_000], vec![0; 100], vec![b'a'; 100_000]].concat();
    let mut log = File::options().append(true).open(place.path("data/app.log")).unwrap();
    log.write_all(&bytes).unwrap();
    confirm(&gated);
    place.run("db restore URL copy/").ok();
    assert_eq!(read(&place, "copy/app.log").unwrap().len(), 4 + bytes.len());
}

//! A large database is copied for its first upload while its program runs.

use super::*;
use crate::capture::site::compile_faults;
use rusqlite::Connection;

/// The path and the flags of each form of `protect`, and the URL of the database below that of the command.
const FORMS: [(&[&str], &str); 3] =
    [(&["data/app.db"], ""), (&["data/"], "/app.db"), (&["data/", "--files"], "/app.db")];

/// Starts on an existing database with row 1. The copy hangs until the file `stall` is removed.
fn start_with_stalled_copy(machine: &Machine, form: &[&str]) -> Gated {
    fs::create_dir(machine.path("data")).expect("it can be created");
    let sql = format!("{CREATE}; CREATE TABLE blobs AS SELECT zeroblob(17000000) AS b; PRAGMA journal_mode=WAL");
    stock_write(&machine.path("data/app.db"), &sql);
    fs::write(machine.path("stall"), "").expect("it can be written");
    let faults = compile_faults(machine.path("faults.so"));
    Gated::of(|gate| {
        let mut command = machine.command(&[&["protect", "URL"], form, gate].concat());
        Running::ready(command.env("LD_PRELOAD", faults).env("COPY_FLAG", machine.path("stall")))
    })
}

fn restored(machine: &Machine, below: &str) -> String {
    machine.run(&["db", "restore", &format!("{}{below}", machine.url), "copy.db"]).ok();
    assert_integrity(&machine.path("copy.db"));
    stock(&machine.path("copy.db"), ROWS).trim().to_owned()
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_runs_during_the_copy_and_nothing_is_confirmed_before_its_upload() {
    for (form, below) in FORMS {
        let machine = Machine::with_directory();
        let gated = start_with_stalled_copy(&machine, form);
        // The checkpoint changes pages that the copy has already read.
        let program = Connection::open(machine.path("data/app.db")).unwrap();
        program
            .execute_batch(&format!("{}; UPDATE blobs SET b = 1; PRAGMA wal_checkpoint; {}", insert(2), insert(3)))
            .unwrap();
        let client = respond(&gated);
        assert_silent(&client);
        machine.run(&["db", "status", form[0], "--check"]).fails(5, &["not protected"]);
        let mut push = Running::spawn(&mut machine.command(&["db", "push", form[0]]));
        if !form.contains(&"--files") {
            push.wait_for("waiting until `protect` has copied");
        }
        push.assert_running();

        fs::remove_file(machine.path("stall")).unwrap();
        assert_eq!(line(&client).unwrap(), "saved\n");
        assert_eq!(restored(&machine, below), rows(3), "{form:?}");
        push.ends(0, "");
        let log = gated.capture.stop();
        assert!(log.contains("uploading") && !log.contains("--exclude"), "{log}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn kill_during_the_copy_starts_no_other_machine_empty_and_keeps_the_file() {
    for (form, below) in FORMS {
        let machine = Machine::with_directory();
        let gated = start_with_stalled_copy(&machine, form);
        stock_write(&machine.path("data/app.db"), &insert(2));
        drop(gated);

        let elsewhere = form[0].replace("data", "other");
        let start = |path| machine.run(&[&["protect", "URL", path], &form[1..], &["--", "true"]].concat());
        start(&elsewhere).fails(3, &["database_missing", "has not finished"]);
        start(form[0]).ok();
        assert_eq!(restored(&machine, below), rows(2), "{form:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn machine_that_uploads_first_fences_the_one_that_still_copies() {
    let machine = Machine::with_directory();
    let gated = start_with_stalled_copy(&machine, FORMS[0].0);
    stock_write(&machine.path("data/app.db"), &insert(7));
    let client = respond(&gated);
    stock_write(&machine.path("other.db"), CREATE);
    machine.sql("other.db", &insert(2)).ok();

    fs::remove_file(machine.path("stall")).unwrap();
    assert_ne!(line(&client), Ok("saved\n".to_owned()));
    gated.capture.ends(100, "fenced");
    assert_eq!(restored(&machine, ""), rows(2));
    assert_eq!(stock(&machine.path("data/app.db"), ROWS).trim(), "1,7");
}

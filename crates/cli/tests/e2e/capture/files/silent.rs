//! Writes that cause no event.

use super::busy::run_python;
use super::{read, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, Running, insert};
use crate::content::{stock, stock_write};
use crate::fixture::{ProcessOutput, program, wait_for};
use std::fs;
use std::io::Write as _;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_write_under_a_deleted_name_is_stored_before_its_response() {
    let place = Place::new(Kind::Folder);
    let gated = place.gated("URL data/ --files");
    confirm(&gated);
    // The folder arrives with its file, which therefore has no event at all.
    fs::create_dir(place.path("store")).unwrap();
    let mut file = fs::File::create(place.path("store/new")).unwrap();
    fs::hard_link(place.path("store/new"), place.path("store/journal")).unwrap();
    fs::remove_file(place.path("store/new")).unwrap();
    fs::rename(place.path("store"), place.path("data/store")).unwrap();
    for count in 1..=3 {
        file.write_all(b"x").unwrap();
        confirm(&gated);
        place.run(&format!("db restore URL copy{count}/")).ok();
        assert_eq!(read(&place, &format!("copy{count}/store/journal")).unwrap().len(), count);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_first_write_through_a_mapping_of_an_open_file_is_stored_before_its_response() {
    let place = Place::new(Kind::Folder);
    let program = "
import mmap, os, time
store = os.open('data/store', os.O_RDWR | os.O_CREAT)
for step in 'create', 'map':
    while not os.path.exists(step):
        time.sleep(0.02)
    time.sleep(0.02)
    if step == 'create':
        os.write(store, b'old')
    else:
        with mmap.mmap(store, 0) as mapped:
            mapped[:] = b'new'
    open(step + '.done', 'w')
time.sleep(1000)
";
    let gated = run_python(&place, "", program);
    for step in ["create", "map"] {
        confirm(&gated);
        write(&place, step, "");
        wait_for(step, || read(&place, &format!("{step}.done")));
    }
    confirm(&gated);
    // A scan may have met the mapping.
    assert!(matches!(place.run("db restore URL copy/").status, 0 | 6));
    assert_eq!(read(&place, "copy/store").unwrap(), "new");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_brief_mapping_of_a_file_that_was_just_opened_is_stored_before_its_response() {
    let place = Place::new(Kind::Folder);
    // A start compares the stamps of eight new files anyway.
    for number in 0..12 {
        write(&place, &format!("data/store{number}"), "old");
    }
    let program = "
import mmap, os, time
for number in range(12):
    while not os.path.exists(f'map{number}'):
        time.sleep(0.005)
    with mmap.mmap(os.open(f'data/store{number}', os.O_RDWR), 0) as mapped:
        mapped[:] = b'new'
    open(f'done{number}', 'w')
time.sleep(1000)
";
    let gated = run_python(&place, "", program);
    for number in 0..12 {
        confirm(&gated);
        write(&place, &format!("map{number}"), "");
        wait_for("the write", || read(&place, &format!("done{number}")));
        confirm(&gated);
        // A scan may have met the mapping.
        assert!(matches!(place.run(&format!("db restore URL copy{number}/")).status, 0 | 6));
        assert_eq!(read(&place, &format!("copy{number}/store{number}")).unwrap(), "new");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn brief_mappings_of_many_open_files_are_stored_before_their_response() {
    let place = Place::new(Kind::Folder);
    let program = "
import mmap, os, time
stores = [os.open(f'data/store{number}', os.O_RDWR | os.O_CREAT) for number in range(100)]
for step in 'old', 'new', 'end':
    while not os.path.exists(step):
        time.sleep(0.02)
    time.sleep(0.02)
    for store in stores:
        if step == 'old':
            os.write(store, b'old')
        else:
            with mmap.mmap(store, 0) as mapped:
                mapped[:] = step.encode()
    open(step + '.done', 'w')
time.sleep(1000)
";
    let gated = run_python(&place, "", program);
    for step in ["old", "new", "end"] {
        // A scan finds the files meanwhile.
        std::thread::sleep(std::time::Duration::from_secs(if step == "end" { 2 } else { 0 }));
        confirm(&gated);
        write(&place, step, "");
        wait_for(step, || read(&place, &format!("{step}.done")));
        confirm(&gated);
        let restore = place.run(&format!("db restore URL copy-{step}/"));
        assert!(matches!(restore.status, 0 | 6));
        let is_outdated = |number: &usize| read(&place, &format!("copy-{step}/store{number}")).unwrap() != step;
        assert_eq!(
            Vec::from_iter((0..100).filter(is_outdated)),
            [0; 0],
            "{step}: {} {}",
            restore.status,
            restore.stderr
        );
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_file_that_can_be_written_with_aio_is_reported_but_a_log_is_not() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/access", "GET /");
    write(&place, "data/table", "old");
    let program = "
import ctypes, os, time
IO_SETUP = {'x86_64': 206, 'aarch64': 0}[os.uname().machine]
assert ctypes.CDLL(None).syscall(IO_SETUP, 1, ctypes.byref(ctypes.c_ulong())) == 0
log, table = open('data/access', 'a'), open('data/table', 'r+')
time.sleep(1000)
";
    let mut gated = run_python(&place, "", program);
    gated.capture.wait_for("files_mapped: table");
    confirm(&gated);
    place.run("db status --check data").fails(5, &["files_mapped: table", "innodb_use_native_aio=0"]);
}

/// Regression: root in a container could not read the mappings of a program that `gosu` had started.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_mapping_of_another_user_is_reported_without_the_right_to_trace() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/store", "old");
    // Any other user has no such right to begin with, and cannot change users.
    let (restriction, user) = match rustix::process::geteuid().is_root() {
        true => ("--bounding-set=-sys_ptrace", "--reuid=65534 --regid=65534 --clear-groups"),
        false => ("--no-new-privs", "--no-new-privs"),
    };
    // A change of user cancels the signal that would end it with its parent.
    let mapping = "
import mmap, os, time
parent, mapped = os.getppid(), mmap.mmap(3, 0)
while os.getppid() == parent:
    time.sleep(0.1)
";
    let script = format!("exec setpriv {user} /usr/bin/python3 -c '{mapping}' 3<>data/store");
    let mut command = program("setpriv");
    command.args([restriction, env!("CARGO_BIN_EXE_highwater"), "protect", &place.url, "data/", "--files"]);
    command.args(["--", "sh", "-c", &script]).current_dir(place.path(""));
    let mut running = Running::ready(&mut command);
    running.wait_for("files_mapped: store");
    // Other commands must still be able to open its files.
    let own_file = format!("/proc/{}/fd/2", running.process.id());
    ProcessOutput::of(program("setpriv").args([restriction, "readlink", &own_file]), b"").ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_sidecar_warns_if_it_cannot_see_the_processes_of_its_program() {
    const WARNING: &str = "no other process is visible";
    let place = Place::new(Kind::Folder);
    write(&place, "data/store", "old");
    assert!(!place.sidecar("URL data/ --files").stop().contains(WARNING));
    let mut command = program("unshare");
    command.args(["--map-root-user", "--pid", "--mount-proc", "--kill-child", env!("CARGO_BIN_EXE_highwater")]);
    command.args(["protect", &place.url, "data/"]).current_dir(place.path(""));
    Running::ready(&mut command).wait_for(WARNING);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_commit_is_stored_under_the_other_names_of_its_database() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/");
    fs::hard_link(place.path("data/app.db"), place.path("data/archive")).unwrap();
    confirm(&gated);
    // A new file is compared anyway, until two scans have passed it.
    std::thread::sleep(std::time::Duration::from_secs(3));
    for (row, rows) in [(2, "1,2\n"), (3, "1,2,3\n")] {
        stock_write(&place.path("data/app.db"), &insert(row));
        confirm(&gated);
        place.run(&format!("db restore URL copy{row}/")).ok();
        assert_eq!(stock(&place.path(&format!("copy{row}/archive")), ROWS), rows);
    }
}

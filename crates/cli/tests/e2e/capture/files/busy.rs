//! Files that change while they are read.

use super::{noise, read, write};
use crate::capture::directories::confirm;
use crate::capture::gate::Gated;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, Running, insert};
use crate::content::stock_write;
use crate::fixture::{signal, wait_for};
use rustix::process::Signal;
use std::fs;

const STORE_BYTES: usize = 24 << 20;
/// Stamps each MiB in turn, so that a kill leaves at most two neighbouring numbers.
const STORE: &str = "
import itertools, os, time
open('pid', 'w').write(str(os.getpid()))
store = os.open('data/store', os.O_RDWR)
for number in itertools.count(1):
    for at in range(0, os.fstat(store).st_size, 1 << 20):
        os.pwrite(store, number.to_bytes(8, 'little'), at)
    time.sleep(1000 if os.path.exists('rest') else 0.001)
";

pub(super) fn run_python(place: &Place, flags: &str, program: &str) -> Gated {
    Gated::of(|gate| {
        let line = format!("protect URL data/ --files {flags} {} -- python3 -c", gate.join(" "));
        Running::ready(place.command(&line).arg(program))
    })
}

fn place_with_store() -> Place {
    let place = Place::new(Kind::Folder);
    write(&place, "data/store", [vec![0; 8], noise(1, 1_016)].concat().repeat(STORE_BYTES >> 10));
    place.run("protect URL data/ --files -- true").ok();
    place
}

fn number_of(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().expect("a stamp"))
}

/// The number of the store's last write. It fails if the store is torn.
fn restored_number(place: &Place) -> u64 {
    assert!(matches!(place.run("db restore URL copy/").status, 0 | 6));
    let store = fs::read(place.path("copy/store")).expect("it is restored");
    fs::remove_dir_all(place.path("copy")).expect("it exists");
    let stamps = Vec::from_iter(store.chunks(1 << 20).map(number_of));
    assert!(stamps.iter().rev().is_sorted() && stamps[0] - stamps[stamps.len() - 1] <= 1, "{stamps:?}");
    stamps[0]
}

fn await_verdict(place: &Place, words: &str) {
    wait_for(words, || place.run("db status data --check").stderr.contains(words).then_some(()));
}

pub(super) fn await_protection(place: &Place) {
    wait_for("protection", || (place.run("db status data --check").status == 0).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_busy_store_keeps_a_clean_version_and_the_site_keeps_serving() {
    for flags in ["", "--files-wait 1MiB"] {
        let place = place_with_store();
        let gated = run_python(&place, flags, STORE);
        await_verdict(&place, "store changes during every read. For a busy store");
        confirm(&gated);
        let before = restored_number(&place);
        write(&place, "rest", "");
        wait_for("the last write", || (restored_number(&place) > before).then_some(()));
        await_protection(&place);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_pause_gives_clean_reads_and_a_kill_leaves_no_process_stopped() {
    for flags in ["--files-pause", "--files-pause --files-wait 1MiB"] {
        let place = place_with_store();
        let gated = run_python(&place, flags, STORE);
        wait_for("a clean read", || (restored_number(&place) > 0).then_some(()));
        let stat = format!("/proc/{}/stat", read(&place, "pid").unwrap());
        let is_stopped = || fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") T "));
        if flags == "--files-pause" {
            wait_for("a pause", || is_stopped().then_some(()));
        }
        signal(&gated.capture.process, Signal::KILL);
        wait_for("the program to continue", || (!is_stopped()).then_some(()));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_deploy_gets_the_commits_and_deletions_that_belong_to_the_last_files() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/mapped", "old");
    write(&place, "data/pid", "1");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let program = format!(
        "
import mmap, os, signal, sqlite3, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
mapped = mmap.mmap(os.open('data/mapped', os.O_RDWR), 0)
signal.sigwait([signal.SIGTERM])
# Longer than a fenced program may take.
time.sleep(11)
sqlite3.connect('data/app.db').executescript('''{}''').connection.close()
os.rename('data/app.db', 'data/renamed.db')
mapped[:] = b'new'
os.remove('data/pid')
",
        insert(2)
    );
    let mut gated = run_python(&place, "", &program);
    gated.capture.wait_for("files_mapped");
    assert_eq!(place.sql("URL new/", "new/renamed.db", ROWS).ok(), "1,2\n");
    gated.capture.ends(100, "fenced");
    assert!(!place.path("new/app.db").exists());
    assert_eq!((read(&place, "new/mapped").as_deref(), read(&place, "new/pid")), (Some("new"), None));
    assert!(!place.path("new/.highwater/lost").exists());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_cancelled_deploy_lets_the_old_machine_start_again() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/mapped", "old");
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let program = "
import mmap, os, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
mapped = mmap.mmap(os.open('data/mapped', os.O_RDWR), 0)
signal.sigwait([signal.SIGTERM])
while not os.path.exists('cancelled'):
    time.sleep(0.02)
mapped[:] = b'new'
";
    let mut gated = run_python(&place, "--timeout-s 5", program);
    gated.capture.wait_for("files_mapped");
    let new = Running::spawn(&mut place.command("protect URL new/"));
    gated.capture.wait_for("another machine is starting");
    drop(new);
    write(&place, "cancelled", "");
    assert!(!gated.capture.ends(1, "has not taken over").contains("fenced"));
    assert_eq!(place.sql("URL data/", "data/app.db", ROWS).ok(), "1\n");
    place.run("db restore URL copy/").ok();
    assert_eq!(read(&place, "copy/mapped").unwrap(), "new");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_writable_mapping_is_reported_and_its_writes_are_stored_afterwards() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/blocks.mdb", "old");
    write(&place, "data/lock.mdb", "old");
    let program = "
import mmap, os, time
while not os.path.exists('map'):
    time.sleep(0.02)
lock, data = (mmap.mmap(os.open(f'data/{name}.mdb', os.O_RDWR), 0) for name in ('lock', 'blocks'))
data[:] = b'one'
open('mapped', 'w')
while not os.path.exists('rest'):
    time.sleep(0.02)
data[:] = b'two'
data.close()
time.sleep(1000)
";
    let mut gated = run_python(&place, "", program);
    await_protection(&place);
    write(&place, "map", "");
    wait_for("the mapping", || read(&place, "mapped"));
    place.run("db status --check data").fails(5, &["files_mapped: blocks.mdb"]);
    gated.capture.wait_for("files_mapped: blocks.mdb");
    confirm(&gated);
    write(&place, "rest", "");
    await_protection(&place);
    place.run("db restore URL copy/").ok();
    assert_eq!(read(&place, "copy/blocks.mdb").unwrap(), "two");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_deploy_gets_the_last_state_of_a_busy_store() {
    let place = place_with_store();
    let gated = run_python(&place, "", STORE);
    stock_write(&place.path("data/app.db"), CREATE);
    confirm(&gated);
    await_verdict(&place, "files_busy");
    let confirmed = number_of(&fs::read(place.path("data/store")).unwrap());
    confirm(&gated);
    place.run("protect URL new/ -- true").ok();
    assert!(restored_number(&place) + 1 >= confirmed);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_parent_that_stops_with_its_child_continues_after_a_pause() {
    let place = place_with_store();
    let like_script = "
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
if os.fork():
    signal.sigwait([signal.SIGCHLD])
    os.kill(os.getpid(), signal.SIGSTOP)
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    open('rest', 'w')
    os.wait()
    os._exit(0)
";
    let gated = run_python(&place, "--files-pause", &[like_script, STORE].concat());
    wait_for("the parent to continue", || read(&place, "rest"));
    gated.capture.stop();
}

//! Loses, cuts and flips one stored object of each kind.

use super::busy::await_protection;
use super::{noise, tree, write};
use crate::capture::directories::confirm;
use crate::capture::gate::Gated;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, Running, insert};
use crate::content::{stock, stock_write};
use crate::fixture::wait_for;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy)]
pub(super) enum Harm {
    Lose,
    Cut,
    Flip,
}

pub(super) const HARMS: [Harm; 3] = [Harm::Lose, Harm::Cut, Harm::Flip];
const FILES: [&str; 3] = ["first", "second", "third"];
const ALL: [&str; 5] = ["a.db", "b.db", "first", "second", "third"];

impl Harm {
    pub(super) fn apply(self, object: &Path) {
        let mut bytes = fs::read(object).expect("it exists");
        let middle = bytes.len() / 2;
        match self {
            Self::Lose => return fs::remove_file(object).expect("it exists"),
            Self::Cut => bytes.truncate(middle),
            Self::Flip => bytes[middle] ^= 1,
        }
        fs::write(object, bytes).expect("it is written");
    }
}

/// A running directory. `a.db` and the catalog each have a snapshot, and two later appends.
pub(super) fn running(kind: Kind) -> (Place, Gated) {
    let place = Place::new(kind);
    write(&place, "data/first", noise(0, 3_000));
    stock_write(&place.path("data/b.db"), CREATE);
    place.sql("URL data/ --files", "data/a.db", CREATE).ok();
    // A repair publishes a snapshot.
    write(&place, "data/.highwater/damaged", "");
    let gated = place.gated("URL data/");
    place.run("db snapshot data/a.db").ok();
    await_protection(&place);
    for (row, name) in (2..).zip(&FILES[1..]) {
        write(&place, "staged", noise(row, 1_000));
        fs::rename(place.path("staged"), place.path("data").join(name)).expect("it is renamed");
        stock_write(&place.path("data/a.db"), &insert(row));
        confirm(&gated);
    }
    (place, gated)
}

/// A stream's objects of one kind, in order.
pub(super) fn objects(place: &Place, stream: &str, kind: &str) -> Vec<PathBuf> {
    let folders = place.path("replica/app").join(stream).read_dir().expect("a stream").flatten();
    let objects = folders.filter_map(|folder| folder.path().join(kind).read_dir().ok()).flatten().flatten();
    let mut objects = Vec::from_iter(objects.map(|object| object.path()));
    objects.sort();
    objects
}

pub(super) fn slots(place: &Place, stream: &str) -> Vec<PathBuf> {
    objects(place, stream, "log")
}

/// Of a log, the last object but one. Otherwise the largest.
fn object(place: &Place, stream: &str, kind: &str) -> PathBuf {
    let mut objects = objects(place, stream, kind);
    if kind == "log" {
        return objects.remove(objects.len() - 2);
    }
    objects.into_iter().max_by_key(|object| object.metadata().expect("it exists").len()).expect("an object")
}

/// What a restore without the disk lacks. All else must be right, and the exit status must tell.
#[track_caller]
pub(super) fn lacking(place: &Place, url: &str) -> Vec<&'static str> {
    let (copy, data) = (place.path("copy"), place.path("data"));
    drop(fs::remove_dir_all(&copy));
    let restore = place.run(&format!("db restore {url} copy/"));
    let (restored, lacking): (Vec<_>, Vec<_>) = ALL.into_iter().partition(|name| copy.join(name).exists());
    for name in restored {
        match name {
            "a.db" => assert_eq!(stock(&copy.join(name), ROWS), "1,2,3\n"),
            "b.db" => assert_eq!(stock(&copy.join(name), ROWS), "1\n"),
            _ => assert!(fs::read(copy.join(name)).ok() == fs::read(data.join(name)).ok(), "{name}"),
        }
    }
    assert_eq!(restore.status, if lacking.is_empty() { 0 } else { 6 }, "{lacking:?}: {}", restore.stderr);
    lacking
}

/// `db verify` finds the damage, and the verdict is "protected" again only once all can be restored.
fn check_repair(place: &Place, gated: Gated, may_cost: &[&str], must_cost: bool) {
    // The writer's own listing would race with these commands.
    crate::fixture::signal(&gated.capture.process, rustix::process::Signal::STOP);
    let (lost, verified) = (lacking(place, "URL"), place.run("db verify URL").status);
    crate::fixture::signal(&gated.capture.process, rustix::process::Signal::CONT);
    assert!(lost.iter().all(|name| may_cost.contains(name)) && !(must_cost && lost.is_empty()), "{lost:?}");
    assert_eq!(verified == 0, lost.is_empty());
    place.run("db verify data");
    await_protection(place);
    assert_eq!(lacking(place, "URL"), [""; 0]);
    assert!(!place.run("db verify URL/a.db").fails(0, &[]).contains("damaged"));
    confirm(&gated);
    place.run("protect URL new/ -- true").ok();
    assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damage_in_a_bucket_costs_what_it_touches_until_the_writer_repairs_it() {
    // The database still has its whole log, and the catalog's log has a copy of its manifest.
    let table: [(_, _, &[_]); 7] = [
        ("a.db", "log", &["a.db"]),
        ("a.db", "snap", &[]),
        ("a.db", "chunk", &[]),
        ("", "log", &["second"]),
        ("", "snap", &[]),
        ("", "chunk", &["first"]),
        (".protect/writer", "log", &[]),
    ];
    for (stream, kind, cost) in table {
        for harm in HARMS {
            println!("{harm:?} {stream}/{kind}");
            let (place, gated) = running(Kind::Folder);
            harm.apply(&object(&place, stream, kind));
            // No listing shows a flipped bit, so the writer cannot have repaired that yet.
            check_repair(&place, gated, cost, matches!(harm, Harm::Flip) && !cost.is_empty());
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damage_on_a_server_is_repaired_by_the_writer() {
    let (chunk, row) = (noise(0, 16), noise(9, 2_000));
    let row_in_hex = String::from_iter(row.iter().map(|byte| format!("{byte:02x}")));
    // A server checks whole blocks, which small neighbours share.
    for (bytes, may_cost) in [(&chunk[..], &FILES[..]), (b"second", &FILES), (&row[1_000..1_016], &["a.db"])] {
        let (mut place, gated) = running(Kind::Server);
        stock_write(&place.path("data/a.db"), &format!("CREATE TABLE b AS SELECT x'{row_in_hex}' AS b"));
        confirm(&gated);
        // A backup moves everything from the server's WAL into its data files.
        place.run(&format!("backup {} backup", place.server_url)).ok();
        place.server().terminate();
        assert!(crate::chunks::corrupt(&place.server().data, bytes) > 0);
        place.server().restart();
        check_repair(&place, gated, may_cost, true);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn only_the_disk_that_wrote_last_starts_on_a_damaged_catalog_unasked() {
    for has_disk in [true, false] {
        let (place, gated) = running(Kind::Folder);
        gated.capture.stop();
        let history = place.run("db history URL --json").json();
        let earlier = history["files"]["changes"][0]["time"].as_str().unwrap();
        Harm::Flip.apply(&object(&place, "", "log"));
        let refused = place.run("protect URL new/ -- true");
        place.follow(refused.fails(1, &["machine that wrote last"]), "restore").fails(6, &["missing or outdated"]);
        let (root, flag) = if has_disk { ("data", "") } else { ("new", "--adopt") };
        place.run(&format!("protect URL {root}/ {flag} -- true")).ok();
        place.run("db restore URL repaired/").ok();
        assert_eq!(tree(&place.path("repaired")), tree(&place.path(if has_disk { "data" } else { "intact" })));
        place.run(&format!("db restore URL earlier/ --at {earlier}")).ok();
        assert!(place.path("earlier/first").exists() && !place.path("earlier/third").exists());
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn member_of_which_nothing_is_left_is_named_unless_it_was_deleted() {
    for kind in [Kind::Folder, Kind::Server] {
        let (place, gated) = running(kind);
        gated.capture.stop();
        match kind {
            Kind::Server => drop(place.run("stream delete URL/b.db --yes").ok()),
            _ => fs::remove_dir_all(place.path("replica/app/b.db")).unwrap(),
        }
        assert_eq!(lacking(&place, "URL"), ["b.db"]);
        place.sql("URL new/", "new/b.db", CREATE).fails(0, &["lost all of b.db"]);
        let running = place.sidecar("URL new/");
        place.run("db status --check new").fails(5, &["lost all of b.db", "insert its rows with SQL"]);
        running.stop();
        place.follow(place.run("db verify URL").fails(4, &["lost all of b.db"]), "dismiss").ok();
        place.run("db delete URL/a.db --yes").ok();
        place.run("db verify URL").ok();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damaged_catalog_lets_no_older_file_win() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/conf", "the first version");
    place.run("protect URL data/ --files -- true").ok();
    let snapshot = ["cuts", "files.json"].map(|name| place.path("data/.highwater").join(name));
    let save = || snapshot.each_ref().map(|path| fs::read(path).unwrap());
    let put_back =
        |saved: [Vec<u8>; 2]| snapshot.iter().zip(saved).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    let older = save();
    write(&place, "data/conf", "second");
    place.run("protect URL data/ -- true").ok();
    let claim = object(&place, "", "log");
    for slot in claim.parent().unwrap().read_dir().unwrap().flatten().filter(|slot| slot.path() >= claim) {
        Harm::Flip.apply(&slot.path());
    }
    let last = save();
    put_back(older);
    place.run("protect URL data/ -- true").fails(1, &["machine that wrote last"]);
    put_back(last);
    super::disks::reboot(&place);
    assert_eq!(place.run("protect URL data/ -- cat data/conf").ok(), "second");
    assert_eq!(place.run("protect URL new/ -- cat new/conf").ok(), "second");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn idle_files_are_not_protected_once_their_stream_is_gone() {
    let (place, gated) = running(Kind::Server);
    place.run("stream delete URL --yes").ok();
    let status = wait_for("the verdict", || Some(place.run("db status data --check")).filter(|it| it.status != 0));
    status.fails(5, &["lost all of its other files", "--adopt"]);
    drop(gated);
    place.run("protect URL data/ --adopt -- true").ok();
    assert_eq!(lacking(&place, "URL"), [""; 0]);
}

/// Regression: only the checks of databases reached the verdict.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn idle_files_without_a_database_are_not_protected_while_their_store_is_gone() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/first", "text");
    let _running = Running::ready(&mut place.command("protect URL data/ --files -- sleep 1000"));
    await_protection(&place);
    fs::rename(place.path("replica/app"), place.path("away")).unwrap();
    // The verdict takes two checks, which are this far apart.
    std::thread::sleep(std::time::Duration::from_secs(10));
    wait_for("the verdict", || (place.run("db status data --check").status == 5).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_rollback_to_a_damaged_version_leaves_the_program_running() {
    let (place, gated) = running(Kind::Folder);
    let (chunk, time) = (object(&place, "", "chunk"), humantime::format_rfc3339_millis(std::time::SystemTime::now()));
    // The change must have a later time than that.
    std::thread::sleep(std::time::Duration::from_millis(2));
    write(&place, "data/first", "later");
    confirm(&gated);
    Harm::Flip.apply(&chunk);
    place.run(&format!("db rollback URL --at {time} --yes")).fails(1, &["versions of first", "nothing was changed"]);
    write(&place, "data/first", "last");
    confirm(&gated);
    assert_eq!(lacking(&place, "URL"), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_damaged_record_is_named_and_written_again() {
    let (place, gated) = running(Kind::Folder);
    for slot in object(&place, ".protect/writer", "log").parent().unwrap().read_dir().unwrap().flatten() {
        Harm::Flip.apply(&slot.path());
    }
    gated.capture.stop();
    assert!(!place.run("db verify URL").fails(0, &[]).contains("is damaged"));
    for root in [".protect/root", ".protect/writer/root"] {
        Harm::Flip.apply(&place.path("replica/app").join(root));
    }
    place.run("db verify URL").fails(0, &["record of", "is damaged"]);
    place.run("protect URL data/ -- true").ok();
    fs::remove_dir_all(place.path("replica/app/b.db")).unwrap();
    assert_eq!(lacking(&place, "URL"), ["b.db"]);
    place.run("db move URL URL-2 --yes").fails(0, &["all its files and --adopt"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stop_repairs_what_was_just_found_also_in_history_that_is_needed_again() {
    let (place, gated) = running(Kind::Folder);
    let (chunk, time) = (object(&place, "", "chunk"), humantime::format_rfc3339_millis(std::time::SystemTime::now()));
    Harm::Flip.apply(&object(&place, "a.db", "log"));
    place.run("db verify URL").fails(1, &["repairs this"]);
    fs::remove_file(place.path("data/first")).unwrap();
    confirm(&gated);
    Harm::Flip.apply(&chunk);
    place.run(&format!("db restore URL then/ --only first --at {time}")).fails(6, &["first"]);
    write(&place, "data/first", noise(0, 3_000));
    gated.capture.stop();
    assert_eq!(lacking(&place, "URL"), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_older_disk_fences_no_writer_over_damage_and_starts_after_the_repair() {
    let (place, gated) = running(Kind::Folder);
    gated.capture.stop();
    crate::capture::site::replace_folder(&place.path("data"), &place.path("older"));
    let gated = place.gated("URL data/");
    stock_write(&place.path("data/a.db"), &insert(4));
    confirm(&gated);
    Harm::Flip.apply(&object(&place, "a.db", "log"));
    place.run("protect URL older/ -- true").fails(1, &["damaged"]);
    stock_write(&place.path("data/a.db"), &insert(5));
    write(&place, "data/largest", noise(7, 9_000));
    confirm(&gated);
    Harm::Flip.apply(&object(&place, "", "chunk"));
    place.run("protect URL older/ -- true").fails(1, &["cannot restore largest"]);
    gated.capture.stop();
    assert_eq!(place.sql("URL older/", "older/a.db", ROWS).ok(), "1,2,3,4,5\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damage_that_was_repaired_blocks_no_later_command() {
    for harm in [Harm::Lose, Harm::Flip] {
        let (place, gated) = running(Kind::Folder);
        harm.apply(&object(&place, "a.db", "log"));
        place.run("db verify data");
        await_protection(&place);
        stock_write(&place.path("data/a.db"), &insert(4));
        confirm(&gated);
        let time = humantime::format_rfc3339_millis(std::time::SystemTime::now());
        stock_write(&place.path("data/a.db"), &insert(5));
        gated.capture.stop();
        place.run("db history URL").fails(0, &["begins at a snapshot"]);
        place.run(&format!("db rollback URL --at {time} --yes")).ok();
        place.run("db move URL URL-2 --yes").ok();
        assert_eq!(place.restored("URL-2/a.db"), "1,2,3,4");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_lost_part_of_the_catalog_brings_no_deleted_path_back() {
    for (command, expected) in [("rm data/second data/b.db", "a.db first third"), ("rm data/second", "")] {
        let (place, gated) = running(Kind::Folder);
        gated.capture.stop();
        let before = slots(&place, "");
        place.run(&format!("protect URL data/ -- {command}")).ok();
        // The first new one is the claim.
        slots(&place, "")[before.len() + 1..].iter().for_each(|slot| Harm::Flip.apply(slot));
        if expected.is_empty() {
            // The disk has lost a file too, so it no longer shows what the program has deleted.
            fs::remove_file(place.path("data/first")).unwrap();
            place.run("protect URL data/ -- test -s data/first").fails(0, &["are restored: first, second"]);
        } else {
            place.run("protect URL data/ -- test ! -e data/second -a ! -e data/b.db").fails(0, &["stay deleted"]);
            assert_eq!(super::listed(&place, "URL"), expected);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_repaired_catalog_does_not_pass_for_the_time_that_it_has_lost() {
    let (place, gated) = running(Kind::Folder);
    gated.capture.stop();
    let time = humantime::format_rfc3339_millis(std::time::SystemTime::now());
    Harm::Lose.apply(slots(&place, "").last().unwrap());
    place.run("protect URL new/ --adopt -- true").ok();
    place.run(&format!("db restore URL then/ --at {time}")).fails(6, &["missing or outdated"]);
    place.run(&format!("db rollback URL --at {time} --yes")).fails(1, &["damaged"]);
}

/// Regression: the rollback fenced the program, and then failed to describe that database.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_directory_rolls_back_after_the_first_objects_of_a_database_are_lost() {
    for (harm, slot) in [(Harm::Lose, 0), (Harm::Cut, 1), (Harm::Flip, 1)] {
        let (place, gated) = running(Kind::Folder);
        harm.apply(&slots(&place, "a.db")[slot]);
        let time = humantime::format_rfc3339_millis(std::time::SystemTime::now());
        // The change must have a later time than that.
        std::thread::sleep(std::time::Duration::from_millis(2));
        stock_write(&place.path("data/a.db"), &insert(4));
        confirm(&gated);
        gated.capture.stop();
        place.run("db status URL/a.db").ok();
        place.run(&format!("db rollback URL --at {time} --yes")).ok();
        assert_eq!(place.restored("URL/a.db"), "1,2,3", "{harm:?}");
    }
}

/// Regression: the stream passed for one that was taken back, and after a cut no flag let any machine start.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_disk_that_wrote_last_repairs_the_claim_of_a_run_without_commits() {
    for harm in HARMS {
        let (place, gated) = running(Kind::Folder);
        gated.capture.stop();
        place.run("protect URL data/ -- true").ok();
        harm.apply(slots(&place, "a.db").last().unwrap());
        place.run("db verify URL");
        place.run("protect URL data/ -- true").ok();
        assert_eq!(lacking(&place, "URL"), [""; 0], "{harm:?}");
        place.run("protect URL new/ -- true").ok();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn advice_gives_up_a_file_that_is_lost_together_with_its_machine() {
    let (place, gated) = running(Kind::Folder);
    gated.capture.stop();
    Harm::Lose.apply(&object(&place, "", "chunk"));
    place.run("protect URL new/ -- true").fails(1, &["cannot restore first", "--exclude", "--adopt"]);
    place.run("protect URL new/ --exclude first -- true").ok();
    place.run("protect URL new/ --adopt -- true").fails(0, &["deletes 1 stored path"]);
    assert_eq!(super::listed(&place, "URL"), "a.db b.db second third");
    place.run("protect URL newer/ -- true").ok();
}

//! What programs do with their files: storing, copying, replacing and locking them.

use super::directories::confirm;
use super::gate::line;
use super::place::{Kind, Place};
use super::site::{CREATE, ROWS, WAL_MODE, insert};
use crate::content::{assert_integrity, stock, stock_write};
use crate::fixture::{copy_folder, signal, wait_for};
use rusqlite::{Connection, OpenFlags};
use rustix::process::Signal;
use std::fs::{self, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};

const FILL: &str = "WITH RECURSIVE c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 50) \
    INSERT INTO filler SELECT randomblob(3000) FROM c";

pub fn create(place: &Place, name: &str, row: u32) {
    fs::create_dir_all(place.path(name).parent().expect("a parent")).expect("a folder");
    stock_write(&place.path(name), &format!("CREATE TABLE t AS SELECT {row} AS n"));
}

#[test]
#[first_tier(ProgramIsUnharmed)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn stored_files_keep_their_bytes_and_stop_nothing() {
    let place = Place::new(Kind::Folder);
    create(&place, "upload", 5);
    let valid = fs::read(place.path("upload")).unwrap();
    let files = [
        ("valid".to_owned(), valid.clone()),
        ("header".to_owned(), [&valid[..16], &[0; 200]].concat()),
        ("short".to_owned(), [&valid[..24], &[0; 200]].concat()),
        ("broken".to_owned(), [&valid[..100], &[0xff; 8_092]].concat()),
        ("n".repeat(250), valid.clone()),
    ];
    let gated = place.gated("URL data/");
    for (name, bytes) in &files {
        fs::write(place.path("data").join(name), bytes).unwrap();
        confirm(&gated);
    }
    drop(gated);
    place.run("protect URL data/ -- true").ok();
    for (name, bytes) in &files {
        assert!(fs::read(place.path("data").join(name)).unwrap() == *bytes, "{name}");
    }
    place.run("protect URL elsewhere/ -- true").ok();
    place.run("db restore URL copies/").ok();
    for copy in ["elsewhere/valid", "copies/valid"] {
        assert!(fs::read(place.path(copy)).unwrap() == valid, "{copy}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commit_to_a_database_that_cannot_be_captured_is_not_confirmed() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/a.db", 1);
    fs::write(place.path("data/a.db-capture"), "in the way").unwrap();
    let gated = place.gated("URL data/");
    confirm(&gated);
    let (client, mut response) = gated.connection();
    stock_write(&place.path("data/a.db"), &format!("PRAGMA journal_mode = MEMORY; {}", insert(2)));
    drop(response.write_all(b"saved\n"));
    assert_ne!(line(&client), Ok("saved\n".to_owned()));
    gated.capture.ends(1, "the program writes to it");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn only_committed_rows_are_replicated_in_any_mode_and_the_file_comes_back_usable() {
    for (target, vfs, pragmas) in [
        ("data/", "unix", "locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL"),
        ("data/", "unix", "locking_mode = EXCLUSIVE"),
        ("data/", "unix", "journal_mode = WAL"),
        ("data/", "unix-dotfile", "journal_mode = PERSIST"),
        ("data/a.db --leave-alone a.db", "unix", "journal_mode = DELETE"),
        ("data/a.db", "unix", "journal_mode = TRUNCATE"),
    ] {
        let place = Place::new(Kind::Folder);
        for (row, earlier) in [(2, "1"), (3, "1,2"), (4, "1,2,3")] {
            let gated = place.gated(&format!("URL {target}"));
            let open = Connection::open_with_flags_and_vfs(place.path("data/a.db"), OpenFlags::default(), vfs).unwrap();
            open.execute_batch(&format!("PRAGMA {pragmas}; PRAGMA cache_size = 2")).unwrap();
            if row == 2 {
                open.execute_batch(&format!("{CREATE}; CREATE TABLE filler (b)")).unwrap();
            }
            assert_eq!(open.query_row(ROWS, [], |row| row.get::<_, String>(0)).unwrap(), earlier, "{pragmas}");
            // The cache spills the deletion into the files.
            open.execute_batch(&format!("{}; BEGIN; DELETE FROM t; {FILL}", insert(row))).unwrap();
            confirm(&gated);
            drop((gated, open));
            fs::remove_dir_all(place.path("data")).unwrap();
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn damage_to_a_closed_file_is_not_replicated() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/a.db", 1);
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    fs::File::options().write(true).open(place.path("data/a.db")).unwrap().write_all_at(&[0xff; 64], 4_096).unwrap();
    gated.capture.wait_for("is damaged");
    drop(gated);
    assert_eq!(place.sql("URL data/", "data/a.db", ROWS).ok().trim(), "1");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn reused_name_has_the_new_rows_and_the_old_ones_can_be_restored() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        let gated = place.gated("URL data/");
        create(&place, "data/acme/a.db", 1);
        confirm(&gated);
        stock_write(&place.path("data/acme/a.db"), &insert(2));
        confirm(&gated);
        fs::rename(place.path("data/acme"), place.path("data/former")).unwrap();
        create(&place, "data/acme/a.db", 7);
        confirm(&gated);
        place.follow(&gated.capture.log(), "earlier.db").ok();
        assert_eq!(stock(&place.path("earlier.db"), ROWS).trim(), "1,2");
        drop(gated);
        for folder in ["data", "elsewhere"] {
            place.run(&format!("protect URL {folder}/ -- true")).ok();
            let rows = ["acme", "former"].map(|tenant| stock(&place.path(&format!("{folder}/{tenant}/a.db")), ROWS));
            assert_eq!(rows, ["7\n", "1,2\n"]);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn program_restores_its_own_backup_by_moving_every_entry_aside() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/a.db", 1);
    create(&place, "backup.db", 7);
    let gated = place.gated("URL data/");
    for row in [2, 3] {
        stock_write(&place.path("data/a.db"), &insert(row));
        confirm(&gated);
    }
    let entries = Vec::from_iter(place.path("data").read_dir().unwrap().map(Result::unwrap));
    fs::create_dir(place.path("data/old")).unwrap();
    for entry in entries {
        fs::rename(entry.path(), place.path("data/old").join(entry.file_name())).unwrap();
    }
    fs::rename(place.path("backup.db"), place.path("data/a.db")).unwrap();
    confirm(&gated);
    drop(gated);
    assert_eq!(["URL/a.db", "URL/old/a.db"].map(|url| place.restored(url)), ["7", "1,2,3"]);
    assert_eq!(place.sql("URL data/", "data/a.db", ROWS).ok().trim(), "7");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replacement_during_an_outage_outlasts_a_kill() {
    replace_during_an_outage(false);
    replace_during_an_outage(true);
}

fn replace_during_an_outage(has_unsent_commit: bool) {
    let mut place = Place::new(Kind::Server);
    create(&place, "data/a.db", 1);
    create(&place, "import.db", 7);
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.set_down(true);
    if has_unsent_commit {
        stock_write(&place.path("data/a.db"), &insert(2));
        let pending = || place.run("db status data/a.db --json").json()["commits"]["pending"] == 1;
        wait_for("the commit to be logged", || pending().then_some(()));
    }
    fs::rename(place.path("import.db"), place.path("data/a.db")).expect("a rename");
    let state = place.path("data/a.db-capture/state.json");
    wait_for("capture to notice", || fs::read_to_string(&state).ok().filter(|state| state.contains("\"replaces\":")));
    drop(gated);
    place.set_down(false);
    assert_eq!(place.sql("URL data/", "data/a.db", ROWS).ok().trim(), "7");
    assert_eq!(place.restored("URL/a.db"), "7");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn reused_name_does_not_replace_another_machines_database() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/a.db", 1);
    let mut gated = place.gated("URL data/");
    confirm(&gated);
    fs::remove_file(place.path("data/a.db")).unwrap();
    gated.capture.wait_for("was deleted");
    signal(&gated.capture.process, Signal::STOP);
    place.sql("URL elsewhere/", "elsewhere/a.db", &insert(2)).ok();
    create(&place, "data/a.db", 7);
    signal(&gated.capture.process, Signal::CONT);
    gated.capture.ends(100, "fenced");
    assert_eq!(place.restored("URL/a.db"), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn checkpoint_beside_an_idle_connection_makes_the_file_whole() {
    let place = Place::new(Kind::Folder);
    create(&place, "a.db", 1);
    let open = Connection::open(place.path("a.db")).unwrap();
    open.execute_batch(&format!("{WAL_MODE}; {}", insert(2))).unwrap();
    let gated = place.gated("URL a.db");
    stock_write(&place.path("a.db"), &format!("{}; PRAGMA wal_checkpoint(TRUNCATE)", insert(3)));
    assert_eq!(stock(&place.path("a.db"), ROWS), "1,2,3\n");
    confirm(&gated);
    assert_eq!(place.restored("URL"), "1,2,3");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn power_loss_at_any_step_of_a_checkpoint_keeps_every_commit() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/a.db", 1);
    stock_write(&place.path("data/a.db"), WAL_MODE);
    let gated = place.gated("URL data/a.db");
    let before = fs::read(place.path("data/a.db")).unwrap();
    let open = Connection::open(place.path("data/a.db")).unwrap();
    open.execute_batch(&format!("{}; CREATE TABLE filler (b); {FILL}", insert(2))).unwrap();
    confirm(&gated);
    let wal = fs::read(place.path("data/a.db-wal")).unwrap();
    drop(open);
    drop(gated);
    let after = fs::read(place.path("data/a.db")).unwrap();
    let first_half = after[..after.len() / 2].to_vec();
    let second_half = [&before, &after[before.len()..]].concat();
    let states = [(&first_half, &wal[..]), (&second_half, &wal), (&after, &wal), (&after, &[])];
    for (n, (database, wal)) in states.into_iter().enumerate() {
        // A start trusts a copy as little as a file after a power loss.
        let file = format!("copy{n}/a.db");
        copy_folder(&place.path("data"), &place.path(&format!("copy{n}")));
        fs::write(place.path(&file), database).unwrap();
        fs::write(place.path(&format!("{file}-wal")), wal).unwrap();
        let log = place.sidecar(&format!("URL {file}")).stop();
        assert!(log.contains("continued at commit 4"), "{n}: {log}");
        assert_integrity(&place.path(&file));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn directories_come_back_with_their_modes() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/tenants/acme/a.db", 1);
    let modes = [("", 0o750), ("tenants", 0o700), ("tenants/acme", 0o770)];
    for (name, mode) in modes {
        fs::set_permissions(place.path("data").join(name), Permissions::from_mode(mode)).unwrap();
    }
    place.run("protect URL data/ -- true").ok();
    place.run("protect URL elsewhere/ -- true").ok();
    for (name, mode) in modes {
        assert_eq!(place.path("elsewhere").join(name).metadata().unwrap().mode() & 0o777, mode, "{name}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn swapped_tenants_keep_their_own_rows() {
    for part in ["", "/x.db"] {
        let place = Place::new(Kind::Folder);
        let files = ["data/a/x.db", "data/b/x.db"];
        create(&place, files[0], 1);
        create(&place, files[1], 5);
        files.iter().for_each(|file| stock_write(&place.path(file), WAL_MODE));
        let gated = place.gated("URL data/");
        for file in files {
            stock_write(&place.path(file), "INSERT INTO t SELECT n + 1 FROM t");
        }
        confirm(&gated);
        let (client, mut response) = gated.connection();
        // The program is faster than capture.
        signal(&gated.capture.process, Signal::STOP);
        let [a, b, spare] = [&format!("data/a{part}"), &format!("data/b{part}"), "data/t"].map(|name| place.path(name));
        fs::rename(&a, &spare).and_then(|()| fs::rename(&b, &a)).and_then(|()| fs::rename(&spare, &b)).unwrap();
        stock_write(&place.path(files[0]), &insert(7));
        stock_write(&place.path(files[1]), &insert(3));
        signal(&gated.capture.process, Signal::CONT);
        drop(response.write_all(b"saved\n"));
        assert_eq!(line(&client), Ok("saved\n".to_owned()), "{part}");
        assert_eq!(["URL/a/x.db", "URL/b/x.db"].map(|url| place.restored(url)), ["5,6,7", "1,2,3"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_an_earlier_release_switched_stays_in_wal_mode_and_is_named_once() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/a.db", 1);
    place.sql("URL data/", "data/a.db", WAL_MODE).ok();
    let state = place.path("data/a.db-capture/state.json");
    fs::write(&state, fs::read_to_string(&state).unwrap().replacen('{', r#"{"handling":"switched","#, 1)).unwrap();
    let [first, second] = [(); 2].map(|()| place.sql("URL data/", "data/a.db", "PRAGMA journal_mode"));
    assert!(!second.stderr.contains("switch back"));
    assert_eq!(second.ok(), "wal\n");
    let gated = place.gated("URL data/");
    super::site::follow(&first.stderr, "journal_mode").ok();
    confirm(&gated);
    drop(gated);
    assert_eq!(place.sql("URL restored/", "restored/a.db", "PRAGMA journal_mode").ok(), "delete\n");
}

/// A `VACUUM` that is killed before its truncation leaves such a file, and so does `SQLITE_FCNTL_CHUNK_SIZE`.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_grows_inside_a_file_that_is_longer() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/a.db", 1);
    fs::File::options().write(true).open(place.path("data/a.db")).unwrap().set_len(1 << 20).unwrap();
    let gated = place.gated("URL data/");
    for row in 2..=5 {
        stock_write(
            &place.path("data/a.db"),
            &format!("CREATE TABLE t{row} AS SELECT randomblob(9000); {}", insert(row)),
        );
        confirm(&gated);
    }
    place.run("db restore URL copies/").ok();
    assert_integrity(&place.path("copies/a.db"));
    assert_eq!(stock(&place.path("copies/a.db"), ROWS), "1,2,3,4,5\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn super_journal_is_not_reported_as_an_unprotected_file() {
    let place = Place::new(Kind::Folder);
    create(&place, "data/a.db", 1);
    for name in ["data/a.db-mjFC669A99F", "data/a.db-mjpeg"] {
        fs::write(place.path(name), "b.db-journal\0").unwrap();
    }
    place.run("protect URL data/ -- true").fails(0, &["yourself: a.db-mjpeg\n"]);
}

//! What a run stores, and when.

use super::{chunks, noise, read, tree, write};
use crate::capture::directories::confirm;
use crate::capture::gate::{assert_silent, respond};
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, insert};
use crate::content::{stock, stock_write};
use crate::fixture::wait_for;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

const NAMES: [&[u8]; 8] = [b"a", b"b", b"a/a", b"a/b c", b"b/a", b"b/\xff\n", b"a/a/snapshot", b"x-capture"];

fn change(root: &Path, seed: u64) -> io::Result<()> {
    let mut random = SplitMix::new(seed);
    let [path, other] = [(); 2].map(|()| root.join(OsStr::from_bytes(NAMES[random.below(8) as usize])));
    let bytes = noise(seed, [0, 100, 5_000, 200_000][random.below(4) as usize]);
    match random.below(14) {
        0 | 1 => fs::create_dir_all(path),
        2 | 3 => fs::rename(path, other),
        4 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(path)),
        5 => symlink("nowhere/else", path),
        6 => fs::hard_link(path, other),
        7 => fs::set_permissions(path, Permissions::from_mode(0o700 + random.below(64) as u32)),
        8 => File::options().append(true).open(path)?.write_all(&bytes),
        9 => File::options().write(true).open(path)?.write_all_at(&bytes, 50),
        _ => fs::write(path, bytes),
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn whole_trees_are_equal_with_and_without_protect_and_after_wipes() {
    for (kind, seed) in [(Kind::Folder, 0), (Kind::Server, 1_000), (Kind::S3, 2_000)] {
        let place = Place::new(kind);
        let (data, plain) = (place.path("data"), place.path("plain"));
        fs::create_dir(&plain).unwrap();
        let mut gated = place.gated("URL data/ --files");
        assert_eq!(data.read_dir().unwrap().count(), 0, "some programs need an empty directory");
        stock_write(&data.join("app.db"), CREATE);
        let mut rows = "1".to_owned();
        for step in seed + 1..=seed + 150 {
            let result = |root| change(root, step).map_err(|error| error.kind());
            assert_eq!(result(&data), result(&plain), "step {step}");
            if step % 5 == 0 {
                stock_write(&data.join("app.db"), &insert(step));
                rows += &format!(",{step}");
                confirm(&gated);
            }
            if step % 50 == 0 {
                drop(gated);
                let confirmed = (tree(&data), format!("{rows}\n"));
                fs::remove_dir_all(&data).unwrap();
                gated = place.gated("URL data/");
                assert_eq!((tree(&data), stock(&data.join("app.db"), ROWS)), confirmed, "step {step}");
                assert!(confirmed.0.keys().eq(tree(&plain).keys()), "step {step}");
                // Hard links return as copies.
                fs::remove_dir_all(&plain).unwrap();
                place.run("db restore URL plain/").ok();
                assert_eq!(tree(&plain), confirmed.0);
            }
        }
    }
}

#[test]
#[first_tier(ProgramIsUnharmed)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_row_waits_for_its_file() {
    let place = Place::new(Kind::Server);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/");
    confirm(&gated);
    place.link.stalls_uploads.store(true, SeqCst);
    write(&place, "data/upload", noise(1, 5 << 20));
    stock_write(&place.path("data/app.db"), &insert(2));
    assert_silent(&respond(&gated));
    place.run("db push data/app.db --timeout-s 1").fails(5, &["synced_timeout"]);
    drop(gated);
    let refused = place.run("db push data");
    assert_eq!((refused.status, &*place.restored("URL/app.db")), (1, "1"));

    place.link.stalls_uploads.store(false, SeqCst);
    place.follow(&refused.stderr, "protect").ok();
    place.run("db push data").ok();
    assert_eq!(place.sql("URL new/", "new/app.db", ROWS).ok(), "1,2\n");
    assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_large_file_is_pending_in_every_view_and_holds_no_response() {
    let place = Place::new(Kind::Server);
    write(&place, "data/video", "old");
    write(&place, "data/app.log", "one");
    let gated = place.gated("URL data/ --files --files-wait 100kB");
    confirm(&gated);
    place.link.stalls_uploads.store(true, SeqCst);
    write(&place, "video", noise(1, 1 << 20));
    fs::rename(place.path("video"), place.path("data/video")).unwrap();
    confirm(&gated);
    wait_for("the status", || {
        (place.run("db status data --json").json()["files"]["pending"][0] == "video").then_some(())
    });
    place.run("db status data --check").fails(5, &["files_pending"]);
    place.run("db restore URL early/").fails(6, &["video is pending"]);
    assert_eq!(read(&place, "early/video").unwrap(), "old");
    drop(gated);

    place.link.stalls_uploads.store(false, SeqCst);
    place.run("protect URL data/ -- sh -c 'sleep 0.3; echo two >> data/app.log'").ok();
    place.run("db restore URL late/").ok();
    assert_eq!(tree(&place.path("late")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deleted_databases_stay_deleted_and_their_names_can_be_used_again() {
    let place = Place::new(Kind::Folder);
    let gated = place.gated("URL data/ --files");
    for name in ["a.db", "b.db", "c.db", "d.db"] {
        stock_write(&place.path("data").join(name), &format!("{CREATE}; {}", insert(2)));
    }
    confirm(&gated);
    fs::remove_file(place.path("data/b.db")).unwrap();
    fs::remove_file(place.path("data/c.db")).unwrap();
    fs::rename(place.path("data/d.db"), place.path("data/e.db")).unwrap();
    confirm(&gated);
    drop(gated);

    assert_eq!(place.sql("URL new/", "new/e.db", ROWS).ok(), "1,2\n");
    assert!(["b.db", "c.db", "d.db"].iter().all(|name| !place.path("new").join(name).exists()));
    stock_write(&place.path("new/b.db"), CREATE);
    place.sql("URL new/", "new/c.db", CREATE).ok();
    place.run("db restore URL all/").ok();
    assert_eq!(["all/b.db", "all/c.db"].map(|name| stock(&place.path(name), ROWS)), ["1\n", "1\n"]);
    assert!(!place.path("all/d.db").exists());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn emptying_or_losing_the_directory_deletes_nothing() {
    let place = Place::new(Kind::Folder);
    (0..120).for_each(|number| write(&place, &format!("data/media/{number}"), noise(number, 300)));
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let whole = tree(&place.path("data"));

    let mut gated = place.gated("URL data/");
    confirm(&gated);
    fs::remove_dir_all(place.path("data/media")).unwrap();
    confirm(&gated);
    gated.capture.wait_for("many files were deleted");
    place.follow(&gated.capture.log(), "--at").ok();
    assert_eq!(tree(&place.path("undone")), whole);
    fs::remove_file(place.path("data/app.db")).unwrap();
    confirm(&gated);
    write(&place, "data/app.db", "");
    confirm(&gated);
    drop(gated);

    let gated = place.gated("URL data/");
    assert_eq!(tree(&place.path("data")), whole);
    fs::remove_dir_all(place.path("data/media")).unwrap();
    confirm(&gated);
    fs::rename(place.path("data"), place.path("gone")).unwrap();
    gated.capture.ends(1, "deleted or replaced");
    assert_eq!(place.sql("URL data/", "data/app.db", ROWS).ok(), "1\n");
    assert_eq!(tree(&place.path("data")), whole);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn retention_frees_old_versions_and_deleted_databases() {
    for kind in [Kind::Folder, Kind::Server] {
        let place = Place::new(kind);
        write(&place, "data/kept", noise(0, 1_000));
        stock_write(&place.path("data/a.db"), CREATE);
        stock_write(&place.path("data/b.db"), CREATE);
        let gated = place.gated("URL data/ --files --retention 1s");
        for version in 1..10 {
            write(&place, "data/file", noise(version, 1_000));
            confirm(&gated);
        }
        fs::remove_file(place.path("data/b.db")).unwrap();
        wait_for("the expiry", || (place.run("db status URL/b.db").status == 3).then_some(()));
        wait_for("a collection", || {
            place.run("db history URL --json").json()["files"]["changes"][0].is_null().then_some(())
        });
        if matches!(kind, Kind::Folder) {
            wait_for("the deletions", || (chunks(&place).len() <= 4).then_some(()));
        }
        write(&place, "data/again", noise(1, 1_000));
        confirm(&gated);
        drop(gated);
        place.run("protect URL new/ -- true").ok();
        assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_uploaded_database_is_a_file_until_it_is_used_and_after_it_is_overwritten() {
    let place = Place::new(Kind::Folder);
    stock_write(&place.path("source"), CREATE);
    let bytes = fs::read(place.path("source")).unwrap();
    write(&place, "data/overwritten", &bytes);
    place.sql("URL data/ --files", "data/app.db", CREATE).ok();
    let gated = place.gated("URL data/");
    write(&place, "data/uploads/one", &bytes);
    write(&place, "data/used.db", &bytes);
    confirm(&gated);
    stock_write(&place.path("data/used.db"), &insert(2));
    write(&place, "data/overwritten", "text");
    confirm(&gated);
    wait_for("the verdict", || (place.run("db status data --check").status == 0).then_some(()));
    drop(gated);
    assert_eq!(place.restored("URL/used.db"), "1,2");
    for root in ["new", "data"] {
        assert_eq!(place.sql(&format!("URL {root}/"), &format!("{root}/used.db"), ROWS).ok(), "1,2\n");
        assert_eq!(read(&place, &format!("{root}/overwritten")).unwrap(), "text");
        assert_eq!(place.path(root).join("uploads").read_dir().unwrap().count(), 1);
    }
    assert_eq!(tree(&place.path("new")), tree(&place.path("data")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_proxys_404_is_an_outage() {
    let place = Place::new(Kind::Server);
    let gated = place.gated("URL data/ --files");
    confirm(&gated);
    place.link.unrouted.store(4, SeqCst);
    write(&place, "data/upload", noise(1, 1_000));
    confirm(&gated);
    assert_eq!(place.link.unrouted.load(SeqCst), 0);
    place.run("db restore URL copy/").ok();
    assert_eq!(tree(&place.path("copy")), tree(&place.path("data")));
}

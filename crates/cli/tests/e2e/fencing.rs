//! Tests fencing. When a second copy of a database writes to its stream, that copy becomes the owner (the only writer).
//! The earlier owner is fenced: it stops, and keeps its files.

use crate::content::stock;
use crate::fixture::{Server, copy_folder, folder, highwater, text, wait_for};
use crate::session::{Session, bound, published, uri};
use std::path::{Path, PathBuf};

/// A database with two acknowledged rows, its owner, and a copy restored while the owner runs.
struct Pair {
    folder: tempfile::TempDir,
    server: Server,
    url: String,
    file: PathBuf,
    owner: Session,
    copy: PathBuf,
}

fn pair(name: &str) -> Pair {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = server.url(name);
    let file = bound(folder.path(), &url);
    let mut owner = Session::on(&file);
    owner.all(&["CREATE TABLE t (who TEXT)", "INSERT INTO t VALUES ('first'), ('first')"]);
    owner.synced(&file);
    let copy = folder.path().join("copy.db");
    highwater(["db", "restore", &url, text(&copy)]).ok();
    Pair { folder, server, url, file, owner, copy }
}

/// The bytes of a database's commit log, without the preallocated zeros of its last segment.
fn log(file: &Path) -> Vec<u8> {
    let folder = PathBuf::from(format!("{}-highwater/log", file.display()));
    let entries = std::fs::read_dir(folder).expect("the log is there");
    let mut segments: Vec<PathBuf> = entries.map(|entry| entry.expect("it can be listed").path()).collect();
    segments.sort();
    let mut bytes: Vec<u8> = segments.iter().flat_map(|path| std::fs::read(path).expect("it can be read")).collect();
    bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    bytes
}

#[test]
#[first_tier(OneWriter)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn reading_a_copy_does_not_fence_the_writer() {
    let mut pair = pair("apps/reader");
    let mut reader = Session::on(&pair.copy);
    assert_eq!(reader.value("SELECT count(*) FROM t"), 2);
    reader.finish();
    pair.owner.all(&["INSERT INTO t VALUES ('first')"]);
    pair.owner.synced(&pair.file);
    assert_eq!(pair.owner.status(&pair.file)["ownership"]["state"], "owner");
}

#[test]
#[first_tier(OneWriter)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn former_owner_is_fenced_and_keeps_its_files() {
    let mut pair = pair("apps/fenced");
    let mut second = Session::on(&pair.copy);
    second.all(&["INSERT INTO t VALUES ('second')"]);
    second.synced(&pair.copy);

    // The old owner does not know yet that it is fenced, so synced() must check.
    let first = pair.owner.run("INSERT INTO t VALUES ('lost')");
    let synced = pair.owner.run(&format!("SELECT highwater_synced('{}', 20000)", pair.file.display()));
    let failed = synced.expect_err("another process owns the stream");
    assert!(first.is_ok() && failed.message.contains("fenced"), "{first:?} {failed:?}");
    let before = log(&pair.file);
    assert!(pair.owner.run("SELECT count(*) FROM t").is_err(), "a fenced database must not be read");
    assert!(pair.owner.run("INSERT INTO t VALUES ('late')").is_err(), "a fenced database must not be written");
    let owner_status = pair.owner.status(&pair.file);
    assert_eq!(owner_status["ownership"]["state"], "stopped", "{owner_status}");
    let page = wait_for("the reason to be published", || {
        published(&pair.file).filter(|page| page["ownership"]["state"] == "stopped")
    });
    assert_eq!(page["ownership"]["reason"], "fenced", "{page}");
    pair.owner.finish();
    assert!(log(&pair.file) == before, "a fenced database's log is kept as it was");
    assert_eq!(
        stock(&pair.file, "SELECT group_concat(who) FROM t"),
        "first,first,lost\n",
        "stock SQLite should still read the fenced file"
    );

    // It stays fenced, and the error names the remedy.
    let mut again = Session::python();
    let refused = again.open("main", &uri(&pair.file)).expect_err("it is fenced");
    assert!(refused.message.contains("fenced") && refused.message.contains("highwater db restore"), "{refused:?}");
    highwater(["db", "push", text(&pair.file)]).fails(1, &["fenced", "highwater db restore"]);

    second.all(&["INSERT INTO t VALUES ('second')"]);
    second.synced(&pair.copy);
    second.finish();
    let third = pair.folder.path().join("third.db");
    highwater(["db", "restore", &pair.url, text(&third)]).ok();
    assert_eq!(stock(&third, "SELECT group_concat(who) FROM t"), "first,first,second,second\n");
    highwater(["db", "verify", text(&pair.copy), &pair.url]).ok();
}

/// The second owner dies and the server restarts. The fence survives, because the stream stores it.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn fence_survives_owner_and_server_crashes() {
    let mut pair = pair("apps/fence-holds");
    let mut second = Session::on(&pair.copy);
    second.all(&["INSERT INTO t VALUES ('second')"]);
    second.synced(&pair.copy);
    second.kill();
    pair.server.kill();
    pair.server.restart();
    pair.owner.all(&["INSERT INTO t VALUES ('lost')"]);
    let synced = pair.owner.run(&format!("SELECT highwater_synced('{}', 20000)", pair.file.display()));
    let failed = synced.expect_err("another process owned the stream last");
    assert!(failed.message.contains("fenced"), "{failed:?}");
    let mut third = Session::on(&pair.copy);
    third.all(&["INSERT INTO t VALUES ('third')"]);
    third.synced(&pair.copy);
    assert_eq!(third.value("SELECT group_concat(who) FROM t"), "first,first,second,third");
}

/// Restored files have an old position. Their commits must not be appended after newer ones.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restored_files_do_not_overwrite_later_commits() {
    let pair = pair("apps/backup");
    let beside = PathBuf::from(format!("{}-highwater", pair.file.display()));
    let backup = pair.folder.path().join("backup");
    pair.owner.finish();
    copy_folder(&beside, &backup.join("folder"));
    std::fs::copy(&pair.file, backup.join("file")).expect("it can be copied");
    let mut later = Session::on(&pair.file);
    later.all(&["INSERT INTO t VALUES ('after the backup')"]);
    later.synced(&pair.file);
    later.finish();

    std::fs::remove_dir_all(&beside).expect("it can be removed");
    std::fs::copy(backup.join("file"), &pair.file).expect("the file can be restored");
    copy_folder(&backup.join("folder"), &beside);
    let mut old = Session::python();
    if old.open("main", &uri(&pair.file)).is_ok() {
        let written = old.run("INSERT INTO t VALUES ('from the backup')");
        let synced = old.run(&format!("SELECT highwater_synced('{}', 20000)", pair.file.display()));
        assert!(written.is_err() || synced.is_err(), "a commit of old files was acknowledged");
    }
    old.kill();
    let third = pair.folder.path().join("third.db");
    highwater(["db", "restore", &pair.url, text(&third)]).ok();
    assert_eq!(stock(&third, "SELECT group_concat(who) FROM t"), "first,first,after the backup\n");
}

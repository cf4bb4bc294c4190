//! Tests restores, read-only copies, and how bind and restore handle existing files at their path.
//!
//! `db bind` attaches a SQLite file to the stream that it replicates to. The database's *folder* is `NAME-highwater/`,
//! beside the file. `stock` and `stock_write` run the SQLite shell without the extension.

use crate::content::{stock, stock_write};
use crate::fixture::{Server, disk_folder, highwater, text};
use crate::session::{Session, bound, uri};
use highwater_disk::OsDisk;
use highwater_sqlite::engine::{CommitShape, Engine, Layout, OpenOptions};
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A replicated database whose commits 3 and 4 each add a row.
fn replicated(folder: &Path) -> (Server, String, PathBuf, Session) {
    let server = Server::start(folder);
    let url = server.url("apps/files");
    let file = bound(folder, &url);
    let mut session = Session::on(&file);
    session.all(&["CREATE TABLE t (n)", "INSERT INTO t VALUES (3)", "INSERT INTO t VALUES (4)"]);
    session.synced(&file);
    (server, url, file, session)
}

/// Flips a bit as a disk would, without changing the modification time.
fn flip(path: &Path, at: u64) {
    let file = fs::File::options().read(true).write(true).open(path).expect("exists");
    let (modified, mut byte) = (file.metadata().and_then(|found| found.modified()).expect("a time"), [0]);
    file.read_exact_at(&mut byte, at).expect("read");
    file.write_all_at(&[byte[0] ^ 1], at).and_then(|()| file.set_modified(modified)).expect("written");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn detached_restores_are_plain_files_and_recover_a_stream_with_a_bad_record() {
    let folder = disk_folder();
    let (_server, url, file, session) = replicated(folder.path());
    session.finish();
    let copy = folder.path().join("copy.db");
    let restore = |flag: &str| highwater(["db", "restore", &url, text(&copy), flag]);
    let rows = |flag: &str| {
        restore(flag).ok();
        assert!(!Layout::of(&copy).folder.exists());
        let rows = stock(&copy, "SELECT group_concat(n) FROM t");
        for suffix in ["", "-wal", "-shm"] {
            drop(fs::remove_file(Layout::of(&copy).sidecar(suffix)));
        }
        rows
    };
    assert_eq!(rows("--detached"), "3,4\n");
    assert_eq!(rows("--commit=3"), "3\n");
    restore("--commit=5").fails(3, &["no commit 5", "last commit is 4"]);
    restore("--commit=0").fails(2, &["--commit"]);

    // Put a bad record in the stream: corrupt a page and commit over it. Only the VFS would verify the old page.
    flip(&file, 5_000);
    let engine = Engine::open(Arc::new(OsDisk::new()), &file, OpenOptions::default()).expect("opens");
    let commit = CommitShape { page_size: 4_096, pages_after: 2, pages: &[2] };
    let mut change_page = |_, page: &mut [u8]| {
        engine.database().read_exact_at(page, 4_096)?;
        page[2_000] ^= 1;
        Ok(())
    };
    engine.append_commit(commit, &mut change_page).expect("logged");
    engine.confirm();
    engine.sync_log().expect("synced");
    let replication =
        highwater_sqlite::replicator::Replication::start(engine.clone(), highwater_client::Options::default());
    replication.expect("starts").synced(Some(crate::fixture::WAIT_TIMEOUT)).expect("sent");
    restore("--json").fails(1, &["last good commit is 4", &format!("db restore --commit 4 {url}")]);
    assert_eq!(rows("--commit=4"), "3,4\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_log_record_corrupted_before_it_is_sent_stays_out_of_the_stream() {
    let folder = disk_folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/log");
    let file = &bound(folder.path(), url);
    // Pause the server, so that the first commit's record can be corrupted before it is read. It is read only after
    // the server accepts this process as the stream's writer.
    server.pause();
    let mut session = Session::on(file);
    flip(&Layout::of(file).segment(Default::default()), highwater_sqlite::log::SEGMENT_HEADER_BYTES + 70);
    server.resume();
    let failed = session.run(&format!("SELECT highwater_synced('{}', 30000)", file.display())).expect_err("corrupt");
    assert!(failed.message.contains("the log is corrupt"), "{failed:?}");
    highwater(["db", "restore", url, text(&folder.path().join("copy.db"))]).fails(3, &["holds no commit"]);
}

/// The owner is the process that writes the stream. Another process that took the stream over would fence it.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn synced_on_a_read_only_or_unopened_copy_does_not_fence_the_owner() {
    let folder = disk_folder();
    let (server, url, file, mut owner) = replicated(folder.path());
    let (copy, pending) = (folder.path().join("copy.db"), folder.path().join("pending.db"));
    highwater(["db", "restore", &url, text(&copy)]).ok();
    for name in [format!("{}&mode=ro", uri(&copy)), ":memory:".to_owned()] {
        let mut reader = Session::python();
        reader.open("main", &name).expect("opens");
        reader.synced(&copy);
        reader.finish();
        owner.all(&["INSERT INTO t VALUES (5)"]);
        owner.synced(&file);
    }
    highwater(["db", "bind", text(&pending), &server.url("apps/pending")]).ok();
    let mut reader = Session::python();
    reader.open("main", &format!("{}&mode=ro", uri(&pending))).expect("opens");
    let failed = reader.run(&format!("SELECT highwater_synced('{}')", pending.display())).expect_err("pending");
    assert!(failed.message.contains("read_only"), "{failed:?}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn bind_and_restore_reject_leftovers_and_follow_dangling_links() {
    let folder = disk_folder();
    let (server, url, _, _owner) = replicated(folder.path());
    let at = |name: &str| folder.path().join(name);
    let run = |command: &str, path: &Path| match command {
        "bind" => highwater(["db", "bind", text(path), &server.url("apps/new")]),
        _ => highwater(["db", "restore", &url, text(path)]),
    };
    symlink("cycle", at("cycle")).expect("linked");
    for command in ["bind", "restore"] {
        let (target, link) = (at(command), at(&format!("{command}.link")));
        symlink(command, &link).expect("linked");
        for suffix in ["-wal", "-shm", "-journal"] {
            let leftover = Layout::of(&target).sidecar(suffix);
            fs::write(&leftover, b"leftover").expect("written");
            run(command, &link).fails(1, &[text(&leftover)]);
            assert!(!target.exists());
            fs::remove_file(leftover).expect("it was kept");
        }
        run(command, &at("cycle")).fails(1, &["not a regular file"]);
        run(command, &link).ok();
        assert!(link.is_symlink() && target.is_file());
        Session::on(&link).finish();
    }
    stock_write(&at("persist.db"), "PRAGMA journal_mode=PERSIST; CREATE TABLE t (n)");
    highwater(["db", "bind", text(&at("persist.db")), &server.url("apps/persist")]).ok();
    Session::on(&at("persist.db")).finish();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_folder_has_the_owner_and_mode_of_the_database() {
    let folder = disk_folder();
    let (server, url, _, _owner) = replicated(folder.path());
    let access =
        |path: &Path| path.metadata().map(|found| (found.uid(), found.gid(), found.mode() & 0o777)).expect("exists");
    for name in ["existing", "empty", "restored"] {
        let file = &folder.path().join(name);
        fs::write(file, b"").expect("created");
        if name == "existing" {
            stock_write(file, "CREATE TABLE t (n)");
        }
        fs::set_permissions(file, fs::Permissions::from_mode(0o660)).expect("chmod");
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(file, Some(12_345), Some(54_321)).expect("chown");
        }
        let (user, group, _) = access(file);
        match name {
            "restored" => highwater(["db", "restore", &url, text(file)]).ok(),
            _ => highwater(["db", "bind", text(file), &server.url(&format!("apps/{name}"))]).ok(),
        };
        let (mut session, layout) = (Session::on(file), Layout::of(file));
        session.all(&["CREATE TABLE more (n)"]);
        for path in [file, &layout.meta, &layout.wal, &layout.segment(Default::default())] {
            assert_eq!(access(path), (user, group, 0o660), "{}", path.display());
        }
        assert_eq!(access(&layout.folder), (user, group, 0o770));
        session.finish();
        fs::set_permissions(file, fs::Permissions::from_mode(0o600)).expect("chmod");
        Session::on(file).finish();
        assert_eq!(access(&layout.folder).2, 0o700);
    }
}

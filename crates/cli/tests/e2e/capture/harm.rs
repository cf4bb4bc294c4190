//! Capture leaves a file that it cannot handle as it was, and restores one as it was.

use super::site::{CREATE, ROWS, Site, insert, write_unclosed};
use crate::content::{SHELL, stock, stock_write};
use crate::fixture::{ProcessOutput, highwater, program, text};
use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;

const PAGE_BYTES: usize = 4096;

fn create_with_reserved_bytes(path: &Path, bytes: u8, journal_mode: &str) {
    let reserve = format!(".filectrl reserve_bytes {bytes}");
    let sql = format!("{CREATE}; VACUUM; PRAGMA journal_mode = {journal_mode}");
    ProcessOutput::of(program(SHELL).args([text(path), &reserve, &sql]), b"").ok();
    assert_eq!(fs::read(path).expect("a file")[20], bytes);
}

/// Gives each page the checksum of SQLite's checksum VFS, and returns the file.
fn add_checksums(path: &Path) -> Vec<u8> {
    let mut bytes = fs::read(path).expect("a file");
    for page in bytes.chunks_mut(PAGE_BYTES) {
        let (mut first, mut second) = (0_u32, 0_u32);
        for [low, high] in page[..PAGE_BYTES - 8].as_chunks::<4>().0.as_chunks().0 {
            first = first.wrapping_add(u32::from_le_bytes(*low)).wrapping_add(second);
            second = second.wrapping_add(u32::from_le_bytes(*high)).wrapping_add(first);
        }
        page[PAGE_BYTES - 8..].copy_from_slice([first, second].map(u32::to_le_bytes).as_flattened());
    }
    fs::write(path, &bytes).expect("it can be written");
    bytes
}

/// Makes all but the first 32 bytes unreadable, as SQLCipher does with a plain header, and returns the file.
fn encrypt(path: &Path, key: u8) -> Vec<u8> {
    let mut bytes = fs::read(path).expect("a file");
    for byte in &mut bytes[32..] {
        *byte ^= key;
    }
    fs::write(path, &bytes).expect("it can be written");
    bytes
}

fn assert_owner(path: &Path, uid: u32) {
    assert_eq!(path.metadata().expect("it exists").uid(), uid, "{}", path.display());
    for entry in fs::read_dir(path).into_iter().flatten() {
        assert_owner(&entry.expect("an entry").path(), uid);
    }
}

fn start(site: &Site, options: &[&str]) -> ProcessOutput {
    ProcessOutput::of(&mut site.command(&site.file, &[options, &["--", "true"]].concat()), b"")
}

#[test]
#[first_tier(ProgramIsUnharmed)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn header_under_a_checksum_or_a_cipher_is_never_changed() {
    let mut site = Site::empty();
    for (name, reserved_bytes) in [("checksums", 8), ("cipher", 80)] {
        let protect = |path: &Path| if name == "cipher" { encrypt(path, 0xa5) } else { add_checksums(path) };
        site.url = site.server.url(name);
        site.file = site.path(&format!("{name}-rollback.db"));
        create_with_reserved_bytes(&site.file, reserved_bytes, "DELETE");
        let bytes = protect(&site.file);
        for file in [site.file.clone(), site.path(&format!("restored-{name}-rollback.db"))] {
            site.file = file;
            start(&site, &[]).ok();
            assert!(fs::read(&site.file).unwrap() == bytes, "{name}");
        }

        site.url = site.server.url(&format!("{name}-wal"));
        for (file, options) in [("first.db", &[][..]), ("second.db", &["--adopt"])] {
            site.file = site.path(&format!("{name}-{file}"));
            create_with_reserved_bytes(&site.file, reserved_bytes, "WAL");
            stock_write(&site.file, &format!("UPDATE t SET n = '{file}'"));
            let bytes = protect(&site.file);
            start(&site, options).ok();
            assert!(fs::read(&site.file).unwrap() == bytes, "{name}: {file}");
            site.file = site.path(&format!("restored-{name}-{file}"));
            start(&site, &[]).ok();
            assert!(fs::read(&site.file).unwrap() == bytes, "{name}: {file} as restored");
        }
    }
    site.url = site.server.url("unused");
    site.file = site.path("unused.db");
    create_with_reserved_bytes(&site.file, 12, "DELETE");
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1\n", "reserved space that nothing uses is no obstacle");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn first_start_without_space_leaves_nothing_behind() {
    let site = Site::empty();
    stock_write(&site.file, CREATE);
    let assert_untouched = || {
        assert_eq!(
            ["-capture", "-wal", "-shm"].map(|suffix| site.path(&format!("app.db{suffix}")).exists()),
            [false; 3]
        );
        let mut journal_mode = [0; 2];
        fs::File::open(&site.file).unwrap().read_exact_at(&mut journal_mode, 18).unwrap();
        assert_eq!(journal_mode, [1, 1]);
    };
    let flag = site.path("full");
    fs::write(&flag, "").unwrap();
    let mut command = site.command(&site.file, &["--", "true"]);
    ProcessOutput::of(command.env("LD_PRELOAD", site.faults()).env("FULL_FLAG", &flag), b"").fails(1, &["No space"]);
    assert_untouched();
    assert_eq!(stock(&site.file, ROWS), "1\n");

    // A sparse database that is larger than the free space.
    let disk = rustix::fs::statvfs(&site.file).unwrap();
    let pages = u32::try_from(disk.f_bavail * disk.f_frsize / PAGE_BYTES as u64 + (1 << 20)).unwrap();
    let file = fs::File::options().write(true).open(&site.file).unwrap();
    file.set_len(u64::from(pages) * PAGE_BYTES as u64)
        .and_then(|()| file.write_all_at(&pages.to_be_bytes(), 28))
        .unwrap();
    start(&site, &[]).fails(1, &["disk_full", "MiB free"]);
    assert_untouched();
}

#[test]
#[first_tier(ProgramIsUnharmed)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_after_a_wipe_keeps_the_mode_and_owner() {
    let mut site = Site::empty();
    site.file = site.path("data/app.db");
    let access = |path: &Path| path.metadata().map(|file| (file.uid(), file.gid(), file.mode())).unwrap();
    site.sql(&site.file, &[], CREATE).ok();
    for mode in [0o600, 0o660, 0o644] {
        // Only root can. For another user, the test covers the mode.
        drop(chown(&site.file, Some(12_345), Some(12_346)));
        fs::set_permissions(&site.file, fs::Permissions::from_mode(mode)).unwrap();
        let expected = access(&site.file);
        drop(site.capture(&[]));
        fs::remove_dir_all(site.path("data")).unwrap();
        start(&site, &[]).ok();
        assert_eq!(access(&site.file), expected);
        assert_eq!(access(&site.path("data")).0, expected.0, "the owner must be able to create the -wal");
        assert_owner(&site.private(""), expected.0);
        fs::remove_file(&site.file).unwrap();
        start(&site, &[]).ok();
        assert_eq!(access(&site.file), expected);
    }
    // The directory stays, and is the owner's by now.
    fs::remove_file(&site.file).and_then(|()| fs::remove_dir_all(site.private(""))).unwrap();
    start(&site, &[]).ok();
    assert_owner(&site.path("data"), access(&site.file).0);
    highwater(["db", "delete", &site.url, "--yes"]).ok();
    highwater(["stream", "head", &format!("{}/file-access", site.url)]).fails(3, &[]);
}

/// A container loses the `-wal` and capture's directory of a file that is mounted alone. A directory on another file
/// system has the same effect on a restore, and needs no privileges.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn file_that_is_mounted_alone_is_restored_in_place() {
    let site = Site::start();
    let capture = site.capture(&[]);
    write_unclosed(&site.file, &insert(2));
    site.wait_for_rows("1,2");
    drop(capture);
    fs::remove_file(site.path("app.db-wal")).unwrap();
    fs::remove_dir_all(site.private("")).unwrap();
    let elsewhere = tempfile::tempdir_in("/dev/shm").unwrap();
    symlink(elsewhere.path(), site.path("app.db-capture")).unwrap();
    let inode = site.file.metadata().unwrap().ino();
    let started = site.sql(&site.file, &[], ROWS);
    started.fails(0, &["mounted alone", "stale_file"]);
    assert_eq!((started.ok().as_str(), site.file.metadata().unwrap().ino()), ("1,2\n", inode));
    assert_eq!(site.lost_rows(), ["1"]);

    fs::write(&site.file, "Highwater is restoring this file, and was killed").unwrap();
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,2\n");

    // A checkpoint had copied the header, but not the pages that it counts.
    fs::File::options().write(true).open(&site.file).unwrap().set_len(PAGE_BYTES as u64).unwrap();
    fs::remove_dir_all(elsewhere.path()).and_then(|()| fs::create_dir(elsewhere.path())).unwrap();
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,2\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn backup_is_not_mixed_with_the_wal_of_the_file_that_it_replaces() {
    const LARGE: &str = "CREATE TABLE large AS SELECT zeroblob(20000) AS b";
    for (journal_mode, options) in [("DELETE", &["--adopt"][..]), ("WAL", &["--adopt"]), ("WAL", &[])] {
        let site = Site::start();
        site.sql(&site.file, &[], LARGE).ok();
        let backup = site.path("backup.db");
        stock_write(&backup, &format!("{LARGE}; {CREATE}; {}; PRAGMA journal_mode = {journal_mode}", insert(7)));
        let capture = site.capture(&[]);
        write_unclosed(&site.file, &format!("{}; CREATE TABLE u (n)", insert(2)));
        site.wait_for_rows("1,2");
        drop(capture);
        fs::rename(&backup, &site.file).unwrap();
        start(&site, options).fails(0, &["the -wal of the earlier file is kept"]);
        if options.is_empty() {
            assert_eq!((site.restored(ROWS), site.lost_rows()), ("1,2".to_owned(), vec!["1,7".to_owned()]));
        } else {
            assert_eq!(site.restored(ROWS), "1,7", "{journal_mode}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_that_is_refused_for_one_database_fences_no_machine_on_another() {
    let site = Site::start();
    let also = |name: &str| format!("{}={}", site.server.url("apps/second"), text(&site.path(name)));
    stock_write(&site.path("second.db"), CREATE);
    let production = site.capture(&["--also", &also("second.db")]);
    stock_write(&site.path("conflict.db"), "CREATE TABLE other (n)");
    site.sql(&site.path("missing.db"), &["--also", &also("conflict.db")], ROWS).fails(1, &["not_empty"]);
    stock_write(&site.file, &insert(2));
    production.stop();
    assert_eq!(site.restored(ROWS), "1,2");
}

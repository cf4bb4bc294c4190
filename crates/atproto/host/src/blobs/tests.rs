//! Tests of blob files on a simulated disk: uploads, deletion and the *sweep*, a startup scan that removes orphan files
//! and reports missing ones. A blob's *row* is its metadata in the PDS state.

use super::*;
use highwater_disk::SimDisk;
use highwater_pds::Micros;
use highwater_pds::blob::{Blobs, Change};
use highwater_repo::cid::Codec;

const ALICE: AccountId = AccountId(7);

fn files(disk: &SimDisk) -> BlobFiles {
    BlobFiles::new(Arc::new(disk.clone()), PathBuf::from("/data/pds/blobs"))
}

fn upload(files: &BlobFiles, bytes: &[u8]) -> Result<Stored, BlobError> {
    let mut upload = files.begin(ALICE, 1 << 20)?;
    for part in bytes.chunks(4_096) {
        upload.write(part)?;
    }
    files.store(upload)
}

fn read(files: &BlobFiles, cid: Cid, bytes: u64) -> Result<Vec<u8>, BlobError> {
    let (mut reader, mut all) = (files.open(ALICE, cid, bytes)?, Vec::new());
    while let Some(chunk) = reader.read()? {
        all.extend_from_slice(&chunk);
    }
    Ok(all)
}

fn rows(blobs: &[&[u8]]) -> BTreeMap<AccountId, Blobs> {
    let mut rows = Blobs::default();
    for bytes in blobs {
        let (cid, media_type) = (Cid::of(Codec::Raw, bytes), "text/plain".to_owned());
        rows.apply(&Change::Uploaded { cid, bytes: bytes.len() as u64, media_type, at: Micros(0) });
    }
    BTreeMap::from([(ALICE, rows)])
}

fn names(disk: &SimDisk) -> Vec<String> {
    disk.list(Path::new("/data/pds/blobs/7")).expect("listed")
}

#[test]
fn upload_is_readable_by_cid() {
    let (disk, bytes) = (SimDisk::new(1), vec![5; 200_000]);
    let files = files(&disk);
    let stored = upload(&files, &bytes).expect("stored");
    assert_eq!((stored.cid, stored.bytes), (Cid::of(Codec::Raw, &bytes), 200_000));
    assert_eq!(stored.head, [5; 64]);
    files.finish_upload(&stored, || true).expect("finished");
    assert_eq!(read(&files, stored.cid, stored.bytes).expect("read"), bytes);
    assert!(
        matches!(files.open(AccountId(8), stored.cid, 200_000), Err(BlobError::Missing)),
        "another account should not see the blob"
    );
}

#[test]
fn rejected_or_aborted_upload_leaves_no_file() {
    let disk = SimDisk::new(1);
    let files = files(&disk);
    let mut large = files.begin(ALICE, 10).expect("begun");
    large.write(b"ten bytes.").expect("fits");
    assert!(matches!(large.write(b"!"), Err(BlobError::TooLarge(10))));
    drop(large);
    assert!(matches!(upload(&files, b""), Err(BlobError::Empty)));
    drop(files.begin(ALICE, 10).expect("begun"));
    assert_eq!(names(&disk), [""; 0]);
    disk.set_capacity(Some(100 << 20));
    assert!(matches!(files.begin(ALICE, 10), Err(BlobError::Full)), "the remaining space is reserved for the log");
}

/// Regression: concurrent uploads each saw enough free space, and together used the space kept for the WAL.
#[test]
fn concurrent_uploads_leave_space_for_the_wal() {
    let disk = SimDisk::new(1);
    let files = files(&disk);
    drop(files.begin(ALICE, 1).expect("the directory is there"));
    let chunk = 1 << 20;
    disk.set_capacity(Some(disk.used_bytes() + FREE_BYTES_MIN + 3 * chunk));
    let free = || disk.free_bytes(Path::new("/data/pds/blobs")).expect("free");
    let mut begun: Vec<Upload> = (0..32).filter_map(|_| files.begin(ALICE, chunk).ok()).collect();
    for upload in &mut begun {
        for _ in 0..16 {
            upload.write(&[3; 1 << 16]).expect("enough space");
        }
    }
    assert_eq!(begun.len(), 3);
    assert!(free() >= FREE_BYTES_MIN, "{} are left", free());
    // An aborted upload releases its reservation, and a short one releases the unused part.
    drop(begun.pop());
    let mut short = files.begin(ALICE, chunk).expect("the space was released");
    assert!(matches!(files.begin(ALICE, 1 << 16), Err(BlobError::Full)));
    short.write(b"short").expect("enough space");
    let stored = files.store(short).expect("stored");
    files.finish_upload(&stored, || true).expect("finished");
    assert!(files.begin(ALICE, 1 << 16).is_ok());
}

/// Cuts power at every disk operation. Startup removes an unacknowledged upload and keeps an acknowledged one intact.
#[test]
fn acknowledged_upload_survives_power_loss() {
    let bytes = vec![9; 20_000];
    let cid = Cid::of(Codec::Raw, &bytes);
    let mut answered = 0;
    for stop in 1..100 {
        for seed in 0..4 {
            let disk = SimDisk::new(seed);
            disk.stop_at(stop);
            let stored = upload(&files(&disk), &bytes).is_ok();
            disk.power_loss();
            disk.clear_faults();
            let files = files(&disk);
            let held = if stored { rows(&[&bytes]) } else { BTreeMap::new() };
            let swept = files.sweep(&held).expect("swept");
            assert_eq!(swept.missing, [], "stopped at {stop}");
            if stored {
                answered += 1;
                assert_eq!(read(&files, cid, 20_000).expect("read"), bytes);
            } else {
                assert!(matches!(files.open(ALICE, cid, 20_000), Err(BlobError::Missing)), "stopped at {stop}");
            }
        }
        if answered >= 8 {
            return;
        }
    }
    panic!("no upload finished");
}

/// Regression: deleting a blob removed the file of a concurrent upload of the same bytes.
#[test]
fn deletion_spares_a_concurrent_upload() {
    let disk = SimDisk::new(1);
    let files = files(&disk);
    let first = upload(&files, b"a picture").expect("stored");
    files.finish_upload(&first, || true).expect("finished");
    let again = upload(&files, b"a picture").expect("stored");
    // The old row is deleted and the new one is not durable yet.
    files.remove_if_unused(ALICE, first.cid, || false).expect("kept");
    assert_eq!(read(&files, first.cid, 9).expect("read"), b"a picture");
    files.finish_upload(&again, || true).expect("finished");
    assert_eq!(read(&files, first.cid, 9).expect("read"), b"a picture");
    files.remove_if_unused(ALICE, first.cid, || true).expect("there is a row");
    assert!(read(&files, first.cid, 9).is_ok());
    files.remove_if_unused(ALICE, first.cid, || false).expect("removed");
    assert!(matches!(read(&files, first.cid, 9), Err(BlobError::Missing)));
    files.remove_if_unused(ALICE, first.cid, || false).expect("it is gone already");
}

#[test]
fn file_without_row_is_removed_after_its_last_upload() {
    let disk = SimDisk::new(1);
    let files = files(&disk);
    let (one, two) = (upload(&files, b"same").expect("stored"), upload(&files, b"same").expect("stored"));
    files.finish_upload(&one, || false).expect("the first of two uploads should finish");
    assert_eq!(names(&disk).len(), 1);
    files.finish_upload(&two, || false).expect("removed");
    assert_eq!(names(&disk), [""; 0]);
}

#[test]
fn backup_defers_deletions() {
    let disk = SimDisk::new(1);
    let files = files(&disk);
    for bytes in [b"one", b"two"] {
        let stored = upload(&files, bytes).expect("stored");
        files.finish_upload(&stored, || true).expect("finished");
    }
    files.begin_backup();
    let (one, two) = (Cid::of(Codec::Raw, b"one"), Cid::of(Codec::Raw, b"two"));
    files.remove_if_unused(ALICE, one, || false).expect("waits");
    files.remove_if_unused(ALICE, two, || false).expect("waits");
    assert_eq!(names(&disk).len(), 2);
    files.end_backup(|_, cid| *cid == two).expect("removed");
    assert_eq!(names(&disk), [two.to_string()], "it was uploaded again meanwhile");
}

#[test]
fn sweep_removes_orphans_and_reports_missing_files() {
    let disk = SimDisk::new(1);
    let kept = [&b"kept"[..], b"lost"];
    for bytes in [&b"kept"[..], b"orphan"] {
        upload(&files(&disk), bytes).expect("stored");
    }
    std::mem::forget(files(&disk).begin(ALICE, 10).expect("a crash in the middle"));
    disk.open(Path::new("/data/pds/blobs/7/README"), highwater_disk::OpenMode::Create).expect("an unrelated file");
    let swept = files(&disk).sweep(&rows(&kept)).expect("swept");
    assert_eq!(swept, Swept { removed: 2, missing: vec![(ALICE, Cid::of(Codec::Raw, b"lost"))] });
    assert_eq!(names(&disk), ["README".to_owned(), Cid::of(Codec::Raw, b"kept").to_string()]);
    // The account and all its rows are gone.
    assert_eq!(files(&disk).sweep(&BTreeMap::new()).expect("swept").removed, 1);
    let empty = BlobFiles::new(Arc::new(disk), PathBuf::from("/nowhere"));
    assert_eq!(empty.sweep(&BTreeMap::new()).expect("nothing there"), Swept::default());
}

#[test]
fn corrupt_blob_fails_before_its_last_chunk() {
    let (disk, bytes) = (SimDisk::new(1), vec![3; 100_000]);
    let files = files(&disk);
    let stored = upload(&files, &bytes).expect("stored");
    disk.flip_bit(&files.path(ALICE, &stored.cid), 10).expect("flipped");
    let mut reader = files.open(ALICE, stored.cid, 100_000).expect("of its length");
    assert!(reader.read().is_ok_and(|chunk| chunk.is_some()), "the first chunk should be readable");
    assert!(matches!(reader.read(), Err(BlobError::Damaged(_))), "the last chunk should report the corruption");
    assert!(matches!(files.open(ALICE, stored.cid, 99_999), Err(BlobError::Damaged(_))));
}

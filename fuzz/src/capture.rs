//! The fuzz targets for what capture reads: the `-shm` and `-wal` files, a database's pages, and its own history.

use highwater_disk::{Disk as _, OpenMode, SimDisk};
use highwater_sqlite::btree;
use highwater_sqlite::capture::{read_published, recode_history};
use std::path::Path;

const INDEX_BYTES: usize = 136;
const WAL_HEADER_BYTES: usize = 32;
/// The smallest page.
const PAGE_BYTES: usize = 512;
const FRAME_BYTES: usize = 24 + PAGE_BYTES;

/// The header of a `-shm`, followed by a `-wal`: as it is, and with valid checksums.
pub fn sqlite_capture(data: &[u8]) {
    let (index, wal) = data.split_at(data.len().min(INDEX_BYTES));
    read(index, wal);
    if wal.len() >= WAL_HEADER_BYTES {
        let mut data = data.to_vec();
        let (index, wal) = data.split_at_mut(INDEX_BYTES);
        repair_checksums(index, wal);
        read(index, wal);
    }
}

/// A database of the smallest pages. The check ends, and reads only pages that exist.
pub fn sqlite_btree(data: &[u8]) {
    let pages = data.as_chunks::<PAGE_BYTES>().0;
    if pages.is_empty() {
        return;
    }
    drop(btree::check(PAGE_BYTES as u32, pages.len() as u32, &mut |number, page| {
        page.copy_from_slice(&pages[number as usize - 1]);
        Ok(())
    }));
}

/// What is valid of a history file encodes to the same bytes.
pub fn sqlite_history(data: &[u8]) {
    assert!(data.starts_with(&recode_history(data)));
}

/// Copied and streamed frames give the same transactions, and never more pages than the index publishes.
fn read(index: &[u8], wal: &[u8]) {
    let disk = SimDisk::new(1);
    let [index_file, wal_file] = [("/shm", index), ("/wal", wal)].map(|(path, bytes)| {
        let file = disk.open(Path::new(path), OpenMode::Create).expect("a simulated file");
        file.write_at(bytes, 0).expect("a simulated write");
        file
    });
    let [copied, streamed] = [true, false].map(|copies| read_published(&*index_file, &*wal_file, copies).ok());
    assert_eq!(copied, streamed);
    let pages = Vec::from_iter(copied.iter().flatten().flatten());
    assert!(pages.iter().all(|(number, _)| *number != 0));
    assert!(pages.is_empty() || pages.len() <= word(&index[16..]).max(word(&index[64..])) as usize);
}

fn word(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

fn checksum([mut first, mut second]: [u32; 2], bytes: &[u8]) -> [u32; 2] {
    for pair in bytes.as_chunks::<8>().0 {
        first = first.wrapping_add(word(pair)).wrapping_add(second);
        second = second.wrapping_add(word(&pair[4..])).wrapping_add(first);
    }
    [first, second]
}

fn repair_checksums(index: &mut [u8], wal: &mut [u8]) {
    let mut sum = checksum([0; 2], &wal[..24]);
    wal[24..WAL_HEADER_BYTES].copy_from_slice(sum.map(u32::to_be_bytes).as_flattened());
    for (frame, number) in wal[WAL_HEADER_BYTES..].as_chunks_mut::<FRAME_BYTES>().0.iter_mut().zip(1..) {
        sum = checksum(checksum(sum, &frame[..8]), &frame[24..]);
        frame[16..24].copy_from_slice(sum.map(u32::to_be_bytes).as_flattened());
        if number == word(&index[16..]) {
            index[24..32].copy_from_slice(sum.map(u32::to_le_bytes).as_flattened());
        }
    }
    let own = checksum([0; 2], &index[..40]);
    index[40..48].copy_from_slice(own.map(u32::to_le_bytes).as_flattened());
}

/// What decodes of a file catalog encodes to the same bytes.
pub fn files_catalog(data: &[u8]) {
    highwater_protect::files::check_decoding(data);
}

//! Ties the PDS's store to the WAL that continues it (`docs/formats/pds-directory.md`).
//!
//! Operators copy and restore the PDS directory by itself. Every start writes a new run ID into the store and beside the
//! WAL, so frames are never replayed onto a store that they do not follow.

use super::small_file::{read, with_digest, write};
use highwater_base::codec::{Reader, Writer};
use highwater_disk::Disk;
use std::io;
use std::path::Path;

/// The file in the store's directory.
pub const NAME_INSIDE: &str = "run";
/// The file in the directory that holds the WAL.
pub const NAME_BESIDE: &str = "pds.run";
/// An empty file in the PDS directory: the operator wants it to replace the cluster's PDS.
pub const NAME_REPLACE: &str = "pds.replace";
const MAGIC: &[u8; 8] = b"HWPDSRUN";
const VERSION: u16 = 1;

/// The two IDs of a file. They differ only beside the WAL, while the store's file is being replaced.
fn read_ids(disk: &dyn Disk, path: &Path) -> io::Result<Option<[u64; 2]>> {
    let Some(body) = read(disk, path, MAGIC, VERSION)? else { return Ok(None) };
    let mut reader = Reader::new(body);
    let mut id = || reader.u64().map_err(io::Error::other);
    Ok(Some([id()?, id()?]))
}

fn write_ids(disk: &dyn Disk, directory: &Path, name: &str, ids: [u64; 2]) -> io::Result<()> {
    let mut writer = Writer::new();
    writer.raw(MAGIC).u16(VERSION).u64(ids[0]).u64(ids[1]);
    write(disk, directory, &format!("{name}.new"), name, &with_digest(writer))
}

/// The store's run ID, or 0 if it has none.
fn inside(disk: &dyn Disk, store: &Path) -> io::Result<u64> {
    Ok(read_ids(disk, &store.join(NAME_INSIDE))?.map_or(0, |[id, _]| id))
}

/// Whether the WAL of the directory `home` continues this store.
pub(crate) fn matches(disk: &dyn Disk, store: &Path, home: &Path) -> io::Result<bool> {
    let id = inside(disk, store)?;
    Ok(read_ids(disk, &home.join(NAME_BESIDE))?.is_some_and(|ids| ids.contains(&id)))
}

/// Gives the store and the WAL a new run ID. They match from the first step on, wherever this is interrupted.
pub(crate) fn renew(disk: &dyn Disk, store: &Path, home: &Path, random: u64) -> io::Result<()> {
    let new = random.max(1);
    write_ids(disk, home, NAME_BESIDE, [inside(disk, store)?, new])?;
    write_ids(disk, store, NAME_INSIDE, [new, new])?;
    write_ids(disk, home, NAME_BESIDE, [new, new])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes_and_corruption_is_an_error() {
        let golden = include_bytes!("../../golden/pds-run-1.bin");
        let (disk, home) = (highwater_disk::SimDisk::new(1), Path::new("/"));
        let ids = [0x0123_4567_89ab_cdef, 0xfedc_ba98_7654_3210];
        write_ids(&disk, home, NAME_BESIDE, ids).expect("written");
        assert_eq!(disk.files()[0].1, golden);
        assert_eq!(read_ids(&disk, &home.join(NAME_BESIDE)).expect("readable"), Some(ids));
        write(&disk, home, "new", NAME_BESIDE, &golden[..golden.len() - 1]).expect("written");
        assert!(read_ids(&disk, &home.join(NAME_BESIDE)).is_err());
    }
}

//! Detects a PDS store that does not belong to this node's WAL (`docs/formats/pds-directory.md`).
//!
//! Operators can copy and restore the PDS directory without the WAL, and WAL frames must never be replayed onto a store
//! from another history. So every start writes a new random *run ID* to two files: one in the store, and one next to
//! the WAL. The store belongs to the WAL only if the IDs match.

use super::small_file::{read, with_digest, write};
use highwater_base::codec::{Reader, Writer};
use highwater_disk::Disk;
use std::io;
use std::path::Path;

/// The run ID file in the store's directory.
pub const NAME_INSIDE: &str = "run";
/// The run ID file in the directory that holds the WAL.
pub const NAME_BESIDE: &str = "pds.run";
/// An empty marker file in the PDS directory. It means that the operator wants this directory to replace the cluster's
/// PDS.
pub const NAME_REPLACE: &str = "pds.replace";
const MAGIC: &[u8; 8] = b"HWPDSRUN";
const VERSION: u16 = 1;

/// Reads the two IDs in a run ID file. They are equal, except that during [`renew`] the file next to the WAL holds the
/// old ID and the new one.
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
fn store_run_id(disk: &dyn Disk, store: &Path) -> io::Result<u64> {
    Ok(read_ids(disk, &store.join(NAME_INSIDE))?.map_or(0, |[id, _]| id))
}

/// Whether the store's run ID matches the one next to the WAL in `home`.
pub(crate) fn matches(disk: &dyn Disk, store: &Path, home: &Path) -> io::Result<bool> {
    let id = store_run_id(disk, store)?;
    Ok(read_ids(disk, &home.join(NAME_BESIDE))?.is_some_and(|ids| ids.contains(&id)))
}

/// Gives the store and the WAL a new run ID. After the first write, [`matches()`] is true even if a crash interrupts
/// the rest.
pub(crate) fn renew(disk: &dyn Disk, store: &Path, home: &Path, random: u64) -> io::Result<()> {
    let new = random.max(1);
    write_ids(disk, home, NAME_BESIDE, [store_run_id(disk, store)?, new])?;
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

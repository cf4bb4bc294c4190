//! Records in a data file's header page which of its blocks a restore has lost (`docs/formats/store.md`).
//!
//! No replica has such a block, so it must neither cause a rebuild nor keep a snapshot from being installed.

use crate::data::{FILE_BYTES_MAX, PAGE_BYTES, run_bytes};
use crate::files::Files;
use crate::open::{OpenError, io_error};
use crate::verify::walk;
use highwater_base::OwnerId;
use highwater_disk::{Disk, OpenMode};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const POSITION: u64 = 1_024;
const MAGIC: [u8; 8] = *b"HWLOST\x01\0";
const PAGES: usize = (FILE_BYTES_MAX / PAGE_BYTES) as usize;
const CHECKED_BYTES: usize = MAGIC.len() + PAGES / 8;

fn page_of(position: u64) -> usize {
    (position / u64::from(PAGE_BYTES)) as usize
}

fn encode(pages: &BTreeSet<usize>) -> Vec<u8> {
    let mut record = MAGIC.to_vec();
    record.resize(CHECKED_BYTES, 0);
    for page in pages.range(..PAGES) {
        record[MAGIC.len() + page / 8] |= 1 << (page % 8);
    }
    record.extend(crc32c::crc32c(&record).to_le_bytes());
    record
}

fn lists(record: &[u8; CHECKED_BYTES + 4], page: usize) -> bool {
    let (checked, checksum) = record.split_at(CHECKED_BYTES);
    let bits = checked.strip_prefix(&MAGIC).filter(|_| crc32c::crc32c(checked).to_le_bytes() == checksum);
    bits.and_then(|bits| bits.get(page / 8)).is_some_and(|byte| byte & (1 << (page % 8)) != 0)
}

/// Records every corrupt block in the local files of a store that is not open.
/// # Errors
/// The index cannot be read, or a file cannot be written.
pub fn accept(disk: Arc<dyn Disk>, directory: &Path, owner: OwnerId) -> Result<(), OpenError> {
    let files = Arc::new(Files::new(disk, directory.into(), owner, 1));
    let mut lost = BTreeMap::<PathBuf, BTreeSet<usize>>::new();
    walk(&files, &mut |extents, _| {
        for (object, extent) in extents {
            let mut report = |position: u64, range: Range<u64>, _| {
                let last = position + run_bytes(range.end - range.start) - 1;
                lost.entry(files.path(extent.file)).or_default().extend(page_of(position)..=page_of(last));
            };
            files.check(*object, extent, &mut |_| true, &mut report, &mut true);
        }
    })?;
    for (path, pages) in lost {
        // An offloaded file has no local copy.
        if files.disk.exists(&path).map_err(io_error(&path))? {
            let file = files.disk.open(&path, OpenMode::Write).map_err(io_error(&path))?;
            file.write_at(&encode(&pages), POSITION).and_then(|()| file.sync_data()).map_err(io_error(&path))?;
        }
    }
    Ok(())
}

/// Whether [`accept`] has recorded the block at this position of a data file.
#[must_use]
pub fn is_accepted(disk: &dyn Disk, path: &Path, position: u64) -> bool {
    let mut record = [0; CHECKED_BYTES + 4];
    // Other files may have a user's bytes there.
    path.file_name().and_then(|name| crate::names::number(name.to_str()?)).is_some()
        && disk.open(path, OpenMode::Read).and_then(|file| file.read_exact_at(&mut record, POSITION)).is_ok()
        && lists(&record, page_of(position))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_matches_its_golden_file_and_rejects_changes() {
        let golden = include_bytes!("../golden/losses-1.bin");
        let pages = BTreeSet::from([1, 17, PAGES - 1]);
        assert_eq!(encode(&pages), golden);
        assert_eq!(BTreeSet::from_iter((0..PAGES + 8).filter(|page| lists(golden, *page))), pages);
        for at in 0..golden.len() {
            let mut changed = *golden;
            changed[at] ^= 4;
            assert!(!lists(&changed, 1));
        }
    }
}

//! The file `member.copy`, which records that this directory was found to be a copy of a member
//! (`docs/formats/cluster.md`). It keeps the copy from taking the member's place during a later outage.

use super::small_file::{read, with_digest, write};
use highwater_base::codec::Writer;
use highwater_base::wire;
use highwater_disk::Disk;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

const NAME: &str = "member.copy";
const NAME_TEMPORARY: &str = "member.copy.tmp";
const MAGIC: &[u8; 8] = b"HWCOPY\0\0";
const VERSION: u16 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyMarker {
    /// The node that found it.
    pub found_by: u64,
    /// Where the member ran.
    pub original: String,
    /// This node's `peers` at that time. The marker does not hold for another list.
    pub listed: BTreeSet<String>,
}

impl CopyMarker {
    pub fn read(disk: &dyn Disk, data: &Path) -> io::Result<Option<Self>> {
        let body = read(disk, &data.join(NAME), MAGIC, VERSION)?;
        body.map(|body| wire::decode(&body)).transpose().map_err(io::Error::other)
    }

    /// A file that cannot be examined counts as present.
    pub fn exists(disk: &dyn Disk, data: &Path) -> bool {
        disk.exists(&data.join(NAME)).unwrap_or(true)
    }

    /// Writes or removes the file, durably.
    pub fn store(marker: Option<&Self>, disk: &dyn Disk, data: &Path) -> io::Result<()> {
        if let Some(marker) = marker {
            let mut writer = Writer::new();
            writer.raw(MAGIC).u16(VERSION).raw(&wire::encode(&[], marker));
            return write(disk, data, NAME_TEMPORARY, NAME, &with_digest(writer));
        }
        if !disk.exists(&data.join(NAME))? {
            return Ok(());
        }
        disk.remove(&data.join(NAME))?;
        disk.sync_directory(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes() {
        let (disk, data) = (highwater_disk::SimDisk::new(1), Path::new("/"));
        let marker = CopyMarker { found_by: 2, original: "a:4439".into(), listed: ["x:4439".into()].into() };
        CopyMarker::store(Some(&marker), &disk, data).expect("written");
        assert_eq!(disk.files()[0].1, include_bytes!("../../golden/member-copy-1.bin"));
        assert_eq!(CopyMarker::read(&disk, data).expect("readable"), Some(marker));
        CopyMarker::store(None, &disk, data).expect("removed");
        assert!(!CopyMarker::exists(&disk, data));
    }
}

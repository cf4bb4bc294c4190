//! The file that makes a data directory a cluster member's (`docs/formats/cluster.md`).
//!
//! A backup does not hold it, so a restored backup starts as a single node that cannot reach the old cluster.

use crate::data_dir::small_file::{checked, with_digest, write};
use highwater_base::codec::Writer;
use highwater_base::wire;
use highwater_disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The file's name in the data directory.
pub const NAME: &str = "member";
/// An empty file: the PDS ran on a disk that this directory replaces, so no empty one may be created unasked.
pub const NAME_PDS_LOST: &str = "pds.lost";
const MAGIC: &[u8; 8] = b"HWMEMBER";
const VERSION: u16 = 1;
const FILE_BYTES_MAX: usize = 64 << 10;

/// What a node needs to reach its peers. Holds a secret, and so has no `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The cluster secret, from which the peers' certificates derive.
    pub secret: [u8; 32],
    /// The address that the peer listener binds.
    pub listen: String,
    /// The last known peer address of every node, this one included.
    pub addresses: BTreeMap<u64, String>,
    /// The node that runs the PDS.
    pub pds_node: u64,
}

/// What a cluster gives to a node that joins it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Invitation {
    /// The cluster.
    pub cluster_id: String,
    /// The new node's ID.
    pub node: u64,
    /// The number of stream groups.
    pub groups: u32,
    /// Its member file.
    pub member: Member,
}

pub(crate) fn mark_pds_lost(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    disk.open(&data.join(NAME_PDS_LOST), OpenMode::Create)?.sync_all()?;
    disk.sync_directory(data)
}

impl Member {
    /// Reads a directory's file; `None` for a single node.
    /// # Errors
    /// The disk's, or what is wrong with the file.
    pub fn read(disk: &dyn Disk, data: &Path) -> io::Result<Option<Self>> {
        let file = match disk.open(&data.join(NAME), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut bytes = vec![0; FILE_BYTES_MAX];
        let length = file.read_at(&mut bytes, 0)?;
        bytes.truncate(length);
        let mut reader = checked(MAGIC, VERSION, &bytes.into()).map_err(io::Error::other)?;
        reader.raw(reader.remaining()).and_then(|body| wire::decode(&body)).map(Some).map_err(io::Error::other)
    }

    /// Replaces the directory's file, durably.
    /// # Errors
    /// The disk's.
    pub fn write(&self, disk: &dyn Disk, data: &Path) -> io::Result<()> {
        let mut writer = Writer::new();
        writer.raw(MAGIC).u16(VERSION).raw(&wire::encode(&[], self));
        write(disk, data, "member.tmp", NAME, &with_digest(writer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes() {
        let (disk, data) = (highwater_disk::SimDisk::new(1), Path::new("/"));
        let member = Member {
            secret: [7; 32],
            listen: "[::]:4439".into(),
            addresses: [(2, "n2:4439".into())].into(),
            pds_node: 1,
        };
        member.write(&disk, data).expect("written");
        assert_eq!(disk.files()[0].1, include_bytes!("../../golden/member-1.bin"));
        assert!(Member::read(&disk, data).expect("readable") == Some(member));
    }
}

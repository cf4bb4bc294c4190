//! The `member` file, which holds the cluster secret and the peer addresses (`docs/formats/cluster.md`). A single node
//! has none.
//!
//! A backup does not hold it, so a restored backup starts as a single node that cannot reach the old cluster.

use crate::data_dir::copy_marker::CopyMarker;
use crate::data_dir::generation::GenerationFile;
use crate::data_dir::small_file::{read, with_digest, write};
use crate::data_dir::{OpenError, move_marker, restore_marker};
use highwater_base::codec::Writer;
use highwater_base::wire;
use highwater_cluster::topology::{Node, check_node};
use highwater_disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The file's name in the data directory.
pub const NAME: &str = "member";
/// An empty marker file: the PDS's data was on a disk that this directory replaces, so the server must not create an
/// empty PDS unless the operator requests it.
pub const NAME_PDS_LOST: &str = "pds.lost";
const MAGIC: &[u8; 8] = b"HWMEMBER";

/// Version 2 adds the generation. A node whose generation is 0 writes version 1, which older releases read.
const VERSION: u16 = 2;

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
    /// How often this node's ID had been given to another machine or disk when it joined.
    #[serde(default)]
    pub generation: u64,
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
    /// After an interrupted rotation, the secrets that other members may present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accepted_secrets: Vec<[u8; 32]>,
}

pub(crate) fn mark_pds_lost(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    disk.open(&data.join(NAME_PDS_LOST), OpenMode::Create)?.sync_all()?;
    disk.sync_directory(data)
}

/// Changes where a stopped member listens, where it is reached, and where it looks for `peers`.
/// Returns its node ID. The cluster learns of the change when the node starts.
/// # Errors
/// If the directory is in use or not a member's, or an address is invalid or names no member.
pub fn set_addresses(
    disk: &dyn Disk,
    data: &Path,
    own: &str,
    listen: &str,
    peers: &[(u64, String)],
) -> Result<u64, OpenError> {
    change_addresses(disk, data, (own, listen), peers, true)
}

/// As [`set_addresses`], for a node with `peers`. Its address may be one that another member had, because it looks for
/// that member at every listed address.
/// # Errors
/// If the directory is in use or not a member's, or the address is invalid.
pub fn set_declared_address(disk: &dyn Disk, data: &Path, own: &str, listen: &str) -> Result<u64, OpenError> {
    change_addresses(disk, data, (own, listen), &[], false)
}

fn change_addresses(
    disk: &dyn Disk,
    data: &Path,
    (own, listen): (&str, &str),
    peers: &[(u64, String)],
    must_be_unique: bool,
) -> Result<u64, OpenError> {
    let (cluster, _lock) = restore_marker::stopped(disk, data)?;
    let failed = |error| OpenError::Io { path: data.join(NAME), error };
    let single =
        || OpenError::Settings(format!("{} is a single node's directory and has no peer address", data.display()));
    let mut member = Member::read(disk, data).map_err(failed)?.ok_or_else(single)?;
    let before = member.addresses.clone();
    for (id, address) in peers.iter().cloned().chain([(cluster.node.0, own.to_owned())]) {
        let node = Node { peer_address: address, ..Node::default() };
        check_node(&node).map_err(|why| OpenError::Settings(why.to_string()))?;
        let unknown = || OpenError::Settings(format!("node {id} is not a member of this cluster"));
        *member.addresses.get_mut(&id).ok_or_else(unknown)? = node.peer_address;
    }
    let holder = member.addresses.iter().find(|(id, address)| **id != cluster.node.0 && *address == own);
    if let Some((other, _)) = holder.filter(|_| must_be_unique) {
        return Err(OpenError::Settings(format!("node {other} already has the peer address {own}")));
    }
    if before.get(&cluster.node.0).is_none_or(|stored| stored != own) {
        // This may be a copy, which must not delete the objects that the original still uses.
        GenerationFile::renew(disk, data, own)?;
        move_marker::set(disk, data, true).map_err(failed)?;
    }
    if member.addresses != before {
        CopyMarker::store(None, disk, data).map_err(failed)?;
    }
    listen.clone_into(&mut member.listen);
    member.write(disk, data).map_err(failed)?;
    Ok(cluster.node.0)
}

impl Member {
    /// Reads a directory's file; `None` for a single node.
    /// # Errors
    /// The disk's, or what is wrong with the file.
    pub fn read(disk: &dyn Disk, data: &Path) -> io::Result<Option<Self>> {
        let path = data.join(NAME);
        if let Ok(Some(body)) = read(disk, &path, MAGIC, 1) {
            let (secret, listen, addresses, pds_node) = wire::decode(&body).map_err(io::Error::other)?;
            return Ok(Some(Self { secret, listen, addresses, pds_node, generation: 0 }));
        }
        let body = read(disk, &path, MAGIC, VERSION)?;
        body.map(|body| wire::decode(&body)).transpose().map_err(io::Error::other)
    }

    /// Replaces the directory's file, durably.
    /// # Errors
    /// The disk's.
    pub fn write(&self, disk: &dyn Disk, data: &Path) -> io::Result<()> {
        let mut writer = Writer::new();
        if self.generation == 0 {
            let fields = (self.secret, &self.listen, &self.addresses, self.pds_node);
            writer.raw(MAGIC).u16(1).raw(&wire::encode(&[], &fields));
        } else {
            writer.raw(MAGIC).u16(VERSION).raw(&wire::encode(&[], self));
        }
        write(disk, data, "member.tmp", NAME, &with_digest(writer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_keep_their_bytes() {
        let goldens: [&[u8]; 2] =
            [include_bytes!("../../golden/member-1.bin"), include_bytes!("../../golden/member-2.bin")];
        for (generation, golden) in [0, 3].into_iter().zip(goldens) {
            let (disk, data) = (highwater_disk::SimDisk::new(1), Path::new("/"));
            let addresses = [(2, "n2:4439".into())].into();
            let member = Member { secret: [7; 32], listen: "[::]:4439".into(), addresses, pds_node: 1, generation };
            member.write(&disk, data).expect("written");
            assert_eq!(disk.files()[0].1, golden);
            assert!(Member::read(&disk, data).expect("readable") == Some(member));
        }
    }
}

//! Copies a partition's checkpoint from another node into a new directory, and verifies it.
//!
//! With an object store, data files that would exceed the node's local limit are offloaded as they arrive.

use super::meta::Meta;
use super::replay::{Offloading, Opener};
use bytes::Bytes;
use highwater_cluster::PartitionId;
use highwater_disk::OpenMode;
use highwater_store::{IncomingStore, Pin, UploadId};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Bytes of one snapshot read.
const CHUNK_BYTES: u64 = 2 << 20;

/// If a round of a transfer copied more than this, another round copies what was written meanwhile, so that the
/// remaining entries are still in the leader's WAL.
const FINAL_ROUND_BYTES: u64 = 256 << 20;
const ROUNDS_MAX: u32 = 8;

/// The files of a checkpoint, on this node or another. They do not change until this is dropped.
pub trait Export: Send + Sync {
    /// Names and lengths.
    fn list(&self) -> Vec<(String, u64)>;

    /// Reads up to `length` bytes. Blocks.
    /// # Errors
    /// The disk's or the network's.
    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Bytes>;

    /// Says that the copied files failed verification, so that their node checks them and lets another replica lead.
    fn report_corrupt(&self) {}
}

impl Export for Pin {
    fn list(&self) -> Vec<(String, u64)> {
        self.files().iter().map(|file| (file.name.clone(), file.bytes)).collect()
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        Self::read(self, name, offset, length)
    }
}

/// Fetches a checkpoint into the partition's directory of this generation, and returns its metadata.
pub(super) fn fetch(
    opener: &Opener,
    number: u32,
    generation: u64,
    open: &mut dyn FnMut() -> io::Result<Box<dyn Export>>,
) -> io::Result<Meta> {
    let stores = &opener.stores;
    let path = stores.path(number, generation);
    if stores.id(number) == PartitionId::Pds {
        highwater_disk::create_directory_durably(&*stores.disk, &stores.pds_directory())?;
    }
    stores.disk.create_directory(&path)?;
    let offloading = opener.offloading.filter(|_| opener.options(number).cold.is_some());
    let offloading = offloading.map(|own| Offloading { nonce: own.nonce.wrapping_add(generation), ..own });
    let mut transfer = Transfer::new(opener, number, &path, offloading)?;
    let mut export = open()?;
    for round in 1..=ROUNDS_MAX {
        let copied = transfer.copy(&*export).inspect_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                export.report_corrupt();
            }
        })?;
        if copied <= FINAL_ROUND_BYTES || round == ROUNDS_MAX {
            break;
        }
        export = open()?;
    }
    stores.disk.sync_directory(&path)?;
    let is_new = |fault: &&highwater_store::Fault| {
        !highwater_store::losses::is_accepted(&*stores.disk, &fault.path, fault.position)
    };
    let fault = match transfer.store.verify() {
        Ok(verified) => match verified.faults.iter().find(is_new) {
            None => return Meta::decode(verified.meta).map_err(io::Error::other),
            Some(fault) => fault.what.clone(),
        },
        Err(error) => error.to_string(),
    };
    export.report_corrupt();
    Err(io::Error::other(format!("the snapshot is corrupt: {fault}")))
}

fn incoming(opener: &Opener, number: u32, path: &Path) -> io::Result<IncomingStore> {
    let stores = &opener.stores;
    IncomingStore::open(Arc::clone(&stores.disk), path, stores.owner(number), opener.options(number).cold)
}

/// Copies checkpoints of one store into a directory.
pub(super) struct Transfer<'a> {
    opener: &'a Opener,
    number: u32,
    path: &'a Path,
    store: IncomingStore,
    offloading: Option<Offloading>,
    /// The length of each file that was copied.
    have: BTreeMap<String, u64>,
}

impl<'a> Transfer<'a> {
    pub fn new(opener: &'a Opener, number: u32, path: &'a Path, offloading: Option<Offloading>) -> io::Result<Self> {
        Ok(Self { opener, number, path, store: incoming(opener, number, path)?, offloading, have: BTreeMap::new() })
    }

    /// Copies what the directory lacks, and returns how much that was. A store only appends to its files.
    pub fn copy(&mut self, export: &dyn Export) -> io::Result<u64> {
        let files = BTreeMap::from_iter(export.list());
        self.drop_outdated(&files)?;
        let total = files.values().sum::<u64>() - self.have.values().sum::<u64>();
        let mut excess_bytes = match self.offloading {
            Some(offloading) => {
                (self.opener.stores.local_data_bytes()? + total).saturating_sub(offloading.local_bytes_max)
            }
            None => 0,
        };
        // The store may still append to its newest data file.
        let newest = files.keys().rfind(|name| name.starts_with("data-"));
        let mut copied = 0;
        for (name, bytes) in &files {
            if !(name.starts_with("index-") || name.starts_with("data-")) || name.contains('/') {
                return Err(io::Error::other(format!("the snapshot lists an unexpected file, {name:?}")));
            }
            if self.store.has_marker(name) {
                continue;
            }
            copied += self.copy_file(export, name, *bytes)?;
            if excess_bytes > 0 && Some(name) != newest {
                excess_bytes = self.offload(name).map_or(0, |moved| excess_bytes.saturating_sub(moved));
            }
            if total > FINAL_ROUND_BYTES {
                tracing::info!(event = "snapshot_progress", group = self.number, copied, total, "copying a snapshot");
            }
        }
        Ok(copied)
    }

    /// Removes the files that the store no longer has. Their objects are deleted once the replica runs.
    fn drop_outdated(&mut self, files: &BTreeMap<String, u64>) -> io::Result<()> {
        let has_changed = |name: &String, bytes: &u64| self.have.get(name).is_some_and(|had| had != bytes);
        if files.iter().any(|(name, bytes)| self.store.has_marker(name) && has_changed(name, bytes)) {
            return Err(io::Error::other("a data file changed after it was offloaded"));
        }
        for (name, _) in self.have.extract_if(.., |name, bytes| files.get(name) < Some(bytes)) {
            if !self.store.has_marker(&name) {
                self.opener.stores.disk.remove(&self.path.join(name))?;
            }
        }
        Ok(())
    }

    fn copy_file(&mut self, export: &dyn Export, name: &str, bytes: u64) -> io::Result<u64> {
        let file = self.opener.stores.disk.open(&self.path.join(name), OpenMode::Create)?;
        let mut copied = 0;
        for offset in (self.have.insert(name.to_owned(), bytes).unwrap_or(0)..bytes).step_by(CHUNK_BYTES as usize) {
            let chunk = export.read(name, offset, CHUNK_BYTES)?;
            file.write_at(&chunk, offset)?;
            copied += chunk.len() as u64;
        }
        file.sync_all()?;
        Ok(copied)
    }

    /// Returns the bytes that left the disk, or `None` if the object store failed. The copy then continues locally.
    fn offload(&self, name: &str) -> Option<u64> {
        let Offloading { generation, nonce, .. } = self.offloading?;
        match self.store.offload(name, UploadId { life: generation, nonce }) {
            Ok(moved) => Some(moved.unwrap_or(0)),
            Err(error) => {
                tracing::warn!(event = "object_store_failed", %error, "cannot offload a new replica's files; they stay local");
                None
            }
        }
    }
}

//! The directories of the partitions' stores (`docs/formats/cluster.md`).
//!
//! A snapshot is written to a new directory, `g3.1` after `g3`, so that no reader or backup of the old store can touch
//! its files. The suffix is the directory's *generation*. An empty marker file (`staged`, `active` or `retired`) says
//! which directory is current.

use crate::data_dir::pds_run;
use highwater_base::OwnerId;
use highwater_cluster::PartitionId;
use highwater_disk::{Disk, OpenMode};
use highwater_store::cold::DiscardedObjects;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The store is complete; the WAL may still hold frames of its predecessor.
const COMPLETE: &str = "staged";
const ACTIVE: &str = "active";
/// The replica must never vote again.
const RETIRED: &str = "retired";

/// The name of the PDS's store, which is in the PDS directory.
const PDS_STORE: &str = "store";

/// The directory, next to the stores, of replicas that held writes which their partition lost.
pub(crate) const DIVERGENT: &str = "divergent";

/// The directory, next to the stores, that lists the offloaded objects of deleted replicas.
pub(crate) const DISCARDED: &str = "discarded";

/// The name in [`DIVERGENT`] of a replica whose log ends with this term and index.
pub(crate) fn divergent_name(owner: OwnerId, term: u64, index: u64) -> String {
    if owner.as_spool().is_some() {
        format!("{owner}-epoch-{term}-lsn-1-{index}")
    } else {
        format!("{owner}-term-{term}-index-{index}")
    }
}

fn is_marker(name: &str) -> bool {
    [COMPLETE, ACTIVE, RETIRED].contains(&name)
}

#[derive(Clone)]
pub(crate) struct Stores {
    pub disk: Arc<dyn Disk>,
    pub root: PathBuf,
    /// 0 if the node runs nothing but a PDS. `root` is then the PDS directory, which holds the WAL too.
    pub groups: u32,
}

impl Stores {
    pub fn id(&self, number: u32) -> PartitionId {
        PartitionId::from_number(number, self.groups)
    }

    pub fn owner(&self, number: u32) -> OwnerId {
        self.id(number).owner()
    }

    /// The directory that holds the WAL.
    pub fn home(&self) -> &Path {
        self.root.parent().filter(|_| self.groups > 0).unwrap_or(&self.root)
    }

    pub fn pds_directory(&self) -> PathBuf {
        if self.groups == 0 { self.root.clone() } else { self.home().join("pds") }
    }

    /// The directory that holds a partition's stores.
    pub fn parent(&self, number: u32) -> PathBuf {
        if self.id(number) == PartitionId::Pds { self.pds_directory() } else { self.root.clone() }
    }

    pub fn path(&self, number: u32, generation: u64) -> PathBuf {
        let name = match self.id(number) {
            PartitionId::Pds => PDS_STORE.to_owned(),
            id => id.owner().to_string(),
        };
        self.parent(number).join(if generation == 0 { name } else { format!("{name}.{generation}") })
    }

    /// Whether a PDS store belongs to this node's WAL, by their run IDs (see `pds_run`). A store that a snapshot has
    /// just installed has no run ID yet.
    pub fn is_own_pds(&self, path: &Path) -> io::Result<bool> {
        let names = self.disk.list(path)?;
        let is_installed =
            names.iter().any(|name| is_marker(name)) && !names.iter().any(|name| name == pds_run::NAME_INSIDE);
        Ok(is_installed && self.groups > 0 || pds_run::matches(&*self.disk, path, self.home())?)
    }

    /// Where a diverged replica is kept.
    pub fn divergent(&self, name: &str) -> PathBuf {
        self.root.with_file_name(DIVERGENT).join(name)
    }

    /// Copies a closed store without its markers, durably. `progress` gets the bytes copied and the total.
    pub fn copy(&self, from: &Path, to: &Path, progress: &mut dyn FnMut(u64, u64)) -> io::Result<()> {
        const CHUNK_BYTES: u64 = 2 << 20;
        let disk = &*self.disk;
        let names = Vec::from_iter(
            disk.list(from)?.into_iter().filter(|name| !is_marker(name) && name != pds_run::NAME_INSIDE),
        );
        let open = |name| disk.open(&from.join(name), OpenMode::Read);
        let mut copied = 0;
        let total = names.iter().map(|name| open(name)?.length()).sum::<io::Result<u64>>()?;
        highwater_disk::create_directory_durably(disk, to)?;
        for name in &names {
            let source = open(name)?;
            let target = disk.open(&to.join(name), OpenMode::Create)?;
            let length = source.length()?;
            for offset in (0..length).step_by(CHUNK_BYTES as usize) {
                let mut chunk = vec![0; CHUNK_BYTES.min(length - offset) as usize];
                source.read_exact_at(&mut chunk, offset)?;
                target.write_at(&chunk, offset)?;
                copied += chunk.len() as u64;
                progress(copied, total);
            }
            target.sync_all()?;
        }
        disk.sync_directory(to)
    }

    /// The partition and generation of every directory.
    pub fn list(&self) -> io::Result<BTreeSet<(u32, u64)>> {
        let parse = |directory: &Path, name: &str| {
            let (owner, generation) = name.split_once('.').unwrap_or((name, "0"));
            let id = if owner == PDS_STORE { PartitionId::Pds } else { PartitionId::from_name(owner)? };
            let number = id.number(self.groups);
            let generation = generation.parse().ok()?;
            (self.path(number, generation) == directory.join(name)).then_some((number, generation))
        };
        let mut found =
            BTreeSet::from_iter(self.disk.list(&self.root)?.iter().filter_map(|name| parse(&self.root, name)));
        let pds = self.pds_directory();
        match self.disk.list(&pds) {
            Ok(names) => found.extend(names.iter().filter_map(|name| parse(&pds, name))),
            // The PDS reports this error when it opens the directory. The other services must start without it.
            Err(error) if self.groups > 0 || error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(found)
    }

    /// A partition's directories, oldest first.
    fn generations(&self, number: u32) -> io::Result<Vec<PathBuf>> {
        Ok(self
            .list()?
            .range((number, 0)..=(number, u64::MAX))
            .map(|(_, generation)| self.path(number, *generation))
            .collect())
    }

    /// The directory that holds a partition, if any.
    pub fn current(&self, number: u32) -> io::Result<Option<PathBuf>> {
        for path in self.generations(number)?.into_iter().rev() {
            let names = self.disk.list(&path)?;
            let marked = names.iter().any(|name| is_marker(name));
            if marked || path == self.path(number, 0) && !names.is_empty() {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// The size of the data files that groups and spools have on disk.
    pub fn local_data_bytes(&self) -> io::Result<u64> {
        let mut bytes = 0;
        for (number, generation) in self.list()?.into_iter().filter(|(number, _)| self.id(*number) != PartitionId::Pds)
        {
            let path = self.path(number, generation);
            // Files and directories can be deleted meanwhile.
            for name in self.disk.list(&path).unwrap_or_default().iter().filter(|name| name.starts_with("data-")) {
                bytes += self.disk.open(&path.join(name), OpenMode::Read).and_then(|file| file.length()).unwrap_or(0);
            }
        }
        Ok(bytes)
    }

    pub fn is_retired(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(&path.join(RETIRED))
    }

    pub fn is_complete(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(&path.join(COMPLETE))
    }

    fn mark(&self, path: &Path, marker: &str) -> io::Result<()> {
        self.disk.open(&path.join(marker), OpenMode::Create)?.sync_all()?;
        self.disk.sync_directory(path)
    }

    /// Makes a complete store the partition's. The WAL must forget the partition before [`Self::activate`].
    pub fn mark_complete(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_directory(path.parent().unwrap_or(&self.root))?;
        self.mark(path, COMPLETE)
    }

    pub fn activate(&self, path: &Path) -> io::Result<()> {
        self.disk.rename(&path.join(COMPLETE), &path.join(ACTIVE))?;
        self.disk.sync_directory(path)
    }

    /// Keeps a replica's files, and prevents it from opening as a cluster member.
    pub fn retire(&self, number: u32) -> io::Result<()> {
        self.current(number)?.map_or(Ok(()), |path| self.mark(&path, RETIRED))
    }

    /// Undoes [`Self::retire`] for a store that has become a single node's.
    pub fn reinstate(&self, path: &Path) -> io::Result<()> {
        self.disk.rename(&path.join(RETIRED), &path.join(ACTIVE))?;
        self.disk.sync_directory(path)
    }

    /// Hands the objects of a store that is about to be deleted to the offloader.
    fn discard_objects(&self, number: u32, path: &Path) -> io::Result<()> {
        let discarded = DiscardedObjects::new(Arc::clone(&self.disk), self.home().join(DISCARDED));
        match discarded.take_from(path, self.owner(number)) {
            // Deleting the store is what frees space.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!(event = "object_left", %error, "a deleted replica's objects stay in the object store");
                Ok(())
            }
            taken => taken,
        }
    }

    /// Deletes a partition's directories other than `keep`.
    pub fn remove_others(&self, number: u32, keep: Option<&Path>) -> io::Result<()> {
        for path in self.generations(number)?.into_iter().filter(|path| Some(path.as_path()) != keep) {
            self.discard_objects(number, &path)?;
            // The marker goes last, so that a half-deleted store is never opened.
            let (last, first): (Vec<_>, Vec<_>) = self.disk.list(&path)?.into_iter().partition(|name| name == RETIRED);
            for names in [first, last] {
                for name in names.iter() {
                    self.disk.remove(&path.join(name))?;
                }
                self.disk.sync_directory(&path)?;
            }
            self.disk.remove_directory(&path)?;
            self.disk.sync_directory(&self.parent(number))?;
        }
        Ok(())
    }
}

//! Remembers the objects of deleted stores, until they are deleted from the object store too.
//!
//! Their markers move into one directory, so that deleting a store never waits for the object store.

use super::marker::{self, Marker, MarkerError};
use super::{ColdTier, Erased, GenerationId};
use highwater_base::OwnerId;
use highwater_disk::{Disk, create_directory_durably};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory of markers whose stores were deleted. It is created when it is first needed.
pub struct DiscardedObjects {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl DiscardedObjects {
    /// The markers in `directory`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, directory: PathBuf) -> Self {
        Self { disk, directory }
    }

    /// Takes the markers of a store that will never be opened again.
    /// # Errors
    /// The disk's. Repeating the call takes the remaining markers.
    pub fn take_from(&self, store: &Path, owner: OwnerId) -> io::Result<()> {
        let files = Vec::from_iter(self.disk.list(store)?.iter().filter_map(|name| marker::number(name)));
        if files.is_empty() {
            return Ok(());
        }
        create_directory_durably(&*self.disk, &self.directory)?;
        for file in files {
            let path = marker::path(store, file);
            if let Some(marker) = self.read(&path, owner, file)? {
                let name = format!("{:016x}-{file:08x}-{:016x}", owner.0, marker.cold.nonce);
                self.disk.rename(&path, &self.directory.join(name))?;
            }
        }
        self.disk.sync_directory(&self.directory)
    }

    /// The names of the markers.
    /// # Errors
    /// The disk's.
    pub fn list(&self) -> io::Result<Vec<String>> {
        match self.disk.list(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            names => names,
        }
    }

    /// Deletes a marker's object if `generation` wrote it, and then the marker.
    /// # Errors
    /// The disk's or the object store's. The marker stays for the next attempt.
    pub fn erase(&self, name: &str, tier: &dyn ColdTier, generation: GenerationId) -> io::Result<Erased> {
        let Some((owner, file)) = owner_and_file(name) else { return Ok(Erased::Kept) };
        let path = self.directory.join(name);
        let own = self.read(&path, owner, file)?.filter(|marker| marker.cold.generation == generation);
        if let Some(marker) = own {
            tier.delete(&marker.cold.name(owner, file)).map_err(io::Error::other)?;
        }
        self.disk.remove(&path)?;
        Ok(if own.is_some() { Erased::Deleted } else { Erased::Left })
    }

    /// `None` for an invalid marker, which names no object.
    fn read(&self, path: &Path, owner: OwnerId, file: u32) -> io::Result<Option<Marker>> {
        match Marker::read_path(&*self.disk, path, owner, file) {
            Err(MarkerError::Io(error)) => Err(error),
            read => Ok(read.ok()),
        }
    }
}

fn owner_and_file(name: &str) -> Option<(OwnerId, u32)> {
    let mut fields = name.split('-');
    let owner = u64::from_str_radix(fields.next()?, 16).ok()?;
    let file = u32::from_str_radix(fields.next()?, 16).ok()?;
    Some((OwnerId(owner), file))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cold::{Folder, RemoteLocation};
    use bytes::Bytes;
    use highwater_disk::SimDisk;

    #[test]
    fn only_objects_of_the_own_generation_are_deleted() {
        let (disk, owner, store) = (Arc::new(SimDisk::new(1)), OwnerId(7), Path::new("/store"));
        let tier = Folder::new(disk.clone(), "/");
        create_directory_durably(&*disk, store).unwrap();
        let objects = [1, 2].map(|file| {
            let cold = RemoteLocation { generation: GenerationId(file.into()), nonce: 9, bytes: 0, moved: true };
            Marker { cold, digest: [0; 32] }.write(&*disk, store, owner, file).unwrap();
            tier.put(&cold.name(owner, file), 0, &mut || Ok(Bytes::new())).unwrap();
            cold.name(owner, file)
        });
        let discarded = DiscardedObjects::new(disk.clone(), "/discarded".into());
        discarded.take_from(store, owner).unwrap();
        disk.power_loss();

        let names = discarded.list().unwrap();
        assert_eq!(names[0], "0000000000000007-00000001-0000000000000009");
        let erased = Vec::from_iter(names.iter().map(|name| discarded.erase(name, &tier, GenerationId(1)).unwrap()));
        assert_eq!(erased, [Erased::Deleted, Erased::Left]);
        assert_eq!(objects.map(|name| tier.read(&name, 0, 1).is_ok()), [false, true]);
        assert!(discarded.list().unwrap().is_empty());
    }
}

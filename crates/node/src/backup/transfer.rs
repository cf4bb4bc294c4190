//! Copies a backup's files into a directory, durably, and offloads them as they arrive.

use super::error::{RestoreError, failed};
use super::reader::{Contents, Event, Observer, Reader, is_payload, partition_of, store_folder};
use super::target::in_folders;
use crate::data_dir::{cluster_file, rehearsal};
use highwater_base::Random;
use highwater_cluster::PartitionId;
use highwater_disk::{Disk, OpenMode};
use highwater_store::{ColdStore, GenerationId, IncomingStore, MoveError, UploadId, blank_range};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Bytes that are copied before they are offloaded.
const BATCH_BYTES: u64 = 64 << 20;
/// The header of a data file.
const HEADER_BYTES: u64 = 4 << 10;
/// What follows a data file's name in that of its offload marker.
const OFFLOADED: &str = ".cold";

/// What a restore writes in a data directory and may delete again.
pub(super) const REMOVABLE: [&str; 4] = ["store", "pds", "wal", rehearsal::NAME];

/// Copies the files at `paths` below `to`, and syncs them.
pub(super) fn copy_files(
    reader: &dyn Reader,
    files: &[(&str, u64)],
    disk: &dyn Disk,
    to: &Path,
    observe: Observer<'_>,
) -> Result<(), RestoreError> {
    let paths = Vec::from_iter(files.iter().map(|(path, _)| *path));
    let write = || {
        for (path, bytes) in files {
            let path = to.join(path);
            let file = disk.open(&path, OpenMode::Create);
            file.and_then(|file| file.set_length(file.length()?.min(*bytes))).map_err(failed(&path))?;
        }
        let mut damaged = BTreeSet::new();
        reader.copy(&paths, disk, to, &mut |event| {
            if let Event::Damaged(path, _) = &event {
                damaged.insert((*path).to_owned());
            }
            observe(event)
        })?;
        damaged.iter().try_for_each(|path| write_header(disk, to, path))?;
        for path in paths.iter().map(|path| to.join(path)) {
            disk.open(&path, OpenMode::Write).and_then(|file| file.sync_all()).map_err(failed(&path))?;
        }
        Ok(())
    };
    in_folders(disk, paths.iter().map(|path| to.join(path)), |path, error| RestoreError::Io { path, error }, write)
}

/// Gives a data file a valid header, without which none of its blocks could be read. Other files are left alone.
pub(super) fn write_header(disk: &dyn Disk, root: &Path, path: &str) -> Result<(), RestoreError> {
    let header = || blank_range(partition_of(path)?.owner(), path.rsplit('/').next()?, 0, HEADER_BYTES);
    let Some(header) = header() else { return Ok(()) };
    let path = root.join(path);
    let write = || {
        let file = disk.open(&path, OpenMode::Create)?;
        file.write_at(&header, 0)?;
        file.sync_all()?;
        disk.sync_directory(path.parent().unwrap_or(root))
    };
    write().map_err(failed(&path))
}

/// The files to copy. The cluster file is written again instead.
pub(super) fn files_of(contents: &Contents) -> Vec<(&str, u64)> {
    let files = contents.files.iter().map(|(path, bytes)| (path.as_str(), *bytes));
    files.filter(|(path, _)| *path != cluster_file::NAME).collect()
}

/// Removes what an interrupted restore left at `name` and `contents` do not have. Offloaded files cannot be compared,
/// so they stay only with `keeps_offloaded`.
pub(super) fn remove_others(
    disk: &dyn Disk,
    data: &Path,
    name: &str,
    contents: &Contents,
    keeps_offloaded: bool,
) -> io::Result<()> {
    let root = name.split('/').next().unwrap_or_default();
    assert!(REMOVABLE.contains(&root), "a restore deletes only what a restore has written, and not {name}");
    let path = data.join(name);
    let file = name.strip_suffix(OFFLOADED).filter(|_| keeps_offloaded).unwrap_or(name);
    if contents.files.contains_key(file) || !disk.exists(&path)? {
        return Ok(());
    }
    let Ok(children) = disk.list(&path) else { return disk.remove(&path) };
    for child in children {
        remove_others(disk, data, &format!("{name}/{child}"), contents, keeps_offloaded)?;
    }
    disk.sync_directory(&path)?;
    if disk.list(&path)?.is_empty() {
        disk.remove_directory(&path)?;
    }
    Ok(())
}

/// Where a restore puts the files that its disk need not hold.
pub(super) struct Offloading {
    pub store: ColdStore,
    pub generation: GenerationId,
    pub local_bytes_max: u64,
}

impl Offloading {
    /// The oldest data files of each store, so that about `local_bytes_max` stay.
    fn choose<'a>(&self, files: &[(&'a str, u64)]) -> Vec<(&'a str, u64)> {
        let total: u64 = files.iter().map(|(_, bytes)| bytes).sum();
        let local_share = self.local_bytes_max as f64 / total as f64;
        // The PDS never offloads.
        let data = Vec::from_iter(
            files.iter().filter(|(path, _)| path.starts_with("store/") && path.contains("/data-")).copied(),
        );
        let mut chosen = Vec::new();
        for store in data.chunk_by(|one, other| partition_of(one.0) == partition_of(other.0)) {
            let mut left: u64 = store.iter().map(|(_, bytes)| bytes).sum();
            let local_bytes = (left as f64 * local_share) as u64;
            // The newest file takes the next writes.
            for (path, bytes) in store[..store.len() - 1].iter().filter(|(_, bytes)| *bytes > HEADER_BYTES) {
                if left > local_bytes {
                    chosen.push((*path, *bytes));
                    left -= bytes;
                }
            }
        }
        chosen
    }

    /// Copies and offloads the files that need not stay, and removes them from `files`.
    pub fn copy(
        &self,
        reader: &dyn Reader,
        files: &mut Vec<(&str, u64)>,
        (disk, data): (&Arc<dyn Disk>, &Path),
        random: &mut dyn Random,
        observe: Observer<'_>,
    ) -> Result<(), RestoreError> {
        let exists = |path: &str| disk.exists(&data.join(path)).unwrap_or(false);
        let mut chosen = self.choose(files);
        let count = files.len();
        files.retain(|file| chosen.binary_search(file).is_err());
        assert_eq!(files.len() + chosen.len(), count, "each file is either offloaded or stays");
        for (_, bytes) in chosen.extract_if(.., |(path, _)| !exists(path) && exists(&format!("{path}{OFFLOADED}"))) {
            observe(Event::Kept(bytes))?;
        }
        for of_store in chosen.chunk_by(|one, other| partition_of(one.0) == partition_of(other.0)) {
            let Some(id) = partition_of(of_store[0].0) else { continue };
            let folder = store_folder(id);
            let directory = data.join(&folder);
            highwater_disk::create_directory_durably(&**disk, &directory).map_err(failed(&directory))?;
            let store = IncomingStore::open(Arc::clone(disk), &directory, id.owner(), Some(self.store.clone()));
            let store = store.map_err(failed(&directory))?;
            let largest = of_store.iter().map(|(_, bytes)| *bytes).fold(1, u64::max);
            for batch in of_store.chunks((BATCH_BYTES / largest).max(1) as usize) {
                copy_files(reader, batch, &**disk, data, observe)?;
                for (path, _) in batch {
                    // Offloading deletes the local file.
                    assert!(is_payload(path) && id != PartitionId::Pds, "{path} must stay on the disk");
                    match store
                        .offload(&path[folder.len()..], UploadId { life: self.generation, nonce: random.next_u64() })
                    {
                        // The file stays on the disk, and the verifier names what it has lost.
                        Ok(_) | Err(MoveError::Damaged { .. }) => {}
                        Err(error) => return Err(RestoreError::ObjectStore(error.to_string())),
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_older_data_files_of_groups_are_offloaded() {
        let store = ColdStore(Arc::new(highwater_store::Folder::new(Arc::new(highwater_disk::SimDisk::new(1)), "/")));
        let paths = ["pds/store/data-1", "pds/store/data-2", "store/g0/data-1", "store/g0/data-2", "store/g0/index-1"];
        let files = paths.map(|path| (path, 1 << 20));
        assert_eq!(Offloading { store, generation: GenerationId(1), local_bytes_max: 0 }.choose(&files), [files[2]]);
    }
}

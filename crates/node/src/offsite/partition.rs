//! Brings the bucket's copy of one partition up to a checkpoint.
//!
//! The partition's store is kept as a [`Mirror`]. The PDS's other files are copied as they are.

use super::error::Error;
use super::manifest::{Files, length};
use super::packer::{Packer, matching};
use crate::api::backup::PREFIX;
use crate::api::offsite::{Origin, Position};
use crate::backup::reader::store_folder;
use crate::runtime::meta::Meta;
use crate::shard::Export;
use bytes::Bytes;
use highwater_base::planted::{Bug, active};
use highwater_cluster::PartitionId;
use highwater_store::mirror::{Mirror, Source};
use std::collections::BTreeSet;
use std::io;

/// A data file is closed at this many ranges. Those of earlier runs are never merged.
const FILE_RANGES_MAX: usize = 256;
/// Smaller files of the PDS are uploaded with each checkpoint, so that no old pack is vital to it.
const SMALL_FILE_BYTES: u64 = 4 << 10;

pub(super) struct PartitionCopy {
    id: PartitionId,
    /// It includes what failed rounds uploaded, so that the next one continues.
    pub files: Files,
    mirror: Option<Mirror>,
    /// The replica that the mirror follows.
    origin: Option<Origin>,
    /// The newest data file, and the bytes of its last ranges. See [`Packer::append`].
    tail: (String, Vec<u8>),
    /// Whether the last update met corruption.
    pub is_source_corrupt: bool,
}

/// Whether the log of the checkpoint `new` is known to contain that of `old`.
fn continues(id: PartitionId, old: (Bytes, u64), new: (Bytes, u64)) -> bool {
    let history = |(bytes, applied)| Some(Meta::of_partition(id, bytes, applied).ok()?.history());
    let (Some(old), Some(new)) = (history(old), history(new)) else { return false };
    let last = old.last();
    last.checksum.is_some() && new.term_at(last.index) == Some(last.term) && !new.contradicts(&old.summary())
}

impl PartitionCopy {
    pub fn new(id: PartitionId, files: Files) -> Self {
        Self { id, files, mirror: None, origin: None, tail: Default::default(), is_source_corrupt: false }
    }

    /// Uploads what the bucket lacks. Returns the number of bytes that are corrupt in the checkpoint and not in the bucket.
    pub fn update(&mut self, position: &Position, export: &dyn Export, packer: &mut Packer) -> Result<u64, Error> {
        let updated = self.update_files(position, export, packer);
        let lost_bytes = self.mirror.as_ref().map_or(0, Mirror::lost_bytes);
        self.is_source_corrupt =
            updated.as_ref().map_or_else(|error| error.kind() == io::ErrorKind::InvalidData, |()| lost_bytes > 0);
        let of_source = |error: io::Error| Error::partition(&self.id.owner().to_string(), error);
        updated.map(|()| lost_bytes).map_err(|error| error.downcast().unwrap_or_else(of_source))
    }

    fn update_files(&mut self, position: &Position, export: &dyn Export, packer: &mut Packer) -> io::Result<()> {
        let store = store_folder(self.id);
        let root = if self.id == PartitionId::Pds { PREFIX } else { &store };
        let read = |path: &str, offset, length| export.read(&path[root.len()..], offset, length);
        // A PDS that does not run has no checkpoint, only files.
        let is_mirrored = self.id != PartitionId::Pds || position.applied > 0;
        if !is_mirrored {
            self.mirror = None;
        } else if self.mirror.is_none() {
            self.mirror = Some(self.load_mirror(packer)?);
            self.origin = None;
        }
        for (path, ranges) in &mut self.files {
            if packer.repair(ranges).map_err(io::Error::other)? && *path == self.tail.0 {
                self.tail.1.clear();
            }
        }
        let read_store = |name: &str, offset, length| read(&format!("{store}{name}"), offset, length);
        let mut source = Source { files: Default::default(), read: &read_store };
        let mut paths = BTreeSet::new();
        for (name, bytes) in export.list() {
            let path = format!("{root}{name}");
            if let Some(name) = path.strip_prefix(&store).filter(|_| is_mirrored) {
                source.files.insert(name.to_owned(), bytes);
                continue;
            }
            let read = |offset, length| read(&path, offset, length);
            let ranges = self.files.entry(path.clone()).or_default();
            // A blob's name is the hash of its bytes.
            if !path.contains("/blobs/") {
                ranges.truncate(if bytes < SMALL_FILE_BYTES { 0 } else { matching(ranges, bytes, &read)? });
            }
            packer.extend(ranges, bytes, &read)?;
            paths.insert(path);
        }
        if let Some(mut mirror) = self.mirror.take() {
            let updated = self.update_mirror(&mut mirror, position.origin, &source, packer);
            paths.extend(mirror.file_names().iter().map(|name| format!("{store}{name}")));
            self.mirror = Some(mirror);
            updated?;
        }
        self.files.retain(|path, _| paths.contains(path));
        Ok(())
    }

    /// Downloads the index. If that is lost, the partition is uploaded again.
    fn load_mirror(&mut self, packer: &Packer) -> io::Result<Mirror> {
        let store = store_folder(self.id);
        let file_bytes = packer.sizes.pack_bytes as u64;
        let load = |own: &Source<'_>| Mirror::load(self.id.owner(), file_bytes, own);
        self.tail = Default::default();
        match packer.bucket.with_index(packer.history, &self.files, &store, load) {
            Ok(Ok(mirror)) => Ok(mirror),
            Ok(Err(_)) | Err(Error::Corrupt(_) | Error::Missing(_)) => {
                self.files.retain(|path, _| !path.starts_with(&store));
                Ok(Mirror::new(self.id.owner(), file_bytes))
            }
            Err(error) => Err(io::Error::other(error)),
        }
    }

    fn update_mirror(
        &mut self,
        mirror: &mut Mirror,
        origin: Origin,
        source: &Source<'_>,
        packer: &mut Packer,
    ) -> io::Result<()> {
        let store = store_folder(self.id);
        let is_other_replica = self.origin != Some(origin);
        if is_other_replica {
            mirror.change_source();
        }
        let changes = mirror.read_changes(source)?;
        if is_other_replica && !continues(self.id, mirror.meta(), changes.meta()) && !active(Bug::OffsiteTrustsNames) {
            self.keep_only_equal(source)?;
        }
        self.origin = Some(origin);
        mirror.set_lengths(&|name| self.files.get(&format!("{store}{name}")).map_or(0, |ranges| length(ranges)));
        if self.files.get(&self.tail.0).is_some_and(|ranges| ranges.len() >= FILE_RANGES_MAX) {
            mirror.close_file();
        }
        let mut file = String::new();
        let mut pending = Vec::new();
        let updated = mirror.update(changes, source, &mut |name, bytes| {
            if name != file || pending.len() + bytes.len() > packer.range_bytes() {
                self.append(format!("{store}{file}"), &std::mem::take(&mut pending), packer)?;
                name.clone_into(&mut file);
            }
            pending.extend_from_slice(bytes);
            Ok(())
        });
        updated.and(self.append(format!("{store}{file}"), &pending, packer))
    }

    /// After a rollback, the same offsets may hold other bytes. Only what the source has in the same file stays.
    fn keep_only_equal(&mut self, source: &Source<'_>) -> io::Result<()> {
        let store = store_folder(self.id);
        self.tail.1.clear();
        for (path, ranges) in &mut self.files {
            if let Some(name) = path.strip_prefix(&store) {
                let bytes = source.files.get(name).copied().unwrap_or(0);
                ranges.truncate(matching(ranges, bytes, &|offset, length| (source.read)(name, offset, length))?);
            }
        }
        Ok(())
    }

    fn append(&mut self, path: String, bytes: &[u8], packer: &mut Packer) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        if path != self.tail.0 && path.contains("/data-") {
            self.tail = (path.clone(), Vec::new());
        }
        let tail = if path == self.tail.0 { &mut self.tail.1 } else { &mut Vec::new() };
        packer.append(self.files.entry(path).or_default(), tail, bytes).map_err(io::Error::other)
    }
}

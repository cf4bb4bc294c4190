//! Brings the bucket's copy of one partition up to a checkpoint.
//!
//! The partition's store is kept as a [`StoreMirror`]. The PDS's other files are copied as they are.

use super::databases::Databases;
use super::error::Error;
use super::manifest::{Files, length};
use super::packer::{Packer, Sizes, matching};
use crate::api::backup::PREFIX;
use crate::api::offsite::{Origin, Position};
use crate::backup::reader::store_folder;
use crate::runtime::meta::Meta;
use crate::shard::Export;
use bytes::Bytes;
use highwater_base::planted::{Bug, active};
use highwater_cluster::PartitionId;
use highwater_cluster::history::History;
use highwater_store::mirror::{Source, StoreMirror, TailLimits};
use std::collections::BTreeSet;
use std::io;

/// A data file is closed at this many ranges. Those of earlier runs are never merged.
const FILE_RANGES_MAX: usize = 256;
/// Smaller files of the PDS are uploaded with each checkpoint, so that no old pack is vital to it.
const SMALL_FILE_BYTES: u64 = 4 << 10;

/// Consecutive writes to one of the mirror's files, which become one range.
#[derive(Default)]
struct Pending {
    name: String,
    position: u64,
    bytes: Vec<u8>,
}

pub(super) struct PartitionCopy {
    id: PartitionId,
    /// It includes what failed rounds uploaded, so that the next one continues.
    pub files: Files,
    mirror: Option<StoreMirror>,
    /// The replica that the mirror follows.
    origin: Option<Origin>,
    /// Empty unless it is a stream group.
    pub databases: Databases,
    /// Whether the last update met corruption.
    pub is_source_corrupt: bool,
    /// Whether an update since the last point has dropped writes that the bucket had.
    pub is_rolled_back: bool,
}

/// A checkpoint's metadata, and its last applied entry.
pub(super) type CheckpointMeta = (Bytes, u64);

fn log_of(id: PartitionId, (bytes, applied): CheckpointMeta) -> Option<History> {
    Some(Meta::of_partition(id, bytes, applied).ok()?.history())
}

/// Whether the log of the checkpoint `new` contains that of `old`, by their terms and by any checksums that they have.
pub(super) fn contains_log(id: PartitionId, old: CheckpointMeta, new: CheckpointMeta) -> bool {
    let (Some(old), Some(new)) = (log_of(id, old), log_of(id, new)) else { return false };
    new.term_at(old.last().index) == Some(old.last().term) && !new.contradicts(&old.summary())
}

/// As [`contains_log`], but `old` must have a checksum.
fn continues(id: PartitionId, old: CheckpointMeta, new: CheckpointMeta) -> bool {
    log_of(id, old.clone()).is_some_and(|old| old.last().checksum.is_some()) && contains_log(id, old, new)
}

/// Whether the log of `new` is known to lack entries of `old`.
pub(super) fn lacks_entries(id: PartitionId, old: CheckpointMeta, new: CheckpointMeta) -> bool {
    let (Some(old), Some(new)) = (log_of(id, old), log_of(id, new)) else { return false };
    new.last().index < old.last().index || new.contradicts(&old.summary())
}

/// How often a stream group was restored. Other partitions do not count that.
pub(super) fn restores_in(id: PartitionId, (bytes, _): &CheckpointMeta) -> u64 {
    let meta = matches!(id, PartitionId::Streams(_)).then(|| Meta::decode(bytes.clone()).ok()).flatten();
    let streams =
        meta.and_then(|meta| highwater_stream::Machine::load(Default::default(), meta.machine, Vec::new()).ok());
    streams.map_or(0, |streams| streams.history_events())
}

pub(super) fn export_meta(id: PartitionId, export: &dyn Export) -> io::Result<CheckpointMeta> {
    let store = store_folder(id);
    let folder = if id == PartitionId::Pds { &store[PREFIX.len()..] } else { "" };
    let files =
        export.list().into_iter().filter_map(|(name, bytes)| Some((name.strip_prefix(folder)?.to_owned(), bytes)));
    let read = |name: &str, offset, length| export.read(&format!("{folder}{name}"), offset, length);
    Ok(Source { files: files.collect(), read: &read }.read_index(id.owner())?.meta())
}

impl PartitionCopy {
    pub fn new(id: PartitionId, files: Files) -> Self {
        Self {
            id,
            files,
            mirror: None,
            origin: None,
            databases: Databases::default(),
            is_source_corrupt: false,
            is_rolled_back: false,
        }
    }

    /// Uploads what the bucket lacks. Returns the number of bytes that are corrupt in the checkpoint and not in the bucket.
    pub fn update(&mut self, position: &Position, export: &dyn Export, packer: &mut Packer) -> Result<u64, Error> {
        let updated = self.update_files(position, export, packer);
        let lost_bytes = self.mirror.as_ref().map_or(0, StoreMirror::lost_bytes);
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
        for ranges in self.files.values_mut() {
            packer.repair(ranges).map_err(io::Error::other)?;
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
    fn load_mirror(&mut self, packer: &Packer) -> io::Result<StoreMirror> {
        let store = store_folder(self.id);
        let file_bytes = packer.sizes.pack_bytes as u64;
        let load = |own: &Source<'_>| {
            if matches!(self.id, PartitionId::Streams(_)) {
                self.databases.apply(&own.read_index(self.id.owner())?);
            }
            StoreMirror::load(self.id.owner(), file_bytes, own)
        };
        match packer.bucket.with_index(packer.history, &self.files, &store, load) {
            Ok(Ok(mirror)) => Ok(mirror),
            Ok(Err(_)) | Err(Error::Corrupt(_) | Error::Missing(_)) => {
                self.files.retain(|path, _| !path.starts_with(&store));
                Ok(StoreMirror::new(self.id.owner(), file_bytes))
            }
            Err(error) => Err(io::Error::other(error)),
        }
    }

    fn update_mirror(
        &mut self,
        mirror: &mut StoreMirror,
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
        if matches!(self.id, PartitionId::Streams(_)) {
            self.databases.apply(&changes);
        }
        if is_other_replica && !continues(self.id, mirror.meta(), changes.meta()) && !active(Bug::OffsiteTrustsNames) {
            // The PDS is restored on its own, and on purpose.
            self.is_rolled_back |= self.id != PartitionId::Pds && lacks_entries(self.id, mirror.meta(), changes.meta());
            self.keep_only_equal(source)?;
        }
        self.origin = Some(origin);
        mirror.set_lengths(&|name| self.files.get(&format!("{store}{name}")).map_or(0, |ranges| length(ranges)));
        let newest = self.files.iter().rfind(|(path, _)| path.starts_with(&store) && path.contains("/data-"));
        if newest.is_some_and(|(_, ranges)| ranges.len() >= FILE_RANGES_MAX) {
            mirror.close_file();
        }
        let Sizes { pack_bytes, merged_ranges, .. } = packer.sizes;
        let limits = TailLimits { batch_bytes: pack_bytes as u64 / 128, batches: 2 * merged_ranges };
        let mut pending = Pending::default();
        let updated = mirror.update_merging(changes, source, limits, &mut |name, position, bytes| {
            let end = pending.position + pending.bytes.len() as u64;
            let next = || Pending { name: name.to_owned(), position, bytes: Vec::new() };
            if name == pending.name && position <= pending.position {
                // A merge replaces these bytes before they were uploaded.
                pending = next();
            } else if name != pending.name
                || position != end
                || pending.bytes.len() + bytes.len() > packer.range_bytes()
            {
                self.write(&std::mem::replace(&mut pending, next()), packer)?;
            }
            pending.bytes.extend_from_slice(bytes);
            Ok(())
        });
        updated.and(self.write(&pending, packer))
    }

    /// After a rollback, the same offsets may hold other bytes. Only what the source has in the same file stays.
    fn keep_only_equal(&mut self, source: &Source<'_>) -> io::Result<()> {
        let store = store_folder(self.id);
        for (path, ranges) in &mut self.files {
            if let Some(name) = path.strip_prefix(&store) {
                let bytes = source.files.get(name).copied().unwrap_or(0);
                ranges.truncate(matching(ranges, bytes, &|offset, length| (source.read)(name, offset, length))?);
            }
        }
        Ok(())
    }

    fn write(&mut self, pending: &Pending, packer: &mut Packer) -> io::Result<()> {
        if pending.bytes.is_empty() {
            return Ok(());
        }
        let ranges = self.files.entry(format!("{}{}", store_folder(self.id), pending.name)).or_default();
        // Earlier points keep their own lists of ranges, so this changes none of them.
        while length(ranges) > pending.position {
            ranges.pop();
        }
        assert_eq!(length(ranges), pending.position, "a mirror writes at the end of a range");
        let is_index = pending.name.starts_with("index-");
        packer.append(ranges, &pending.bytes, is_index).map_err(io::Error::other)
    }
}

//! Restores one stream or queue. The indexes show which bytes it needs, and only those are copied, into sparse files.

use super::error::{RestoreError, failed};
use super::examine::{load_queues, read_index, topology_of};
use super::forks::{Groups, forks_in, load_streams};
use super::reader::{Contents, FileRanges, Observer, Reader, is_payload, partition_of, store_folder};
use super::transfer::{copy_files, files_of, write_header};
use super::verify::Tally;
use crate::api::route::group_of;
use highwater_cluster::PartitionId;
use highwater_disk::{Disk, OpenMode, replace_file};
use highwater_store::Verified;
use highwater_store::mirror::{Excerpt, Source, Wanted};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// One thing in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Item {
    /// The stream or database at this path.
    Stream(String),
    /// A queue.
    Queue {
        /// Empty for keys without an account.
        account: String,
        /// Its name.
        name: String,
    },
}

/// Copies the indexes of partitions as they are needed.
struct Indexes<'a> {
    reader: &'a dyn Reader,
    contents: &'a Contents,
    disk: &'a Arc<dyn Disk>,
    data: &'a Path,
    copied: BTreeSet<PartitionId>,
}

impl Indexes<'_> {
    fn read(&mut self, id: PartitionId) -> Result<Verified, RestoreError> {
        if self.copied.insert(id) {
            let mut files = files_of(self.contents);
            files.retain(|(path, _)| partition_of(path) == Some(id) && !is_payload(path));
            copy_files(self.reader, &files, &**self.disk, self.data, &mut |event| {
                Tally::new(&mut drop).note(event, false)
            })?;
        }
        read_index(self.disk, self.data, id).ok_or_else(|| absent(id))
    }

    /// An older copy of a partition does not show that the item never was in the backup.
    fn not_found_in(&self, id: PartitionId) -> RestoreError {
        let is_older = self.contents.incomplete.iter().any(|part| PartitionId::from_name(&part.group) == Some(id));
        if is_older { absent(id) } else { RestoreError::NoItem }
    }

    /// Cuts down an index that was copied.
    fn excerpt(&self, id: PartitionId, wanted: &dyn Fn(u64, &bytes::Bytes) -> Wanted) -> Result<Excerpt, RestoreError> {
        let folder = store_folder(id);
        let directory = self.data.join(&folder);
        let own = self
            .contents
            .files
            .iter()
            .filter_map(|(path, bytes)| Some((path.strip_prefix(&folder)?.to_owned(), *bytes)));
        let read = |name: &str, offset, length| {
            let mut bytes = vec![0; length as usize];
            self.disk.open(&directory.join(name), OpenMode::Read)?.read_exact_at(&mut bytes, offset)?;
            Ok(bytes.into())
        };
        let index = Source { files: own.collect(), read: &read }.read_index(id.owner());
        index.and_then(|index| index.excerpt(wanted)).map_err(failed(&directory))
    }

    /// The stream and the sources that it inherits from, and no other stream.
    fn of_stream(&mut self, path: &str) -> Result<Vec<(PartitionId, Excerpt)>, RestoreError> {
        let mut failure = None;
        let count = self.contents.groups;
        let mut load = |group| {
            let id = PartitionId::Streams(group);
            match self.read(id).and_then(|index| load_streams(index.meta, index.objects).map_err(|_| absent(id))) {
                Ok(machine) => Some(machine),
                Err(error) => {
                    failure = Some(error);
                    None
                }
            }
        };
        let mut groups = Groups::new(count, &mut load);
        let mut paths = BTreeSet::from([path.to_owned()]);
        if let Some(fork) = groups.of(path).and_then(|own| forks_in(own).find(|fork| fork.id.path == path)) {
            paths.extend(groups.chain(&fork).0.into_iter().map(|link| link.source));
        }
        let is_found = groups.of(path).is_some_and(|own| own.tail(path).is_some());
        let machines = groups.into_loaded();
        if let Some(error) = failure {
            return Err(error);
        }
        if !is_found {
            return Err(self.not_found_in(PartitionId::Streams(group_of(path, count).0)));
        }
        let mut excerpts = Vec::new();
        for (group, machine) in machines {
            let is_needed = |key: u64| machine.holder_of(key).is_some_and(|holder| paths.contains(holder.path));
            // A name record stays with the streams that it lists.
            let wanted = |key, state: &_| {
                let is_wanted = is_needed(key) || highwater_stream::links(key, state).into_iter().any(is_needed);
                if is_wanted { Wanted::All } else { Wanted::Nothing }
            };
            let id = PartitionId::Streams(group);
            excerpts.push((id, self.excerpt(id, &wanted)?));
        }
        Ok(excerpts)
    }

    /// The state of the whole spool, because queues share chunks, and the bytes of this queue's messages.
    fn of_queue(&mut self, account: &str, name: &str) -> Result<Vec<(PartitionId, Excerpt)>, RestoreError> {
        let topology = topology_of(&self.read(PartitionId::Control)?).map_err(|_| absent(PartitionId::Control))?;
        let id = PartitionId::Spool(
            topology.spools.of_queue(account, name).ok_or_else(|| self.not_found_in(PartitionId::Control))?,
        );
        let machine = load_queues(id, &self.read(id)?).map_err(|_| absent(id))?;
        let messages = machine.inspect_messages(name).map_err(|_| self.not_found_in(id))?;
        let chunks = BTreeSet::from_iter(messages.map(|message| message.stored.0));
        let of_spool = self.excerpt(id, &|key, _| if chunks.contains(&key) { Wanted::All } else { Wanted::State })?;
        Ok(vec![(PartitionId::Control, self.excerpt(PartitionId::Control, &|_, _| Wanted::All)?), (id, of_spool)])
    }
}

fn absent(id: PartitionId) -> RestoreError {
    RestoreError::Absent { absent: vec![id.owner().to_string()] }
}

/// The object key of a stream in a directory that no server has opened. A stream that replaces it has another.
#[must_use]
pub fn stream_object(disk: &Arc<dyn Disk>, data: &Path, groups: u32, path: &str) -> Option<u64> {
    let index = read_index(disk, data, PartitionId::Streams(group_of(path, groups).0))?;
    let machine = load_streams(index.meta, index.objects).ok()?;
    machine.list(0).find_map(|(object, summary)| (summary?.listed.path == path).then_some(object))
}

/// The content type of each stream below `folder`, by its relative path. It copies the indexes into `data`.
/// # Errors
/// The backup lacks an index, which may list such a stream.
pub fn streams_below(
    reader: &dyn Reader,
    disk: &Arc<dyn Disk>,
    data: &Path,
    folder: &str,
) -> Result<BTreeMap<String, String>, RestoreError> {
    let contents = reader.describe();
    let mut indexes = Indexes { reader, contents: &contents, disk, data, copied: BTreeSet::new() };
    let prefix = format!("{folder}/");
    let mut streams = BTreeMap::new();
    for id in (0..contents.groups).map(PartitionId::Streams) {
        let index = indexes.read(id)?;
        let machine = load_streams(index.meta, index.objects).map_err(|_| absent(id))?;
        for listed in machine.list(0).filter_map(|(_, summary)| Some(summary?.listed)) {
            if let Some(path) = listed.path.strip_prefix(&prefix) {
                streams.insert(path.to_owned(), listed.content_type);
            }
        }
    }
    Ok(streams)
}

impl Item {
    /// The size of WAL segments in a directory that holds one item. Each segment takes its whole size on the disk.
    pub const WAL_SEGMENT_BYTES: u64 = 1 << 20;

    /// Writes the indexes of the stores that hold it into `data`, and removes all else from `contents`. Returns what
    /// [`copy_ranges`] must add.
    pub(super) fn select(
        &self,
        reader: &dyn Reader,
        contents: &mut Contents,
        disk: &Arc<dyn Disk>,
        data: &Path,
    ) -> Result<FileRanges, RestoreError> {
        let mut indexes = Indexes { reader, contents, disk, data, copied: BTreeSet::new() };
        let excerpts = match self {
            Self::Stream(path) => indexes.of_stream(path)?,
            Self::Queue { account, name } => indexes.of_queue(account, name)?,
        };
        let needed = BTreeSet::from_iter(excerpts.iter().map(|(id, _)| *id));
        for id in contents.partitions().difference(&needed) {
            contents.omit(*id, "it was not requested".to_owned());
        }
        contents.incomplete.retain(|part| PartitionId::from_name(&part.group).is_some_and(|id| needed.contains(&id)));
        let mut wanted = FileRanges::new();
        for (id, Excerpt { index_name, index, needed, .. }) in excerpts {
            let folder = store_folder(id);
            let index_path = format!("{folder}{index_name}");
            let path = data.join(&index_path);
            assert!(
                partition_of(&index_path) == Some(id) && !is_payload(&index_path),
                "an excerpt replaces only its index"
            );
            replace_file(&**disk, &path, &path.with_extension("tmp"), &index).map_err(failed(&path))?;
            contents.files.insert(index_path, index.len() as u64);
            for (name, mut ranges) in needed {
                let path = format!("{folder}{name}");
                // Bytes that were lost before the backup have positions past the end of their file.
                let length = contents.files.get(&path).copied().unwrap_or(0);
                ranges.retain(|range| range.start < length);
                for range in &mut ranges {
                    range.end = range.end.min(length);
                }
                wanted.insert(path, ranges);
            }
        }
        contents.files.retain(|path, _| !is_payload(path) || wanted.contains_key(path));
        Ok(wanted)
    }
}

/// Creates data files that hold only a header and the `wanted` positions, and syncs them.
pub(super) fn copy_ranges(
    reader: &dyn Reader,
    wanted: &FileRanges,
    disk: &dyn Disk,
    data: &Path,
    observe: Observer<'_>,
) -> Result<(), RestoreError> {
    for (name, ranges) in wanted {
        let path = data.join(name);
        // An interrupted restore of another backup may have left valid blocks where this one has lost some.
        disk.open(&path, OpenMode::Create).and_then(|file| file.set_length(0)).map_err(failed(&path))?;
        write_header(disk, data, name)?;
        if let Some(last) = ranges.last() {
            disk.open(&path, OpenMode::Write).and_then(|file| file.set_length(last.end)).map_err(failed(&path))?;
        }
    }
    reader.copy_ranges(wanted, disk, data, observe)?;
    for path in wanted.keys().map(|name| data.join(name)) {
        disk.open(&path, OpenMode::Write).and_then(|file| file.sync_all()).map_err(failed(&path))?;
    }
    Ok(())
}

//! Finds the partitions that one stream or queue needs, from their indexes alone.

use super::error::RestoreError;
use super::examine::{read_index, topology_of};
use super::forks::{Groups, forks_in, load_streams};
use super::reader::{Contents, Reader, is_payload, partition_of};
use super::transfer::{copy_files, files_of};
use super::verify::Tally;
use highwater_cluster::PartitionId;
use highwater_disk::Disk;
use std::collections::BTreeSet;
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

impl Item {
    /// Copies the indexes that it needs into `data`, and removes all other partitions from `contents`.
    pub(super) fn select(
        &self,
        reader: &dyn Reader,
        contents: &mut Contents,
        disk: &Arc<dyn Disk>,
        data: &Path,
    ) -> Result<(), RestoreError> {
        let mut needed = BTreeSet::new();
        let mut failure = None;
        let mut index_of = |id: PartitionId| {
            needed.insert(id);
            let mut files = files_of(contents);
            files.retain(|(path, _)| partition_of(path) == Some(id) && !is_payload(path));
            let copied =
                copy_files(reader, &files, &**disk, data, &mut |event| Tally::new(&mut drop).note(event, false));
            let absent = || RestoreError::Absent { absent: vec![id.owner().to_string()] };
            match copied.and_then(|()| read_index(disk, data, id).ok_or_else(absent)) {
                Ok(index) => return Some(index),
                Err(error) => failure = Some(error),
            }
            None
        };
        let is_found = match self {
            Self::Stream(path) => {
                let mut load = |group| {
                    let index = index_of(PartitionId::Streams(group))?;
                    load_streams(index.meta, index.objects).ok()
                };
                let mut groups = Groups::new(contents.groups, &mut load);
                if let Some(fork) = groups.of(path).and_then(|own| forks_in(own).find(|fork| fork.id.path == *path)) {
                    groups.chain(&fork);
                }
                groups.of(path).is_some_and(|own| own.tail(path).is_some())
            }
            Self::Queue { account, name } => {
                let topology = index_of(PartitionId::Control).and_then(|control| topology_of(&control).ok());
                let spool = topology.and_then(|topology| topology.spools.of_queue(account, name));
                spool.and_then(|spool| index_of(PartitionId::Spool(spool))).is_some()
            }
        };
        if let Some(error) = failure {
            return Err(error);
        }
        if !is_found {
            return Err(RestoreError::NoItem);
        }
        for id in contents.partitions().difference(&needed) {
            contents.omit(*id, "it was not requested".to_owned());
        }
        contents.incomplete.retain(|part| PartitionId::from_name(&part.group).is_some_and(|id| needed.contains(&id)));
        Ok(())
    }
}

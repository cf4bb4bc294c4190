//! Reads a queue from a restored directory, without a server.
//!
//! A server would expire messages, send scheduled ones and resume redrives while they are read. Here every run sees the
//! same messages in the same order.

use super::error::{RestoreError, failed};
use super::examine::{read_index, topology_of};
use super::reader::store_folder;
use crate::handle::queues::CheckpointOnly;
use crate::runtime::meta::Meta;
use crate::services::queues::load;
use highwater_cluster::PartitionId;
use highwater_disk::Disk;
use highwater_queue::api::Delivery;
use highwater_queue::{Content, Inspected, Machine};
use highwater_store::Store;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A queue of a backup.
pub struct RestoredQueue {
    /// The name of its spool.
    pub spool: String,
    /// Its settings and counts.
    pub inspected: Inspected,
    machine: Machine,
    store: Store,
}

/// A message of a [`RestoredQueue`].
#[derive(Debug)]
#[non_exhaustive]
pub struct StoredMessage {
    /// Its place among all of the queue's messages in this backup, from 1.
    pub position: u64,
    /// The message, or the ID of one whose bytes are lost.
    pub message: Result<Delivery, u64>,
}

impl RestoredQueue {
    /// Opens the result of a restore that no server has opened.
    /// # Errors
    /// `NoItem`, or the files cannot be read.
    pub fn open(disk: &Arc<dyn Disk>, data: &Path, account: &str, name: &str) -> Result<Self, RestoreError> {
        let topology = read_index(disk, data, PartitionId::Control).and_then(|control| topology_of(&control).ok());
        let spools = topology.ok_or(RestoreError::NoItem)?.spools;
        let number = spools.of_queue(account, name).ok_or(RestoreError::NoItem)?;
        let spool = spools.by_number.get(&number).ok_or(RestoreError::NoItem)?.name.clone();
        let id = PartitionId::Spool(number);
        let directory = data.join(store_folder(id));
        let open = || {
            let opening = Store::opening(Arc::clone(disk), &directory, id.owner(), Default::default())
                .map_err(io::Error::other)?;
            let meta = Meta::decode(opening.meta().clone()).map_err(io::Error::other)?;
            load(&meta.machine, opening).map_err(io::Error::other)
        };
        let (machine, store) = open().map_err(failed(&directory))?;
        let inspected = machine.inspect(name).map_err(|_| RestoreError::NoItem)?;
        Ok(Self { spool, inspected, machine, store })
    }

    /// Every message, dead ones included, in stored order.
    pub fn messages(&self) -> impl Iterator<Item = StoredMessage> {
        let reader = self.store.reader(CheckpointOnly);
        let listed = self.machine.inspect_messages(&self.inspected.description.name).expect("open found the queue");
        (1..).zip(listed).map(move |(position, mut listed)| {
            let plan = self.store.plan_read(listed.stored.0, listed.stored.1.start, listed.stored_bytes());
            let bytes = reader.read(&plan).ok().filter(|bytes| bytes.len() as u64 == listed.stored_bytes());
            let message = match bytes.and_then(|bytes| Content::decode(&bytes).ok()) {
                Some(content) => {
                    listed.set_content(content);
                    Ok(listed)
                }
                None => Err(listed.id),
            };
            StoredMessage { position, message }
        })
    }
}

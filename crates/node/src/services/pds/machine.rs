//! The Raft state machine of the PDS (`docs/formats/pds-directory.md`).
//!
//! A checkpoint has two parts. Firehose events, account data and blobs are *objects* in the store, each under a `u64`
//! key. The remaining state is one metadata record, called `machine` here.

use crate::api::pds::{Command, Identity};
use crate::runtime::error::PartitionError;
use crate::runtime::replay::{Changes, StateMachine};
use bytes::Bytes;
use highwater_base::codec::DecodeError;
use highwater_base::{NodeId, wire};
use highwater_cluster::Lineage;
use highwater_consensus::Entry;
use highwater_pds::state::Effect;
use highwater_pds::{AccountId, Fact, Micros, Record, State, blob};
use highwater_repo::Cid;
use highwater_store::{Keep, Opening, Store, Visited};
use highwater_wal::Location;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The key of the object that holds all firehose events.
pub const EVENTS: u64 = 1;

/// The prefix of a checkpoint's metadata record. In directory layout 1 the record has no prefix: it is only the encoded
/// [`State`], which starts with a small version number.
const TAG: [u8; 2] = 0x8001_u16.to_le_bytes();

// The key of an account's object is the account ID shifted left by two bits. The low bits give the object's type.
const _: () = assert!(AccountId::MAX <= u64::MAX >> 2);

/// The key of the object that holds an account's metadata (its *row*) and repository blocks.
#[must_use]
pub fn row_object(account: AccountId) -> u64 {
    account.0 << 2 | 2
}

fn blob_list_object(account: AccountId) -> u64 {
    account.0 << 2 | 3
}

fn private_object(account: AccountId) -> u64 {
    account.0 << 2
}

/// The key of an upload's bytes. It is never [`EVENTS`].
fn upload_object(upload: u64) -> u64 {
    upload << 3 | 5
}

/// Prepares the store for an operation on `object`. All PDS objects are kept in memory, so one that is not in memory
/// does not exist. A match in the on-disk index's filters is a false positive.
fn with_object(store: &mut Store, object: u64) -> &mut Store {
    store.note_absent(object);
    store
}

/// The metadata of the PDS's Raft group.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Group {
    /// Identifies one continuous history of the PDS. A restore starts a new one.
    pub lineage: Lineage,
    /// The settings that the PDS had when it last became ready.
    pub identity: Option<Identity>,
    /// Whether the startup work after a creation, a migration or a restore is done.
    pub is_ready: bool,
    /// Whether this state was detached from its cluster. If so, it may lack writes that relays have seen.
    pub needs_restore: bool,
}

/// The object of a blob, or of an upload that is not a blob yet.
#[derive(Debug, Clone, Copy)]
struct BlobObject {
    account: AccountId,
    cid: Cid,
    bytes: u64,
}

/// The replicated state of the PDS.
#[derive(Debug, Default)]
pub struct PdsState {
    /// Accounts, events and sequence numbers.
    pub state: State,
    /// The Raft group's metadata.
    pub group: Group,
    /// Transactions that were replayed from the WAL at the start.
    pub replayed: u64,
    objects: BTreeMap<u64, BlobObject>,
    blobs: BTreeMap<(AccountId, Cid), u64>,
    uploads: BTreeSet<u64>,
    /// Blob objects that changed since the last checkpoint.
    changed: BTreeSet<u64>,
}

impl PdsState {
    /// Loads a checkpoint from its metadata record and the store's objects.
    /// # Errors
    /// The store is unreadable or corrupt.
    pub fn load(machine: &Bytes, opening: Opening) -> Result<(Self, Store), String> {
        let mut loaded = Self::decode(machine).map_err(PartitionError::CorruptCheckpoint)?;
        let store =
            opening.load(&mut |visited| loaded.load_object(visited).map(|()| Keep::Resident).map_err(String::from));
        Ok((loaded, store.map_err(PartitionError::OpenStore)?))
    }

    /// As [`Self::load`], from the objects' keys and states.
    pub(crate) fn of_objects(machine: &Bytes, objects: Vec<(u64, Bytes)>) -> Result<Self, PartitionError> {
        let mut loaded = Self::decode(machine).map_err(PartitionError::CorruptCheckpoint)?;
        objects.into_iter().try_for_each(|(key, state)| loaded.load_object(Visited { key, state, evictable: true }))?;
        Ok(loaded)
    }

    /// Whose bytes an object holds, and what they are.
    pub(crate) fn holder_of(&self, object: u64) -> (String, String) {
        let (account, what) = match self.objects.get(&object) {
            _ if object == EVENTS => return ("firehose".to_owned(), "past events".to_owned()),
            Some(blob) => (blob.account, format!("the blob {}", blob.cid)),
            None => (AccountId(object >> 2), "blocks of its repository".to_owned()),
        };
        (self.state.accounts.get(&account).map_or_else(|| account.0.to_string(), |row| row.did.to_string()), what)
    }

    pub(crate) fn decode(machine: &Bytes) -> Result<Self, DecodeError> {
        if machine.is_empty() {
            return Ok(Self::default());
        }
        let (group, rest) = match machine.strip_prefix(&TAG) {
            Some(fields) => wire::decode_prefix(fields)?,
            None => (Group::default(), &machine[..]),
        };
        Ok(Self { state: State::decode_rest(Bytes::copy_from_slice(rest))?, group, ..Self::default() })
    }

    /// Reads the lineage from a checkpoint's metadata record. Returns `None` if the record is corrupt or has none.
    pub(crate) fn stored_lineage(machine: &[u8]) -> Option<Lineage> {
        let (group, _) = wire::decode_prefix::<Group>(machine.strip_prefix(&TAG)?).ok()?;
        Some(group.lineage)
    }

    fn load_object(&mut self, Visited { key, state: bytes, .. }: Visited) -> Result<(), PartitionError> {
        // Copy the bytes, because keeping a slice would pin the whole index block in memory.
        let bytes = Bytes::copy_from_slice(&bytes);
        let loaded = match key & 3 {
            _ if key == EVENTS => Ok(()),
            0 => self.state.private.load(AccountId(key >> 2), bytes),
            1 => self.load_blob_object(key, &bytes),
            2 => match self.state.load_row(bytes) {
                Ok(account) if row_object(account) == key => Ok(()),
                Ok(account) => return Err(PartitionError::OtherAccount(account.0)),
                Err(error) => Err(error),
            },
            _ => self.state.load_blobs(AccountId(key >> 2), bytes),
        };
        loaded.map_err(PartitionError::CorruptIndexRecord)
    }

    fn load_blob_object(&mut self, key: u64, stored: &[u8]) -> Result<(), DecodeError> {
        let (account, cid, bytes, is_upload): (u64, Vec<u8>, u64, bool) = wire::decode(stored)?;
        let cid = Cid::from_bytes(&cid).map_err(|_| DecodeError::Invalid("CID of a blob"))?;
        self.objects.insert(key, BlobObject { account: AccountId(account), cid, bytes });
        if is_upload {
            self.uploads.insert(key);
        } else {
            self.blobs.insert((AccountId(account), cid), key);
        }
        Ok(())
    }

    /// The object that holds a blob's bytes.
    #[must_use]
    pub fn blob_object(&self, account: AccountId, cid: &Cid) -> Option<u64> {
        self.blobs.get(&(account, *cid)).copied()
    }

    /// The IDs of the uploads that have not ended.
    pub fn uploads(&self) -> impl Iterator<Item = u64> {
        self.uploads.iter().map(|object| object >> 3)
    }

    /// Applies a committed entry.
    pub(crate) fn apply(&mut self, entry: &Entry, location: Location, store: &mut Store) -> Result<(), PartitionError> {
        let index = entry.index;
        let (command, payload) =
            Command::decode(&entry.data()).map_err(|source| PartitionError::InvalidCommand { index, source })?;
        let applied = match command {
            Command::Record => self.apply_record(payload, location, store),
            Command::Expire { now, window_seconds, bytes_max } => {
                if let Some(front) = self.state.expire(Micros(now), window_seconds, bytes_max) {
                    with_object(store, EVENTS).release_prefix(EVENTS, front);
                }
                Ok(())
            }
            Command::Chunk { upload, account, cid, offset } => {
                let cid = Cid::from_bytes(&cid).map_err(|error| error.to_string());
                let start = cid.map(|cid| BlobObject { account: AccountId(account), cid, bytes: offset });
                start.map(|start| self.append_chunk(upload_object(upload), start, &payload, location, store))
            }
            Command::EndUpload(upload) => {
                self.end_upload(upload_object(upload), store);
                Ok(())
            }
            Command::Ready(lineage, identity) => {
                self.group = Group { lineage, identity: Some(identity), is_ready: true, needs_restore: false };
                Ok(())
            }
        };
        applied.map_err(|reason| PartitionError::Inconsistent { index, reason })
    }

    /// Applies a transaction's record, which is the end of the frame at `location`.
    /// # Errors
    /// The record is corrupt or contradicts the state, which must then be discarded.
    pub fn apply_record(&mut self, payload: Bytes, location: Location, store: &mut Store) -> Result<(), String> {
        let start = location.length - payload.len() as u32;
        let record = Record::decode(payload).map_err(|error| error.to_string())?;
        for effect in self.state.apply(&record).map_err(|error| error.to_string())? {
            match effect {
                Effect::EventKept { offset, place: within } => {
                    with_object(store, EVENTS).append(
                        EVENTS,
                        offset,
                        location,
                        start + within.start..start + within.end,
                    );
                }
                Effect::BlocksKept { account, offset, place: within } => {
                    let object = row_object(account);
                    with_object(store, object).append(
                        object,
                        offset,
                        location,
                        start + within.start..start + within.end,
                    );
                }
                Effect::BlocksReleased { account, front } => {
                    let object = row_object(account);
                    with_object(store, object).release_prefix(object, front);
                }
                Effect::BlobRemoved(account, cid) if self.row_bytes(account, &cid).is_none() => {
                    if let Some(object) = self.blobs.remove(&(account, cid)) {
                        self.remove_object(object, store);
                    }
                }
                Effect::BlobRemoved(..) => {}
            }
        }
        for entry in &record.entries {
            if let highwater_pds::Entry::Fact(Fact::Blob(account, blob::Change::Uploaded { cid, bytes, .. })) = entry
                && let Some(object) = self.complete_upload(*account, cid, *bytes)
            {
                self.end_upload(object, store);
            }
        }
        Ok(())
    }

    fn row_bytes(&self, account: AccountId, cid: &Cid) -> Option<u64> {
        Some(self.state.blobs.get(&account)?.0.get(cid)?.bytes)
    }

    fn complete_upload(&self, account: AccountId, cid: &Cid, bytes: u64) -> Option<u64> {
        let is_wanted = |upload: &BlobObject| (upload.account, &upload.cid, upload.bytes) == (account, cid, bytes);
        self.uploads.iter().copied().find(|object| self.objects.get(object).is_some_and(is_wanted))
    }

    /// Appends a chunk to an upload. `start.bytes` is the chunk's offset. A chunk at any other offset than the upload's
    /// end is ignored, so the upload never completes.
    fn append_chunk(&mut self, object: u64, start: BlobObject, chunk: &[u8], location: Location, store: &mut Store) {
        let continues = match self.objects.get(&object) {
            Some(upload) => self.uploads.contains(&object) && upload.bytes == start.bytes,
            None => start.bytes == 0,
        };
        if !continues || chunk.is_empty() {
            return;
        }
        let within = location.length - chunk.len() as u32..location.length;
        with_object(store, object).append(object, start.bytes, location, within);
        self.objects.insert(object, BlobObject { bytes: start.bytes + chunk.len() as u64, ..start });
        self.uploads.insert(object);
        self.changed.insert(object);
    }

    fn end_upload(&mut self, object: u64, store: &mut Store) {
        let Some(upload) = self.objects.get(&object).copied().filter(|_| self.uploads.contains(&object)) else {
            return;
        };
        self.uploads.remove(&object);
        if self.row_bytes(upload.account, &upload.cid) != Some(upload.bytes) {
            return self.remove_object(object, store);
        }
        self.changed.insert(object);
        // Uploading a blob again repairs it.
        if let Some(earlier) = self.blobs.insert((upload.account, upload.cid), object) {
            self.remove_object(earlier, store);
        }
    }

    fn remove_object(&mut self, object: u64, store: &mut Store) {
        with_object(store, object).remove(object);
        self.objects.remove(&object);
        self.changed.insert(object);
    }

    /// The encoded state of each object that changed since the last call, or `None` if it was deleted.
    pub fn take_changed(&mut self) -> Vec<(u64, Option<Bytes>)> {
        let changed = self.state.take_changed();
        let private = self.state.private.take_changed();
        let mut objects =
            Vec::from_iter(changed.rows.into_iter().map(|(account, row)| (row_object(account), Some(row))));
        objects.extend(changed.blobs.into_iter().map(|(account, list)| (blob_list_object(account), list)));
        objects.extend(private.into_iter().map(|(account, values)| (private_object(account), values)));
        for key in std::mem::take(&mut self.changed) {
            let encode = |object: &BlobObject| {
                let fields =
                    (object.account.0, object.cid.to_bytes().to_vec(), object.bytes, self.uploads.contains(&key));
                Bytes::from(wire::encode(&[], &fields))
            };
            objects.push((key, self.objects.get(&key).map(encode)));
        }
        objects
    }
}

impl StateMachine for PdsState {
    fn replay(&mut self, entry: &Entry, location: Location, store: &mut Store) -> Result<(), PartitionError> {
        self.replayed += 1;
        self.apply(entry, location, store)
    }

    fn checkpoint(&mut self) -> Changes {
        let mut machine = wire::encode(&TAG, &self.group);
        machine.extend_from_slice(&self.state.encode_rest());
        (machine.into(), self.take_changed())
    }

    fn adopt(&mut self, lineage: Lineage) {
        self.group.lineage = lineage;
        self.group.is_ready = false;
    }

    fn detach(&mut self, _: NodeId) {
        self.adopt(Lineage::NONE);
        self.group.needs_restore = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_metadata_keeps_its_bytes() {
        let golden = Bytes::from_static(include_bytes!("../../../golden/pds-meta-1.bin"));
        let mut machine = PdsState::decode(&golden).expect("readable");
        let Group { lineage, identity, is_ready, needs_restore } = machine.group.clone();
        assert_eq!((lineage, is_ready, needs_restore), (Lineage::new(6), true, false));
        assert_eq!(identity, Some(Identity { zone: "z".to_owned(), key: Some(3) }));
        assert_eq!(PdsState::stored_lineage(&golden), Some(lineage));
        assert_eq!(machine.checkpoint().0, golden);
    }
}

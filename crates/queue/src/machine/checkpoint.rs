//! Writes and loads incremental checkpoints of the queue state machine, and upgrades their format
//! (`docs/formats/queue.md`).

use super::{CHUNK, DROPPED_PAGE, KEY_PAGE, Machine, RETIRED_PAGE};
use crate::chunk::{Chunk, Slot};
use crate::dedup::{DroppedIds, RetiredSource, decode_key_page, encode_key_page};
use crate::details::Failure;
use crate::format::{Version, without_version_2_fields};
use crate::queue::Queue;
use bytes::Bytes;
use highwater_base::Digest;
use highwater_base::codec::DecodeError;
use std::collections::BTreeMap;
use std::sync::Arc;

const NO_SUCH_QUEUE: DecodeError = DecodeError::Invalid("queue");

/// The state of an object as it was when a checkpoint began. Any thread can encode it later.
#[derive(Debug)]
pub struct DeferredState(Version, Arc<Chunk>);

impl DeferredState {
    /// The state to store.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.1.encode(self.0).into()
    }
}

impl Machine {
    /// Begins to load a checkpoint from its metadata, which is empty for a new spool.
    /// # Errors
    /// `Version`, or what is malformed.
    pub fn load(meta: &[u8]) -> Result<Self, DecodeError> {
        let Some((version, rest)) = meta.split_first_chunk() else { return Ok(Self::default()) };
        let version = Version::from_number(u16::from_le_bytes(*version))?;
        let (meta, purges) = version.decode(rest)?;
        let mut machine = Self { version, meta, ..Self::default() };
        machine.chunks.purges = purges;
        machine.now = machine.meta.time;
        machine.revise();
        Ok(machine)
    }

    /// Takes the checkpoint's next object, in the order of their keys.
    /// # Errors
    /// What is malformed.
    pub fn load_object(&mut self, object: u64, state: &[u8]) -> Result<(), DecodeError> {
        match object {
            ..CHUNK => {
                let queue = Queue::new(self.version.decode(state)?);
                self.names.insert(queue.stored.name.clone(), object);
                self.queues.insert(object, queue);
                self.visits.touch(object);
            }
            CHUNK..KEY_PAGE => self.load_chunk(object - CHUNK, Chunk::decode(self.version, state)?)?,
            DROPPED_PAGE.. => {
                let (number, blocks): (u64, Vec<DroppedIds>) = self.version.decode(state)?;
                let queue = self.queues.get_mut(&number).ok_or(NO_SUCH_QUEUE)?;
                for block in blocks {
                    queue.dropped.push(object, block);
                }
            }
            RETIRED_PAGE..DROPPED_PAGE => {
                let (number, sources): (u64, Vec<RetiredSource>) = self.version.decode(state)?;
                let queue = self.queues.get_mut(&number).ok_or(NO_SUCH_QUEUE)?;
                for source in sources {
                    queue.retired.push(object, source);
                }
            }
            KEY_PAGE..RETIRED_PAGE => {
                let (number, keys) = decode_key_page(self.version, state)?;
                let queue = self.queues.get_mut(&number).ok_or(NO_SUCH_QUEUE)?;
                for key in keys {
                    queue.keys.push(object, key);
                }
            }
        }
        Ok(())
    }

    fn load_chunk(&mut self, key: u64, mut chunk: Chunk) -> Result<(), DecodeError> {
        if !chunk.is_valid() {
            return Err(DecodeError::Invalid("chunk"));
        }
        self.index_chunk(key, &self.chunks.purges.visible(key, &chunk))?;
        if chunk.live().count() < chunk.len() {
            self.schedule_compaction(key);
        }
        chunk.shrink(&mut self.interner);
        self.chunks.by_key.insert(key, Arc::new(chunk));
        Ok(())
    }

    fn index_chunk(&mut self, key: u64, chunk: &Chunk) -> Result<(), DecodeError> {
        // First, because a follow-up is indexed as blocked.
        for (index, unique_key) in chunk.unique_keys.iter() {
            self.queues.get_mut(&chunk.queue).ok_or(NO_SUCH_QUEUE)?.add_unique(unique_key, key + index as u64);
        }
        if chunk.has_plain() {
            self.queues.get_mut(&chunk.queue).ok_or(NO_SUCH_QUEUE)?.plain_chunks.insert(key);
        }
        for (index, due) in chunk.delayed(0) {
            let queue = self.queues.get_mut(&chunk.queue).ok_or(NO_SUCH_QUEUE)?;
            queue.delayed_chunks.insert(key);
            queue.index_delayed(key, key + index as u64, &chunk.expand(index, Slot::Delayed(due)), self.now);
        }
        for (index, detail) in chunk.details() {
            let queue = self.queues.get_mut(&detail.queue).ok_or(NO_SUCH_QUEUE)?;
            queue.index_detail(key + index as u64, &detail);
            queue.index(key + index as u64, &detail, self.now);
        }
        Ok(())
    }

    /// `None` if the object was deleted.
    fn encode_object(&self, object: u64, queue: u64) -> Option<Bytes> {
        let bytes = match object {
            ..CHUNK => self.version.encode(&[], &self.queues.get(&object)?.stored),
            CHUNK..KEY_PAGE => self.chunks.by_key.get(&(object - CHUNK))?.encode(self.version),
            DROPPED_PAGE.. => self.version.encode(&[], &(queue, self.queues.get(&queue)?.dropped.pages.get(&object)?)),
            RETIRED_PAGE..DROPPED_PAGE => {
                self.version.encode(&[], &(queue, self.queues.get(&queue)?.retired.pages.get(&object)?))
            }
            KEY_PAGE..RETIRED_PAGE => {
                encode_key_page(self.version, queue, self.queues.get(&queue)?.keys.pages.get(&object)?)
            }
        };
        Some(bytes.into())
    }

    /// Takes the changed objects that are slow to encode out of the checkpoint that the caller begins next.
    pub fn take_deferred_states(&mut self) -> Vec<(u64, DeferredState)> {
        let chunks = &self.chunks.by_key;
        let changed = self.changed.extract_if(CHUNK..KEY_PAGE, |object, _| chunks.contains_key(&(object - CHUNK)));
        changed
            .map(|(object, _)| (object, DeferredState(self.version, Arc::clone(&chunks[&(object - CHUNK)]))))
            .collect()
    }

    /// The metadata for a checkpoint, and the objects that changed since the last one; `None` if deleted.
    pub fn checkpoint(&mut self) -> (Bytes, Vec<(u64, Option<Bytes>)>) {
        let changed = std::mem::take(&mut self.changed);
        let objects = changed.into_iter().map(|(object, queue)| (object, self.encode_object(object, queue))).collect();
        let meta = self.version.encode(&(self.version as u16).to_le_bytes(), &(&self.meta, &self.chunks.purges));
        (meta.into(), objects)
    }

    /// A hash of the replicated state.
    #[must_use]
    pub fn fingerprint(&self) -> Digest {
        let queues =
            self.queues.iter().map(|(number, queue)| (number, &queue.stored, &queue.keys, &queue.plain_chunks));
        let chunks = BTreeMap::from_iter(self.chunks.by_key.iter().map(|(key, chunk)| (key, &**chunk)));
        let state = (&self.meta, &self.chunks.purges, Vec::from_iter(queues), chunks);
        let mut bytes = self.version.encode(&[], &state);
        for queue in self.queues.values().filter(|queue| queue.retired.len() > 0) {
            bytes.extend(self.version.encode(&[], &queue.retired.pages));
        }
        for queue in self.queues.values().filter(|queue| queue.dropped.len() > 0) {
            bytes.extend(self.version.encode(&[], &queue.dropped.pages));
        }
        Digest(*blake3::hash(&bytes).as_bytes())
    }

    /// Converts the state to a later version. The next checkpoint rewrites every object whose encoding changes.
    pub(super) fn upgrade(&mut self, version: Version) {
        let previous = std::mem::replace(&mut self.version, version);
        if previous == Version::One {
            self.upgrade_version_1();
        }
        if previous < Version::Six && version >= Version::Six {
            // The commits of the earlier messages are not stored, so no committed job is merged into them.
            self.forget_all_deliveries();
        }
        // Versions 2 and 3 share an encoding. Chunks keep theirs from version 2 on, and pages in every version.
        if previous == Version::One || version >= Version::Four {
            self.changed.extend(self.queues.keys().map(|number| (*number, *number)));
        }
        if previous == Version::One {
            self.changed.extend(self.chunks.by_key.keys().map(|key| (CHUNK + key, 0)));
        }
    }

    fn upgrade_version_1(&mut self) {
        // Checkpoints of version 1 dropped these fields, so only replicas that have not restarted still have them.
        self.meta = without_version_2_fields(&self.meta);
        for queue in self.queues.values_mut() {
            queue.stored = without_version_2_fields(&queue.stored);
        }
        for chunk in self.chunks.by_key.values_mut() {
            for detail in Arc::make_mut(chunk).details_mut() {
                let source = detail.failed_in.and_then(|number| self.queues.get(&number));
                detail.failure =
                    source.map(|queue| Box::new(Failure { queue: queue.stored.name.clone(), attempts: None }));
            }
        }
    }
}

//! Writes and loads incremental checkpoints of the queue state machine, and upgrades their format
//! (`docs/formats/queue.md`).

use super::{CHUNK, KEY_PAGE, Machine, RETIRED_PAGE};
use crate::chunk::{Chunk, Failure};
use crate::dedup::{DedupKey, RetiredSource};
use crate::format::{Version, without_version_2_fields};
use crate::queue::Queue;
use bytes::Bytes;
use highwater_base::Digest;
use highwater_base::codec::DecodeError;

const NO_SUCH_QUEUE: DecodeError = DecodeError::Invalid("queue");

impl Machine {
    /// Begins to load a checkpoint from its metadata, which is empty for a new spool.
    /// # Errors
    /// `Version`, or what is malformed.
    pub fn load(meta: &[u8]) -> Result<Self, DecodeError> {
        let Some((version, rest)) = meta.split_first_chunk() else { return Ok(Self::default()) };
        let version = Version::from_number(u16::from_le_bytes(*version))?;
        Ok(Self { version, meta: version.decode(rest)?, ..Self::default() })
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
            }
            CHUNK..KEY_PAGE => self.load_chunk(object - CHUNK, self.version.decode(state)?)?,
            RETIRED_PAGE.. => {
                let (number, sources): (u64, Vec<RetiredSource>) = self.version.decode(state)?;
                let queue = self.queues.get_mut(&number).ok_or(NO_SUCH_QUEUE)?;
                for source in sources {
                    queue.retired.push(object, source);
                }
            }
            KEY_PAGE..RETIRED_PAGE => {
                let (number, keys): (u64, Vec<DedupKey>) = self.version.decode(state)?;
                let queue = self.queues.get_mut(&number).ok_or(NO_SUCH_QUEUE)?;
                for key in keys {
                    queue.keys.push(object, key);
                }
            }
        }
        Ok(())
    }

    fn load_chunk(&mut self, key: u64, chunk: Chunk) -> Result<(), DecodeError> {
        if !chunk.is_valid() {
            return Err(DecodeError::Invalid("chunk"));
        }
        if chunk.has_plain() {
            self.queues.get_mut(&chunk.queue).ok_or(NO_SUCH_QUEUE)?.plain_chunks.insert(key);
        }
        if chunk.has_delayed() {
            self.queues.get_mut(&chunk.queue).ok_or(NO_SUCH_QUEUE)?.delayed_chunks.insert(key);
        }
        for (index, detail) in chunk.details() {
            self.queues.get_mut(&detail.queue).ok_or(NO_SUCH_QUEUE)?.index_detail(key + index as u64, &detail);
        }
        self.chunks.by_key.insert(key, chunk);
        Ok(())
    }

    /// `None` if the object was deleted.
    fn encode_object(&self, object: u64, queue: u64) -> Option<Bytes> {
        let bytes = match object {
            ..CHUNK => self.version.encode(&[], &self.queues.get(&object)?.stored),
            CHUNK..KEY_PAGE => self.version.encode(&[], self.chunks.by_key.get(&(object - CHUNK))?),
            RETIRED_PAGE.. => self.version.encode(&[], &(queue, self.queues.get(&queue)?.retired.pages.get(&object)?)),
            KEY_PAGE..RETIRED_PAGE => {
                self.version.encode(&[], &(queue, self.queues.get(&queue)?.keys.pages.get(&object)?))
            }
        };
        Some(bytes.into())
    }

    /// The metadata for a checkpoint, and the objects that changed since the last one; `None` if deleted.
    pub fn checkpoint(&mut self) -> (Bytes, Vec<(u64, Option<Bytes>)>) {
        let changed = std::mem::take(&mut self.changed);
        let objects = changed.into_iter().map(|(object, queue)| (object, self.encode_object(object, queue))).collect();
        let meta = self.version.encode(&(self.version as u16).to_le_bytes(), &self.meta);
        (meta.into(), objects)
    }

    /// A hash of the replicated state.
    #[must_use]
    pub fn fingerprint(&self) -> Digest {
        let queues =
            self.queues.iter().map(|(number, queue)| (number, &queue.stored, &queue.keys, &queue.plain_chunks));
        let state = (&self.meta, Vec::from_iter(queues), &self.chunks.by_key);
        let mut bytes = self.version.encode(&[], &state);
        for queue in self.queues.values().filter(|queue| queue.retired.len() > 0) {
            bytes.extend(self.version.encode(&[], &queue.retired.pages));
        }
        Digest(*blake3::hash(&bytes).as_bytes())
    }

    /// Converts the state to a later version. The next checkpoint rewrites every object whose encoding changes.
    pub(super) fn upgrade(&mut self, version: Version) {
        let previous = std::mem::replace(&mut self.version, version);
        if previous == Version::One {
            self.upgrade_version_1();
        }
        // Versions 2 and 3 share an encoding, and pages of dedup keys have the same one in every version.
        if previous == Version::One || version >= Version::Four {
            self.changed.extend(self.queues.keys().map(|number| (*number, *number)));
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
            for detail in chunk.details_mut() {
                let source = detail.failed_in.and_then(|number| self.queues.get(&number));
                detail.failure =
                    source.map(|queue| Box::new(Failure { queue: queue.stored.name.clone(), attempts: None }));
            }
        }
    }
}

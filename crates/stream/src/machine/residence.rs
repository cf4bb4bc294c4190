//! Tracks which records are in memory, and which a command or query needs.
//!
//! Streams, snapshot parts and names (the index from paths to streams) are loaded and evicted individually. This never
//! affects a result: a command is applied only when its records are loaded, and only checkpointed records are evicted.

use super::{Machine, next_incarnation, pinned};
use crate::chunk::{Change, ChunkSet, Chunks};
use crate::command::{Command, Create, Operation, PublishSnapshot, SnapshotSource};
use crate::fork::{Phase, Step};
use crate::record::{self, Record};
use crate::state::Stream;
use bytes::Bytes;
use highwater_base::Incarnation;
use highwater_base::codec::DecodeError;

/// The memory of a name or a part: two integers at a B-tree's typical fill.
pub(super) const PAIR_BYTES: u64 = 24;

/// Memory accounting for eviction.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MemoryUsage {
    /// The approximate size of the streams in memory.
    stream_bytes: u64,
    /// Whether any stored record may be absent from memory.
    partial: bool,
}

impl MemoryUsage {
    /// Accounts for a change to a stream in memory.
    pub fn update(&mut self, stream: &Stream) {
        let before = stream.cache_usage.bytes();
        stream.cache_usage.set_bytes(stream.memory_bytes());
        self.stream_bytes = self.stream_bytes - u64::from(before) + u64::from(stream.cache_usage.bytes());
    }
}

/// Statistics of the records in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Resident {
    /// Streams.
    pub streams: u64,
    /// Records, including streams, parts and names.
    pub records: u64,
    /// Their approximate size.
    pub bytes: u64,
}

impl Machine {
    /// Whether all records are in memory.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        !self.memory_usage.partial
    }

    /// The number of records changed since the last checkpoint.
    #[must_use]
    pub fn changed_records(&self) -> u64 {
        self.changed.len() as u64
    }

    /// Records that some stored record is not in memory.
    pub(super) fn mark_partial(&mut self) {
        self.memory_usage.partial = true;
    }

    /// Statistics of the records in memory.
    #[must_use]
    pub fn resident(&self) -> Resident {
        let (streams, pairs) = (self.streams.len() as u64, (self.names.len() + self.parts.len()) as u64);
        Resident { streams, records: streams + pairs, bytes: self.memory_usage.stream_bytes + PAIR_BYTES * pairs }
    }

    /// The keys to load before the command can be applied. Call this again after loading, because a record may lead to
    /// others.
    ///
    /// `stored` may return false positives until a disk read has refuted them.
    #[must_use]
    pub fn missing(&self, command: &Command, stored: &dyn Fn(u64) -> bool) -> Vec<u64> {
        match command.operation.inner() {
            Operation::History { .. } | Operation::Lead | Operation::Heartbeat { .. } => return Vec::new(),
            // A random object key must be checked against the store even if everything is in memory.
            Operation::Create(_)
            | Operation::StagePart { .. }
            | Operation::PublishSnapshot(_)
            | Operation::Chunks { .. }
            | Operation::Fork { .. } => {}
            _ if self.is_whole() => return Vec::new(),
            _ => {}
        }
        let mut missing = self.missing_at(&command.path, stored);
        if missing.is_empty() && !matches!(command.operation.inner(), Operation::Append(_)) {
            self.add_missing_dependencies(command, stored, &mut missing);
        }
        missing
    }

    /// Like [`Self::missing`], for a query about the stream at `path`.
    #[must_use]
    pub fn missing_at(&self, path: &str, stored: &dyn Fn(u64) -> bool) -> Vec<u64> {
        let mut missing = self.prefetch_at(path, stored);
        missing.retain(|key| record::is_name(*key) || stored(*key));
        missing
    }

    /// As [`Self::missing_at`], but assumes that the streams of a name are stored. Cheaper, and enough to load ahead.
    #[must_use]
    pub fn prefetch_at(&self, path: &str, stored: &dyn Fn(u64) -> bool) -> Vec<u64> {
        if self.is_whole() {
            return Vec::new();
        }
        let name = record::name_key(path);
        let mut named = self.objects_named(name).peekable();
        if named.peek().is_none() && self.needs_load(name, stored) {
            return vec![name];
        }
        // Load all of them, because only the records show which one has the path.
        named.filter(|object| !self.streams.contains_key(object)).collect()
    }

    /// Whether an object must be loaded before its bytes are read.
    #[must_use]
    pub fn misses_object(&self, object: u64, stored: &dyn Fn(u64) -> bool) -> bool {
        self.needs_load(object, stored)
    }

    /// Adds what a command needs besides its stream: parts it may free, and any record at its random object key.
    fn add_missing_dependencies(&self, command: &Command, stored: &dyn Fn(u64) -> bool, missing: &mut Vec<u64>) {
        let object = self.object_at(&command.path);
        let stream = object.and_then(|object| self.streams.get(&object)).map(Box::as_ref);
        let expired = stream.is_some_and(|stream| stream.ended(command.at, &self.group));
        missing.extend(
            self.freeable_parts(command, stream, expired).into_iter().filter(|part| self.needs_load(*part, stored)),
        );
        let candidate_key = match command.operation.inner() {
            Operation::Create(Create { new_incarnation, .. }) if stream.is_none() || expired => Some(*new_incarnation),
            Operation::Fork { step, .. } => match **step {
                Step::Begin(candidate_key, _) | Step::Stage(_, candidate_key) => Some(candidate_key),
                _ => None,
            },
            Operation::Chunks { change, .. } => match &**change {
                Change::Put { object, .. } => Some(*object),
                Change::Publish(publish) => Some(publish.object),
            },
            Operation::StagePart { part, .. }
            | Operation::PublishSnapshot(PublishSnapshot { source: SnapshotSource::Body { part, .. }, .. }) => {
                Some(*part)
            }
            _ => None,
        };
        missing.extend(candidate_key.and_then(|candidate_key| self.missing_candidate_key(candidate_key, stored)));
    }

    /// The parts that a command may free. `stream` has the command's path, and `expired` says that it has expired.
    fn freeable_parts(&self, command: &Command, stream: Option<&Stream>, expired: bool) -> Vec<u64> {
        let all =
            |stream: Option<&Stream>| stream.into_iter().flat_map(Stream::parts).map(|part| part.object).collect();
        // A stream may have very many chunks, of which most commands free few.
        let unshared_and = |freed: &dyn Fn(&Chunks) -> Vec<u64>| {
            let mut parts = stream.and_then(Stream::chunks).map(freed).unwrap_or_default();
            parts.extend(stream.into_iter().flat_map(Stream::unshared_parts).map(|part| part.object));
            parts
        };
        match command.operation.inner() {
            Operation::Delete { .. } | Operation::PublishSnapshot(_) => all(stream),
            Operation::Create(_) | Operation::Expire { .. } if expired => all(stream),
            Operation::Expire { .. } => unshared_and(&|_| Vec::new()),
            Operation::DiscardParts { .. } => unshared_and(&Chunks::freed_by_discard),
            Operation::Fork { step, .. } => match **step {
                Step::Release(ref fork) if stream.is_some_and(|stream| stream.phase() == Phase::Live) => {
                    unshared_and(&|chunks| chunks.freed_by_release(fork))
                }
                Step::Release(_) => all(stream),
                Step::Resolve(object, _) => {
                    all(self.streams.get(&object).map(Box::as_ref).filter(|fork| fork.phase() == Phase::Pending))
                }
                _ => all(stream.filter(|_| expired)),
            },
            Operation::Chunks { change, .. } => match &**change {
                Change::Put { id, .. } => {
                    let former = stream.and_then(|stream| stream.chunks()?.stored.get(id));
                    Vec::from_iter(former.map(|chunk| chunk.object))
                }
                Change::Publish(publish) => {
                    unshared_and(&|chunks| chunks.freed_by_advance(&ChunkSet::new(&publish.chunks)))
                }
            },
            _ => Vec::new(),
        }
    }

    /// The first key from `candidate_key` on that is unused in memory, if the store may have a record under it.
    fn missing_candidate_key(&self, candidate_key: Incarnation, stored: &dyn Fn(u64) -> bool) -> Option<u64> {
        let mut key = candidate_key;
        while self.is_key_used(key.get()) {
            key = next_incarnation(key);
        }
        self.needs_load(key.get(), stored).then(|| key.get())
    }

    /// Whether a key is stored but unknown in memory.
    pub(super) fn needs_load(&self, key: u64, stored: &dyn Fn(u64) -> bool) -> bool {
        let known = self.is_key_used(key) || self.changed.contains(&key) || self.objects_named(key).next().is_some();
        !known && stored(key)
    }

    /// Loads a stored record, which must be the latest for its key. A record already in memory is kept.
    /// # Errors
    /// The record does not decode, or its history is newer than the group's.
    pub fn admit(&mut self, key: u64, record: Bytes) -> Result<(), DecodeError> {
        if self.changed.contains(&key) || self.is_key_used(key) {
            return Ok(());
        }
        match Record::decode(key, record)? {
            Record::Name(objects) => self.names.extend(objects.into_iter().map(|object| (key, object))),
            Record::Part(stream) => drop(self.parts.insert(key, stream)),
            Record::Stream(stream) if stream.history > self.group.events => {
                return Err(DecodeError::Invalid("history"));
            }
            Record::Stream(stream) => self.put(key, stream),
        }
        Ok(())
    }

    /// Puts a stream into memory.
    pub(super) fn put(&mut self, object: u64, mut stream: Box<Stream>) {
        stream.content_type = self.shared_content_type(&stream.content_type);
        stream.cache_usage.note_use();
        stream.cache_usage.set_bytes(stream.memory_bytes());
        self.memory_usage.stream_bytes += u64::from(stream.cache_usage.bytes());
        let is_large = pinned::is_large(&stream);
        self.streams.insert(object, stream);
        if is_large {
            self.pin(object);
        }
    }

    /// Takes a stream out of memory, and leaves its content type to the caller.
    pub(super) fn remove_from_memory(&mut self, object: u64) -> Option<Box<Stream>> {
        let stream = self.streams.remove(&object)?;
        self.pinned.remove(&object);
        self.memory_usage.stream_bytes -= u64::from(stream.cache_usage.bytes());
        Some(stream)
    }

    /// Marks a stream as changed, and updates its memory accounting.
    pub(super) fn mark_changed(&mut self, object: u64) {
        self.changed.insert(object);
        if let Some(stream) = self.streams.get(&object) {
            self.memory_usage.update(stream);
            if pinned::is_large(stream) {
                self.pin(object);
            }
        }
    }
}

//! The state machine for the streams of one Raft group: applies commands to their metadata.

use crate::append;
use crate::command::{Append, Command, Create, Operation};
use crate::effect::Effect;
use crate::fork::{Cleanup, Phase, Progress};
use crate::history::Group;
pub use crate::options::Options;
use crate::outcome::{Applied, Created, ForkError, Outcome, SnapshotPart, StreamRejection};
use crate::state::{Lifetime, Stream};
use crate::usage::{Usage, Usages};
use crate::{owner, record};
use bytes::Bytes;
use highwater_base::codec::DecodeError;
use highwater_base::{Digest, Incarnation, Millis, Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

mod chunk;
mod eviction;
mod expiry;
mod fork;
mod invariants;
mod load;
mod lookup;
mod pinned;
mod read;
mod residence;
mod retention;
mod snapshot;

pub use eviction::Swept;
pub use expiry::Due;
pub use load::Loading;
pub use lookup::{Family, Holder, Listed, Summary};
pub use residence::Resident;

use residence::MemoryUsage;

/// The outcome and effects of a successful command.
type Transition = (Outcome, Vec<Effect>);

/// The metadata of all streams in one group: paths, offsets and producers, but no data.
///
/// An *object* is a key under which `store` keeps bytes and state. A stream's object is the incarnation ID it was
/// created with, which distinguishes it from other streams that had the same path. Each snapshot part has its own
/// object, as does each name record ([`crate::links`]), which maps a path's key to stream objects.
///
/// Records need not all be in memory. Before [`Self::apply`] or a query, [`Self::missing`] and its variants list those
/// to load with [`Self::admit`]. The result then does not depend on what else is in memory.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    options: Options,
    group: Group,
    /// Pairs of name key and stream object. A name has either all its pairs here or none.
    names: BTreeSet<(u64, u64)>,
    /// The streams in memory.
    streams: BTreeMap<u64, Box<Stream>>,
    /// The stream object of each part in memory, whether it belongs to a snapshot or is staged (uploaded for one).
    parts: BTreeMap<u64, u64>,
    content_types: BTreeSet<Arc<str>>,
    usages: Usages,
    totals: Totals,
    /// When to check each stream for expiry, whether or not it is in memory. An entry is never later than the expiry of
    /// the stream or its staged parts. This is derived state.
    due: BTreeSet<(Millis, u64)>,
    /// The fixed expiry of each stream that has one, whether or not it is in memory. This is derived state.
    fixed: BTreeSet<(Millis, u64)>,
    /// Objects changed since the last checkpoint.
    changed: BTreeSet<u64>,
    memory_usage: MemoryUsage,
    hands: eviction::ClockHands,
    /// The streams in memory that are exempt from its budget, and the ticks since each was used; not part of the state.
    pinned: BTreeMap<u64, u32>,
    /// Fork cleanup that the last expiry sweep found due; not part of the state.
    cleanups: Vec<Cleanup>,
    /// See [`Self::set_hole_support`].
    supports_holes: bool,
}

/// Counts of all streams, in memory or not.
#[derive(Debug, Clone, Copy, Default)]
struct Totals {
    streams: u64,
    /// Streams with a sliding expiry.
    sliding: u64,
    /// Streams whose retention policy limits age.
    aging: u64,
    /// Streams that hold a database.
    databases: u64,
}

impl Machine {
    /// Creates an empty machine.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options, ..Self::default() }
    }

    /// Loads the whole machine into memory from the group's `meta` and its records, in key order.
    /// # Errors
    /// As for [`Loading`].
    pub fn load(options: Options, meta: Bytes, objects: Vec<(u64, Bytes)>) -> Result<Self, DecodeError> {
        let mut loading = Loading::new(options);
        for (key, record) in objects {
            loading.take(key, record, true)?;
        }
        loading.finish(meta)
    }

    /// Encodes the group-wide state for a checkpoint.
    #[must_use]
    pub fn meta(&self) -> Bytes {
        self.group.encode()
    }

    /// Adds a stream to the totals and schedules its expiry check.
    fn count(&mut self, object: u64, stream: &Stream) {
        self.totals.streams += 1;
        self.totals.sliding += u64::from(stream.slides());
        self.totals.aging += u64::from(stream.ages());
        self.totals.databases += u64::from(stream.is_database());
        self.fixed.extend(stream.fixed_expiry().map(|at| (at, object)));
        self.usages.change(&stream.path, None, Some(stream.stored_bytes()));
        self.schedule_expiry(object, stream);
    }

    fn uncount(&mut self, object: u64, stream: &Stream) {
        self.totals.streams -= 1;
        self.totals.sliding -= u64::from(stream.slides());
        self.totals.aging -= u64::from(stream.ages());
        self.totals.databases -= u64::from(stream.is_database());
        if let Some(at) = stream.fixed_expiry() {
            self.fixed.remove(&(at, object));
        }
        self.usages.change(&stream.path, Some(stream.stored_bytes()), None);
    }

    /// Applies one command. Nothing else changes the state, and a rejection changes nothing.
    pub fn apply(&mut self, command: &Command) -> Applied {
        let Command { at, path, operation } = command;
        let done = if owner::is_checked(operation) {
            self.apply_checked(path, *at, operation)
        } else {
            self.apply_operation(path, *at, operation)
        };
        match done {
            Ok((outcome, effects)) => Applied { result: Ok(outcome), effects },
            Err(rejection) => Applied { result: Err(rejection), effects: Vec::new() },
        }
    }

    /// Applies an operation that, on a database's stream, only the owner may send.
    fn apply_checked(&mut self, path: &str, at: Millis, operation: &Operation) -> Result<Transition, StreamRejection> {
        // The operation itself reports a missing or replaced stream.
        let Ok((object, _)) = self.find_checked(path, at, operation.precondition()) else {
            return self.apply_operation(path, at, operation);
        };
        owner::check(&self.streams[&object], operation)?;
        let (outcome, mut effects) = self.apply_operation(path, at, operation)?;
        if let Operation::AsOwner { epoch: epoch @ Some(_), .. } = *operation
            && let Some(stream) = self.streams.get_mut(&object)
            && stream.owner_epoch() == epoch
            && stream.stated_epoch() != epoch
        {
            stream.extras_mut().stated_epoch = epoch;
            self.mark_changed(object);
            effects.push(Effect::Touched { object });
        }
        Ok((outcome, effects))
    }

    fn apply_operation(
        &mut self,
        path: &str,
        at: Millis,
        operation: &Operation,
    ) -> Result<Transition, StreamRejection> {
        match operation {
            Operation::AsOwner { operation, .. } => self.apply_operation(path, at, operation),
            Operation::Create(create) => self.create(path, at, create),
            Operation::Append(append) => self.append(path, at, append),
            Operation::Delete { incarnation } => self.delete(path, at, *incarnation),
            Operation::Touch { incarnation } => self.touch(path, at, *incarnation),
            Operation::Expire { incarnation } => self.expire(path, at, *incarnation),
            Operation::StagePart { incarnation, part, body } => {
                self.stage_part(path, at, *incarnation, *part, body.len() as u64)
            }
            Operation::DiscardParts { incarnation } => self.discard_parts(path, at, *incarnation),
            Operation::PublishSnapshot(publish) => self.publish(path, at, publish),
            Operation::Retain { incarnation, offset } => self.retain(path, at, *incarnation, *offset),
            Operation::SetRetention { incarnation, policy, boundaries } => {
                self.set_retention((path, *incarnation), at, *policy, boundaries)
            }
            Operation::History { nonce } => Ok(self.begin_history(*nonce)),
            Operation::Lead => Ok(self.lead(at)),
            Operation::Heartbeat { after_outage } => Ok(self.heartbeat(at, *after_outage)),
            Operation::Fork { step, body } => self.fork(path, at, step, body.len() as u64),
            Operation::Chunks { incarnation, change, body } => {
                self.change_chunks((path, *incarnation), at, change, body.len() as u64)
            }
        }
    }

    fn create(&mut self, path: &str, at: Millis, create: &Create) -> Result<Transition, StreamRejection> {
        if let Some((_, stream)) = self.find(path, at) {
            append::check_incarnation(stream, &self.group, create.incarnation)?;
            let exact = create.incarnation.is_some();
            let same = stream.content_type_is(&create.content_type, exact)
                && stream.closed == create.closed
                && stream.lifetime().map(Lifetime::expiry) == create.expiry;
            return if same {
                Ok((Outcome::Matched(self.created(stream)), Vec::new()))
            } else {
                Err(StreamRejection::AlreadyExists)
            };
        }
        if create.incarnation.is_some() {
            return Err(StreamRejection::IncarnationMismatch { current: None });
        }
        let incarnation = self.unused_key(create.new_incarnation);
        let object = incarnation.get();
        let mut effects = self.free_path(path, at)?;
        let length = create.body.len() as u64;
        let mut stream = Stream::new(path, incarnation, &create.content_type, self.group.events);
        (stream.next, stream.closed) = (Offset(length), create.closed);
        if let Some(expiry) = create.expiry {
            stream.extras_mut().lifetime = Some(Lifetime::starting_at(expiry, at));
        }
        let outcome = Outcome::Created(self.created(&stream));
        self.insert(object, stream);
        effects.push(Effect::Created { object, length });
        Ok((outcome, effects))
    }

    fn insert(&mut self, object: u64, stream: Stream) {
        self.count(object, &stream);
        let name = record::name_key(&stream.path);
        self.names.insert((name, object));
        self.changed.extend([object, name]);
        self.put(object, Box::new(stream));
    }

    /// Deletes an expired stream that the expiry sweep has not reached.
    fn free_path(&mut self, path: &str, at: Millis) -> Result<Vec<Effect>, StreamRejection> {
        if self.missing_stream_error(path) == StreamRejection::SoftDeleted {
            return Err(ForkError::PathReserved.into());
        }
        Ok(self.object_at(path).map(|expired| self.retire(expired, at)).unwrap_or_default())
    }

    fn append(&mut self, path: &str, at: Millis, append: &Append) -> Result<Transition, StreamRejection> {
        let object = self.find(path, at).ok_or_else(|| self.missing_stream_error(path))?.0;
        let stream = self.streams.get_mut(&object).ok_or(StreamRejection::StreamNotFound)?;
        let start = stream.next;
        let (outcome, changed) = append::append(stream, &self.group, &self.options, at, append)?;
        if !changed {
            return Ok((outcome, Vec::new()));
        }
        let length = stream.next.since(start);
        let closed = stream.closed;
        let has_policy = stream.retention().is_some();
        self.memory_usage.update(stream);
        self.changed.insert(object);
        self.usages.change(path, Some(0), Some(length));
        let mut effects = vec![Effect::Append { object, start, length, closed }];
        if has_policy {
            self.retain_after_append(object, at, start, &mut effects);
        }
        Ok((outcome, effects))
    }

    fn delete(
        &mut self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
    ) -> Result<Transition, StreamRejection> {
        let (object, _) = self.find_checked(path, at, requested)?;
        let effects = self.retire(object, at);
        let cleanup = self.release_step(object).map(|step| Outcome::Fork(Progress::Cleanup(vec![step])));
        Ok((cleanup.unwrap_or(Outcome::Deleted), effects))
    }

    /// Changes every incarnation ID at once, without touching any stream. Repeating the latest nonce has no effect.
    fn begin_history(&mut self, nonce: u64) -> Transition {
        if self.group.events > 0 && self.group.nonce == nonce {
            return (Outcome::HistoryBegun, Vec::new());
        }
        self.group.events += 1;
        self.group.nonce = nonce;
        (Outcome::HistoryBegun, vec![Effect::HistoryBegun])
    }

    fn lead(&mut self, at: Millis) -> Transition {
        if at <= self.group.lead {
            return (Outcome::Led, Vec::new());
        }
        self.group.lead = at;
        (Outcome::Led, vec![Effect::Led])
    }

    /// Removes a stream from every index and from the store.
    fn remove(&mut self, object: u64) -> Vec<Effect> {
        let Some(stream) = self.remove_from_memory(object) else { return Vec::new() };
        self.uncount(object, &stream);
        let name = record::name_key(&stream.path);
        self.names.remove(&(name, object));
        self.changed.extend([object, name]);
        let mut effects = vec![Effect::Removed { object }];
        for SnapshotPart { object, .. } in stream.parts() {
            self.unregister_part(object);
            effects.push(Effect::PartRemoved { object });
        }
        self.forget_content_type(stream.content_type);
        effects
    }

    /// Registers a part of a stream.
    fn register_part(&mut self, part: u64, stream: u64) {
        self.parts.insert(part, stream);
        self.changed.insert(part);
    }

    fn unregister_part(&mut self, part: u64) {
        self.parts.remove(&part);
        self.changed.insert(part);
    }

    /// A bucket's usage. Streams with a one-segment path are in the empty bucket.
    #[must_use]
    pub fn usage(&self, bucket: &str) -> Usage {
        self.usages.of(bucket)
    }

    /// The usage of every non-empty bucket, in name order.
    pub fn usages(&self) -> impl Iterator<Item = (&str, Usage)> {
        self.usages.iter()
    }

    /// The number of streams, including expired ones not yet removed.
    #[must_use]
    pub fn streams(&self) -> u64 {
        self.totals.streams
    }

    /// The number of streams with a sliding expiry.
    #[must_use]
    pub fn streams_sliding(&self) -> u64 {
        self.totals.sliding
    }

    /// The number of history events. One is recorded after each restore, and changes every incarnation ID.
    #[must_use]
    pub fn history_events(&self) -> u64 {
        self.group.events
    }

    /// The nonce of the latest history event.
    #[must_use]
    pub fn history_nonce(&self) -> Option<u64> {
        (self.group.events > 0).then_some(self.group.nonce)
    }

    /// Takes the records changed since the last call. `None` means deleted.
    pub fn take_changed(&mut self) -> Vec<(u64, Option<Bytes>)> {
        let changed = std::mem::take(&mut self.changed);
        changed.iter().map(|key| (*key, self.record(*key))).collect()
    }

    /// Encodes the record for a key.
    fn record(&self, key: u64) -> Option<Bytes> {
        if record::is_name(key) {
            let objects: Vec<u64> = self.objects_named(key).collect();
            return (!objects.is_empty()).then(|| record::encode_name(&objects));
        }
        if let Some(stream) = self.streams.get(&key) {
            return Some(record::encode_stream(stream));
        }
        self.parts.get(&key).map(|stream| record::encode_part(*stream))
    }

    /// A digest of the state, equal on nodes that applied the same commands. All records must be in memory.
    #[must_use]
    pub fn fingerprint(&self) -> Digest {
        self.fingerprint_over(&BTreeMap::new())
    }

    /// Like [`Self::fingerprint`], taking the records that are not in memory from `stored`.
    #[must_use]
    pub fn fingerprint_over(&self, stored: &BTreeMap<u64, Bytes>) -> Digest {
        let outdated = |key: &u64| self.changed.contains(key);
        let mut records: BTreeMap<u64, Bytes> =
            stored.iter().filter(|(key, _)| !outdated(key)).map(|(key, record)| (*key, record.clone())).collect();
        let names = self.names.iter().map(|(key, _)| *key);
        let resident = self.streams.keys().chain(self.parts.keys()).copied().chain(names);
        records.extend(resident.filter_map(|key| Some((key, self.record(key)?))));
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.group.encode());
        for (key, record) in &records {
            hasher.update(&key.to_le_bytes()).update(&(record.len() as u64).to_le_bytes()).update(record);
        }
        Digest(*hasher.finalize().as_bytes())
    }

    /// The stream objects of a name that is in memory.
    fn objects_named(&self, name: u64) -> impl Iterator<Item = u64> + '_ {
        // An open range searches the tree once.
        self.names.range((name, 0)..).take_while(move |(key, _)| *key == name).map(|(_, object)| *object)
    }

    /// The object of the stream at a path, even if expired.
    fn object_at(&self, path: &str) -> Option<u64> {
        let at_path =
            |object: &u64| self.streams.get(object).is_some_and(|stream| *stream.path == *path && stream.owns_path());
        self.objects_named(record::name_key(path)).find(at_path)
    }

    /// The stream at a path, unless it has expired.
    fn find(&self, path: &str, at: Millis) -> Option<(u64, &Stream)> {
        let object = self.object_at(path)?;
        let stream = self.streams.get(&object)?;
        stream.cache_usage.note_use();
        (stream.phase() == Phase::Live && !stream.ended(at, &self.group)).then_some((object, stream.as_ref()))
    }

    /// Like [`Self::find`], with an incarnation precondition.
    fn find_checked(
        &self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
    ) -> Result<(u64, Incarnation), StreamRejection> {
        let (object, stream) = self.find(path, at).ok_or_else(|| self.missing_stream_error(path))?;
        Ok((object, append::check_incarnation(stream, &self.group, requested)?))
    }

    /// The error for a path at which no live stream was found.
    fn missing_stream_error(&self, path: &str) -> StreamRejection {
        let kept = self.object_at(path).is_some_and(|object| self.streams[&object].forks() > 0);
        if kept { StreamRejection::SoftDeleted } else { StreamRejection::StreamNotFound }
    }

    /// The first unused object key from `candidate_key` on. Collisions are rare, but would mix two streams' data.
    fn unused_key(&self, candidate_key: Incarnation) -> Incarnation {
        let mut key = candidate_key;
        while self.is_key_used(key.get()) {
            key = next_incarnation(key);
        }
        key
    }

    /// Whether an object in memory has this key.
    fn is_key_used(&self, number: u64) -> bool {
        self.streams.contains_key(&number) || self.parts.contains_key(&number)
    }

    fn shared_content_type(&mut self, content_type: &str) -> Arc<str> {
        if let Some(shared) = self.content_types.get(content_type) {
            return Arc::clone(shared);
        }
        let shared: Arc<str> = Arc::from(content_type);
        self.content_types.insert(Arc::clone(&shared));
        shared
    }

    /// Drops a removed stream's content type, and the interned copy if no other stream uses it.
    fn forget_content_type(&mut self, content_type: Arc<str>) {
        // One reference is the set's, and the other is this one.
        if Arc::strong_count(&content_type) == 2 {
            self.content_types.remove(&content_type);
        }
    }

    fn created(&self, stream: &Stream) -> Created {
        Created {
            incarnation: stream.identity(&self.group).incarnation,
            next: stream.next,
            closed: stream.closed,
            content_type: stream.content_type.as_ref().to_owned(),
        }
    }
}

/// The next incarnation ID, wrapping around to the smallest one that is issued.
fn next_incarnation(incarnation: Incarnation) -> Incarnation {
    Incarnation::new(incarnation.get() + 1).or_else(|| Incarnation::new(1 << 52)).unwrap_or(incarnation)
}

#[cfg(test)]
mod tests;

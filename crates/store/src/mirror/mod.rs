//! A *mirror* is a store with the objects of another, in files of its own, of which only the ends change.
//!
//! Replicas lay the same objects out differently. A mirror compares object keys and offsets, not files, so it copies
//! each byte once whichever replica it follows. That is right only while they have the same log, which the caller
//! checks: within one log, a key and an offset always mean the same byte.
//!
//! It never reads its own data files. It holds every object's extents in memory, and its last small writes.

mod excerpt;
mod plan;
mod source;
mod tail;
mod writer;

pub use excerpt::{Excerpt, Wanted, empty_index};
pub use source::{Changes, Source};
pub use tail::TailLimits;
pub use writer::{Append, WriteAt};

use crate::data::{FILE_BYTES_MAX, PAGE_BYTES, encode_file_header};
use crate::extent::FileExtent;
use crate::index::memory::{self, Cursor};
use crate::index::{self, Head, Identity, ObjectEntry, Record};
use crate::names;
use crate::usage::Usage;
use bytes::Bytes;
use highwater_base::OwnerId;
use source::{Change, PayloadReader};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use tail::Merge;
use writer::{DataFiles, end_position};

/// The index gets a new base after this many deltas, each of which may be a request when it is read.
const DELTAS_MAX: u64 = 64;
/// It also gets one when its deltas exceed both its base and this size.
const DELTA_BYTES_MIN: u64 = 16 << 10;
/// An index of up to this size is rewritten at each change, because a delta is padded to 4 KiB.
const SMALL_INDEX_BYTES: u64 = 5 << 10;
/// Updates of a small index between two reads of the source's whole index, which merges and compactions need.
const SMALL_UPDATES_MAX: u32 = 3;
/// Mostly dead files that one update compacts.
const VICTIMS_MAX: usize = 2;

#[derive(Clone, PartialEq, Eq)]
struct Object {
    state_digest: [u8; 16],
    extents: Box<[FileExtent]>,
}

fn digest(state: &[u8]) -> [u8; 16] {
    *blake3::hash(state).as_bytes().first_chunk().expect("a hash has 32 bytes")
}

/// What a new base needs besides the extents. A mirror keeps it only while its index is small.
#[derive(Default)]
struct States {
    by_key: BTreeMap<u64, Bytes>,
    /// Updates since the source's whole index was read.
    updates: u32,
}

impl States {
    fn apply(&mut self, changes: &BTreeMap<u64, Option<Change>>) {
        for (key, change) in changes {
            match change {
                None => drop(self.by_key.remove(key)),
                Some(change) if change.has_state => drop(self.by_key.insert(*key, change.entry.state.clone())),
                Some(_) => drop(self.by_key.entry(*key).or_default()),
            }
        }
    }

    /// Copies the states, each of which may keep a block of the source's index in memory.
    fn detached(mut self) -> Self {
        for state in self.by_key.values_mut() {
            *state = Bytes::copy_from_slice(state);
        }
        self
    }
}

/// Another name for [`StoreMirror`].
pub type Mirror = StoreMirror;

/// See the [module](self).
pub struct StoreMirror {
    objects: BTreeMap<u64, Object>,
    usage: Usage,
    data: DataFiles,
    /// Of the newest checkpoint from which it may have bytes.
    head: Head,
    generation: u64,
    /// The end of its index. `None` while that does not describe `objects`.
    index: Option<Cursor>,
    /// How far it has followed the source's index.
    followed: Option<Cursor>,
    small_states: Option<States>,
    /// Files with the only intact copy of some bytes.
    uncompactable: BTreeSet<u32>,
}

impl StoreMirror {
    /// An empty mirror, whose data files grow to `file_bytes`.
    #[must_use]
    pub fn new(owner: OwnerId, file_bytes: u64) -> Self {
        let bytes_max = file_bytes.min(FILE_BYTES_MAX.into());
        Self {
            objects: BTreeMap::new(),
            usage: Usage::default(),
            data: DataFiles::new(owner, bytes_max),
            head: Head::default(),
            generation: 0,
            index: None,
            followed: None,
            small_states: None,
            uncompactable: BTreeSet::new(),
        }
    }

    /// Continues the files of a mirror, or of a copy of any store. Reads only the index.
    /// # Errors
    /// As [`Source::read_index`].
    pub fn load(owner: OwnerId, file_bytes: u64, own: &Source<'_>) -> io::Result<Self> {
        let Changes { cursor, head, objects, .. } = own.read_index(owner)?;
        let mut mirror = Self::new(owner, file_bytes);
        let data = &mut mirror.data;
        data.lengths = own.files.iter().filter_map(|(name, bytes)| Some((names::number(name)?, *bytes))).collect();
        data.holes = data.lengths.iter().find(|(_, bytes)| **bytes == u64::from(PAGE_BYTES)).map(|(file, _)| *file);
        let newest = data.lengths.last_key_value().map(|(file, bytes)| (*file, *bytes));
        data.next = head.file_next.max(newest.map_or(1, |(file, _)| file + 1));
        for (key, change) in objects {
            let ObjectEntry { state, extents } = change.unwrap_or_default().entry;
            // A file that ends otherwise may end in a torn block.
            if let Some(last) = extents.iter().find(|extent| Some((extent.file, end_position(extent))) == newest) {
                mirror.data.active = Some(last.file);
            }
            mirror.set(key, Some(Object { state_digest: digest(&state), extents: extents.into() }));
        }
        mirror.head = head;
        mirror.generation = cursor.identity.generation;
        mirror.index = Some(cursor);
        mirror.drop_lost_extents();
        Ok(mirror)
    }

    /// As [`Changes::meta`], for the newest checkpoint from which it may have bytes.
    #[must_use]
    pub fn meta(&self) -> (Bytes, u64) {
        (self.head.meta.clone(), self.head.applied)
    }

    /// The names of its files. After an update they are a whole store.
    #[must_use]
    pub fn file_names(&self) -> BTreeSet<String> {
        let index = self.index.map(|_| index::file_name(self.generation));
        self.data.lengths.keys().map(|file| names::file_name(*file)).chain(index).collect()
    }

    /// The bytes that it lacks because they were corrupt in the source.
    #[must_use]
    pub fn lost_bytes(&self) -> u64 {
        self.data.holes.and_then(|file| self.usage.get(file)).map_or(0, |file| file.payload)
    }

    /// Makes the next bytes go to a new data file.
    pub fn close_file(&mut self) {
        self.data.active = None;
    }

    /// Says that the next source is not a later checkpoint of the same store.
    pub fn change_source(&mut self) {
        self.followed = None;
        self.uncompactable.clear();
    }

    /// Takes the actual lengths of its files. The next update copies again what they have lost.
    pub fn set_lengths(&mut self, length_of: &dyn Fn(&str) -> u64) {
        self.index.take_if(|index| length_of(&index::file_name(self.generation)) != index.end);
        let mut has_lost = false;
        for (file, length) in &mut self.data.lengths {
            let actual = length_of(&names::file_name(*file));
            if actual < *length {
                *length = actual;
                has_lost = true;
                self.data.active.take_if(|active| active == file);
                self.data.holes.take_if(|holes| holes == file);
            }
        }
        if has_lost {
            self.drop_lost_extents();
        }
    }

    fn drop_lost_extents(&mut self) {
        let mut changed = Vec::new();
        for (key, object) in &self.objects {
            let extents: Box<_> = object.extents.iter().filter_map(|extent| self.data.stored_part(extent)).collect();
            if extents != object.extents {
                changed.push((*key, Object { extents, ..*object }));
            }
        }
        for (key, object) in changed {
            self.set(key, Some(object));
            self.index = None;
            // Only the source's whole index says where to copy the lost bytes from, so the next base needs that.
            self.small_states = None;
        }
    }

    fn set(&mut self, key: u64, object: Option<Object>) {
        for extent in object.iter().flat_map(|object| &object.extents) {
            self.usage.add(extent);
        }
        let old = match object {
            Some(object) => self.objects.insert(key, object),
            None => self.objects.remove(&key),
        };
        for extent in old.iter().flat_map(|object| &object.extents) {
            self.usage.release(extent);
        }
    }

    /// The files to compact now.
    fn victims(&self) -> BTreeSet<u32> {
        let is_victim = |file: &u32| {
            let live_bytes = self.usage.get(*file).map_or(0, |file| file.live_bytes) + u64::from(PAGE_BYTES);
            2 * live_bytes < self.data.lengths[file]
                && self.data.active != Some(*file)
                && !self.uncompactable.contains(file)
        };
        self.data.lengths.keys().copied().filter(is_victim).take(VICTIMS_MAX).collect()
    }

    /// The index, unless it needs a new base.
    fn appendable_index(&self) -> Option<Cursor> {
        let is_short = |index: &Cursor| index.end - index.base_bytes < index.base_bytes.max(DELTA_BYTES_MIN);
        self.index.filter(|index| index.deltas < DELTAS_MAX && is_short(index))
    }

    /// Reads as much of the source's index as the next update needs.
    /// # Errors
    /// As [`Source::read_index`].
    pub fn read_changes(&self, source: &Source<'_>) -> io::Result<Changes> {
        let is_whole_due = self.small_states.as_ref().is_some_and(|states| states.updates >= SMALL_UPDATES_MAX);
        let deltas_suffice = !is_whole_due && self.appendable_index().is_some() && self.victims().is_empty();
        match self.followed {
            Some(cursor) if deltas_suffice => source.read_index_after(cursor, &self.head),
            _ => source.read_index(self.data.owner),
        }
    }

    /// Copies what it lacks, and appends a checkpoint. Corrupt bytes count as [lost](Self::lost_bytes).
    /// # Errors
    /// That of a read or of `append`. After [`Self::set_lengths`], the next update continues where this one stopped.
    /// # Panics
    /// If `changes` are deltas that [`Self::read_changes`] returned before an earlier update.
    pub fn update(&mut self, changes: Changes, source: &Source<'_>, append: Append<'_>) -> io::Result<()> {
        self.update_merging(changes, source, TailLimits::default(), &mut |name, _, bytes| append(name, bytes))
    }

    /// As [`Self::update`], and from time to time replaces the small writes at the end of a data file with one.
    /// # Errors
    /// As [`Self::update`].
    /// # Panics
    /// As [`Self::update`].
    pub fn update_merging(
        &mut self,
        changes: Changes,
        source: &Source<'_>,
        limits: TailLimits,
        write: WriteAt<'_>,
    ) -> io::Result<()> {
        let Changes { cursor, head, is_whole, mut objects } = changes;
        // After an election or a failure, only what is missing is copied, because new writes have waited.
        let followed = self.followed.take();
        let is_steady = followed.is_some();
        if !is_whole && let Some(earlier) = followed {
            let continues = cursor.identity.generation == earlier.identity.generation && cursor.end >= earlier.end;
            assert!(continues, "deltas never go back in the source's index");
        }
        let victims = if is_steady && is_whole { self.victims() } else { BTreeSet::new() };
        let mut index = self.appendable_index();
        self.index = None;
        let has_same_head = self.meta() == (head.meta.clone(), head.applied);
        self.head = head;
        if is_whole {
            self.mark_missing_as_removed(&mut objects);
        }
        let states = self.take_states(&objects, is_whole);
        let mut pass = Pass { reader: PayloadReader::new(source), write, victims, is_steady, is_whole };
        self.data.tail.begin_update(limits);
        let mut changed = self.copy_objects(&objects, &mut pass)?;
        self.merge_tail(&mut changed, pass.write)?;
        let delta = self.delta_records(&changed, &objects);
        let has_changed = !changed.is_empty() || !has_same_head;
        let is_small = states.is_some() && index.is_some_and(|index| index.end <= SMALL_INDEX_BYTES);
        if delta.is_none() || (has_changed && is_small) {
            index = None;
        }
        let mut records = delta.unwrap_or_default();
        let mut index = match (index, &states) {
            (Some(index), _) => index,
            (None, Some(states)) => {
                records = self.base_records(states);
                self.generation += 1;
                let identity = Identity { owner: self.data.owner, generation: self.generation };
                Cursor { identity, checkpoint: 0, end: 0, base_bytes: 0, deltas: 0 }
            }
            // A base needs the state of every object.
            (None, None) => {
                // The caller sees one update, and may join its writes. So no later merge may begin at the second part.
                let whole = source.read_index(self.data.owner)?;
                return self.update_merging(whole, source, TailLimits::default(), pass.write);
            }
        };
        if index.end == 0 || has_changed {
            self.head.file_next = self.data.next;
            let position = index.end;
            let bytes = memory::encode(&mut index, &records, &self.head)?;
            (pass.write)(&index::file_name(self.generation), position, &bytes)?;
        }
        self.index = Some(index);
        self.followed = Some(cursor);
        if index.end <= SMALL_INDEX_BYTES {
            self.small_states = states.map(States::detached);
        }
        self.uncompactable.extend(pass.victims);
        self.drop_dead_files();
        Ok(())
    }

    /// A whole index records a removal only by leaving the object out.
    fn mark_missing_as_removed(&self, objects: &mut BTreeMap<u64, Option<Change>>) {
        for key in self.objects.keys() {
            objects.entry(*key).or_insert(None);
        }
    }

    /// The state of every object after these changes, if all are known.
    fn take_states(&mut self, objects: &BTreeMap<u64, Option<Change>>, is_whole: bool) -> Option<States> {
        let earlier = self.small_states.take().map(|states| States { updates: states.updates + 1, ..states });
        let mut states = if is_whole { States::default() } else { earlier? };
        states.apply(objects);
        Some(states)
    }

    fn copy_objects(
        &mut self,
        objects: &BTreeMap<u64, Option<Change>>,
        pass: &mut Pass<'_, '_>,
    ) -> io::Result<Changed> {
        let mut changed = Changed::new();
        for (key, change) in objects {
            let old = self.objects.get(key).cloned();
            match change {
                Some(change) => self.copy_object(*key, change, pass)?,
                None => self.set(*key, None),
            }
            if old.as_ref() != self.objects.get(key) {
                changed.insert(*key, old);
            }
        }
        Ok(changed)
    }

    fn copy_object(&mut self, key: u64, change: &Change, pass: &mut Pass<'_, '_>) -> io::Result<()> {
        let old = if change.is_recreated { None } else { self.objects.get(&key) };
        let state_digest = match old {
            Some(old) if !change.has_state => old.state_digest,
            _ => digest(&change.entry.state),
        };
        let mut needed = plan::still_needed(old.map_or(&[], |old| &old.extents), change);
        if pass.is_whole {
            // This replica may have the bytes.
            needed.retain(|extent| !self.data.is_hole(extent));
        }
        let wanted = &change.entry.extents;
        let mut kept = needed.clone();
        if pass.is_steady {
            let in_tail = kept.iter().rev().take_while(|extent| self.data.is_in_tail(extent)).count();
            plan::drop_for_merge(&mut kept, in_tail, wanted, pass.is_whole);
        }
        kept.retain(|extent| !pass.victims.contains(&extent.file));
        let mut added = Vec::new();
        let mut result = self.data.copy(key, &plan::missing(&kept, wanted), &mut pass.reader, pass.write, &mut added);
        // Corrupt bytes must not replace intact ones.
        if kept != needed && added.iter().any(|extent| self.data.is_hole(extent)) {
            kept = needed;
            added.clear();
            let parts = plan::missing(&kept, wanted);
            result = result.and_then(|()| self.data.copy(key, &parts, &mut pass.reader, pass.write, &mut added));
        }
        kept.extend(added);
        kept.sort_by_key(|extent| extent.start);
        self.set(key, Some(Object { state_digest, extents: kept.into() }));
        result
    }

    /// Merges the end of the active file, if that is due.
    fn merge_tail(&mut self, changed: &mut Changed, write: WriteAt<'_>) -> io::Result<()> {
        let Some((file, position)) = self.data.tail.end_update() else { return Ok(()) };
        let bytes = if position == 0 { encode_file_header(self.data.owner, file) } else { Vec::new() };
        let mut merge = Merge { file, position, bytes, blocks: Vec::new() };
        let old_blocks = Vec::from_iter(self.data.tail.blocks_from(position));
        let mut merged = Vec::new();
        for key in BTreeSet::from_iter(old_blocks.iter().map(|block| block.key)) {
            let Some(old) = self.objects.get(&key) else { continue };
            merged.push((key, Object { extents: merge.add_object(key, &old.extents, &old_blocks).into(), ..*old }));
        }
        // Only a file that is too short shows that a write was lost, so a merge is never empty.
        if merge.blocks.is_empty() {
            return Ok(());
        }
        // After a failure, the file may end in anything.
        let active = self.data.active.take();
        assert_eq!(active, Some(file), "an update that has written blocks leaves their file active");
        write(&names::file_name(file), position, &merge.bytes)?;
        self.data.active = active;
        self.data.lengths.insert(file, position + merge.bytes.len() as u64);
        self.data.tail.replace(merge);
        for (key, object) in merged {
            changed.entry(key).or_insert_with(|| self.objects.get(&key).cloned());
            self.set(key, Some(object));
        }
        Ok(())
    }

    /// The records of a delta, if one can describe the changes.
    fn delta_records(&self, changed: &Changed, objects: &BTreeMap<u64, Option<Change>>) -> Option<Vec<Record>> {
        let record = |(key, old): (&u64, &Option<Object>)| {
            let Some(new) = self.objects.get(key) else { return Some(Record::Removed { key: *key }) };
            let change = objects.get(key).and_then(Option::as_ref).filter(|change| change.has_state);
            let state = change.map(|change| change.entry.state.clone());
            plan::record(*key, state, old.as_ref().map_or(&[], |old| &old.extents), &new.extents)
        };
        changed.iter().map(record).collect()
    }

    fn base_records(&self, states: &States) -> Vec<Record> {
        assert!(states.by_key.keys().eq(self.objects.keys()), "a base lists every object");
        let mut records = Vec::new();
        for ((key, state), object) in states.by_key.iter().zip(self.objects.values()) {
            records.extend(ObjectEntry { state: state.clone(), extents: object.extents.to_vec() }.records(*key));
        }
        records
    }

    fn drop_dead_files(&mut self) {
        self.usage.take_dead(None);
        let is_live = |file: &u32| self.usage.get(*file).is_some();
        self.data.lengths.retain(|file, _| is_live(file));
        self.data.active = self.data.active.filter(is_live);
        self.data.holes = self.data.holes.filter(is_live);
        self.uncompactable.retain(is_live);
    }
}

/// The objects that an update has changed, as they were before it.
type Changed = BTreeMap<u64, Option<Object>>;

/// What the objects of one update share.
struct Pass<'a, 'b> {
    reader: PayloadReader<'a>,
    write: WriteAt<'b>,
    victims: BTreeSet<u32>,
    is_steady: bool,
    is_whole: bool,
}

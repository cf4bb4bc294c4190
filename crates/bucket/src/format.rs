//! The objects of a stream and their names (`docs/formats/bucket.md`).

use crate::error::{Error, Result};
use bytes::Bytes;
use highwater_base::{Digest, Incarnation};
use highwater_client::snapshot::ChunkId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

const VERSION: u32 = 1;
/// That of a root with kept slots, which a writer of version 1 would delete.
const VERSION_KEPT: u32 = 2;

pub(crate) const ROOT: &str = "root";

/// Begins the name of an incarnation's folder.
const RESERVED: char = '_';

/// The folders of an incarnation.
pub(crate) const SLOTS: &str = "log";
pub(crate) const PACKS: &str = "pack";
pub(crate) const CHUNKS: &str = "chunk";
pub(crate) const SNAPSHOTS: &str = "snap";
pub(crate) const FOLDERS: [&str; 4] = [SLOTS, PACKS, CHUNKS, SNAPSHOTS];

/// Numbers in names have a fixed width, so that a listing is in their order.
const NUMBER_DIGITS: usize = 16;
/// A chunk's ID and generation.
const ENTRY_BYTES: usize = 16 + 8;

/// The one object that is ever replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Root {
    pub version: u32,
    /// Rises with each change, so that no version of the object repeats.
    pub counter: u64,
    pub incarnation: Incarnation,
    pub content_type: String,
    pub state: State,
    /// The owner's epoch, and the digest of its claim.
    pub epoch: u64,
    pub claim: String,
    /// The bytes below are in packs or in `kept`, and the others in slots.
    pub packed: u64,
    /// The bytes below may be gone.
    pub retained: u64,
    /// The stream is at least this long, so that the loss of its last slots shows.
    pub end: u64,
    /// The number of snapshots that were published.
    pub generation: u64,
    pub snapshot: Option<Published>,
    /// The runs of slots below `packed` that stay in place of a pack, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<Range<u64>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    Open,
    Closed,
    /// The root stays, so that a late request cannot bring the stream back.
    Deleted,
}

/// The current snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Published {
    /// Its object in [`SNAPSHOTS`].
    pub name: String,
    pub offset: u64,
    /// Of its manifest.
    pub digest: String,
}

impl Root {
    pub fn new(incarnation: Incarnation, content_type: &str, counter: u64) -> Self {
        Self {
            version: VERSION,
            counter,
            incarnation,
            content_type: content_type.to_owned(),
            state: State::Open,
            epoch: 0,
            claim: String::new(),
            packed: 0,
            retained: 0,
            end: 0,
            generation: 0,
            snapshot: None,
            kept: Vec::new(),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has no maps")
    }

    pub fn decode(bytes: &[u8]) -> Result<Self> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let corrupt = || Error::RootCorrupt;
        let Versioned { version } = serde_json::from_slice(bytes).map_err(|_| corrupt())?;
        if ![VERSION, VERSION_KEPT].contains(&version) {
            return Err(Error::Version(version));
        }
        let has_valid_snapshot = |root: &Self| {
            let is_valid = |it: &Published| parse_generation(&it.name).is_some() && Digest::parse(&it.digest).is_some();
            root.snapshot.as_ref().is_none_or(is_valid)
        };
        serde_json::from_slice(bytes).ok().filter(has_valid_snapshot).filter(Self::has_valid_runs).ok_or_else(corrupt)
    }

    fn has_valid_runs(&self) -> bool {
        let bounds = self.kept.iter().flat_map(|run| [run.start, run.end]);
        bounds.chain([self.packed]).is_sorted() && (self.version == VERSION) == self.kept.is_empty()
    }

    /// The run of kept slots that holds an offset.
    pub fn kept_run(&self, offset: u64) -> Option<&Range<u64>> {
        self.kept.iter().find(|run| run.contains(&offset))
    }

    /// Moves `packed` past a run of slots, which stay.
    pub fn keep(&mut self, run: &Range<u64>) {
        // Invariant 7: another attempt may have packed the first of them, and deletes those.
        let run = run.start.max(self.packed)..run.end;
        if run.is_empty() {
            return;
        }
        self.version = VERSION_KEPT;
        self.packed = run.end;
        match self.kept.last_mut() {
            Some(last) if last.end == run.start => last.end = run.end,
            _ => self.kept.push(run),
        }
    }

    /// Gives up the bytes below `offset`, and the slots below `boundary`, where one begins at or before that offset.
    pub fn expire(&mut self, offset: u64, boundary: u64) {
        self.retained = self.retained.max(offset);
        self.packed = self.packed.max(boundary);
        self.kept.retain(|run| run.end > offset);
        match self.kept.first_mut() {
            Some(first) => first.start = first.start.max(boundary),
            None => self.version = VERSION,
        }
    }

    /// Whether this can be `earlier`, or a later version of it. A bucket that was rolled back gives one that cannot.
    pub fn follows(&self, earlier: &Self) -> bool {
        let has_same_owner = self.epoch == earlier.epoch && self.claim == earlier.claim;
        let has_grown = self.counter > earlier.counter
            && self.packed >= earlier.packed
            && self.end >= earlier.end
            && self.generation >= earlier.generation;
        self == earlier || (has_grown && (has_same_owner || self.epoch > earlier.epoch))
    }

    /// Whether a restore can start at or after `offset`.
    pub fn has_snapshot_from(&self, offset: u64) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.offset >= offset)
    }

    /// The digest of the snapshot's manifest.
    pub fn snapshot_digest(&self) -> Option<Digest> {
        Digest::parse(&self.snapshot.as_ref()?.digest)
    }

    /// The name of one of this incarnation's folders.
    pub fn folder(&self, folder: &str) -> String {
        format!("{RESERVED}{}/{folder}", self.incarnation)
    }

    /// The name of an object in one of them.
    pub fn object(&self, folder: &str, name: &str) -> String {
        format!("{}/{name}", self.folder(folder))
    }

    pub fn slot(&self, start: u64) -> String {
        self.object(SLOTS, &slot_name(start))
    }
}

/// A manifest, and the generation in which each of its chunks was uploaded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub chunks: BTreeMap<ChunkId, u64>,
    pub manifest: Bytes,
}

impl Snapshot {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = (self.chunks.len() as u64).to_le_bytes().to_vec();
        for (id, generation) in &self.chunks {
            bytes.extend_from_slice(id);
            bytes.extend_from_slice(&generation.to_le_bytes());
        }
        bytes.extend_from_slice(&self.manifest);
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (count, rest) = bytes.split_first_chunk()?;
        let count = usize::try_from(u64::from_le_bytes(*count)).ok()?;
        let (entries, manifest) = rest.split_at_checked(count.checked_mul(ENTRY_BYTES)?)?;
        let mut chunks = BTreeMap::new();
        for entry in entries.as_chunks::<ENTRY_BYTES>().0 {
            let id: ChunkId = *entry.first_chunk()?;
            if chunks.last_key_value().is_some_and(|(last, _)| *last >= id) {
                return None;
            }
            chunks.insert(id, u64::from_le_bytes(*entry.last_chunk()?));
        }
        Some(Self { chunks, manifest: Bytes::copy_from_slice(manifest) })
    }
}

/// Whether a name has the form of an incarnation's folder, or of an escaped one.
fn is_reserved(name: &str) -> bool {
    let digits = name.trim_start_matches(RESERVED);
    name.starts_with(RESERVED) && digits.len() == NUMBER_DIGITS && digits.bytes().all(|digit| digit.is_ascii_digit())
}

/// Whether a folder beside a root holds an incarnation's objects.
pub(crate) fn is_incarnation(folder: &str) -> bool {
    is_reserved(folder) && folder.len() == 1 + NUMBER_DIGITS
}

pub(crate) fn parse_incarnation(folder: &str) -> Option<Incarnation> {
    Incarnation::parse(folder.strip_prefix(RESERVED).filter(|_| is_incarnation(folder))?)
}

/// The folder for one part of a URL's path. A user's name must never pass for an incarnation's.
pub(crate) fn escape(segment: &str) -> String {
    if is_reserved(segment) { format!("{RESERVED}{segment}") } else { segment.to_owned() }
}

pub(crate) fn unescape(folder: &str) -> &str {
    folder.strip_prefix(RESERVED).filter(|segment| is_reserved(segment)).unwrap_or(folder)
}

fn parse_number(text: &str) -> Option<u64> {
    let is_canonical =
        text.len() == NUMBER_DIGITS && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(text, 16).ok().filter(|_| is_canonical)
}

pub(crate) fn slot_name(start: u64) -> String {
    format!("{start:016x}")
}

pub(crate) fn parse_slot(name: &str) -> Option<u64> {
    parse_number(name)
}

/// The end comes first, so that a listing that starts after an offset begins with the pack that holds it.
pub(crate) fn pack_name(range: &Range<u64>) -> String {
    format!("{:016x}-{:016x}", range.end, range.start)
}

/// Sorts after the name of every pack that ends by `offset`, and before the others.
pub(crate) fn after_packs_until(offset: u64) -> String {
    pack_name(&Range { start: u64::MAX, end: offset })
}

pub(crate) fn parse_pack(name: &str) -> Option<Range<u64>> {
    let (end, start) = name.split_once('-')?;
    Some(parse_number(start)?..parse_number(end)?).filter(|range| !range.is_empty())
}

/// The name of a chunk or a snapshot object.
pub(crate) fn generation_name(generation: u64, hash: u128) -> String {
    format!("{generation:016x}-{hash:032x}")
}

pub(crate) fn parse_generation(name: &str) -> Option<u64> {
    let (generation, hash) = name.split_once('-')?;
    parse_number(generation)
        .filter(|_| hash.len() == 2 * NUMBER_DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

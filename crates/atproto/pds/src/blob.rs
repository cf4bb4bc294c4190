//! Blob metadata, and the references that record writes add and remove.
//!
//! An uploaded blob is *temporary*: it is invisible until a record refers to it, and expires otherwise. It is deleted
//! with its last reference, unless it has been uploaded again since. A blob is *awaited* if an imported record refers
//! to it and its content has not been uploaded yet.
//!
//! Source: atproto blob specification; `com.atproto.repo.uploadBlob`.

mod media;
#[cfg(test)]
mod tests;

pub use media::{HEAD_BYTES, media_type};

use crate::account::{decode_cid, decode_tid, encode_cid, encode_tid};
use crate::time::Micros;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_repo::cid::{CID_BYTES, Codec};
use highwater_repo::data::Value;
use highwater_repo::{Cid, Tid};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// The limit on an account's temporary blobs: five for each of the 200 records of the largest commit.
pub const TEMPORARY_MAX: usize = 1_000;

/// A blob's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blob {
    /// Its size, or 0 while it is awaited.
    pub bytes: u64,
    /// Its media type.
    pub media_type: String,
    /// The time of its latest upload.
    pub uploaded: Micros,
    /// The paths of the records that refer to it, each with the revision that added the reference. A blob without
    /// references is invisible.
    pub records: BTreeMap<String, Tid>,
}

/// The limit on an account's encoded blob list, enough for an image in each of 700,000 posts. It leaves room for
/// pending changes below the store's object limit of 64 MiB.
pub const LIST_BYTES_MAX: u64 = 32 << 20;
/// The limit on references added by one commit: fifty for each of 200 records.
pub const REFERENCES_MAX: usize = 10_000;

/// All blobs of an account.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Blobs(pub BTreeMap<Cid, Blob>);

/// A change of an account's blobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A blob was uploaded and its bytes are durable.
    Uploaded {
        /// Its CID.
        cid: Cid,
        /// Its size.
        bytes: u64,
        /// Its media type.
        media_type: String,
        /// The upload time.
        at: Micros,
    },
    /// A record refers to the blob as of this revision.
    Referenced(Cid, String, Tid),
    /// A record no longer refers to the blob.
    Dereferenced(Cid, String),
    /// The blob is deleted. Ignored while a record refers to it.
    Removed(Cid),
    /// An imported record refers to a blob that has not been uploaded. Ignored if the blob is known.
    Awaited(Cid),
}

/// A record before and after a write.
#[derive(Debug, Clone, Copy)]
pub struct Written<'a> {
    /// The path, `collection/record-key`.
    pub path: &'a str,
    /// The old record.
    pub before: Option<&'a Value>,
    /// The new record.
    pub after: Option<&'a Value>,
}

/// Why a blob reference was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReferenceError {
    /// The blob was never uploaded or has been deleted.
    #[error("the record at {path} refers to the blob {cid}, which this account does not have: upload it first")]
    Absent {
        /// The record's path.
        path: String,
        /// The blob.
        cid: Cid,
    },
    /// The commit has too many blob references.
    #[error("the commit has more than {REFERENCES_MAX} blob references: write fewer records at once")]
    TooMany,
    /// The account's blob list would exceed its size limit.
    #[error("the account's blob reference list is full ({LIST_BYTES_MAX} bytes): delete records that refer to blobs")]
    ListFull,
    /// The record states the wrong size or media type.
    #[error("the record at {path} does not match the blob {cid}: the record says {said}, but {found}")]
    Unlike {
        /// The record's path.
        path: String,
        /// The blob.
        cid: Cid,
        /// What the record states.
        said: String,
        /// The actual value.
        found: String,
    },
}

const TYPE_IS: &str = "its type is";

/// The size and media type that a record states for a blob.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Reference {
    bytes: Option<i64>,
    media_type: Option<String>,
}

/// Finds every blob reference in a record.
///
/// The legacy form with only `cid` and `mimeType` is treated as ordinary data.
fn references(record: &Value) -> BTreeMap<Cid, BTreeSet<Reference>> {
    // Use an explicit stack, because records can be deeply nested.
    let (mut found, mut open) = (BTreeMap::<_, BTreeSet<_>>::new(), vec![record]);
    while let Some(value) = open.pop() {
        match value {
            Value::List(values) => open.extend(values),
            Value::Map(map) => match (map.get("$type"), map.get("ref")) {
                (Some(Value::Text(kind)), Some(Value::Link(cid))) if kind == "blob" && cid.codec() == Codec::Raw => {
                    let bytes = map.get("size").and_then(|size| match size {
                        Value::Integer(size) => Some(*size),
                        _ => None,
                    });
                    let media_type = map.get("mimeType").and_then(|kind| match kind {
                        Value::Text(kind) => Some(kind.clone()),
                        _ => None,
                    });
                    found.entry(*cid).or_default().insert(Reference { bytes, media_type });
                }
                _ => open.extend(map.iter().map(|(_, value)| value)),
            },
            _ => {}
        }
    }
    found
}

/// The CID of a blob without content. Imported records may refer to it, and it needs no upload.
#[must_use]
pub fn empty_cid() -> Cid {
    Cid::of(Codec::Raw, b"")
}

/// Every blob that a record refers to, including in the legacy form. Only an import adds references in that form.
#[must_use]
pub fn referenced(record: &Value) -> BTreeSet<Cid> {
    let (mut found, mut open) = (BTreeSet::from_iter(references(record).into_keys()), vec![record]);
    while let Some(value) = open.pop() {
        match value {
            Value::List(values) => open.extend(values),
            Value::Map(map) => match (map.len(), map.get("cid"), map.get("mimeType")) {
                (2, Some(Value::Text(cid)), Some(Value::Text(_))) => {
                    if let Ok(cid) = cid.parse::<Cid>()
                        && cid.codec() == Codec::Raw
                    {
                        found.insert(cid);
                    }
                }
                _ => open.extend(map.iter().map(|(_, value)| value)),
            },
            _ => {}
        }
    }
    found
}

/// The encoded size of a blob entry, excluding its media type and references.
const BLOB_BYTES: u64 = CID_BYTES as u64 + 8 + 4 + 8 + 4;

/// The encoded size of a reference.
fn reference_bytes(path: &str) -> u64 {
    4 + path.len() as u64 + 8
}

/// Totals of an account's blobs, kept up to date so that no request has to count them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Usage {
    /// Size of all blobs, referenced or not.
    pub stored_bytes: u64,
    /// As [`Blobs::bytes`].
    pub list_bytes: u64,
    /// As [`Blobs::temporary`].
    pub temporary: u64,
}

impl Usage {
    pub(crate) fn of(blobs: &Blobs) -> Self {
        let stored_bytes = blobs.0.values().map(|blob| blob.bytes).fold(0, u64::saturating_add);
        Self { stored_bytes, list_bytes: blobs.bytes(), temporary: blobs.temporary() as u64 }
    }

    /// Applies a change to the blobs and to their totals.
    pub(crate) fn apply(&mut self, blobs: &mut Blobs, change: &Change) {
        let (cid, path) = change.subject();
        let affected = |blobs: &Blobs| {
            let Some(blob) = blobs.0.get(&cid) else { return [0; 3] };
            let reference = path.filter(|path| blob.records.contains_key(*path)).map_or(0, reference_bytes);
            [blob.bytes, BLOB_BYTES + blob.media_type.len() as u64 + reference, blob.records.is_empty().into()]
        };
        let before = affected(blobs);
        blobs.apply(change);
        let totals = [&mut self.stored_bytes, &mut self.list_bytes, &mut self.temporary];
        for ((total, before), after) in totals.into_iter().zip(before).zip(affected(blobs)) {
            *total = total.saturating_sub(before).saturating_add(after);
        }
    }
}

impl Blob {
    /// Whether no bytes are stored for it: imported records refer to it and it has not been uploaded, or it is empty.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.bytes == 0
    }

    /// Whether it was uploaded. An empty upload has only a media type.
    #[must_use]
    pub fn is_uploaded(&self) -> bool {
        self.bytes > 0 || !self.media_type.is_empty()
    }

    /// A copy with only the references from `paths`, plus one other if there is one. The extra one keeps the blob from
    /// looking unreferenced when those are removed.
    fn excerpt(&self, paths: &BTreeSet<&str>) -> Self {
        let other = self.records.iter().find(|(path, _)| !paths.contains(path.as_str()));
        let records = paths.iter().filter_map(|path| self.records.get_key_value(*path)).chain(other);
        let records = records.map(|(path, rev)| (path.clone(), *rev)).collect();
        Self { media_type: self.media_type.clone(), records, ..*self }
    }

    /// Whether the latest upload is newer than every reference, and so is meant for a future record.
    fn was_uploaded_again(&self) -> bool {
        self.records.values().all(|rev| rev.micros() < self.uploaded.0)
    }

    fn check(&self, path: &str, cid: Cid, reference: &Reference) -> Result<(), ReferenceError> {
        let mismatch = |declared: String, found: String| ReferenceError::Unlike {
            path: path.to_owned(),
            cid,
            said: declared,
            found,
        };
        if reference.bytes.is_some_and(|declared| u64::try_from(declared) != Ok(self.bytes)) {
            let declared = reference.bytes.unwrap_or_default();
            return Err(mismatch(format!("it has {declared} bytes"), format!("it has {}", self.bytes)));
        }
        match &reference.media_type {
            Some(declared) if *declared != self.media_type => {
                Err(mismatch(format!("{TYPE_IS} {declared:?}"), format!("it is {:?}", self.media_type)))
            }
            _ => Ok(()),
        }
    }
}

impl Blobs {
    /// Computes the blob changes of a commit: references added and removed, and blobs deleted with their last
    /// reference. They must be logged together with the commit.
    /// # Errors
    /// [`ReferenceError`] for the first invalid reference. An unchanged reference is not checked again.
    pub fn written(&self, writes: &[Written], rev: Tid) -> Result<Vec<Change>, ReferenceError> {
        self.changes(writes, rev, self.bytes())
    }

    /// As [`Self::written`], after the `pending` changes, in time that does not depend on the number of references.
    /// # Errors
    /// As [`Self::written`].
    pub fn written_after(
        &self,
        usage: Usage,
        pending: &[&Change],
        writes: &[Written],
        rev: Tid,
    ) -> Result<Vec<Change>, ReferenceError> {
        let mut touched = BTreeMap::<Cid, BTreeSet<&str>>::new();
        for write in writes {
            for cid in write.before.into_iter().chain(write.after).flat_map(referenced) {
                touched.entry(cid).or_default().insert(write.path);
            }
        }
        let mut list_bytes = usage.list_bytes;
        for change in pending {
            let (cid, path) = change.subject();
            touched.entry(cid).and_modify(|paths| paths.extend(path));
            if let Change::Referenced(_, path, _) = change {
                list_bytes += reference_bytes(path);
            }
        }
        let mut excerpt =
            Self(touched.iter().filter_map(|(cid, paths)| Some((*cid, self.0.get(cid)?.excerpt(paths)))).collect());
        pending
            .iter()
            .filter(|change| touched.contains_key(&change.subject().0))
            .for_each(|change| excerpt.apply(change));
        excerpt.changes(writes, rev, list_bytes)
    }

    fn changes(&self, writes: &[Written], rev: Tid, list_bytes: u64) -> Result<Vec<Change>, ReferenceError> {
        let (mut changes, mut touched) = (Vec::new(), BTreeMap::new());
        let (mut added, mut added_bytes) = (0, 0);
        for write in writes {
            let before = write.before.map(references).unwrap_or_default();
            let after = write.after.map(references).unwrap_or_default();
            for (cid, declared) in &after {
                let declared_before = before.get(cid);
                let mut declared =
                    declared.iter().filter(|declared| declared_before.is_none_or(|before| !before.contains(declared)));
                let Some(first) = declared.next() else { continue };
                let blob = self.0.get(cid).filter(|blob| blob.is_uploaded());
                let blob = blob.ok_or_else(|| ReferenceError::Absent { path: write.path.to_owned(), cid: *cid })?;
                std::iter::once(first)
                    .chain(declared)
                    .try_for_each(|declared| blob.check(write.path, *cid, declared))?;
                if declared_before.is_some() {
                    continue;
                }
                added += 1;
                added_bytes += reference_bytes(write.path);
                touched.entry(*cid).or_insert_with(|| self.referring(cid)).insert(write.path);
                changes.push(Change::Referenced(*cid, write.path.to_owned(), rev));
            }
            let [old, kept] = [write.before, write.after].map(|record| record.map(referenced).unwrap_or_default());
            let is_counted = |cid: &&Cid| {
                self.0.get(cid).is_some_and(|blob| before.contains_key(cid) || blob.records.contains_key(write.path))
            };
            for cid in old.difference(&kept).filter(is_counted) {
                touched.entry(*cid).or_insert_with(|| self.referring(cid)).remove(write.path);
                changes.push(Change::Dereferenced(*cid, write.path.to_owned()));
            }
        }
        if added > REFERENCES_MAX {
            return Err(ReferenceError::TooMany);
        }
        if added > 0 && list_bytes + added_bytes > LIST_BYTES_MAX {
            return Err(ReferenceError::ListFull);
        }
        let last = touched
            .into_iter()
            .filter(|(cid, records)| records.is_empty() && !self.0.get(cid).is_some_and(Blob::was_uploaded_again));
        changes.extend(last.map(|(cid, _)| Change::Removed(cid)));
        Ok(changes)
    }

    /// Computes the changes after which the account has exactly these references, each a blob and a record path.
    /// # Errors
    /// [`ReferenceError::ListFull`].
    pub fn imported(&self, references: &BTreeSet<(Cid, String)>, rev: Tid) -> Result<Vec<Change>, ReferenceError> {
        let mut changes = Vec::new();
        for (cid, blob) in &self.0 {
            let gone = blob.records.keys().filter(|path| !references.contains(&(*cid, (*path).clone())));
            changes.extend(gone.map(|path| Change::Dereferenced(*cid, path.clone())));
        }
        let mut previous = None;
        for (cid, path) in references {
            let known = self.0.get(cid);
            if known.is_none() && previous != Some(cid) {
                changes.push(Change::Awaited(*cid));
            }
            if known.is_none_or(|blob| !blob.records.contains_key(path)) {
                changes.push(Change::Referenced(*cid, path.clone(), rev));
            }
            previous = Some(cid);
        }
        let list_bytes: u64 = references.iter().map(|(_, path)| BLOB_BYTES + reference_bytes(path)).sum();
        if list_bytes > LIST_BYTES_MAX { Err(ReferenceError::ListFull) } else { Ok(changes) }
    }

    /// The encoded size of the list.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let blob = |blob: &Blob| {
            let records: u64 = blob.records.keys().map(|path| reference_bytes(path)).sum();
            BLOB_BYTES + blob.media_type.len() as u64 + records
        };
        self.0.values().map(blob).sum()
    }

    fn referring(&self, cid: &Cid) -> BTreeSet<&str> {
        self.0.get(cid).into_iter().flat_map(|blob| blob.records.keys().map(String::as_str)).collect()
    }

    /// Returns a blob if it is public, meaning that a record refers to it.
    #[must_use]
    pub fn public(&self, cid: &Cid) -> Option<&Blob> {
        self.0.get(cid).filter(|blob| !blob.records.is_empty())
    }

    /// Lists public blobs after the CID `after`. With `since`, lists only those that gained a reference after that
    /// revision.
    pub fn list(&self, after: Option<Cid>, since: Option<Tid>) -> impl Iterator<Item = &Cid> {
        use std::ops::Bound::{Excluded, Unbounded};
        let blobs = self.0.range((after.map_or(Unbounded, Excluded), Unbounded));
        let newer = move |blob: &Blob| blob.records.values().any(|rev| since.is_none_or(|since| *rev > since));
        blobs.filter(move |(_, blob)| newer(blob)).map(|(cid, _)| cid)
    }

    /// The number of temporary blobs.
    #[must_use]
    pub fn temporary(&self) -> usize {
        self.0.values().filter(|blob| blob.records.is_empty()).count()
    }

    /// Lists temporary blobs uploaded at least `lifetime_seconds` ago.
    #[must_use]
    pub fn expired(&self, now: Micros, lifetime_seconds: u64) -> Vec<Cid> {
        let over = |blob: &Blob| blob.records.is_empty() && blob.uploaded.plus_seconds(lifetime_seconds) <= now;
        self.0.iter().filter(|(_, blob)| over(blob)).map(|(cid, _)| *cid).collect()
    }

    /// Applies a change.
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Uploaded { cid, bytes, media_type, at } => match self.0.get_mut(cid) {
                Some(blob) if blob.is_awaited() => {
                    blob.bytes = *bytes;
                    blob.media_type.clone_from(media_type);
                    // Use the time of its oldest reference, so that the blob does not count as uploaded again and is
                    // deleted with its last reference.
                    blob.uploaded = blob.records.values().map(|rev| Micros(rev.micros())).min().unwrap_or(*at);
                }
                // Keep the media type that existing records state.
                Some(blob) if !blob.records.is_empty() => blob.uploaded = *at,
                _ => {
                    let (media_type, records) = (media_type.clone(), BTreeMap::new());
                    self.0.insert(*cid, Blob { bytes: *bytes, media_type, uploaded: *at, records });
                }
            },
            Change::Awaited(cid) => {
                let empty = Blob { bytes: 0, media_type: String::new(), uploaded: Micros(0), records: BTreeMap::new() };
                self.0.entry(*cid).or_insert(empty);
            }
            Change::Referenced(cid, record, rev) => {
                if let Some(blob) = self.0.get_mut(cid) {
                    blob.records.insert(record.clone(), *rev);
                }
            }
            Change::Dereferenced(cid, record) => {
                if let Some(blob) = self.0.get_mut(cid) {
                    blob.records.remove(record);
                }
            }
            Change::Removed(cid) => {
                if self.0.get(cid).is_some_and(|blob| blob.records.is_empty()) {
                    self.0.remove(cid);
                }
            }
        }
    }

    /// Encodes the list.
    pub fn encode(&self, out: &mut Writer) {
        out.u32(self.0.len() as u32);
        for (cid, blob) in &self.0 {
            encode_cid(cid, out);
            out.u64(blob.bytes).bytes(blob.media_type.as_bytes()).u64(blob.uploaded.0).u32(blob.records.len() as u32);
            for (record, rev) in &blob.records {
                out.bytes(record.as_bytes());
                encode_tid(*rev, out);
            }
        }
    }

    /// Decodes a list.
    /// # Errors
    /// The list is corrupt.
    pub fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let mut all = BTreeMap::new();
        for _ in 0..input.u32()? {
            let cid = decode_cid(input)?;
            let (bytes, media_type, uploaded) = (input.u64()?, input.string()?, Micros(input.u64()?));
            let mut records = BTreeMap::new();
            for _ in 0..input.u32()? {
                if records.insert(input.string()?, decode_tid(input)?).is_some() {
                    return Err(DecodeError::Invalid("record that refers to a blob"));
                }
            }
            if all.insert(cid, Blob { bytes, media_type, uploaded, records }).is_some() {
                return Err(DecodeError::Invalid("blob"));
            }
        }
        Ok(Self(all))
    }
}

impl ReferenceError {
    /// Whether the record states the wrong media type.
    #[must_use]
    pub fn is_media_type(&self) -> bool {
        matches!(self, Self::Unlike { said: declared, .. } if declared.starts_with(TYPE_IS))
    }
}

impl Change {
    fn subject(&self) -> (Cid, Option<&str>) {
        match self {
            Self::Uploaded { cid, .. } | Self::Removed(cid) | Self::Awaited(cid) => (*cid, None),
            Self::Referenced(cid, path, _) | Self::Dereferenced(cid, path) => (*cid, Some(path)),
        }
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Uploaded { cid, bytes, media_type, at } => {
                encode_cid(cid, out.u8(1));
                out.u64(*bytes).bytes(media_type.as_bytes()).u64(at.0);
            }
            Self::Referenced(cid, record, rev) => {
                encode_cid(cid, out.u8(2));
                encode_tid(*rev, out.bytes(record.as_bytes()));
            }
            Self::Dereferenced(cid, record) => {
                encode_cid(cid, out.u8(3));
                out.bytes(record.as_bytes());
            }
            Self::Removed(cid) => encode_cid(cid, out.u8(4)),
            Self::Awaited(cid) => encode_cid(cid, out.u8(5)),
        }
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let kind = input.u8()?;
        let cid = decode_cid(input)?;
        Ok(match kind {
            1 => Self::Uploaded { cid, bytes: input.u64()?, media_type: input.string()?, at: Micros(input.u64()?) },
            2 => Self::Referenced(cid, input.string()?, decode_tid(input)?),
            3 => Self::Dereferenced(cid, input.string()?),
            4 => Self::Removed(cid),
            5 => Self::Awaited(cid),
            _ => return Err(DecodeError::Invalid("change of blobs")),
        })
    }
}

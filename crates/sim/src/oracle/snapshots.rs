//! Part of the simulator's oracle (its model of the expected state): tracks and checks one stream's retention start
//! offset, its latest snapshot and its staged parts.
//!
//! A *part* is a chunk of a stream snapshot, uploaded (*staged*) in its own request before the snapshot is published.

use super::register::{Register, WriteIntent, WriteRecord};
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::probe::Probe;
use bytes::Bytes;
use highwater_base::{Incarnation, Offset};
use highwater_node::SnapshotHasher;
use highwater_node::shard::{SnapshotAnswer, SnapshotQuery, SnapshotQueryKind};
use highwater_store::ReadError;
use highwater_stream::{Head, SnapshotHead, SnapshotScope};
use std::collections::BTreeMap;

/// The content type of every snapshot here.
pub const SNAPSHOT_TYPE: &str = "application/vnd.example.snapshot";

/// A part whose staging was acknowledged.
#[derive(Debug, Clone)]
pub struct Part {
    /// Its bytes.
    pub bytes: Bytes,
    /// Whether an operation with an unknown outcome may have removed it.
    maybe_removed: bool,
    /// Whether it may have expired.
    maybe_expired: bool,
}

impl Part {
    /// Whether it must be there.
    #[must_use]
    pub fn must_exist(&self) -> bool {
        !self.maybe_removed && !self.maybe_expired
    }
}

/// The snapshots of one history.
#[derive(Debug, Clone, Default)]
pub struct Snapshots {
    retained: Offset,
    latest: Option<(SnapshotHead, Bytes)>,
    parts: BTreeMap<u64, Part>,
}

/// The stream to query.
#[derive(Debug, Clone, Copy)]
pub struct StreamRef<'a> {
    /// Its path.
    pub path: &'a str,
    /// Its incarnation ID.
    pub token: Incarnation,
}

impl Snapshots {
    /// The first offset that can be read.
    #[must_use]
    pub fn retained(&self) -> Offset {
        self.retained
    }

    /// The fields that identify the latest snapshot.
    #[must_use]
    pub fn latest(&self) -> Option<SnapshotHead> {
        self.latest.as_ref().map(|(head, _)| *head)
    }

    /// The known staged parts, by ID.
    #[must_use]
    pub fn parts(&self) -> &BTreeMap<u64, Part> {
        &self.parts
    }

    /// Bytes of the latest snapshot.
    #[must_use]
    pub fn latest_bytes(&self) -> u64 {
        self.latest.as_ref().map_or(0, |(_, bytes)| bytes.len() as u64)
    }

    /// Records a staged part.
    pub fn staged(&mut self, part: Incarnation, bytes: Bytes) {
        self.parts.insert(part.get(), Part { bytes, maybe_removed: false, maybe_expired: false });
    }

    /// Removes parts that were committed to a snapshot.
    pub fn remove_parts(&mut self, parts: &[Incarnation]) {
        parts.iter().for_each(|part| drop(self.parts.remove(&part.get())));
    }

    /// Removes all parts.
    pub fn discarded(&mut self) {
        self.parts.clear();
    }

    /// Marks the given parts, or all of them, as possibly removed.
    pub fn mark_uncertain(&mut self, parts: Option<&[Incarnation]>) {
        let is_listed = |number: u64| parts.is_none_or(|parts| parts.iter().any(|part| part.get() == number));
        let hit = self.parts.iter_mut().filter(|(number, _)| is_listed(**number));
        hit.for_each(|(_, part)| part.maybe_removed = true);
    }

    /// Marks every part as possibly expired, after a clock jump.
    pub fn mark_possibly_expired(&mut self) {
        self.parts.values_mut().for_each(|part| part.maybe_expired = true);
    }

    /// Checks the stream's metadata against the known state, and records the changes.
    /// # Errors
    /// `RetainedNeverGoesBack`, `SnapshotIsWhole`, `NothingUnwritten`.
    pub fn observe(
        &mut self,
        stream: StreamRef<'_>,
        head: &Head,
        register: &Register,
        server: &mut Probe<'_>,
    ) -> Checked {
        let path = stream.path;
        if head.retained != self.retained {
            hold(Invariant::RetainedNeverGoesBack, head.retained > self.retained, || {
                format!("the retention start offset of {path} went back from {} to {}", self.retained, head.retained)
            })?;
            let is_request =
                |record: &WriteRecord| record.deed == WriteIntent::Retain(head.retained) && record.may_be_applied();
            let requested = register.of_path(path).any(is_request);
            hold(Invariant::RetainedNeverGoesBack, requested, || {
                format!("{path} is truncated below {}, which no client requested", head.retained)
            })?;
            self.retained = head.retained;
        }
        let latest = self.latest();
        if head.snapshot != latest {
            self.record_replacement(stream, latest, head.snapshot, register, server)?;
        }
        let covered = head.retained == Offset(0)
            || head.snapshot.is_some_and(|snapshot_head| snapshot_head.offset >= head.retained);
        hold(Invariant::SnapshotIsWhole, covered, || {
            format!("{path} is trimmed below {}, which its snapshot {:?} does not cover", head.retained, head.snapshot)
        })
    }

    fn record_replacement(
        &mut self,
        stream: StreamRef<'_>,
        before: Option<SnapshotHead>,
        now: Option<SnapshotHead>,
        register: &Register,
        server: &mut Probe<'_>,
    ) -> Checked {
        let path = stream.path;
        let Some(snapshot_head) = now else {
            return violated(Invariant::SnapshotIsWhole, format!("the snapshot {before:?} of {path} is gone"));
        };
        hold(Invariant::SnapshotIsWhole, before.is_none_or(|before| before.offset < snapshot_head.offset), || {
            format!("the snapshot {snapshot_head:?} of {path} replaced {before:?}, whose offset is not lower")
        })?;
        let published = register.of_path(path).find_map(|record| match &record.deed {
            WriteIntent::Publish { head, honest: true, parts } if *head == snapshot_head && record.may_be_applied() => {
                Some((record, parts))
            }
            _ => None,
        });
        let Some((record, parts)) = published else {
            return violated(Invariant::NothingUnwritten, format!("no client published {snapshot_head:?} of {path}"));
        };
        self.remove_parts(parts);
        self.latest = Some((snapshot_head, record.body.clone()));
        self.verify_latest(stream, server).map(|_| ())
    }

    /// Reads and checks the latest snapshot. Returns `false` if the server is unavailable.
    /// # Errors
    /// `SnapshotIsWhole`.
    pub fn verify_latest(
        &self,
        StreamRef { path, token: incarnation }: StreamRef<'_>,
        server: &mut Probe<'_>,
    ) -> Checked<bool> {
        let Some((snapshot_head, _)) = &self.latest else { return Ok(true) };
        let about = SnapshotQueryKind::Latest(snapshot_head.offset);
        let query = SnapshotQuery { path: path.to_owned(), incarnation: Some(incarnation), about };
        let scope = match server.probe_snapshot(query) {
            Some(Ok(SnapshotAnswer::Latest(scope))) => scope,
            Some(other) => {
                return violated(
                    Invariant::SnapshotIsWhole,
                    format!("{path}: {snapshot_head:?} is answered with {other:?}"),
                );
            }
            None => return Ok(false),
        };
        let mut bytes = Vec::new();
        for part in &scope.parts {
            match server.probe_object(path, part.object, part.length) {
                Some(Ok(Some(chunk))) => bytes.extend_from_slice(&chunk),
                Some(Ok(None)) => {
                    let seen = format!("{path}: the bytes of the snapshot {snapshot_head:?} are gone");
                    return violated(Invariant::SnapshotIsWhole, seen);
                }
                Some(Err(error @ ReadError::Damaged { .. })) => {
                    return violated(Invariant::SnapshotIsWhole, format!("{path}: {error}"));
                }
                Some(Err(_)) | None => return Ok(false),
            }
        }
        self.check_bytes(path, &scope, &bytes).map(|()| true)
    }

    /// Checks a snapshot against its digest and, if it is the latest, against the published bytes.
    /// # Errors
    /// `SnapshotIsWhole`.
    pub fn check_bytes(&self, path: &str, scope: &SnapshotScope, bytes: &[u8]) -> Checked {
        let snapshot_head = scope.head;
        let mut hasher = SnapshotHasher::new(&scope.content_type);
        hasher.update(bytes);
        hold(Invariant::SnapshotIsWhole, hasher.finish() == snapshot_head.digest, || {
            format!("{path}: {} bytes of the snapshot {snapshot_head:?} have another digest", bytes.len())
        })?;
        let published = self.latest.as_ref().filter(|(latest, _)| *latest == snapshot_head);
        hold(Invariant::SnapshotIsWhole, published.is_none_or(|(_, published)| published == bytes), || {
            format!("{path}: the snapshot {snapshot_head:?} is not what was published")
        })
    }

    /// Checks every part, including those staged with an unknown outcome. Returns `false` if the server is unavailable.
    /// # Errors
    /// `SnapshotIsWhole` if a part is missing or differs.
    pub fn verify_parts(
        &mut self,
        stream: StreamRef<'_>,
        register: &Register,
        server: &mut Probe<'_>,
    ) -> Checked<bool> {
        let undecided = register.of_path(stream.path).filter_map(|record| match record.deed {
            WriteIntent::Stage(part_id) if record.undecided > 0 => {
                Some((part_id.get(), Part { bytes: record.body.clone(), maybe_removed: true, maybe_expired: true }))
            }
            _ => None,
        });
        let mut found = BTreeMap::new();
        let known = self.parts.iter().map(|(number, part)| (*number, part.clone()));
        for (number, part) in known.chain(undecided) {
            match server.probe_object(stream.path, number, part.bytes.len() as u64) {
                Some(Ok(Some(chunk))) => {
                    hold(Invariant::SnapshotIsWhole, chunk == part.bytes, || {
                        format!("{}: the part {number} has other bytes", stream.path)
                    })?;
                    found.insert(number, Part { maybe_removed: false, ..part });
                }
                Some(Ok(None)) => hold(Invariant::SnapshotIsWhole, !part.must_exist(), || {
                    format!("{}: the part {number} is gone", stream.path)
                })?,
                Some(Err(error @ ReadError::Damaged { .. })) => {
                    return violated(Invariant::SnapshotIsWhole, format!("{}: {error}", stream.path));
                }
                Some(Err(_)) | None => return Ok(false),
            }
        }
        // A committed part is still an object, but is no longer staged.
        if let Some((snapshot_head, _)) = &self.latest {
            let taken = register.of_path(stream.path).filter_map(|record| match &record.deed {
                WriteIntent::Publish { head, parts, .. } if head == snapshot_head => Some(parts),
                _ => None,
            });
            taken.flatten().for_each(|part| drop(found.remove(&part.get())));
        }
        self.parts = found;
        Ok(true)
    }
}

//! Part of the simulator's oracle (its model of the expected state): checks the replies to snapshot requests, and the
//! storage usage that the server reports for each bucket.
//!
//! A *part* is a chunk of a stream snapshot, uploaded (*staged*) in its own request before the snapshot is published.

use super::paths::Oracle;
use super::register::{WriteIntent, WriteRecord};
use super::snapshots::Part;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::WriteId;
use crate::probe::Probe;
use highwater_base::Incarnation;
use highwater_stream::usage::bucket_of;
use highwater_stream::{Outcome, SnapshotScope, StreamRejection};
use std::collections::{BTreeMap, BTreeSet};

impl Oracle {
    /// Checks the outcome of a snapshot operation against the stream, and records its effects.
    /// # Errors
    /// `SnapshotIsWhole`, `RetainedNeverGoesBack`.
    pub(super) fn check_snapshot_outcome(&mut self, write: WriteId, outcome: &Outcome) -> Checked {
        let Some(WriteRecord { path, deed, body, .. }) = self.register.get(write).cloned() else { return Ok(()) };
        let incarnation = match outcome {
            Outcome::PartStaged { incarnation, .. }
            | Outcome::PartsDiscarded { incarnation }
            | Outcome::Published { incarnation, .. }
            | Outcome::Retained { incarnation, .. } => *incarnation,
            _ => return Ok(()),
        };
        let spans_clock_jump = self.undecided_at_clock_jump.contains(&write);
        // A delete in the same event-loop iteration may have removed the stream.
        let Some(history) = self.history_mut(&path).filter(|history| history.incarnation() == incarnation) else {
            return Ok(());
        };
        let snapshots = &mut history.snapshots;
        match outcome {
            Outcome::PartStaged { part, .. } => {
                snapshots.staged(*part, body);
                if spans_clock_jump {
                    snapshots.mark_possibly_expired();
                }
            }
            Outcome::PartsDiscarded { .. } => snapshots.discarded(),
            Outcome::Published { snapshot, .. } => {
                if let WriteIntent::Publish { parts, honest, .. } = &deed {
                    snapshots.remove_parts(parts);
                    hold(Invariant::SnapshotIsWhole, *honest, || {
                        format!("{path}: {snapshot:?} was published with bytes of another digest")
                    })?;
                }
                let latest = snapshots.latest();
                hold(
                    Invariant::SnapshotIsWhole,
                    latest.is_some_and(|latest| latest.offset >= snapshot.offset),
                    || format!("{path}: {snapshot:?} was acknowledged, the latest is {latest:?}"),
                )?;
            }
            Outcome::Retained { offset, .. } => {
                let retained = snapshots.retained();
                hold(Invariant::RetainedNeverGoesBack, retained >= *offset, || {
                    format!("{path}: a trim below {offset} was acknowledged, but the stream starts at {retained}")
                })?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks a rejection for an unknown part.
    /// # Errors
    /// `SnapshotIsWhole` if all parts exist.
    pub fn check_part_rejection(&self, path: &str, parts: &[Incarnation], rejection: &StreamRejection) -> Checked {
        let StreamRejection::UnknownPart { incarnation } = rejection else { return Ok(()) };
        let Some(history) = self.history(path).filter(|history| history.incarnation() == *incarnation) else {
            return Ok(());
        };
        let known = history.snapshots.parts();
        let must_exist = |part: &Incarnation| known.get(&part.get()).is_some_and(Part::must_exist);
        let distinct: BTreeSet<_> = parts.iter().collect();
        let missing = distinct.len() < parts.len() || !parts.iter().all(must_exist);
        hold(Invariant::SnapshotIsWhole, missing, || format!("{path}: the parts {parts:?} exist, yet: {rejection}"))
    }

    /// Checks a snapshot that was read against the published one. `bytes` is `None` if its parts were gone.
    /// # Errors
    /// `SnapshotIsWhole`.
    pub fn snapshot_read(&self, path: &str, scope: &SnapshotScope, bytes: Option<&[u8]>) -> Checked {
        let history = self.history(path).filter(|history| history.incarnation() == scope.incarnation);
        let latest = history.and_then(|history| history.snapshots.latest());
        match (bytes, history) {
            (Some(bytes), Some(history)) => history.snapshots.check_bytes(path, scope, bytes),
            (None, _) if latest == Some(scope.head) => {
                violated(Invariant::SnapshotIsWhole, format!("{path}: the bytes of {:?} are gone", scope.head))
            }
            // The snapshot was replaced during the read, or the stream was deleted.
            _ => Ok(()),
        }
    }

    /// Checks that no expiring stream and no staged part remains after all deadlines have passed.
    /// # Errors
    /// `TimeIsKept`, `UsageIsWhatIsStored`.
    pub fn check_all_expired(&self, server: &Probe<'_>) -> Checked {
        let mut buckets: BTreeMap<&str, u64> = BTreeMap::new();
        for (path, known) in &self.paths {
            let bytes = buckets.entry(bucket_of(path)).or_default();
            let Some(history) = &known.current else { continue };
            hold(Invariant::TimeIsKept, history.lifetime.is_none(), || {
                format!("{path} still exists after its expiry")
            })?;
            *bytes += history.stored_bytes();
        }
        for (bucket, stored) in buckets {
            let reported = server.stored_bytes(bucket);
            hold(Invariant::UsageIsWhatIsStored, reported == stored, || {
                format!("after all expiries, the bucket {bucket} reports {reported} bytes but stores {stored}")
            })?;
        }
        Ok(())
    }

    /// Checks each bucket's reported usage. Call it after all replies are processed.
    /// # Errors
    /// `UsageIsWhatIsStored`.
    pub fn check_usage(&self, server: &Probe<'_>) -> Checked {
        if !server.serves() || server.has_deferred_replies() || !self.has_seen_all_restores() {
            return Ok(());
        }
        let mut buckets: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for (path, known) in &self.paths {
            let (least, most) = buckets.entry(bucket_of(path)).or_default();
            if let Some(history) = &known.current {
                let parts = history.snapshots.parts().values();
                let (must_exist, maybe_removed): (Vec<_>, Vec<_>) = parts.partition(|part| part.must_exist());
                *least += history.stored_bytes() + must_exist.iter().map(|part| part.bytes.len() as u64).sum::<u64>();
                let parts = maybe_removed.iter().chain(&must_exist).map(|part| part.bytes.len() as u64);
                *most = most.saturating_add(history.stored_bytes() + parts.sum::<u64>());
            }
            // The stream may have expired before it was observed, and may not be removed yet.
            let creates_expiring_stream = |record: &WriteRecord| {
                matches!(record.deed, WriteIntent::Create(_, Some(_))) && record.may_be_applied()
            };
            if known.current.is_none() && self.register.of_path(path).any(creates_expiring_stream) {
                *most = u64::MAX;
                continue;
            }
            let undecided = self.register.of_path(path).filter(|record| record.undecided > 0);
            *most = most.saturating_add(
                undecided.filter(|f| matches!(f.deed, WriteIntent::Stage(_))).map(|f| f.body.len() as u64).sum::<u64>(),
            );
        }
        for (bucket, (least, most)) in buckets {
            let reported = server.stored_bytes(bucket);
            hold(Invariant::UsageIsWhatIsStored, (least..=most).contains(&reported), || {
                format!("the bucket {bucket} reports {reported} bytes but stores {least} to {most}")
            })?;
        }
        Ok(())
    }
}

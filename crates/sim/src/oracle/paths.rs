//! The core of the simulator's oracle (its model of the expected state): tracks the stream at each path, and checks the
//! server's replies and contents against it.
//!
//! A *history* is the observed life of one stream, from its creation to its deletion or expiry. Its *incarnation ID*
//! changes when the stream is created again or the server is restored from a backup.

use super::batches::{Batches, Databases};
use super::control::Control;
use super::history::{Content, History};
use super::lifetime::Lifetime;
use super::register::{Register, WriteIntent};
use super::snapshots::StreamRef;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::WriteId;
use crate::probe::Probe;
use highwater_base::{Incarnation, Millis, Offset};
use highwater_node::{ReadAnswer, Unavailable, WriteAnswer};
use highwater_store::ReadError;
use highwater_stream::{Outcome, StreamRejection};
use std::collections::{BTreeMap, BTreeSet};

/// What the oracle knows about one stream path.
#[derive(Debug, Clone, Default)]
pub(super) struct Path {
    /// Whether databases write there.
    batches: bool,
    pub(super) current: Option<History>,
    incarnation: Option<Incarnation>,
    /// An expired history. It can reappear if the clock goes back before it is removed.
    pub(super) expired: Option<History>,
    dead_incarnations: BTreeSet<Incarnation>,
    /// The number of deleted histories.
    deleted: u64,
    /// Deletes that happened or may have.
    deletes: u64,
}

/// The oracle's state at the time of a server backup.
#[derive(Debug, Clone)]
pub struct SavedState {
    register: Register,
    paths: BTreeMap<String, Path>,
    control: Control,
}

/// The oracle of the streams.
#[derive(Debug, Default)]
pub struct Oracle {
    /// Every write.
    pub register: Register,
    /// What the databases' processes committed.
    pub databases: Databases,
    /// Keys, accounts and plans.
    pub control: Control,
    pub(super) paths: BTreeMap<String, Path>,
    /// Writes that the server may have timestamped before a clock jump, and confirms only after it.
    pub(super) undecided_at_clock_jump: BTreeSet<WriteId>,
    /// The number of server crashes and stops.
    server_run: u64,
    /// The number of server restores.
    restores: u64,
    /// Streams that expired since the last report.
    expired_count: u64,
    /// Bytes compared a second time after restarts.
    pub verified_bytes: u64,
}

impl Oracle {
    /// Starts tracking a path. Set `batches` if a SQLite database replicates to it.
    pub fn watch(&mut self, path: &str, batches: bool) {
        self.paths.insert(path.to_owned(), Path { batches, ..Path::default() });
    }

    /// The watched paths.
    #[must_use]
    pub fn paths(&self) -> Vec<String> {
        self.paths.keys().cloned().collect()
    }

    /// The observed history at a path.
    #[must_use]
    pub fn history(&self, path: &str) -> Option<&History> {
        self.paths.get(path)?.current.as_ref()
    }

    /// The observed history at a path, for updating.
    pub(super) fn history_mut(&mut self, path: &str) -> Option<&mut History> {
        self.paths.get_mut(path)?.current.as_mut()
    }

    /// The observed incarnation ID at a path. `None` after a server restore, until the new one is seen.
    #[must_use]
    pub fn incarnation(&self, path: &str) -> Option<Incarnation> {
        let state = self.paths.get(path)?;
        state.incarnation.filter(|_| state.current.as_ref().is_some_and(|history| history.restores() == self.restores))
    }

    /// Whether every stream's new incarnation ID has been observed since the last server restore.
    #[must_use]
    pub fn has_seen_all_restores(&self) -> bool {
        let restore_reported = |history: &History| history.restores() == self.restores;
        self.paths.values().all(|state| state.current.as_ref().is_none_or(restore_reported))
    }

    /// Saves the oracle's state for a server backup.
    #[must_use]
    pub fn save_state(&self) -> SavedState {
        SavedState { register: self.register.clone(), paths: self.paths.clone(), control: self.control.clone() }
    }

    /// Whether a stream expired since the last call.
    pub fn take_expired(&mut self) -> bool {
        std::mem::take(&mut self.expired_count) > 0
    }

    /// Rolls back to a saved state when the server's files are restored.
    pub fn rewind(&mut self, saved: &SavedState) {
        self.restores += 1;
        self.register.rewind(&saved.register);
        self.control.rewind(&saved.control);
        for (path, state) in &mut self.paths {
            let Some(earlier) = saved.paths.get(path) else { continue };
            let incarnations =
                |state: &Path| state.current.iter().chain(&state.expired).map(History::incarnation).collect::<Vec<_>>();
            // Every incarnation ID from before the restore is now invalid.
            let mut dead_incarnations: BTreeSet<_> =
                state.dead_incarnations.union(&earlier.dead_incarnations).copied().collect();
            dead_incarnations.extend(incarnations(state).into_iter().chain(incarnations(earlier)));
            *state = Path { dead_incarnations, ..earlier.clone() };
            // Time went on since the backup was taken.
            state.current.iter_mut().for_each(|history| history.snapshots.mark_possibly_expired());
        }
        self.server_crashed();
    }

    /// Records a crash. Writes without a reply may have been applied.
    pub fn server_crashed(&mut self) {
        self.server_run += 1;
        self.control.server_crashed();
        for (path, state) in &mut self.paths {
            let Some(history) = &mut state.current else { continue };
            for record in self.register.of_path(path).filter(|record| record.undecided > 0) {
                match &record.deed {
                    WriteIntent::Discard => history.snapshots.mark_uncertain(None),
                    WriteIntent::Publish { parts, .. } => history.snapshots.mark_uncertain(Some(parts)),
                    _ => {}
                }
            }
        }
    }

    /// Records a jump of the wall clock, after which staged snapshot parts may have expired.
    pub fn clock_jumped(&mut self) {
        self.undecided_at_clock_jump.extend(self.register.undecided());
        self.paths
            .values_mut()
            .filter_map(|state| state.current.as_mut())
            .for_each(|h| h.snapshots.mark_possibly_expired());
    }

    /// Records that a request with this write reached the server.
    pub fn arrived(&mut self, write: WriteId, wall: Millis) {
        self.register.arrived(write, wall, self.server_run);
        if let Some(record) = self.register.get(write)
            && record.deed == WriteIntent::Delete
            && let Some(path) = self.paths.get_mut(&record.path)
        {
            path.deletes += 1;
        }
    }

    /// Records the server's reply to a write. [`Oracle::acknowledged`] follows once the streams were inspected.
    /// # Errors
    /// If the reply alone violates an invariant.
    pub fn answered(&mut self, write: WriteId, answer: &Result<WriteAnswer, Unavailable>) -> Checked {
        self.register.answered(write, answer)?;
        let refused = match answer {
            Ok(WriteAnswer { result, durability }) => {
                hold(Invariant::AcknowledgedIsThere, durability.synced == 1 && durability.of == 1, || {
                    format!("write {} was answered with {durability:?} by a lone voter", write.0)
                })?;
                result.is_err()
            }
            Err(unavailable) => !matches!(unavailable, Unavailable::OutcomeUnknown { .. } | Unavailable::Internal(_)),
        };
        if let (true, Some(record)) = (refused, self.register.get(write))
            && record.deed == WriteIntent::Delete
            && let Some(path) = self.paths.get_mut(&record.path)
        {
            path.deletes -= 1;
        }
        Ok(())
    }

    /// Checks a successful write against the current streams.
    /// # Errors
    /// `AcknowledgedIsThere`, `RepeatHasTheReceipt`.
    pub fn acknowledged(&mut self, write: WriteId, outcome: &Outcome) -> Checked {
        self.keep_alive(write, outcome);
        let Some(record) = self.register.get(write) else { return Ok(()) };
        let check_stored = |incarnation: Incarnation, start: Offset, end: Offset| {
            // A delete in the same event-loop iteration may have removed the stream.
            let Some(history) =
                self.history(&record.path).filter(|_| self.incarnation(&record.path) == Some(incarnation))
            else {
                return Ok(());
            };
            hold(Invariant::AcknowledgedIsThere, end.since(start) == record.body.len() as u64, || {
                format!("write {} of {} bytes was acknowledged as {start}..{end}", write.0, record.body.len())
            })?;
            history.check_bytes(&record.path, start, &record.body)
        };
        match outcome {
            Outcome::Applied(receipt) | Outcome::Repeated(receipt) => {
                self.register.receipt(write, receipt)?;
                check_stored(receipt.incarnation, receipt.start, receipt.next)
            }
            Outcome::Appended { start, incarnation, .. } if !record.body.is_empty() => {
                check_stored(*incarnation, *start, Offset(start.0 + record.body.len() as u64))
            }
            Outcome::Created(created) => check_stored(created.incarnation, Offset(0), Offset(record.body.len() as u64)),
            _ => self.check_snapshot_outcome(write, outcome),
        }
    }

    /// A successful write restarts its stream's sliding expiry.
    fn keep_alive(&mut self, write: WriteId, outcome: &Outcome) {
        let incarnation = match outcome {
            Outcome::Applied(receipt) | Outcome::Repeated(receipt) => receipt.incarnation,
            Outcome::Appended { incarnation, .. } => *incarnation,
            _ => return,
        };
        let Some((path, Some(at))) = self.register.get(write).map(|record| (&record.path, record.at)) else { return };
        let Some(state) = self.paths.get_mut(path).filter(|state| state.incarnation == Some(incarnation)) else {
            return;
        };
        if let Some(lifetime) = state.current.as_mut().and_then(|history| history.lifetime.as_mut()) {
            lifetime.record_write(at);
        }
    }

    /// Checks a read against the observed history.
    /// # Errors
    /// `AcknowledgedIsThere` if the bytes differ; `DeletedStaysDeleted` if they belong to a deleted history.
    pub fn read(&self, path: &str, answer: &ReadAnswer) -> Checked {
        let Some(state) = self.paths.get(path) else { return Ok(()) };
        if state.incarnation != Some(answer.incarnation) {
            // The read was located before the stream was deleted; its bytes were checked when they were written.
            let is_expired = state.expired.as_ref().is_some_and(|history| history.has_incarnation(answer.incarnation));
            return hold(
                Invariant::DeletedStaysDeleted,
                is_expired || state.dead_incarnations.contains(&answer.incarnation),
                || format!("{path} was read in the history {}, which the oracle never saw", answer.incarnation),
            );
        }
        match self.history(path) {
            Some(history) => history.check_bytes(path, answer.start, &answer.body),
            None => Ok(()),
        }
    }

    /// Inspects every stream. Does nothing while the server is unavailable.
    /// # Errors
    /// Any invariant violation.
    pub fn observe(&mut self, server: &mut Probe<'_>) -> Checked {
        for path in self.paths() {
            self.observe_path(&path, server)?;
        }
        self.control.observe(server.view(), server.wall)
    }

    fn observe_path(&mut self, path: &str, server: &mut Probe<'_>) -> Checked {
        let wall = server.wall;
        let Some(head) = server.probe_head(path) else { return Ok(()) };
        let (restores, state) = (self.restores, self.paths.entry(path.to_owned()).or_default());
        let head = match head {
            Ok(head) => head,
            Err(StreamRejection::StreamNotFound) => {
                state.stream_disappeared(path, None, wall)?;
                self.expired_count += u64::from(state.incarnation.is_none() && state.expired.is_some());
                return Ok(());
            }
            Err(rejection) => {
                return violated(Invariant::AcknowledgedIsThere, format!("{path}: its head says {rejection}"));
            }
        };
        if state.incarnation != Some(head.incarnation) {
            let before = head.previous.filter(|_| state.awaits_restore(restores));
            match before {
                Some(before) => {
                    state.change_incarnation(path, head.incarnation, before, (wall, restores), &self.register)?
                }
                None => state.stream_appeared(path, head.incarnation, (wall, restores), &self.register)?,
            }
        }
        let Some(history) = &mut state.current else { return Ok(()) };
        hold(Invariant::RestoreIsTold, history.restores() == restores, || {
            format!("{path} still has the incarnation ID {} after a restore of the server's files", head.incarnation)
        })?;
        if let Some(lifetime) = &mut history.lifetime {
            lifetime.record_seen(wall, self.server_run);
        }
        let is_expired = history.lifetime.is_some_and(|lifetime| lifetime.must_have_expired(wall));
        hold(Invariant::TimeIsKept, !is_expired, || format!("{path} exists at {wall:?}, after its expiry"))?;
        history.check_head(path, head.next, head.closed)?;
        while history.end() < head.next {
            let answer = match server.probe_read(path, head.incarnation, history.end()) {
                Some(Ok(answer)) => answer,
                Some(Err(ReadError::Damaged { path: file, position, fault })) => {
                    let seen = format!("{path}: {} is corrupt at {position}: {fault}", file.display());
                    return violated(Invariant::AcknowledgedIsThere, seen);
                }
                Some(Err(_)) | None => return Ok(()),
            };
            hold(Invariant::AcknowledgedIsThere, !answer.body.is_empty() && answer.start == history.end(), || {
                format!("{path} ends at {}, and a read at {} gave nothing", head.next, history.end())
            })?;
            history.push(path, &answer.body, &mut self.register, &mut self.databases)?;
        }
        if head.closed && !history.is_closed() {
            let close_requested = self.register.of_path(path).any(|record| record.closes && record.may_be_applied());
            hold(Invariant::DeletedStaysDeleted, close_requested, || format!("{path} was closed without a request"))?;
            history.close();
        }
        let stream = StreamRef { path, token: head.incarnation };
        history.snapshots.observe(stream, &head, &self.register, server)
    }

    /// Rereads all observed data. Returns `false` if the server is unavailable.
    /// # Errors
    /// `AcknowledgedIsThere`.
    pub fn verify(&mut self, server: &mut Probe<'_>) -> Checked<bool> {
        self.observe(server)?;
        for (path, state) in &mut self.paths {
            let (Some(history), Some(incarnation)) = (&mut state.current, state.incarnation) else { continue };
            let stream = StreamRef { path, token: incarnation };
            let verified = history.snapshots.verify_latest(stream, server)?
                && history.snapshots.verify_parts(stream, &self.register, server)?;
            if !verified {
                return Ok(false);
            }
            self.register.settle_snapshots(path, self.server_run);
            let mut at = history.snapshots.retained();
            while at < history.end() {
                let answer = match server.probe_read(path, incarnation, at) {
                    Some(Ok(answer)) => answer,
                    Some(Err(ReadError::Damaged { path: file, position, fault })) => {
                        let seen = format!("{path}: {} is corrupt at {position}: {fault}", file.display());
                        return violated(Invariant::AcknowledgedIsThere, seen);
                    }
                    Some(Err(_)) | None => return Ok(false),
                };
                hold(Invariant::AcknowledgedIsThere, !answer.body.is_empty(), || {
                    format!("{path}: nothing at {at}, and {} was seen", history.end())
                })?;
                history.check_bytes(path, at, &answer.body)?;
                at = answer.next;
                self.verified_bytes += answer.body.len() as u64;
            }
        }
        Ok(true)
    }
}

impl Path {
    /// Whether the stream here has yet to reflect a restore.
    fn awaits_restore(&self, restores: u64) -> bool {
        self.current.as_ref().or(self.expired.as_ref()).is_none_or(|history| history.restores() < restores)
    }

    /// Handles the disappearance of the known history.
    fn stream_disappeared(&mut self, path: &str, successor: Option<Incarnation>, wall: Millis) -> Checked {
        let (Some(incarnation), Some(history)) = (self.incarnation.take(), self.current.take()) else { return Ok(()) };
        if history.lifetime.is_some_and(|lifetime| lifetime.may_have_expired(wall)) {
            self.expired = Some(history);
            return Ok(());
        }
        self.dead_incarnations.insert(incarnation);
        self.deleted += 1;
        hold(Invariant::AcknowledgedIsThere, self.deleted <= self.deletes, || {
            format!(
                "{path}: the history {incarnation} ({:?}) vanished at {wall:?} without a delete; successor: {successor:?}",
                history.lifetime
            )
        })
    }

    fn stream_appeared(
        &mut self,
        path: &str,
        incarnation: Incarnation,
        (wall, restores): (Millis, u64),
        register: &Register,
    ) -> Checked {
        if self.expired.as_ref().is_some_and(|history| history.incarnation() == incarnation) {
            self.incarnation = Some(incarnation);
            self.current = self.expired.take();
            return Ok(());
        }
        self.stream_disappeared(path, Some(incarnation), wall)?;
        if let Some(expired) = self.expired.take() {
            self.dead_incarnations.insert(expired.incarnation());
        }
        hold(Invariant::DeletedStaysDeleted, !self.dead_incarnations.contains(&incarnation), || {
            format!("{path}: the deleted history {incarnation} is back")
        })?;
        let created = register.of_path(path).find_map(|record| match record.deed {
            WriteIntent::Create(new_incarnation, expiry)
                if new_incarnation == incarnation && record.may_be_applied() =>
            {
                Some((expiry, record.at))
            }
            _ => None,
        });
        let Some((expiry, at)) = created else {
            return violated(
                Invariant::NothingUnwritten,
                format!("{path}: no client created the incarnation {incarnation}"),
            );
        };
        self.incarnation = Some(incarnation);
        let content = if self.batches { Content::Batches(Box::default()) } else { Content::Raw };
        let lifetime = expiry.zip(at).map(|(expiry, at)| Lifetime::starting_at(expiry, at));
        self.current = Some(History::new(incarnation, restores, content, lifetime));
        Ok(())
    }

    /// Handles a stream that reports a new incarnation ID after a server restore.
    fn change_incarnation(
        &mut self,
        path: &str,
        incarnation: Incarnation,
        before: (Incarnation, Offset),
        (wall, restores): (Millis, u64),
        register: &Register,
    ) -> Checked {
        if self.expired.as_ref().is_some_and(|history| history.has_incarnation(before.0)) {
            self.incarnation = Some(before.0);
            self.current = self.expired.take();
        } else if !self.current.as_ref().is_some_and(|history| history.has_incarnation(before.0)) {
            // It was created by a write whose outcome was unknown when the backup was taken.
            self.dead_incarnations.remove(&before.0);
            self.stream_appeared(path, before.0, (wall, restores - 1), register)?;
        }
        let known_incarnation = self.current.as_ref().map(History::incarnation);
        self.dead_incarnations.extend(known_incarnation);
        hold(Invariant::RestoreIsTold, !self.dead_incarnations.contains(&incarnation), || {
            format!("{path}: the incarnation ID {incarnation} predates the restore")
        })?;
        self.incarnation = Some(incarnation);
        match &mut self.current {
            Some(history) => history.change_incarnation(path, incarnation, before, restores),
            None => Ok(()),
        }
    }
}

impl Oracle {
    /// The batches of a database's stream, as far as they were seen.
    #[must_use]
    pub fn batches(&self, path: &str) -> Option<&Batches> {
        self.history(path)?.batches()
    }
}

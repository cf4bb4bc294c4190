//! The stream oracle: the current and deleted histories at each path.

use super::batches::{Batches, Databases};
use super::control::Control;
use super::history::{Content, History};
use super::lifetime::Lifetime;
use super::register::{Register, WriteIntent};
use super::snapshots::StreamRef;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::WriteId;
use crate::server::Server;
use highwater_base::{Incarnation, Millis, Offset};
use highwater_node::{ReadAnswer, Unavailable, WriteAnswer};
use highwater_store::ReadError;
use highwater_stream::{Outcome, StreamRejection};
use std::collections::{BTreeMap, BTreeSet};

/// One path.
#[derive(Debug, Clone, Default)]
pub(super) struct Path {
    /// Whether databases write there.
    batches: bool,
    pub(super) current: Option<History>,
    token: Option<Incarnation>,
    /// An expired history. It can reappear if the clock goes back before it is removed.
    pub(super) over: Option<History>,
    gone: BTreeSet<Incarnation>,
    /// The number of deleted histories.
    deleted: u64,
    /// Deletes that happened or may have.
    deletes: u64,
}

/// The oracle's state at the time of a server backup.
#[derive(Debug, Clone)]
pub struct Memory {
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
    /// The number of server crashes and stops.
    server_run: u64,
    /// The number of server restores.
    restores: u64,
    /// Streams that expired since the last report.
    ended: u64,
    /// Bytes compared a second time after restarts.
    pub verified_bytes: u64,
}

impl Oracle {
    /// Watches a path; `batches` if databases write there.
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
    pub fn token(&self, path: &str) -> Option<Incarnation> {
        let known = self.paths.get(path)?;
        known.token.filter(|_| known.current.as_ref().is_some_and(|history| history.restores() == self.restores))
    }

    /// Whether every stream reflects every server restore.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let restore_reported = |history: &History| history.restores() == self.restores;
        self.paths.values().all(|known| known.current.as_ref().is_none_or(restore_reported))
    }

    /// Saves the oracle's state for a server backup.
    #[must_use]
    pub fn remember(&self) -> Memory {
        Memory { register: self.register.clone(), paths: self.paths.clone(), control: self.control.clone() }
    }

    /// Whether a stream expired since the last call.
    pub fn take_ended(&mut self) -> bool {
        std::mem::take(&mut self.ended) > 0
    }

    /// Rolls back to `memory` when the server's files are restored.
    pub fn rewind(&mut self, memory: &Memory) {
        self.restores += 1;
        self.register.rewind(&memory.register);
        self.control.rewind(&memory.control);
        for (path, known) in &mut self.paths {
            let Some(earlier) = memory.paths.get(path) else { continue };
            let named = |known: &Path| known.current.iter().chain(&known.over).map(History::token).collect::<Vec<_>>();
            // Every incarnation ID from before the restore is now invalid.
            let mut gone: BTreeSet<_> = known.gone.union(&earlier.gone).copied().collect();
            gone.extend(named(known).into_iter().chain(named(earlier)));
            *known = Path { gone, ..earlier.clone() };
            // Time went on since the copy was taken.
            known.current.iter_mut().for_each(|history| history.snapshots.age());
        }
        self.server_died();
    }

    /// Records a crash. Writes without a reply may have been applied.
    pub fn server_died(&mut self) {
        self.server_run += 1;
        self.control.server_died();
        for (path, known) in &mut self.paths {
            let Some(history) = &mut known.current else { continue };
            for fact in self.register.of_path(path).filter(|fact| fact.undecided > 0) {
                match &fact.deed {
                    WriteIntent::Discard => history.snapshots.doubt(None),
                    WriteIntent::Publish { parts, .. } => history.snapshots.doubt(Some(parts)),
                    _ => {}
                }
            }
        }
    }

    /// The wall clock moved, and parts may have become too old.
    pub fn clock_jumped(&mut self) {
        self.paths.values_mut().filter_map(|known| known.current.as_mut()).for_each(|h| h.snapshots.age());
    }

    /// A request with a write reached the server.
    pub fn arrived(&mut self, write: WriteId, wall: Millis) {
        self.register.arrived(write, wall, self.server_run);
        if let Some(fact) = self.register.get(write)
            && fact.deed == WriteIntent::Delete
            && let Some(path) = self.paths.get_mut(&fact.path)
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
        if let (true, Some(fact)) = (refused, self.register.get(write))
            && fact.deed == WriteIntent::Delete
            && let Some(path) = self.paths.get_mut(&fact.path)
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
        let Some(fact) = self.register.get(write) else { return Ok(()) };
        let there = |token: Incarnation, start: Offset, end: Offset| {
            // A delete in the same turn may have removed the stream.
            let Some(history) = self.history(&fact.path).filter(|_| self.token(&fact.path) == Some(token)) else {
                return Ok(());
            };
            hold(Invariant::AcknowledgedIsThere, end.since(start) == fact.body.len() as u64, || {
                format!("write {} of {} bytes was acknowledged as {start}..{end}", write.0, fact.body.len())
            })?;
            history.check_bytes(&fact.path, start, &fact.body)
        };
        match outcome {
            Outcome::Applied(receipt) | Outcome::Repeated(receipt) => {
                self.register.receipt(write, receipt)?;
                there(receipt.incarnation, receipt.start, receipt.next)
            }
            Outcome::Appended { start, incarnation, .. } if !fact.body.is_empty() => {
                there(*incarnation, *start, Offset(start.0 + fact.body.len() as u64))
            }
            Outcome::Created(created) => there(created.incarnation, Offset(0), Offset(fact.body.len() as u64)),
            _ => self.kept(write, outcome),
        }
    }

    /// A successful write restarts its stream's sliding expiry.
    fn keep_alive(&mut self, write: WriteId, outcome: &Outcome) {
        let token = match outcome {
            Outcome::Applied(receipt) | Outcome::Repeated(receipt) => receipt.incarnation,
            Outcome::Appended { incarnation, .. } => *incarnation,
            _ => return,
        };
        let Some((path, Some(at))) = self.register.get(write).map(|fact| (&fact.path, fact.at)) else { return };
        let Some(known) = self.paths.get_mut(path).filter(|known| known.token == Some(token)) else { return };
        if let Some(lifetime) = known.current.as_mut().and_then(|history| history.lifetime.as_mut()) {
            lifetime.reached(at);
        }
    }

    /// Checks a read against the observed history.
    /// # Errors
    /// `AcknowledgedIsThere` if the bytes differ; `DeletedStaysDeleted` if they belong to a deleted history.
    pub fn read(&self, path: &str, answer: &ReadAnswer) -> Checked {
        let Some(known) = self.paths.get(path) else { return Ok(()) };
        if known.token != Some(answer.incarnation) {
            // The read was located before the stream was deleted; its bytes were checked when they were written.
            let over = known.over.as_ref().is_some_and(|history| history.is_named(answer.incarnation));
            return hold(Invariant::DeletedStaysDeleted, over || known.gone.contains(&answer.incarnation), || {
                format!("{path} was read in the history {}, which the oracle never saw", answer.incarnation)
            });
        }
        match self.history(path) {
            Some(history) => history.check_bytes(path, answer.start, &answer.body),
            None => Ok(()),
        }
    }

    /// Inspects every stream. Does nothing while the server is unavailable.
    /// # Errors
    /// Any invariant violation.
    pub fn look(&mut self, server: &mut Server, now_ms: u64) -> Checked {
        for path in self.paths() {
            self.observe_path(&path, server, now_ms)?;
        }
        self.control.look(server.view(), server.wall(now_ms))
    }

    fn observe_path(&mut self, path: &str, server: &mut Server, now_ms: u64) -> Checked {
        let wall = server.wall(now_ms);
        let Some(head) = server.probe_head(path, now_ms) else { return Ok(()) };
        let (restores, known) = (self.restores, self.paths.entry(path.to_owned()).or_default());
        let head = match head {
            Ok(head) => head,
            Err(StreamRejection::StreamNotFound) => {
                known.vanish(path, None, wall)?;
                self.ended += u64::from(known.token.is_none() && known.over.is_some());
                return Ok(());
            }
            Err(rejection) => {
                return violated(Invariant::AcknowledgedIsThere, format!("{path}: its head says {rejection}"));
            }
        };
        if known.token != Some(head.incarnation) {
            let before = head.previous.filter(|_| known.awaits(restores));
            match before {
                Some(before) => known.renew(path, head.incarnation, before, (wall, restores), &self.register)?,
                None => known.appear(path, head.incarnation, (wall, restores), &self.register)?,
            }
        }
        let Some(history) = &mut known.current else { return Ok(()) };
        hold(Invariant::RestoreIsTold, history.restores() == restores, || {
            format!("{path} has the token {} still, after a restore of the server's files", head.incarnation)
        })?;
        let over = history.lifetime.is_some_and(|lifetime| lifetime.must_be_over(wall));
        hold(Invariant::TimeIsKept, !over, || format!("{path} is there at {wall:?}, and was to end before"))?;
        history.check_head(path, head.next, head.closed)?;
        while history.end() < head.next {
            let answer = match server.probe_read(path, head.incarnation, history.end()) {
                Some(Ok(answer)) => answer,
                Some(Err(ReadError::Damaged { path: file, position, fault })) => {
                    let seen = format!("{path}: {} is damaged at {position}: {fault}", file.display());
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
            let close_requested = self.register.of_path(path).any(|fact| fact.closes && fact.possible());
            hold(Invariant::DeletedStaysDeleted, close_requested, || format!("{path} was closed unasked"))?;
            history.close();
        }
        let stream = StreamRef { path, token: head.incarnation };
        history.snapshots.look(stream, &head, &self.register, server)
    }

    /// Rereads all observed data. Returns `false` if the server is unavailable.
    /// # Errors
    /// `AcknowledgedIsThere`.
    pub fn verify(&mut self, server: &mut Server, now_ms: u64) -> Checked<bool> {
        self.look(server, now_ms)?;
        for (path, known) in &mut self.paths {
            let (Some(history), Some(token)) = (&mut known.current, known.token) else { continue };
            let stream = StreamRef { path, token };
            let restore_reported = history.snapshots.verify_latest(stream, server)?
                && history.snapshots.verify_parts(stream, &self.register, server)?;
            if !restore_reported {
                return Ok(false);
            }
            self.register.settle_snapshots(path, self.server_run);
            let mut at = history.snapshots.retained();
            while at < history.end() {
                let answer = match server.probe_read(path, token, at) {
                    Some(Ok(answer)) => answer,
                    Some(Err(ReadError::Damaged { path: file, position, fault })) => {
                        let seen = format!("{path}: {} is damaged at {position}: {fault}", file.display());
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
    fn awaits(&self, restores: u64) -> bool {
        self.current.as_ref().or(self.over.as_ref()).is_none_or(|history| history.restores() < restores)
    }

    /// Handles the disappearance of the known history.
    fn vanish(&mut self, path: &str, successor: Option<Incarnation>, wall: Millis) -> Checked {
        let (Some(token), Some(history)) = (self.token.take(), self.current.take()) else { return Ok(()) };
        if history.lifetime.is_some_and(|lifetime| lifetime.may_be_over(wall)) {
            self.over = Some(history);
            return Ok(());
        }
        self.gone.insert(token);
        self.deleted += 1;
        hold(Invariant::AcknowledgedIsThere, self.deleted <= self.deletes, || {
            format!(
                "{path}: the history {token} ({:?}) vanished at {wall:?} without a delete, after it comes {successor:?}",
                history.lifetime
            )
        })
    }

    fn appear(
        &mut self,
        path: &str,
        token: Incarnation,
        (wall, restores): (Millis, u64),
        register: &Register,
    ) -> Checked {
        if self.over.as_ref().is_some_and(|history| history.token() == token) {
            self.token = Some(token);
            self.current = self.over.take();
            return Ok(());
        }
        self.vanish(path, Some(token), wall)?;
        if let Some(expired) = self.over.take() {
            self.gone.insert(expired.token());
        }
        hold(Invariant::DeletedStaysDeleted, !self.gone.contains(&token), || {
            format!("{path}: the deleted history {token} is back")
        })?;
        let made = register.of_path(path).find_map(|fact| match fact.deed {
            WriteIntent::Create(drawn, expiry) if drawn == token && fact.possible() => Some((expiry, fact.at)),
            _ => None,
        });
        let Some((expiry, at)) = made else {
            return violated(Invariant::NothingUnwritten, format!("{path}: no client created the incarnation {token}"));
        };
        self.token = Some(token);
        let content = if self.batches { Content::Batches(Box::default()) } else { Content::Raw };
        let lifetime = expiry.zip(at).map(|(expiry, at)| Lifetime::begun(expiry, at));
        self.current = Some(History::new(token, restores, content, lifetime));
        Ok(())
    }

    /// Handles a stream that reports a new incarnation ID after a server restore.
    fn renew(
        &mut self,
        path: &str,
        token: Incarnation,
        before: (Incarnation, Offset),
        (wall, restores): (Millis, u64),
        register: &Register,
    ) -> Checked {
        if self.over.as_ref().is_some_and(|history| history.is_named(before.0)) {
            self.token = Some(before.0);
            self.current = self.over.take();
        } else if !self.current.as_ref().is_some_and(|history| history.is_named(before.0)) {
            // It was created by a write whose outcome was unknown when the backup was taken.
            self.gone.remove(&before.0);
            self.appear(path, before.0, (wall, restores - 1), register)?;
        }
        let known_token = self.current.as_ref().map(History::token);
        self.gone.extend(known_token);
        hold(Invariant::RestoreIsTold, !self.gone.contains(&token), || {
            format!("{path}: the token {token} is one of before the restore")
        })?;
        self.token = Some(token);
        match &mut self.current {
            Some(history) => history.renew(path, token, before, restores),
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

//! The replicator's status in shared memory, so that every process reports the latest attempt, whichever one made it.

use super::errors::StreamError;
use super::machine::{Condition, Snapshot};
use crate::local::engine::status_page::{Ownership, Replication, ReplicatorStatus, WriterState};
use crate::local::engine::wall;
use crate::local::shared::{Lock, Shared, Text};
use highwater_client::code::{Code, Coded as _};
use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// Characters of an error that fit into shared memory after JSON escaping.
const ERROR_CHARACTERS_MAX: usize = 600;

/// Times are Unix milliseconds.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    state: Option<WriterState>,
    condition: Option<Code>,
    since: Option<u64>,
    attempts: u32,
    retry_at: Option<u64>,
    last_error: Option<String>,
    batch_bytes: Option<u64>,
    /// Whether the file is stale although its condition has another name.
    #[serde(default)]
    is_stale: bool,
}

impl Report {
    pub fn load(shared: &Shared) -> Self {
        serde_json::from_slice(&shared.text(Text::Replication)).unwrap_or_default()
    }

    /// Stores `snapshot`, whose clock reads `now`. Returns whether more than the batch size changed.
    pub fn store(shared: &Shared, snapshot: &Snapshot, now: u64) -> bool {
        let to_wall = |at: u64| (wall().0 + at).saturating_sub(now);
        let before = Self::load(shared);
        let condition = snapshot.condition.map(|(condition, _)| condition.kind());
        let held_since = if before.condition == condition { before.since } else { None };
        let report = Self {
            state: Some(WriterState::named(snapshot.state)),
            since: held_since.or(snapshot.condition.map(|(_, since)| to_wall(since))),
            condition,
            attempts: snapshot.attempts,
            retry_at: snapshot.retry_at.map(to_wall),
            last_error: (!snapshot.last_error.is_empty())
                .then(|| snapshot.last_error.chars().take(ERROR_CHARACTERS_MAX).collect()),
            batch_bytes: Some(snapshot.batch_bytes),
            is_stale: false,
        };
        shared.set_text(Text::Replication, &serde_json::to_vec(&report).unwrap_or_default());
        report != Self { batch_bytes: report.batch_bytes, ..before }
    }

    /// Whether both give the same report.
    pub fn is_same(a: &Snapshot, b: &Snapshot) -> bool {
        (a.state, a.condition, a.attempts, a.retry_at, &a.last_error, a.batch_bytes)
            == (b.state, b.condition, b.attempts, b.retry_at, &b.last_error, b.batch_bytes)
    }

    /// Stores that a standby's attempt to follow the stream failed. Returns whether the report changed.
    pub fn store_failure(shared: &Shared, error: &StreamError) -> bool {
        let condition = error.condition().unwrap_or(Condition::Retrying);
        Self::update(shared, |before| {
            let attempts = before.attempts.saturating_add(1);
            Self { attempts, ..before.with_condition(condition.kind(), error) }
        })
    }

    /// Stores why the file no longer shows its stream, as `stale` unless a more exact condition is given. Returns
    /// whether the report changed.
    pub fn store_stale(shared: &Shared, condition: Option<Condition>, why: &dyn Display) -> bool {
        let code = condition.map_or(Code::Stale, |condition| condition.kind());
        Self::update(shared, |before| Self { is_stale: condition.is_some(), ..before.with_condition(code, why) })
    }

    /// Removes what the two functions above stored. Returns whether the report changed.
    pub fn clear_following(shared: &Shared) -> bool {
        Self::update(shared, |before| Self { state: before.state, ..Self::default() })
    }

    /// Stores that a standby has claimed the stream.
    pub fn store_owner(shared: &Shared) {
        Self::update(shared, |_| Self { state: Some(WriterState::Owner), ..Self::default() });
    }

    fn with_condition(&self, condition: Code, error: &dyn Display) -> Self {
        Self {
            state: self.state,
            condition: Some(condition),
            since: self.since.or(Some(wall().0)),
            last_error: Some(error.to_string().chars().take(ERROR_CHARACTERS_MAX).collect()),
            ..Self::default()
        }
    }

    /// Does nothing while a replicator runs, whose own report is newer.
    fn update(shared: &Shared, change: impl FnOnce(&Self) -> Self) -> bool {
        let Some(_only_writer) = shared.try_lock(Lock::Replicator) else { return false };
        let before = Self::load(shared);
        let report = change(&before);
        shared.set_text(Text::Replication, &serde_json::to_vec(&report).unwrap_or_default());
        report != before
    }

    /// Why the file no longer shows its stream, if that is known. It begins with an error code.
    pub fn staleness(self) -> Option<String> {
        if self.is_stale || self.condition == Some(Code::Stale) { self.last_error } else { None }
    }

    /// The condition and the last error, if the condition needs an operator.
    pub fn rejection(self) -> Option<String> {
        let needs_operator = self.condition? != Code::Retrying;
        needs_operator.then(|| self.trouble())
    }

    /// How long the condition has lasted; 0 if there is none.
    pub fn age_ms(&self) -> u64 {
        self.since.map_or(0, |since| wall().0.saturating_sub(since))
    }

    pub fn retry_in_ms(&self) -> Option<u64> {
        self.retry_at.map(|at| at.saturating_sub(wall().0))
    }

    /// The condition and the last error; empty while replication is healthy.
    pub fn trouble(self) -> String {
        match (self.condition, self.last_error) {
            (Some(condition), Some(error)) if Code::of_message(&error) != condition => format!("{condition}: {error}"),
            (_, Some(error)) => error,
            (Some(condition), None) => condition.to_string(),
            (None, None) => String::new(),
        }
    }

    /// Only a failure of the local files has no condition.
    pub fn code(self) -> Code {
        self.condition.unwrap_or(Code::Local)
    }

    pub fn status(&self, has_stopped: bool, synced_waiting: usize) -> ReplicatorStatus {
        let state = if has_stopped { WriterState::Stopped } else { self.state.unwrap_or_default() };
        let replication = Replication {
            condition: self.condition,
            since: self.since,
            attempts: self.attempts,
            retry_in_ms: self.retry_in_ms(),
            last_error: self.last_error.clone(),
            batch_bytes_max: self.batch_bytes,
            synced_waiting,
            bucket_requests_per_minute: None,
        };
        ReplicatorStatus { role: None, replication, ownership: Ownership::in_state(state) }
    }
}

//! The part of a database's status that decides whether the database is protected.

use crate::local::engine::status_page::{CaptureStatus, Status};
use crate::sys::words::counted;
use highwater_client::code::{Code, Coded};
use std::collections::VecDeque;
use std::fmt::Display;
use std::time::{Duration, Instant};

/// Commits within this time share one entry, so that a long outage needs little memory.
const AGE_RESOLUTION: Duration = Duration::from_millis(100);

/// Why commits are not being replicated.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Condition {
    /// The name of its [code](Coded::kind).
    pub code: String,
    /// The explanation for a person, which starts with the code.
    pub message: String,
    kind: Code,
}

impl Condition {
    /// For a stream that a command has found damaged.
    pub(super) fn of_found_damage() -> Self {
        Self::coded(
            Code::Damaged,
            "its stream cannot be restored until it is repaired from this disk. Keep the local files",
        )
    }

    /// `text` follows the code in the message.
    #[must_use]
    pub fn coded(code: Code, text: impl Display) -> Self {
        Self::verbatim(code, format!("{code}: {text}"))
    }

    /// For a message that is complete.
    #[must_use]
    pub fn verbatim(code: Code, message: String) -> Self {
        Self { code: code.name().to_owned(), message, kind: code }
    }

    /// The condition that an error causes.
    #[must_use]
    pub fn of(error: &(impl Coded + Display)) -> Self {
        Self::verbatim(error.kind(), error.to_string())
    }

    /// Like [`Self::coded`], with the code as text.
    #[must_use]
    pub fn new(code: &str, text: impl Display) -> Self {
        Self::with_message(code, format!("{code}: {text}"))
    }

    /// Like [`Self::verbatim`], with the code as text.
    #[must_use]
    pub fn with_message(code: &str, message: impl ToString) -> Self {
        Self { code: code.to_owned(), message: message.to_string(), kind: Code::named(code) }
    }
}

impl Coded for Condition {
    fn kind(&self) -> Code {
        self.kind
    }
}

/// A running capture has this in memory, so that `/healthz` and the metrics read no file. Other processes derive it from
/// the published status.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Health {
    /// Why commits are not being replicated. It starts with a code and a colon.
    pub condition: Option<String>,
    /// Commits that are captured, and that the stream lacks.
    pub pending_commits: u64,
    /// The size of the pending commits in the log.
    pub pending_bytes: u64,
    /// How long ago the oldest of them was captured, or capture started.
    pub oldest_pending: Duration,
    /// The same as `condition`, with its code.
    pub cause: Option<Condition>,
    /// The stream's last commit. With 0, nothing can be restored.
    pub acknowledged_commit: u64,
    /// The application has yet to create the database.
    pub is_missing: bool,
    /// The extension has bound a new database, which has no commit that a restore could lack.
    pub(super) is_unwritten: bool,
}

impl Health {
    /// `is_open` says whether a running process has the database open.
    #[must_use]
    pub fn of(status: &Status, is_open: bool) -> Self {
        let cause = trouble(status, is_open);
        Self {
            condition: cause.as_ref().map(|cause| cause.message.clone()),
            cause,
            pending_commits: status.commits.pending,
            pending_bytes: status.commits.pending_bytes,
            acknowledged_commit: status.commits.acknowledged,
            is_unwritten: status.capture.is_none() && status.commits.acknowledged == 0 && status.commits.pending == 0,
            ..Self::default()
        }
    }

    /// Whether the stream has the database's first commit, or the database needs none.
    #[must_use]
    pub fn is_restorable(&self) -> bool {
        self.acknowledged_commit > 0 || self.is_unwritten
    }
}

/// The first reason in a status why commits do not reach the stream.
fn trouble(status: &Status, is_open: bool) -> Option<Condition> {
    if let Some(reason) = status.ownership.reason {
        return Some(Condition::verbatim(reason, format!("stopped: {reason}")));
    }
    if let Some(CaptureStatus { running: false, .. }) = status.capture {
        return Some(Condition::verbatim(Code::NotCaptured, "capture is not running".to_owned()));
    }
    let capture_condition = status.capture.as_ref().and_then(|capture| capture.condition.as_ref());
    if let Some(message) = capture_condition.or(status.disk_error.as_ref()) {
        return Some(Condition::verbatim(Code::of_message(message), message.clone()));
    }
    if !is_open {
        let pending = status.commits.pending;
        let message = format!("no process is sending its {}", counted(pending, "unsent commit"));
        return if pending > 0 { Some(Condition::verbatim(Code::Stalled, message)) } else { None };
    }
    match (status.replication.condition, &status.replication.last_error) {
        (Some(code), Some(error)) => Some(Condition::coded(code, error)),
        (Some(code), None) => Some(Condition::verbatim(code, code.to_string())),
        (None, Some(error)) => Some(Condition::verbatim(Code::Local, error.clone())),
        (None, None) => None,
    }
}

/// When the pending commits were logged. Each entry has the last commit of an interval, and when that began.
#[derive(Default)]
pub(crate) struct Ages(VecDeque<(u64, Instant)>);

impl Ages {
    pub fn logged(&mut self, lsn: u64, now: Instant) {
        match self.0.back_mut() {
            Some((last, began)) if *last == lsn || now - *began < AGE_RESOLUTION => *last = lsn,
            _ => self.0.push_back((lsn, now)),
        }
    }

    pub fn forget(&mut self, acknowledged_lsn: u64) {
        while self.0.pop_front_if(|(last, _)| *last <= acknowledged_lsn).is_some() {}
    }

    pub fn oldest(&self, now: Instant) -> Duration {
        self.0.front().map_or(Duration::ZERO, |(_, began)| now - *began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_that_of_the_oldest_commit_that_the_stream_lacks() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut ages = Ages::default();
        for (lsn, seconds) in [(1, 0), (2, 0), (3, 4), (3, 6)] {
            ages.logged(lsn, at(seconds));
        }
        for (acknowledged_lsn, seconds) in [(0, 10), (1, 10), (2, 6), (3, 0)] {
            ages.forget(acknowledged_lsn);
            assert_eq!(ages.oldest(at(10)).as_secs(), seconds);
        }
    }
}

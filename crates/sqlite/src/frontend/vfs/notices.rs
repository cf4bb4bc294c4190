//! Decides when replication trouble is worth a line in the application's log: once when it starts, and once when it ends.

use crate::local::engine::{LogPosition, StopReason};
use crate::sys::words::counted;

/// Failures that pass sooner, such as a change of leader, are not reported.
const FAILING_MS: u64 = 2_000;
/// Pending commits without any acknowledgement for this long count as blocked, even before a request times out.
const STALLED_MS: u64 = 5_000;

/// The state of one database's replication.
pub(crate) struct Observation {
    pub stop: Option<StopReason>,
    /// The last error; empty while replication is healthy.
    pub trouble: String,
    pub acknowledged: LogPosition,
    pub pending_commits: u64,
    /// Rises while large uploads cross the link to its bucket, also those of other databases and of files.
    pub link_progress: u64,
}

#[derive(Default)]
pub(crate) struct NoticeTracker {
    /// When replication stopped making progress, and at which position.
    stuck_since: Option<(u64, LogPosition)>,
    link_progress: u64,
    reported_blocked: bool,
    reported_stop: bool,
}

impl NoticeTracker {
    /// Returns the line to log, if any.
    pub fn observe(&mut self, now_ms: u64, seen: &Observation) -> Option<String> {
        if let Some(reason) = &seen.stop {
            let first = !std::mem::replace(&mut self.reported_stop, true);
            return first.then(|| format!("the database has stopped: {reason}"));
        }
        let failing = !seen.trouble.is_empty();
        let progressed = self.stuck_since.is_some_and(|(_, position)| position != seen.acknowledged);
        if progressed || (!failing && seen.pending_commits == 0) {
            self.stuck_since = None;
            return std::mem::take(&mut self.reported_blocked).then(|| "replication has resumed".to_owned());
        }
        // Uploads that share a slow link all end late.
        let has_link_moved = std::mem::replace(&mut self.link_progress, seen.link_progress) != seen.link_progress;
        if has_link_moved && !failing {
            self.stuck_since = Some((now_ms, seen.acknowledged));
        }
        let (since, _) = *self.stuck_since.get_or_insert((now_ms, seen.acknowledged));
        let limit_ms = if failing { FAILING_MS } else { STALLED_MS };
        if self.reported_blocked || now_ms - since < limit_ms {
            return None;
        }
        self.reported_blocked = true;
        if seen.pending_commits == 0 {
            return Some(format!("replication is blocked ({}); reads may return old data", cause(seen)));
        }
        let (commits, are) =
            (counted(seen.pending_commits, "commit"), if seen.pending_commits == 1 { "is" } else { "are" });
        Some(format!("replication is blocked ({}); {commits} {are} unsent", cause(seen)))
    }
}

/// The line to log at exit, if any.
pub(super) fn at_exit(seen: &Observation) -> Option<String> {
    let count = seen.pending_commits;
    let cause = if seen.trouble.is_empty() { "the upload has not finished" } else { &seen.trouble };
    match &seen.stop {
        _ if count == 0 => None,
        Some(reason) => Some(format!("exiting with {count} unsent commit(s): {reason}")),
        None => Some(format!("exiting with {count} unsent commit(s) ({cause}); `highwater db push` sends them")),
    }
}

pub(super) fn cause(seen: &Observation) -> &str {
    if seen.trouble.is_empty() { "no upload was confirmed; see `highwater db status`" } else { &seen.trouble }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(trouble: &str, acknowledged: u64, pending_commits: u64) -> Observation {
        Observation {
            stop: None,
            trouble: trouble.into(),
            acknowledged: LogPosition(acknowledged),
            pending_commits,
            link_progress: 0,
        }
    }

    #[test]
    fn outage_is_reported_once_and_so_is_its_end() {
        let mut watch = NoticeTracker::default();
        let outage = (0..60).filter_map(|second| watch.observe(second * 1_000, &seen("retrying", 5, 2)));
        assert_eq!(Vec::from_iter(outage), ["replication is blocked (retrying); 2 commits are unsent"]);
        assert_eq!(watch.observe(61_000, &seen("", 9, 1)).as_deref(), Some("replication has resumed"));
        assert_eq!(watch.observe(62_000, &seen("", 9, 0)), None);
    }

    #[test]
    fn slow_link_is_silent_until_it_stops_or_fails() {
        for (trouble, moving_seconds, first_line_at) in [("", 30, 35), ("retrying", 60, 2)] {
            let mut watch = NoticeTracker::default();
            let at = |second: u64| Observation { link_progress: second.min(moving_seconds), ..seen(trouble, 5, 1) };
            assert_eq!(
                (0..60).find(|second| watch.observe(second * 1_000, &at(*second)).is_some()),
                Some(first_line_at)
            );
        }
    }

    #[test]
    fn steady_load_and_short_failures_are_silent() {
        let mut watch = NoticeTracker::default();
        for second in 0..60 {
            let trouble = if second % 10 == 0 { "retrying" } else { "" };
            assert_eq!(watch.observe(second * 1_000, &seen(trouble, second, 3)), None);
        }
    }
}

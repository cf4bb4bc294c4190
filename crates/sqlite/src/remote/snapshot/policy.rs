//! Decides when a snapshot is due and which history has expired. No I/O and no clock.
//!
//! The window is how long history is kept for point-in-time restores. An image is one database copy in a snapshot.

use crate::formats::batch::Boundary;
use crate::formats::batch::manifest::{CHUNKED_IMAGES_MAX, Image};
use highwater_base::planted::{Bug, active};
use highwater_base::{Backoff, Millis};

/// A shorter stream after the snapshot replays in a few milliseconds, and does not warrant a new one.
const TAIL_BYTES_MIN: u64 = 1 << 20;
/// The minimum cost of replaying one commit, expressed in stream bytes.
const COMMIT_BYTES_MIN: u64 = 2 << 10;
/// For a database up to this size, the image at the start of the window is rebuilt in memory. A larger one keeps
/// earlier images instead, until they have left the window.
pub(super) const REBUILT_BYTES_MAX: u64 = 32 << 20;
const PAUSE_MS_MIN: u64 = 2_000;
const PAUSE_MS_MAX: u64 = 3_600_000;
/// A failed attempt pauses this many times as long as it took. After a success that would make each snapshot longer
/// than the last under steady load.
const PAUSE_FACTOR: u64 = 4;

/// While writes continue, retention keeps the last bytes of the stream: this many times the database's size. A restore
/// that is still downloading an earlier snapshot needs those commits.
const TRAILING_FACTOR: u64 = 8;
/// The longest time for which trailing commits outlive the window.
const TRAILING_MS_MAX: u64 = 600_000;
/// Expiry alone causes at most one snapshot per the database's size divided by this rate (64 KiB a second).
const EXPIRY_BYTES_PER_MS: u64 = 65;

pub use crate::formats::snapshot_state::State;

/// The inputs of the snapshot policy.
#[derive(Debug, Clone, Copy)]
pub struct PolicyInput {
    /// The current time.
    pub now_ms: u64,
    /// The point-in-time window. `None` keeps all history.
    pub retention_ms: Option<u64>,
    /// The end of the last acknowledged write.
    pub stream_end: u64,
    /// The last acknowledged commit.
    pub commit: u64,
    /// The size of the database.
    pub database_bytes: u64,
}

impl PolicyInput {
    /// Takes the earlier of the local time and the server's, so that neither clock alone deletes history.
    /// Without the server's time nothing is old. That time comes in whole seconds.
    #[must_use]
    pub fn agreed_with(self, server_time: Option<Millis>) -> Self {
        if active(Bug::TrustLocalClock) {
            return self;
        }
        Self { now_ms: self.now_ms.min(server_time.map_or(0, |time| time.0 + 1_000)), ..self }
    }

    /// The highest offset that retention may move to while writes continue.
    pub(super) fn trailing_limit(self) -> u64 {
        self.stream_end.saturating_sub(TRAILING_FACTOR * self.database_bytes)
    }

    /// Whether the database is small enough for a working copy at the start of the window.
    pub(super) fn rebuilds_window_start(self) -> bool {
        self.database_bytes <= REBUILT_BYTES_MAX
    }

    /// The time between the images that a large database keeps. Its history is up to that much longer than the window.
    fn spacing_ms(self) -> Option<u64> {
        self.retention_ms.map(|window| window / 2)
    }

    /// Drops images that are not needed. The first is the latest, and stays.
    pub(super) fn prune_images(self, images: &mut Vec<Image>, keeps_oldest: bool, keeps_spaced: bool) {
        let time = |image: &Image| image.restorable().time.map_or(0, |time| time.0);
        let spacing_ms = if keeps_spaced { self.spacing_ms() } else { None };
        let mut kept: Vec<Image> = Vec::new();
        for image in images.split_off(images.len().min(1)).into_iter().rev() {
            let is_needed = match kept.last() {
                None => keeps_oldest || spacing_ms.is_some(),
                Some(older) => spacing_ms.is_some_and(|ms| time(&image) >= time(older).saturating_add(ms)),
            };
            if is_needed && kept.len() + 1 < usize::from(CHUNKED_IMAGES_MAX) {
                kept.push(image);
            }
        }
        images.extend(kept.into_iter().rev());
    }

    /// The same input with the clock set back by `ms`.
    fn earlier(self, ms: u64) -> Self {
        Self { now_ms: self.now_ms.saturating_sub(ms), ..self }
    }

    /// Commits before this time are outside the window.
    #[must_use]
    pub fn cutoff(self) -> Option<u64> {
        self.retention_ms.map(|window| self.now_ms.saturating_sub(window))
    }

    /// A commit without a time may be recent, so only a window of zero expires it.
    fn is_old(self, time: Option<u64>) -> bool {
        self.retention_ms == Some(0) || (time.is_some() && time <= self.cutoff())
    }

    /// Whether the history before `at` may be deleted.
    #[must_use]
    pub fn has_expired(self, at: Boundary) -> bool {
        at.offset.0 <= self.stream_end && self.is_old(at.time.map(|time| time.0))
    }
}

impl State {
    /// Sets the clock back by the server's latest outage, during which nothing could be restored. That lasts until the
    /// commits before the outage have had a whole window after it.
    pub(super) fn without_outage(&self, input: PolicyInput) -> PolicyInput {
        let is_recent = input.cutoff().is_some_and(|cutoff| cutoff < self.outage_end_ms);
        if is_recent { input.earlier(self.outage_ms) } else { input }
    }

    /// Whether a new snapshot would about halve what a restore reads, or must record a new window.
    pub(super) fn is_outdated(&self, input: PolicyInput) -> bool {
        let tail = input.stream_end.saturating_sub(self.offset);
        let replay = tail.max(input.commit.saturating_sub(self.commit).saturating_mul(COMMIT_BYTES_MIN));
        match self.offset {
            0 => replay >= TAIL_BYTES_MIN.max(2 * input.database_bytes),
            _ => {
                replay >= TAIL_BYTES_MIN.max(input.database_bytes)
                    || (tail > 0 && self.retention_ms != input.retention_ms)
            }
        }
    }

    /// Whether history has been outside the window for so long that it is worth a snapshot, however little was written.
    pub(super) fn has_overdue_history(&self, input: PolicyInput) -> bool {
        let slack_ms = (input.retention_ms.unwrap_or(0) / 4).max(input.database_bytes / EXPIRY_BYTES_PER_MS);
        if self.incremental && !input.rebuilds_window_start() {
            // Retention waits for an image to expire, and another one so soon after the last would not be kept.
            let due_ms =
                self.commit_ms.map_or(0, |ms| ms.saturating_add(slack_ms.max(input.spacing_ms().unwrap_or(0))));
            if input.now_ms < due_ms {
                return false;
            }
        }
        self.oldest_commit_ms.is_some() && self.oldest_commit_ms <= input.earlier(slack_ms).cutoff()
    }

    /// Whether it is not known yet when the first commit will leave the window.
    pub(super) fn is_unexamined(&self, input: PolicyInput) -> bool {
        input.retention_ms.is_some() && self.oldest_commit_ms.is_none() && input.stream_end > self.examined_offset
    }

    pub(super) fn is_paused(&self, now_ms: u64, quiet: bool) -> bool {
        // A longer pause means that the clock was set back.
        let paused = (1..=PAUSE_MS_MAX).contains(&self.next_attempt_ms.saturating_sub(now_ms));
        paused && (!quiet || self.failures > 0)
    }

    /// Whether the history before the current snapshot can be deleted.
    pub(super) fn can_trim(&self, input: PolicyInput, quiet: bool) -> bool {
        let long_expired = self.commit_ms.is_some() && self.commit_ms <= input.earlier(TRAILING_MS_MAX).cutoff();
        self.retained_offset < self.offset && input.is_old(self.commit_ms) && (quiet || long_expired)
    }

    /// `quiet` says that writing has stopped, so that there is no load to make way for.
    pub(super) fn is_due(&self, input: PolicyInput, quiet: bool) -> bool {
        !self.is_paused(input.now_ms, quiet)
            && (self.corrupt_attempts > 0 || self.can_trim(input, quiet) || self.is_outdated(input))
    }

    pub(super) fn finish(&mut self, error: Option<String>, now_ms: u64, took_ms: u64) {
        self.failures = if error.is_some() { self.failures.saturating_add(1) } else { 0 };
        self.last_error = error;
        let wasted_ms = if self.failures > 0 { took_ms } else { 0 };
        let pause_ms = Backoff { min: PAUSE_MS_MIN.max(wasted_ms * PAUSE_FACTOR), max: PAUSE_MS_MAX };
        self.next_attempt_ms = now_ms + pause_ms.delay(self.failures);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::Offset;

    const INPUT: PolicyInput = PolicyInput {
        now_ms: 100_000,
        retention_ms: Some(1_000),
        stream_end: 9 << 20,
        commit: 0,
        database_bytes: 4 << 20,
    };

    #[test]
    fn only_acknowledged_history_known_to_be_outside_a_set_window_expires() {
        let at = |offset, time: Option<u64>| Boundary {
            offset: Offset(offset),
            time: time.map(Millis),
            ..Boundary::default()
        };
        assert!(INPUT.has_expired(at(5, Some(99_000))));
        assert!(!INPUT.has_expired(at(5, Some(99_001))));
        assert!(!INPUT.has_expired(at(10 << 20, Some(1))));
        assert!(!INPUT.has_expired(at(5, None)));
        assert!(PolicyInput { retention_ms: Some(0), ..INPUT }.has_expired(at(5, None)));
        assert!(!PolicyInput { retention_ms: None, ..INPUT }.has_expired(at(5, Some(1))));
    }

    #[test]
    fn many_small_commits_make_a_snapshot_outdated() {
        let state =
            State { offset: INPUT.stream_end - 1, commit: 10, retention_ms: INPUT.retention_ms, ..State::default() };
        assert!(!state.is_outdated(PolicyInput { commit: 2_057, ..INPUT }));
        assert!(state.is_outdated(PolicyInput { commit: 2_058, ..INPUT }));
    }

    #[test]
    fn large_database_keeps_images_half_a_window_apart() {
        let thinned = |input: PolicyInput, keeps_oldest, keeps_spaced| {
            let at = |ms| Boundary { time: Some(Millis(ms)), ..Boundary::default() };
            let image = |ms| Image { boundary: at(ms), bytes: 0..1, chunked: None };
            let mut images = [1_300, 1_200, 1_100, 700, 600, 200, 100].map(image).to_vec();
            input.prune_images(&mut images, keeps_oldest, keeps_spaced);
            Vec::from_iter(images.iter().filter_map(|image| Some(image.boundary.time?.0)))
        };
        assert_eq!(thinned(INPUT, false, true), [1_300, 1_100, 600, 100]);
        assert_eq!(thinned(INPUT, true, false), [1_300, 100]);
        assert_eq!(thinned(PolicyInput { retention_ms: None, ..INPUT }, false, true), [1_300]);
    }

    #[test]
    fn large_database_takes_no_image_for_expiry_until_the_last_is_old() {
        let state = State { incremental: true, oldest_commit_ms: Some(1), commit_ms: Some(DAY_MS), ..State::default() };
        const DAY_MS: u64 = 86_400_000;
        let at = |now_ms| PolicyInput { now_ms, retention_ms: Some(DAY_MS), database_bytes: 1 << 30, ..INPUT };
        assert!(!state.has_overdue_history(at(DAY_MS * 3 / 2 - 1)) && state.has_overdue_history(at(DAY_MS * 3 / 2)));
    }

    #[test]
    fn an_outage_does_not_count_toward_the_window() {
        // The commit was 400 ms old when an outage of 50 s began.
        let commit = Boundary { time: Some(Millis(49_600)), ..Boundary::default() };
        let state = State { outage_end_ms: 100_000, outage_ms: 50_000, ..State::default() };
        let has_expired = |now_ms| state.without_outage(PolicyInput { now_ms, ..INPUT }).has_expired(commit);
        assert_eq!([100_000, 100_599, 100_600].map(has_expired), [false, false, true]);
        assert_eq!(state.without_outage(PolicyInput { now_ms: 101_000, ..INPUT }).now_ms, 101_000);
    }

    #[test]
    fn one_clock_alone_expires_nothing() {
        let recent = Boundary { time: Some(Millis(99_500)), ..Boundary::default() };
        let ahead = PolicyInput { now_ms: 9_000_000, ..INPUT };
        assert!(ahead.agreed_with(Some(Millis(9_000_000))).has_expired(recent));
        assert!(!ahead.agreed_with(Some(Millis(99_000))).has_expired(recent));
        assert!(!ahead.agreed_with(None).has_expired(recent));
        assert!(!INPUT.agreed_with(Some(Millis(9_000_000))).has_expired(recent));
    }

    #[test]
    fn little_history_is_overdue_a_quarter_of_a_window_after_it_expires() {
        let state = State { oldest_commit_ms: Some(100_000), ..State::default() };
        let at = |now_ms| PolicyInput { now_ms, database_bytes: 8_192, ..INPUT };
        assert!(!state.has_overdue_history(at(101_249)) && state.has_overdue_history(at(101_250)));
        assert!(!state.has_overdue_history(PolicyInput { retention_ms: None, ..at(u64::MAX) }));
    }

    #[test]
    fn attempts_pause_under_load_and_back_off_after_failures() {
        let mut state = State::default();
        assert!(state.is_due(INPUT, false));
        state.finish(None, INPUT.now_ms, 60_000);
        assert!(state.is_due(PolicyInput { now_ms: 102_000, ..INPUT }, false));
        assert!(!state.is_due(INPUT, false) && state.is_due(INPUT, true));
        state.finish(Some("forbidden".into()), INPUT.now_ms, 1);
        assert!(!state.is_due(PolicyInput { now_ms: 103_999, ..INPUT }, true));
        assert!(state.is_due(PolicyInput { now_ms: 104_000, ..INPUT }, false));
    }

    #[test]
    fn an_idle_database_is_due_once_when_its_snapshot_leaves_the_window() {
        let state = State { offset: INPUT.stream_end, commit_ms: Some(100_000), ..State::default() };
        let later = PolicyInput { now_ms: 101_000, ..INPUT };
        assert!(!state.is_due(INPUT, true) && state.is_due(later, true));
        assert!(!State { retained_offset: state.offset, ..state }.is_due(later, true));
    }
}

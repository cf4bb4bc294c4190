//! Decides when sent rows may be deleted: once a restore of the server can no longer need them.

use serde::{Deserialize, Serialize};

/// How long sent rows stay. A backup copies queues before streams, and relies on this time for the rows sent in between.
const KEEP_SENT_MS: u64 = 10_000;
/// How long sent rows wait for the server's off-site backup, so that its outage cannot fill the application's disk.
const BACKUP_WAIT_MS_MAX: u64 = 7 * 24 * 3_600_000;

/// Which sent rows are old enough to be deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ages {
    /// The sent rows up to this ID are old enough.
    pub old_id: i64,
    /// The sent rows up to this ID were sent before `noted_at_ms`.
    young_id: i64,
    noted_at_ms: u64,
    #[serde(default)]
    backup: Backup,
}

/// What the server's off-site backup has of the rows up to `young_id`. `db rejoin` needs those that it lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Backup {
    #[default]
    Off,
    Behind,
    Current,
}

impl Ages {
    pub fn advance(&mut self, last_sent_id: i64, now_ms: u64) {
        if self.have_young_aged(now_ms) {
            let backup = if self.backup == Backup::Off { Backup::Off } else { Backup::Behind };
            *self = Self { old_id: self.young_id, young_id: last_sent_id, noted_at_ms: now_ms, backup };
        }
    }

    /// Whether [`Self::advance`] would bring a sent row closer to its deletion.
    pub fn is_due(&self, last_sent_id: i64, now_ms: u64) -> bool {
        self.old_id < last_sent_id && self.have_young_aged(now_ms)
    }

    fn have_young_aged(&self, now_ms: u64) -> bool {
        let awaits_backup = self.backup == Backup::Behind && self.old_id < self.young_id;
        now_ms.abs_diff(self.noted_at_ms) >= if awaits_backup { BACKUP_WAIT_MS_MAX } else { KEEP_SENT_MS }
    }

    pub fn note_backup_lag(&mut self, lag_ms: Option<u64>, now_ms: u64) {
        self.backup = match lag_ms {
            None => Backup::Off,
            Some(lag_ms) if now_ms.saturating_sub(self.noted_at_ms) > lag_ms => Backup::Current,
            Some(_) => {
                // The clock may have been set back.
                self.noted_at_ms = self.noted_at_ms.min(now_ms);
                Backup::Behind
            }
        };
    }

    /// A row that was held is sent after rows with higher IDs.
    pub fn note_sent(&mut self, id: i64) {
        self.old_id = self.old_id.min(id - 1);
        self.young_id = self.young_id.min(id - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_a_backup_ends_with_it_or_after_a_week() {
        let mut waiting = Ages::default();
        waiting.note_backup_lag(Some(u64::MAX), 100_000);
        waiting.advance(7, 100_000);
        let week_later_ms = 100_000 + BACKUP_WAIT_MS_MAX;
        for (lag_ms, now_ms, old_id) in [
            (Some(60_000), 160_000, 0),
            (Some(59_000), 160_000, 7),
            (None, 160_000, 7),
            (Some(0), 50_000, 0),
            (Some(u64::MAX), week_later_ms, 7),
        ] {
            let mut ages = waiting;
            ages.note_backup_lag(lag_ms, now_ms);
            assert_eq!(ages.is_due(9, now_ms), old_id > 0);
            ages.advance(9, now_ms);
            assert_eq!(ages.old_id, old_id, "a lag of {lag_ms:?} at {now_ms}");
        }
    }
}

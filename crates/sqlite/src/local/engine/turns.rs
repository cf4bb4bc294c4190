//! Decides when a mirror's commits that replace rows take their turn among the other databases. It does no I/O.
//!
//! A turn waits for all that the others have had before it was taken, and covers all that was logged by then. A mirror
//! has one at a time, because a later one would prolong the wait, for good if they kept coming.

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Turns {
    /// The commit with which the current file was first logged in this run.
    pub file_lsn: u64,
    /// The last commit that may have brought another database's rows.
    pub gain_lsn: u64,
    /// The commit that has taken the last turn, or 0.
    taken_lsn: u64,
    /// The first commit that needs a later one.
    next_lsn: Option<u64>,
}

impl Turns {
    /// Precedes the logging of a commit that needs a turn. Returns `false` if another covers it.
    pub fn request(&mut self, lsn: u64) -> bool {
        let is_covered = self.next_lsn.is_some() || self.file_lsn.max(self.taken_lsn) >= lsn;
        self.next_lsn = self.next_lsn.or((!is_covered).then_some(lsn));
        !is_covered
    }

    /// Follows that logging, which may have added no commit.
    pub fn forget_after(&mut self, last_lsn: u64) {
        self.taken_lsn = self.taken_lsn.min(last_lsn);
        self.next_lsn = self.next_lsn.filter(|lsn| *lsn <= last_lsn);
    }

    /// Returns whether the next turn begins. The stream must have the last one, and the file, which others may wait for.
    pub fn take_due(&mut self, acknowledged_lsn: u64) -> bool {
        let awaited_lsn = self.file_lsn.max(self.taken_lsn).max(1);
        let due = self.next_lsn.take_if(|lsn| acknowledged_lsn >= awaited_lsn.min(*lsn - 1));
        self.taken_lsn = due.unwrap_or(self.taken_lsn);
        due.is_some()
    }

    pub fn sendable_lsn(self, is_waiting: bool) -> u64 {
        if is_waiting { self.taken_lsn.saturating_sub(1) } else { self.next_lsn.map_or(u64::MAX, |lsn| lsn - 1) }
    }

    pub fn first_unsent_replacement(self, acknowledged_lsn: u64) -> Option<u64> {
        Some(self.taken_lsn).filter(|lsn| *lsn > acknowledged_lsn).or(self.next_lsn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_replacements_share_a_turn_that_begins_once_the_first_is_sent() {
        let mut turns = Turns { file_lsn: 1, ..Turns::default() };
        assert!(turns.request(5) && turns.take_due(2) && !turns.request(5));
        assert!(turns.request(7) && !turns.request(9) && !turns.take_due(4));
        assert_eq!([true, false].map(|is_waiting| turns.sendable_lsn(is_waiting)), [4, 6]);
        assert!(turns.first_unsent_replacement(5) == Some(7) && turns.take_due(5));
        assert_eq!([true, false].map(|is_waiting| turns.sendable_lsn(is_waiting)), [6, u64::MAX]);
        assert_eq!([6, 7].map(|lsn| turns.first_unsent_replacement(lsn)), [Some(7), None]);
    }

    #[test]
    fn no_replacement_is_sent_before_a_later_turn_has_ended_and_none_waits_for_good() {
        const STEPS: u32 = 8;
        // Each step logs an ordinary commit or a replacement, sends what it may, or ends the wait of a turn.
        for steps in 0..4_u32.pow(STEPS) {
            let mut turns = Turns { file_lsn: 1, ..Turns::default() };
            let (mut last_lsn, mut sent_lsn, mut is_waiting) = (1, 0, false);
            let (mut uncovered, mut covered) = (Vec::new(), Vec::new());
            let chosen = (0..STEPS).map(|place| steps / 4_u32.pow(place) % 4);
            for step in chosen.chain([3, 2].repeat(3)) {
                last_lsn += u64::from(step < 2);
                if step == 1 {
                    turns.request(last_lsn);
                    uncovered.push(last_lsn);
                }
                if turns.take_due(sent_lsn) {
                    assert!(!is_waiting, "{steps}: a turn was prolonged");
                    is_waiting = true;
                    covered.append(&mut uncovered);
                }
                if step == 2 {
                    sent_lsn = sent_lsn.max(turns.sendable_lsn(is_waiting).min(last_lsn));
                } else if step == 3 {
                    is_waiting = false;
                    covered.clear();
                }
                assert!(uncovered.iter().chain(&covered).all(|lsn| *lsn > sent_lsn), "{steps}");
            }
            assert_eq!(sent_lsn, last_lsn, "{steps}");
        }
    }

    #[test]
    fn turn_follows_the_first_upload_even_if_a_start_has_logged_both() {
        for file_lsn in [1, 2] {
            let mut turns = Turns::default();
            assert!(turns.request(2));
            turns.file_lsn = file_lsn;
            assert!(!turns.take_due(0) && turns.sendable_lsn(false) == 1 && turns.take_due(1));
        }
    }

    #[test]
    fn commit_that_was_not_logged_holds_nothing_back() {
        for is_taken in [false, true] {
            let mut turns = Turns::default();
            assert!(turns.request(4) && turns.take_due(u64::from(is_taken)) == is_taken);
            turns.forget_after(3);
            assert!(turns.first_unsent_replacement(3).is_none() && turns.sendable_lsn(false) == u64::MAX);
        }
    }
}

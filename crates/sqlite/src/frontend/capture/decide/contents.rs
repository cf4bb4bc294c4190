//! Recognizes the commits that remove many rows, which the program may have moved to another database. It does no I/O.

/// An archive of less takes about one request, as the commit does. Ordering those would slow ordinary writes down.
const MANY_ROWS_BYTES: u64 = 1 << 20;
/// What a deletion writes at most besides the pages that it frees, if its rows are adjacent.
const DELETION_BYTES: u64 = 64 << 10;

/// The sizes of one commit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Change {
    /// Of the pages that are in use after it.
    pub used_bytes: u64,
    pub written_bytes: u64,
}

/// The size of a database's pages in use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Contents {
    used_bytes: u64,
    /// The most since many rows were last removed, so that a deletion in small commits adds up.
    peak_bytes: u64,
}

impl Contents {
    pub fn of(used_bytes: u64) -> Self {
        Self { used_bytes, peak_bytes: used_bytes }
    }

    /// A commit that does not write the first page neither frees nor adds one.
    pub fn unchanged(self, written_bytes: u64) -> Change {
        Change { used_bytes: self.used_bytes, written_bytes }
    }

    /// The pages in use that the commit frees or rewrites. Those that it adds make no difference.
    fn discarded_bytes(self, change: Change) -> u64 {
        self.used_bytes.saturating_sub(change.used_bytes.saturating_sub(change.written_bytes))
    }

    pub fn is_mostly_discarded(self, change: Change) -> bool {
        self.discarded_bytes(change) > self.used_bytes / 2
    }

    pub fn loses_many_rows(self, change: Change) -> bool {
        // An insert into an archive rewrites its indexes too.
        let is_insert = change.used_bytes > self.used_bytes && !self.is_mostly_discarded(change);
        let is_replaced = !is_insert && self.discarded_bytes(change) >= MANY_ROWS_BYTES;
        is_replaced || self.peak_bytes.saturating_sub(change.used_bytes) >= MANY_ROWS_BYTES
    }

    /// A plain deletion makes no database an archive, so the deletions of others need not wait for it.
    pub fn may_gain_rows(self, change: Change) -> bool {
        let Some(freed_bytes) = self.used_bytes.checked_sub(change.used_bytes) else { return true };
        change.written_bytes >= change.used_bytes.min(freed_bytes + DELETION_BYTES)
    }

    pub fn after(self, change: Change) -> Self {
        let peak_bytes = if self.loses_many_rows(change) { 0 } else { self.peak_bytes };
        Self { used_bytes: change.used_bytes, peak_bytes: peak_bytes.max(change.used_bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;

    fn change(used_kib: u64, written_kib: u64) -> Change {
        Change { used_bytes: used_kib * KIB, written_bytes: written_kib * KIB }
    }

    #[test]
    fn sizes_tell_whether_a_commit_loses_many_rows_and_may_gain_some() {
        for (what, before_kib, change, expected) in [
            ("an update", 9_000, change(9_000, 12), (false, false)),
            ("an insert", 9_000, change(9_004, 12), (false, true)),
            ("an import", 9_000, change(90_000, 81_100), (false, true)),
            ("an import with an index", 9_000, change(90_000, 84_000), (false, true)),
            ("a small deletion", 9_000, change(8_000, 12), (false, false)),
            ("a large deletion", 900_000, change(898_976, 12), (true, false)),
            ("the same with secure_delete", 900_000, change(898_976, 1_036), (true, false)),
            ("a scattered deletion", 9_000, change(9_000, 3_200), (true, true)),
            ("a restore of a smaller database", 9_000, change(8, 8), (true, true)),
            ("a restore of the same size", 9_000, change(9_000, 9_000), (true, true)),
            ("a restore of a larger database", 9_000, change(90_000, 90_000), (true, true)),
            ("a rewrite of a small database", 1_000, change(1_000, 1_000), (false, true)),
        ] {
            let contents = Contents::of(before_kib * KIB);
            assert_eq!((contents.loses_many_rows(change), contents.may_gain_rows(change)), expected, "{what}");
        }
    }

    #[test]
    fn small_deletions_add_up_and_then_count_again() {
        let mut contents = Contents::of(9_000 * KIB);
        let losses = [8_600, 8_200, 7_800, 7_400, 7_000, 6_600].map(|used_kib| {
            let loses = contents.loses_many_rows(change(used_kib, 8));
            contents = contents.after(change(used_kib, 8));
            loses
        });
        assert_eq!(losses, [false, false, true, false, false, true]);
    }
}

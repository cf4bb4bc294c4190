//! Finds outbox stamps in commit records. A stamp is `LINEAGE:COMMIT`, and names the commit that inserted its row.

/// Only the start of a larger record is searched.
const RECORD_BYTES_MAX: usize = 1 << 20;
const LINEAGE_DIGITS: usize = 32;

#[derive(Default)]
pub(super) struct StampSearch {
    record: Vec<u8>,
    /// From the last commit that holds a stamp with its own number.
    pub lineage: Option<[u8; 16]>,
}

impl StampSearch {
    pub fn push(&mut self, bytes: &[u8]) {
        let free = RECORD_BYTES_MAX - self.record.len();
        self.record.extend_from_slice(&bytes[..free.min(bytes.len())]);
    }

    pub fn committed(&mut self, commit: u64) {
        let suffix = format!(":{commit}");
        let lineage_before = |at: usize| {
            let digits = str::from_utf8(&self.record[at.checked_sub(LINEAGE_DIGITS)?..at]).ok()?;
            let lineage = u128::from_str_radix(digits, 16).ok()?;
            let is_longer_number = self.record.get(at + suffix.len()).is_some_and(u8::is_ascii_digit);
            (!is_longer_number).then_some(lineage.to_be_bytes())
        };
        let found = memchr::memmem::find_iter(&self.record, &suffix).find_map(lineage_before);
        self.lineage = found.or(self.lineage);
        self.record.clear();
    }
}

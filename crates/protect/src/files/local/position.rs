//! `.highwater/cuts`: how the disk relates to the catalog, for the start after a crash.

/// How far the catalog goes with the last cut that the directory has begun.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub cuts: u64,
    /// Damage can hide how many cuts a stream has, but not where it ends.
    pub end: u64,
    /// Set if the disk was synced after that cut. It then has every stored write, and every change up to this time.
    pub synced_ms: Option<u64>,
}

impl Position {
    pub fn encode(self) -> Vec<u8> {
        [self.cuts, self.end, self.synced_ms.unwrap_or(0)].map(u64::to_le_bytes).concat()
    }

    /// Earlier releases wrote fewer fields.
    pub fn decode(bytes: &[u8]) -> Self {
        let field = |index: usize| bytes.as_chunks().0.get(index).map_or(0, |bytes| u64::from_le_bytes(*bytes));
        Self { cuts: field(0), end: field(1), synced_ms: Some(field(2)).filter(|time_ms| *time_ms > 0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_is_read() {
        let golden = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/cuts.bin"));
        let positions = [(0, None), (300, None), (300, Some(1_800_000_000_000))].map(|(end, synced_ms)| Position {
            cuts: 5,
            end,
            synced_ms,
        });
        assert_eq!([8, 16, 24].map(|bytes| Position::decode(&golden[..bytes])), positions);
        assert_eq!(positions[2].encode(), golden);
    }
}

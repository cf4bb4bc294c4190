//! Metadata in a claim (the batch by which a writer takes ownership of a database's stream): the retention window and
//! the server's time. It is stored inside the claim's nonce, so that every release can read the claim.

use super::codec::{Claim, NONCE_BYTES};
use highwater_base::{Millis, Random};

const TAG: &[u8; 3] = b"HWN";
/// The largest 40-bit number, about 34 years.
const FOREVER_MS: u64 = (1 << 40) - 1;

/// Clocks that differ by less than this agree.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The facts that an owner records in its claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimNote {
    /// The point-in-time window. `None` keeps all history.
    pub retention_ms: Option<u64>,
    /// The server's clock before the claim. Later commits arrived after this time, whatever time they carry.
    pub server_time: Option<Millis>,
}

impl ClaimNote {
    /// A note with these values.
    #[must_use]
    pub fn new(retention_ms: Option<u64>, server_time: Option<Millis>) -> Self {
        Self { retention_ms, server_time }
    }

    /// Overwrites all but the last four bytes of a random nonce.
    pub(crate) fn write(self, nonce: &mut [u8; NONCE_BYTES]) {
        let window = self.retention_ms.map_or(FOREVER_MS, |ms| ms.min(FOREVER_MS));
        let seconds = self.server_time.map_or(0, |time| u32::try_from(time.0 / 1_000).unwrap_or(u32::MAX));
        nonce[..3].copy_from_slice(TAG);
        nonce[3..8].copy_from_slice(&window.to_le_bytes()[..5]);
        nonce[8..12].copy_from_slice(&seconds.to_le_bytes());
    }

    /// `None` for a nonce that is all random, as those of release 0.1.0 are.
    pub(crate) fn read(nonce: &[u8; NONCE_BYTES]) -> Option<Self> {
        let fields = nonce.strip_prefix(TAG)?;
        let mut window = [0; 8];
        window[..5].copy_from_slice(&fields[..5]);
        let window = u64::from_le_bytes(window);
        let seconds = u32::from_le_bytes(fields[5..9].try_into().ok()?);
        Some(Self {
            retention_ms: (window != FOREVER_MS).then_some(window),
            server_time: (seconds != 0).then_some(Millis(u64::from(seconds) * 1_000)),
        })
    }
}

impl Claim {
    /// A claim with a new nonce.
    pub(crate) fn with_random_nonce(
        epoch: u64,
        lineage: [u8; NONCE_BYTES],
        base_lsn: u64,
        note: Option<ClaimNote>,
        random: &mut dyn Random,
    ) -> Self {
        let mut nonce = [0; NONCE_BYTES];
        for half in nonce.as_chunks_mut::<8>().0 {
            *half = random.next_u64().to_le_bytes();
        }
        if let Some(note) = note {
            note.write(&mut nonce);
        }
        Self { epoch, nonce, lineage, base_lsn }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let note = ClaimNote::new(Some(86_400_000), Some(Millis(1_800_000_000_000)));
        let mut nonce = [7; NONCE_BYTES];
        note.write(&mut nonce);
        assert_eq!(&nonce, b"HWN\x00\x5c\x26\x05\x00\x00\xd2\x49\x6b\x07\x07\x07\x07");
        assert_eq!(ClaimNote::read(&nonce), Some(note));
        assert_eq!(ClaimNote::read(&[7; NONCE_BYTES]), None);
    }

    #[test]
    fn window_too_long_to_store_is_forever() {
        let mut nonce = [0; NONCE_BYTES];
        ClaimNote::new(Some(u64::MAX), None).write(&mut nonce);
        assert_eq!(ClaimNote::read(&nonce), Some(ClaimNote::new(None, None)));
    }
}

//! Incarnation IDs, which let a client detect that a stream was recreated or restored from a backup.

use crate::random::Random;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies one history of a stream. It changes when the stream is deleted and created again, or restored from a
/// backup.
///
/// It is written as canonical decimal in `1..2^53`, and compared only for equality. Issued IDs are at least 2^52, so
/// they never collide with a small number that a person might type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(u64);

impl Incarnation {
    /// One more than the largest ID.
    pub const END: u64 = 1 << 53;

    /// The smallest ID, which is never issued.
    pub const MIN: Self = Self(1);

    /// A new random ID.
    pub fn issue(random: &mut dyn Random) -> Self {
        Self((1 << 52) | (random.next_u64() >> 12))
    }

    /// The ID with this number, if it is in range.
    #[must_use]
    pub fn new(number: u64) -> Option<Self> {
        (1..Self::END).contains(&number).then_some(Self(number))
    }

    /// The ID's number.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0
    }

    /// Reads canonical decimal: no sign, no leading zero.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let canonical = text.bytes().all(|b| b.is_ascii_digit()) && !text.starts_with('0');
        canonical.then(|| text.parse().ok().and_then(Self::new)).flatten()
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix;

    #[test]
    fn issued_ids_are_in_the_upper_half() {
        let mut random = SplitMix::new(1);
        for _ in 0..1000 {
            let incarnation = Incarnation::issue(&mut random);
            assert!((1 << 52..Incarnation::END).contains(&incarnation.get()));
            assert_eq!(Incarnation::parse(&incarnation.to_string()), Some(incarnation));
        }
    }

    #[test]
    fn only_canonical_decimal_parses() {
        for bad in ["", "0", "01", "-1", "+1", "9007199254740992", "1 "] {
            assert_eq!(Incarnation::parse(bad), None, "{bad:?}");
        }
        assert!(Incarnation::parse("9007199254740991").is_some());
    }
}

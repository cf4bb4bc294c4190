//! Timestamps and their AT Protocol format.

use highwater_base::{Millis, rfc3339};
use jiff::civil::Date;
use std::fmt;

/// Microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Micros(pub u64);

impl Micros {
    /// Adds seconds, saturating.
    #[must_use]
    pub fn plus_seconds(self, seconds: u64) -> Self {
        Self(self.0.saturating_add(seconds.saturating_mul(1_000_000)))
    }

    /// Whole seconds since `earlier`, or 0 if it is later.
    #[must_use]
    pub fn seconds_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0) / 1_000_000
    }

    /// Whole years since a date or an RFC 3339 datetime, by the UTC calendar. 0 if it is later, and `None` if it is neither.
    #[must_use]
    pub fn years_since(self, earlier: &str) -> Option<u32> {
        let earlier = match rfc3339::parse_micros(earlier) {
            Some(micros) => rfc3339::utc(micros).date(),
            None => Date::strptime("%F", earlier.trim()).ok()?,
        };
        let today = rfc3339::utc(self.0.try_into().ok()?);
        let is_before_anniversary = (today.month(), today.day()) < (earlier.month(), earlier.day());
        Some(u32::try_from(today.year() - earlier.year() - i16::from(is_before_anniversary)).unwrap_or(0))
    }
}

/// Formats as an AT Protocol datetime with milliseconds, such as `2026-01-31T12:00:00.000Z`.
impl fmt::Display for Micros {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&rfc3339::format(Millis(self.0 / 1_000)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn years_are_complete_on_the_anniversary() {
        let march_first_2024 = Micros(1_709_251_200_000_000);
        for (earlier, years) in [
            ("2006-03-01T23:00:00.000Z", Some(18)),
            ("2006-03-01T23:00:00-02:00", Some(17)),
            ("2006-03-02", Some(17)),
            ("2030-01-01", Some(0)),
            ("yesterday", None),
        ] {
            assert_eq!(march_first_2024.years_since(earlier), years, "{earlier}");
        }
    }

    #[test]
    fn timestamp_formats_as_protocol_datetime() {
        for (micros, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999_000, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000_000, "2000-02-29T00:00:00.000Z"),
            (1_709_251_200_123_456, "2024-03-01T00:00:00.123Z"),
            (4_107_542_400_000_000, "2100-03-01T00:00:00.000Z"),
            (1_764_547_199_000_000, "2025-11-30T23:59:59.000Z"),
        ] {
            assert_eq!(Micros(micros).to_string(), text);
        }
    }
}

//! Parses sizes and durations, in settings and in command-line arguments.

/// Why a value was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Invalid {
    /// It is not a number.
    #[error("expected a whole number")]
    Number,
    /// It is not a duration.
    #[error("expected a duration such as 45s, 1h30m or 90d")]
    Duration,
    /// It is not a size.
    #[error("expected a size such as 65536, 64MB or 64 MiB")]
    Size,
    /// It is finer than this unit.
    #[error("expected a whole number of {0}")]
    Fraction(&'static str),
    /// It does not fit the setting.
    #[error("it is too large")]
    TooLarge,
}

/// A whole number, or a size or duration if `name` has such a unit.
pub fn number(name: &str, text: &str) -> Result<u64, Invalid> {
    text.trim().parse().or_else(|_| match time_unit(name) {
        _ if name.contains("bytes") => size(text),
        Some(unit) => duration(text, unit),
        None => Err(Invalid::Number),
    })
}

/// A unit's name and its milliseconds.
pub type Unit = (&'static str, u128);

/// The unit of most durations.
pub const SECONDS: Unit = ("seconds", 1_000);

/// The unit that ends a setting's name.
pub fn time_unit(name: &str) -> Option<Unit> {
    match name.rsplit('_').next()? {
        "ms" => Some(("milliseconds", 1)),
        "seconds" | "s" | "ttl" | "wait" => Some(SECONDS),
        "hours" => Some(("hours", 3_600_000)),
        "days" => Some(("days", 86_400_000)),
        _ => None,
    }
}

/// A duration, as a whole number of a unit.
pub fn duration(text: &str, (unit, unit_ms): Unit) -> Result<u64, Invalid> {
    // The library reads M as months, where people may mean minutes.
    let parsed = humantime::parse_duration(text.trim()).ok().filter(|_| !text.contains('M'));
    let (ns, unit_ns) = (parsed.ok_or(Invalid::Duration)?.as_nanos(), unit_ms * 1_000_000);
    u64::try_from(ns / unit_ns).ok().filter(|_| ns % unit_ns == 0).ok_or(Invalid::Fraction(unit))
}

/// A size in bytes.
pub fn size(text: &str) -> Result<u64, Invalid> {
    // "1.000" may mean a thousand, and would be read as one byte.
    let ambiguous = text.contains('.') && !text.contains(char::is_alphabetic);
    let parsed = parse_size::parse_size(text.trim()).ok().filter(|_| !ambiguous);
    parsed.ok_or(Invalid::Size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_takes_the_units_of_its_name() {
        for (name, text, expected) in [
            ("log_bytes_max", "64MB", Some(64_000_000)),
            ("log_bytes_max", " 1.5 gib", Some(3 << 29)),
            ("log_bytes_max", "1.000", None),
            ("log_bytes_max", "1,5GB", None),
            ("log_bytes_max", "99EiB", None),
            ("lease_seconds", "1h30m", Some(5_400)),
            ("timeout_s", "30", Some(30)),
            ("ttl", "500ms", None),
            ("ttl", "5M", None),
            ("pds.events_hours", "3 days", Some(72)),
            ("pds.events_hours", "90m", None),
            ("groups", "1k", None),
        ] {
            assert_eq!(number(name, text).ok(), expected, "{name} = {text}");
        }
    }
}

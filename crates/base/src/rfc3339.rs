//! RFC 3339 timestamps.
//!
//! These use jiff's civil times, because its `Timestamp` ends before 9999-12-31, which clients send to mean "never".

use crate::clock::Millis;
use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};
use jiff::fmt::temporal::DateTimePrinter;

const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);

/// Microseconds since 1970, or `None` unless `text` is a real time with a zone. A space may stand for the `T`.
#[must_use]
pub fn parse_micros(text: &str) -> Option<i64> {
    let (local, rest) = text.split_at_checked(19)?;
    // jiff also takes the other forms of ISO 8601, and no more than nine digits of a fraction.
    if !has_shape(local, "0000-00-00?00:00:00") {
        return None;
    }
    let (fraction, zone) = match rest.strip_prefix('.') {
        Some(rest) => rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).filter(|digits| *digits > 0)?),
        None => ("", rest),
    };
    let digits = fraction.bytes().chain(*b"000000").take(6);
    let micros = digits.fold(0, |value, digit| value * 10 + i64::from(digit - b'0'));
    let leap_second = i64::from(local.ends_with("60"));
    let seconds = local.parse::<DateTime>().ok()?.duration_since(EPOCH).as_secs() + leap_second;
    Some((seconds - offset_seconds(zone)?) * 1_000_000 + micros)
}

/// In `shape`, `0` is a digit and `?` is any byte.
fn has_shape(text: &str, shape: &str) -> bool {
    let fits = |(byte, wanted): (u8, u8)| wanted == b'?' || byte == wanted || wanted == b'0' && byte.is_ascii_digit();
    text.len() == shape.len() && text.bytes().zip(shape.bytes()).all(fits)
}

fn offset_seconds(zone: &str) -> Option<i64> {
    if zone.eq_ignore_ascii_case("Z") {
        return Some(0);
    }
    let time: jiff::civil::Time =
        zone.strip_prefix(['+', '-']).filter(|time| has_shape(time, "00:00"))?.parse().ok()?;
    let seconds = time.duration_since(jiff::civil::Time::MIN).as_secs();
    Some(if zone.starts_with('-') { -seconds } else { seconds })
}

/// The date and time in UTC, limited to the years -9999 to 9999.
#[must_use]
pub fn utc(micros: i64) -> DateTime {
    EPOCH.saturating_add(SignedDuration::from_micros(micros))
}

/// Formats a time in UTC, such as `2026-01-31T12:00:00.000Z`.
#[must_use]
pub fn format(at: Millis) -> String {
    let micros = i64::try_from(at.0.saturating_mul(1_000)).unwrap_or(i64::MAX);
    DateTimePrinter::new().precision(Some(3)).datetime_to_string(&utc(micros)) + "Z"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_exactly_the_grammar() {
        for (text, normal) in [
            ("9999-12-31T23:59:59Z", "9999-12-31T23:59:59.000Z"),
            ("9999-12-31T23:59:59-01:00", "9999-12-31T23:59:59.999Z"),
            ("2016-12-31t23:59:60.5z", "2017-01-01T00:00:00.500Z"),
            ("2026-03-01 01:30:00.123999999999+01:30", "2026-03-01T00:00:00.123Z"),
        ] {
            assert_eq!(format(Millis(parse_micros(text).expect(text) as u64 / 1_000)), normal);
        }
        for time in ["00:00Z", "00:00:00", "00:00:00.Z", "00:00:00+01", "00:00:00+24:00", "00:00:00Z[UTC]", "24:00:00Z"]
        {
            assert_eq!(parse_micros(&format!("2026-03-01T{time}")), None, "{time}");
        }
        assert_eq!(parse_micros("2026-02-30T00:00:00Z"), None);
    }
}

//! Parses `Retry-After`, as seconds or as a date.

use crate::headers::Headers;
use httpdate::parse_http_date;

/// Returns the requested delay in milliseconds, or `None` if the header is absent or invalid.
///
/// A date is measured from the response's own `Date` header, so that two hosts' clocks are never compared. Without that
/// header it is ignored. The caller caps the delay.
#[must_use]
pub fn retry_after_ms(headers: &Headers) -> Option<u64> {
    let value = headers.text("retry-after").ok()??;
    if !value.is_empty() && value.bytes().all(|b| b.is_ascii_digit()) {
        return Some(value.parse::<u64>().unwrap_or(u64::MAX).saturating_mul(1000));
    }
    let sent = parse_http_date(headers.text("date").ok()??).ok()?;
    Some(parse_http_date(value).ok()?.duration_since(sent).unwrap_or_default().as_secs() * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(retry_after: &str) -> Option<u64> {
        retry_after_ms(&Headers::new([("Retry-After", retry_after), ("Date", "Thu, 29 Feb 2024 23:59:30 GMT")]))
    }

    #[test]
    fn seconds_dates_and_garbage() {
        assert_eq!(wait("0"), Some(0));
        assert_eq!(wait("60"), Some(60_000));
        assert_eq!(wait("3600"), Some(3_600_000));
        assert_eq!(wait("99999999999999999999"), Some(u64::MAX));
        assert_eq!(wait("Fri, 01 Mar 2024 00:00:15 GMT"), Some(45_000));
        assert_eq!(wait("Thu, 29 Feb 2024 00:00:00 GMT"), Some(0), "a date that is past asks for no wait");
        for garbage in ["", "-1", "1.5", "soon", "Fri, 1 Mar 2024 00:00:15 GMT", "Fri, 01 Mar 2024 00:00:15 CET"] {
            assert_eq!(wait(garbage), None, "{garbage:?}");
        }
    }

    #[test]
    fn date_is_ignored_without_a_date_header() {
        assert_eq!(retry_after_ms(&Headers::new([("Retry-After", "Fri, 01 Mar 2024 00:00:15 GMT")])), None);
    }
}

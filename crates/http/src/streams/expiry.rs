//! Parses and renders `Stream-TTL` and `Stream-Expires-At`.
//!
//! Source: Durable Streams protocol, section 5.1; RFC 3339 section 5.6.

use crate::core::date::{parse_time, render};
use crate::core::headers::set;
use crate::core::headers::single;
use crate::error::{Code, Error};
use crate::names;
use axum::http::HeaderMap;
use highwater_base::limits::PRODUCER_NUMBER_MAX;
use highwater_stream::Expiry;

/// The largest TTL. Every JSON parser keeps it exact, and it does not overflow in milliseconds.
const TTL_S_MAX: u64 = PRODUCER_NUMBER_MAX;

/// Parses the expiry headers.
///
/// # Errors
/// `INVALID_HEADER` if both are present or one is malformed.
pub(crate) fn parse(headers: &HeaderMap) -> Result<Option<Expiry>, Error> {
    let invalid = |message: &'static str| Error::new(Code::InvalidHeader, message);
    let ttl = single(headers, &names::STREAM_TTL, Code::InvalidHeader)?;
    let expires_at = single(headers, &names::STREAM_EXPIRES_AT, Code::InvalidHeader)?;
    match (ttl, expires_at) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(invalid("send either stream-ttl or stream-expires-at, not both")),
        (Some(ttl), None) => {
            let ttl_s = seconds(ttl).ok_or_else(|| {
                invalid("stream-ttl must be a whole number of seconds below 2^53, without a sign or a leading zero")
            })?;
            Ok(Some(Expiry::Sliding { ttl_s }))
        }
        (None, Some(at)) => {
            let at = parse_time(at)
                .ok_or_else(|| invalid("stream-expires-at must be an RFC 3339 time, such as 2027-01-31T18:30:00Z"))?;
            Ok(Some(Expiry::At(at)))
        }
    }
}

/// Sets the expiry header as it was requested, with times in UTC.
pub(crate) fn render_header(headers: &mut HeaderMap, expiry: Option<Expiry>) {
    match expiry {
        None => {}
        Some(Expiry::Sliding { ttl_s }) => set(headers, names::STREAM_TTL, ttl_s),
        Some(Expiry::At(at)) => set(headers, names::STREAM_EXPIRES_AT, render(at)),
    }
}

fn seconds(text: &str) -> Option<u64> {
    let canonical = text == "0" || (!text.starts_with('0') && text.bytes().all(|byte| byte.is_ascii_digit()));
    text.parse().ok().filter(|seconds| canonical && *seconds <= TTL_S_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;
    use highwater_base::Millis;
    use proptest::prelude::*;

    fn parse_header(name: &'static str, value: &str) -> Result<Option<Expiry>, Code> {
        let mut headers = HeaderMap::new();
        headers.insert(name, HeaderValue::try_from(value).expect("a value"));
        parse(&headers).map_err(|error| error.code())
    }

    #[test]
    fn ttl_is_a_canonical_number() {
        for (text, ttl_s) in [("0", 0), ("1", 1), (" 3600 ", 3_600), ("9007199254740991", TTL_S_MAX)] {
            assert_eq!(parse_header("stream-ttl", text), Ok(Some(Expiry::Sliding { ttl_s })), "{text}");
        }
        for text in ["", "00", "01", "+1", "-1", "1.5", "1e3", "1s", "0x1", "9007199254740992", "99999999999999999999"]
        {
            assert_eq!(parse_header("stream-ttl", text), Err(Code::InvalidHeader), "{text}");
        }
    }

    #[test]
    fn expiry_time_accepts_any_zone() {
        for (text, milliseconds) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T12:30:45.678Z", 951_827_445_678),
            ("2000-02-29t12:30:45.6z", 951_827_445_600),
            ("2000-02-29T12:30:45.678999999+00:00", 951_827_445_678),
            ("2000-02-29T14:00:45.678+01:30", 951_827_445_678),
            ("2000-02-28T23:30:45.678-13:00", 951_827_445_678),
            ("2016-12-31T23:59:60Z", 1_483_228_800_000),
            ("9999-12-31T23:59:59.999Z", 253_402_300_799_999),
            ("1969-12-31T23:59:59Z", 0),
            ("0000-01-01T00:00:00Z", 0),
        ] {
            assert_eq!(parse_header("stream-expires-at", text), Ok(Some(Expiry::At(Millis(milliseconds)))), "{text}");
        }
    }

    #[test]
    fn invalid_expiry_time_is_rejected() {
        for text in [
            "",
            "not-a-timestamp",
            "2027",
            "2027-01-31",
            "2027-01-31T18:30:00",
            "2027-01-31 18:30:00Z",
            "2027-1-31T18:30:00Z",
            "2027-02-29T00:00:00Z",
            "2100-02-29T00:00:00Z",
            "2027-13-01T00:00:00Z",
            "2027-00-01T00:00:00Z",
            "2027-04-31T00:00:00Z",
            "2027-01-00T00:00:00Z",
            "2027-01-31T24:00:00Z",
            "2027-01-31T18:60:00Z",
            "2027-01-31T18:30:61Z",
            "2027-01-31T18:30:00.Z",
            "2027-01-31T18:30:00.5",
            "2027-01-31T18:30:00+1:00",
            "2027-01-31T18:30:00+0100",
            "2027-01-31T18:30:00+24:00",
            "2027-01-31T18:30:00+00:60",
            "2027-01-31T18:30:00*00:00",
            "2027-01-31T18:30:00Zz",
            "+027-01-31T18:30:00Z",
            "2027-01-31T18:+3:00Z",
            "1798741800",
            "Sun, 31 Jan 2027 18:30:00 GMT",
        ] {
            assert_eq!(parse_header("stream-expires-at", text), Err(Code::InvalidHeader), "{text}");
        }
    }

    #[test]
    fn only_one_expiry_header_is_allowed() {
        let mut headers = HeaderMap::new();
        assert!(parse(&headers).is_ok_and(|expiry| expiry.is_none()));
        headers.insert("stream-ttl", HeaderValue::from_static("1"));
        headers.insert("stream-expires-at", HeaderValue::from_static("2027-01-31T18:30:00Z"));
        assert!(parse(&headers).is_err());
        headers.remove("stream-expires-at");
        headers.append("stream-ttl", HeaderValue::from_static("1"));
        assert!(parse(&headers).is_err());
    }

    proptest! {
        #[test]
        fn expiry_time_round_trips(at in 0..=253_402_300_799_999u64) {
            let text = render(Millis(at));
            prop_assert_eq!(parse_time(&text), Some(Millis(at)), "{}", text);
        }

        #[test]
        fn expiry_parser_never_panics(text in "[0-9TZtz:.+ -]{0,30}|\\PC{0,30}") {
            let _read = parse_time(&text);
        }
    }
}

//! Parses the `Range` header of a snapshot read.

use axum::http::{HeaderMap, header};
use std::ops::Range;

/// A resolved range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ResolvedRange {
    /// The entire body, with status 200.
    Whole,
    /// A non-empty byte range, with status 206.
    Part(Range<u64>),
    /// No bytes match: 416.
    Unsatisfiable,
}

/// Resolves a single `bytes=a-b`, `bytes=a-` or `bytes=-n`. Multiple ranges, other units, invalid syntax and `If-Range`
/// all give the whole snapshot.
///
/// Source: RFC 9110 section 14.
pub(crate) fn resolve(headers: &HeaderMap, total: u64) -> ResolvedRange {
    let mut fields = headers.get_all(header::RANGE).iter();
    let (Some(field), None) = (fields.next(), fields.next()) else { return ResolvedRange::Whole };
    if headers.contains_key(header::IF_RANGE) {
        return ResolvedRange::Whole;
    }
    field.to_str().ok().and_then(|value| parse(value, total)).unwrap_or(ResolvedRange::Whole)
}

/// Returns `None` if `value` is not such a range.
fn parse(value: &str, total: u64) -> Option<ResolvedRange> {
    let (unit, range) = value.split_once('=')?;
    if !unit.trim().eq_ignore_ascii_case("bytes") {
        return None;
    }
    let (first, last) = range.trim().split_once('-')?;
    let range = match (first, last) {
        ("", last) => {
            let count = position(last)?;
            // A 206 cannot describe an empty range.
            if total == 0 && count > 0 {
                return Some(ResolvedRange::Whole);
            }
            total - count.min(total)..total
        }
        (first, "") => position(first)?..total,
        (first, last) => {
            let (first, last) = (position(first)?, position(last)?);
            if first > last {
                return None;
            }
            first..total.min(last.saturating_add(1))
        }
    };
    Some(if range.is_empty() { ResolvedRange::Unsatisfiable } else { ResolvedRange::Part(range) })
}

fn position(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| digits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;
    use proptest::prelude::*;
    use ursula_headers::range::{ByteRange, ContentRange};

    fn published(value: &str, total: u64) -> ResolvedRange {
        match ByteRange::parse([("range", value.as_bytes())]).and_then(|range| range.resolve(total)) {
            None => ResolvedRange::Whole,
            Some(ContentRange::Unsatisfied { .. }) => ResolvedRange::Unsatisfiable,
            Some(ContentRange::Partial(span)) => ResolvedRange::Part(span.first()..span.last() + 1),
        }
    }

    fn ours(value: &str, total: u64) -> ResolvedRange {
        let mut headers = HeaderMap::new();
        headers.insert(header::RANGE, HeaderValue::try_from(value).expect("visible"));
        resolve(&headers, total)
    }

    #[test]
    fn ranges_are_resolved_as_published() {
        let values = [
            "bytes=0-0",
            "bytes=0-9",
            "bytes=0-10",
            "bytes=5-",
            "bytes=9-",
            "bytes=10-",
            "bytes=-3",
            "bytes=-0",
            "bytes=-99",
            "bytes=7-3",
            "bytes=-",
            "bytes=0-1,4-5",
            "items=0-5",
            "Bytes = 3-",
            "bytes=+1-2",
            "bytes=a-b",
            "bytes",
            "bytes=0-18446744073709551615",
            "bytes=0-18446744073709551616",
            "bytes=18446744073709551615-",
        ];
        for total in [0, 1, 10, u64::MAX] {
            for value in values {
                assert_eq!(ours(value, total), published(value, total), "{value} of {total}");
            }
        }
        let mut headers = HeaderMap::new();
        headers.insert(header::RANGE, HeaderValue::from_static("bytes=0-1"));
        headers.insert(header::IF_RANGE, HeaderValue::from_static("\"x\""));
        assert_eq!(resolve(&headers, 10), ResolvedRange::Whole);
        headers.remove(header::IF_RANGE);
        headers.append(header::RANGE, HeaderValue::from_static("bytes=0-1"));
        assert_eq!(resolve(&headers, 10), ResolvedRange::Whole, "two fields are several ranges");
    }

    proptest! {
        #[test]
        fn any_range_is_resolved_as_published(value in "(bytes|Bytes|b)?[= ]{0,2}[0-9]{0,3}[-,]?[0-9]{0,3}", total in 0u64..300) {
            prop_assert_eq!(ours(&value, total), published(&value, total));
        }
    }
}

//! RFC 3339 timestamps.

use highwater_base::Millis;
use highwater_base::rfc3339::{format, parse_micros};
use std::cell::RefCell;

/// Reads a time with any zone. A time before 1970 becomes 0; digits beyond milliseconds are dropped.
pub(crate) fn parse_time(text: &str) -> Option<Millis> {
    let micros = parse_micros(text).filter(|_| !text.contains(' '))?;
    Some(Millis(u64::try_from(micros / 1_000).unwrap_or(0)))
}

/// The last time that RFC 3339 can express, in the year 9999.
const MILLIS_MAX: u64 = 253_402_300_799_999;

/// Formats a time in UTC, to the millisecond.
pub(crate) fn render(at: Millis) -> String {
    thread_local! {
        /// The latest second, and its text up to the decimal point. Calendar arithmetic is slow.
        static LAST: RefCell<(u64, String)> = const { RefCell::new((u64::MAX, String::new())) };
    }
    let at = at.0.min(MILLIS_MAX);
    let (second, millis) = (at / 1_000, at % 1_000);
    let digit = |unit: u64| char::from(b'0' + (millis / unit % 10) as u8);
    let ending = [digit(100), digit(10), digit(1), 'Z'];
    LAST.with_borrow_mut(|(last_second, prefix)| {
        if *last_second != second {
            *last_second = second;
            *prefix = format(Millis(at));
            prefix.truncate(prefix.len() - ending.len());
        }
        let mut text = String::with_capacity(prefix.len() + ending.len());
        text.push_str(prefix);
        text.extend(ending);
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_rendering_matches_the_formatter() {
        for at in [0, 7, 999, 1_000, 1_798_681_837_048, 1_798_681_837_748, 12, MILLIS_MAX, MILLIS_MAX + 1, u64::MAX] {
            assert_eq!(render(Millis(at)), format(Millis(at)));
        }
    }
}

//! RFC 3339 timestamps.

use highwater_base::Millis;
use highwater_base::rfc3339::{format, parse_micros};
use std::cell::RefCell;

/// Reads a time with any zone. A time before 1970 becomes 0; digits beyond milliseconds are dropped.
pub(crate) fn parse_time(text: &str) -> Option<Millis> {
    let micros = parse_micros(text).filter(|_| !text.contains(' '))?;
    Some(Millis(u64::try_from(micros / 1_000).unwrap_or(0)))
}

/// Formats a time in UTC, to the millisecond.
pub(crate) fn render(at: Millis) -> String {
    thread_local! {
        /// The messages of one batch usually have the same time.
        static LAST: RefCell<(Millis, String)> = RefCell::new((Millis(0), format(Millis(0))));
    }
    LAST.with_borrow_mut(|last| {
        if last.0 != at {
            *last = (at, format(at));
        }
        last.1.clone()
    })
}

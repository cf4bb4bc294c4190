//! RFC 3339 timestamps.

use chrono::{DateTime, SecondsFormat, Utc};
use highwater_base::Millis;
use std::cell::RefCell;

/// Reads a time with any zone. A time before 1970 becomes 0; digits beyond milliseconds are dropped.
pub(crate) fn parse_time(text: &str) -> Option<Millis> {
    // chrono also takes a space for the T and a Unicode minus, which the grammar does not.
    let time = DateTime::parse_from_rfc3339(text).ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_graphic()))?;
    Some(Millis(u64::try_from(time.timestamp_millis()).unwrap_or(0)))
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

fn format(at: Millis) -> String {
    let time = i64::try_from(at.0).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

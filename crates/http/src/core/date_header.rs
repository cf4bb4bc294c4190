//! The `Date` response header. Clients take it for the server's time, so it must not follow a wrong system clock.

use axum::http::{HeaderMap, HeaderValue, header};
use highwater_base::Millis;
use std::cell::RefCell;
use std::time::{Duration, UNIX_EPOCH};

/// The last second that an HTTP date can express, in the year 9999.
const SECONDS_MAX: u64 = 253_402_300_799;

thread_local! {
    static FORMATTED: RefCell<(u64, HeaderValue)> = const { RefCell::new((u64::MAX, HeaderValue::from_static(""))) };
}

pub(crate) fn mark(headers: &mut HeaderMap, now: Millis) {
    let seconds = (now.0 / 1_000).min(SECONDS_MAX);
    FORMATTED.with_borrow_mut(|formatted| {
        if formatted.0 != seconds {
            let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds));
            *formatted = (seconds, HeaderValue::try_from(text).expect("a date is ASCII"));
        }
        headers.insert(header::DATE, formatted.1.clone());
    });
}

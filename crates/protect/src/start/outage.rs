//! Lets a start that has nothing local wait for its bucket.

use crate::error::{Error, Result};
use highwater_sqlite::capture::Deadline;
use std::sync::Once;
use std::time::Duration;

/// Repeats a request that only reads, until an outage has lasted for `timeout`.
pub(super) fn outlast<T>(url: &str, timeout: Duration, request: impl Fn() -> Result<T>) -> Result<T> {
    let announced = Once::new();
    Deadline::for_outage(url, timeout).repeat(request, Error::is_outage, |error| {
        announced.call_once(|| log!("waiting up to {} s for the bucket: {error}", timeout.as_secs()));
    })
}

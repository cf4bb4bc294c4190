//! Lets a start that has nothing local wait for its bucket or server.

use crate::error::{Error, Result};
use highwater_client::backend::Transport;
use highwater_sqlite::capture::Deadline;
use std::sync::Once;
use std::time::Duration;

/// Repeats a listing until an outage has lasted for `timeout`. A server's outage is reported sooner.
pub(super) fn outlast<T>(url: &str, timeout: Duration, list: impl Fn() -> Result<T>) -> Result<T> {
    let (holder, timeout) = if Transport::of(url).outlasts_outages {
        ("bucket", timeout)
    } else {
        ("server", timeout.min(Deadline::LISTING))
    };
    let announced = Once::new();
    Deadline::for_listing(timeout).repeat(list, Error::is_outage, |error| {
        announced.call_once(|| log!("waiting up to {} s for the {holder}: {error}", timeout.as_secs()));
    })
}

//! What later requests learn from earlier ones.

use super::link::Link;
use super::refusal::Refusal;
use highwater_base::Lock as _;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant, SystemTime};

/// What the requests to one bucket have shown.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// The `Date` of the last successful response, and when that arrived.
    date: Mutex<Option<(SystemTime, Instant)>>,
    pub link: Mutex<Link>,
    /// Rises when a connection fails. The idle ones are then dropped too: a router that forgot one has forgotten all.
    pub generation: AtomicU64,
    /// The region that a refusal has named last.
    region: Mutex<Option<String>>,
    /// Credentials were rejected since their last renewal.
    pub was_denied: AtomicBool,
    /// A body was rejected as too large.
    pub has_body_limit: AtomicBool,
    /// Rises while a large upload moves.
    pub progress: AtomicU64,
}

impl Observed {
    /// The provider's clock.
    pub fn time(&self) -> Option<SystemTime> {
        let (date, arrived) = (*self.date.locked())?;
        date.checked_add(arrived.elapsed())
    }

    /// See [`Link::silence_max`].
    pub fn silence_max(&self) -> Duration {
        self.link.locked().silence_max()
    }

    pub fn region(&self) -> Option<String> {
        self.region.locked().clone()
    }

    pub fn record_refusal(&self, refusal: &Refusal) {
        self.was_denied.fetch_or(refusal.is_of_credentials(), Relaxed);
        self.has_body_limit.fetch_or(refusal.is_of_size(), Relaxed);
        if let Some(region) = refusal.other_region() {
            *self.region.locked() = Some(region.to_owned());
        }
    }

    pub fn record_date(&self, response: &reqwest::Response) {
        if !response.status().is_success() {
            return;
        }
        let text = response.headers().get("date");
        if let Some(date) = text.and_then(|text| httpdate::parse_http_date(text.to_str().ok()?).ok()) {
            *self.date.locked() = Some((date, Instant::now()));
        }
    }
}

//! Enforces an account's storage quota, which covers its queues and the streams in its buckets. A bucket is the first
//! segment of a stream path.

use crate::error::{Code, Error};
use crate::service::Service;
use axum::body::Body;
use axum::http::Method;
use highwater_control::{Account, View};
use hyper::body::Body as _;

/// Rejects a write to a bucket whose account has reached its storage limit, regardless of the caller.
///
/// Usage is counted with a short delay and excludes writes in flight, so an account can exceed its quota by about a
/// second of writes. Deletes and retention are always allowed.
/// # Errors
/// `PAYMENT_REQUIRED`.
pub(crate) fn check<S: Service>(
    service: &S,
    view: &View,
    path: &str,
    method: &Method,
    body: &Body,
) -> Result<(), Error> {
    let size = body.size_hint();
    if !matches!(*method, Method::POST | Method::PUT) || size.exact() == Some(0) {
        return Ok(());
    }
    view.owner_of(path).map_or(Ok(()), |account| check_storage(service, view, account, size.lower()))
}

/// Rejects `bytes` more if they would take an account over its plan's storage limit.
pub(crate) fn check_storage<S: Service>(service: &S, view: &View, account: &Account, bytes: u64) -> Result<(), Error> {
    let Some(max) = view.plan_of(account).and_then(|plan| plan.limits.storage_bytes_max) else { return Ok(()) };
    let stored = service.stored_bytes(&account.buckets) + service.queue_bytes(&account.name);
    if stored.saturating_add(bytes) <= max && stored < max {
        return Ok(());
    }
    let message =
        format!("storage quota exceeded: the account {} uses {stored} bytes, and its plan allows {max}", account.name);
    Err(Error::new(Code::PaymentRequired, message))
}

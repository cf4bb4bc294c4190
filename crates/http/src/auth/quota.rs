//! What an account's buckets and queues may hold together.

use crate::error::{Code, Error};
use crate::service::Service;
use axum::body::Body;
use axum::http::Method;
use highwater_control::{Account, View};
use hyper::body::Body as _;

/// Refuses what would add bytes to the buckets of an account that holds as many as its plan allows, whoever adds them.
///
/// What is stored is counted with a delay of a moment, and what is under way not at all, so that an account may end
/// above its quota by what it sends in a second. Deleting and retention are always allowed, and make room.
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

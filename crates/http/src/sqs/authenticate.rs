//! Authenticates an SQS request: verifies its AWS signature, and gives it the permissions of the API key that the
//! credential belongs to. In open mode (no API key exists), no signature is needed.

use super::Sqs;
use super::error::{ErrorCode, SqsError};
use super::signature::Signature;
use crate::auth::{self, Authority, RequestHead};
use axum::body::Body;
use bytes::Bytes;
use highwater_control::View;
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for the control group to elect a leader. SDKs give up quickly, so the server waits.
const CONTROL_WAIT: Duration = Duration::from_secs(4);

/// The router attaches an `Authority` to an SQS request only in open mode.
fn admitted_in_open_mode(head: &RequestHead) -> bool {
    head.authority.is_some()
}

fn unknown_access_key() -> SqsError {
    SqsError::new(ErrorCode::InvalidClientTokenId, "unknown access key ID. Create one with `highwater key sqs`")
}

/// Rejects a malformed signature or an unknown access key before the body is read, so that the body takes no memory.
pub(super) fn check_before_body(
    app: &Sqs,
    head: &RequestHead,
    signature: &Result<Signature, SqsError>,
) -> Result<(), SqsError> {
    let Some(view) = app.context.guard.view().ok().filter(|view| view.is_keyed()) else { return Ok(()) };
    if admitted_in_open_mode(head) {
        return Ok(());
    }
    let signature = signature.as_ref().map_err(SqsError::clone)?;
    view.sqs_secret(&signature.access_key_id).map(drop).ok_or_else(unknown_access_key)
}

async fn current_view(app: &Sqs) -> Result<Arc<View>, SqsError> {
    if let Ok(view) = app.context.guard.view() {
        return Ok(view);
    }
    let mut views = app.context.service.control_view();
    let known = async { views.wait_for(Option::is_some).await.is_ok() };
    tokio::select! {
        _ = tokio::time::timeout(CONTROL_WAIT, known) => {}
        () = app.context.closing.wait() => {}
    }
    Ok(app.context.guard.view()?)
}

/// Verifies the signature, counts the request against the rate limits of its account's plan, and attaches the key's
/// permissions (`Authority`) to the request.
pub(super) async fn authenticate(
    app: &Sqs,
    head: &mut RequestHead,
    signature: &Result<Signature, SqsError>,
    body: &Bytes,
) -> Result<(), SqsError> {
    let (guard, node) = (&app.context.guard, &app.context.service);
    if admitted_in_open_mode(head) {
        return Ok(auth::reauthorize(guard, node, head)?);
    }
    let view = current_view(app).await?;
    if !view.is_keyed() && head.arrival.front.open {
        // The request came before the server knew that it is open, so it has not passed the checks of open mode.
        return Err(SqsError::new(ErrorCode::ServiceUnavailable, "the server is starting; try again"));
    }
    let signature = signature.as_ref().map_err(SqsError::clone)?;
    let (secret, key) = view.sqs_secret(&signature.access_key_id).ok_or_else(unknown_access_key)?;
    let now = node.wall();
    signature.verify(secret, head, body, now)?;
    let mut authority = Authority::new(Arc::clone(&view), Some(Arc::clone(key)));
    authority.recheck(&view, now)?;
    let metered = guard.meter(&mut authority, &head.method, Body::from(body.clone())).map_err(|(error, _)| error)?;
    // The body's bytes count against the rate limit only when they are read through the meter.
    axum::body::to_bytes(metered, usize::MAX).await.map_err(|_| SqsError::unexpected())?;
    head.authority = Some(authority);
    Ok(())
}

//! Ends long-running responses when their API key is revoked, or it or their token expires.
//!
//! Long polls, SSE responses and large downloads outlast the check of their key. They end within a second of an
//! acknowledged revocation, or of the key's expiry by the server's clock. An SSE response ends between events. A
//! response with a declared length is aborted, so that it does not look complete.

use super::Authority;
use crate::core::wakeups::poll_when_woken;
use crate::error::{Code, Error};
use crate::service::Service;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Runs a live read until its authorization ends.
/// # Errors
/// The read's own, or the authorization error.
pub(crate) async fn guarded<S: Service>(
    service: &S,
    authority: &Authority,
    read: impl Future<Output = Result<Response, Error>>,
) -> Result<Response, Error> {
    let response = tokio::select! {
        response = read => response?,
        refused = ended(service.clone(), authority.clone()) => return Err(refused),
    };
    Ok(until(service, authority, response))
}

/// The most bytes handed to the connection at once. A revocation cannot recall them.
const SLICE_BYTES: usize = 256 << 10;

/// Wraps a response so that it ends with its authorization. Short responses are not wrapped.
pub(crate) fn until<S: Service>(service: &S, authority: &Authority, response: Response) -> Response {
    let body = response.body();
    if body.is_end_stream() || body.size_hint().exact().is_some_and(|bytes| bytes <= SLICE_BYTES as u64) {
        return response;
    }
    let ended = Box::pin(poll_when_woken(ended(service.clone(), authority.clone())));
    response.map(|body| Body::new(GuardedBody { body, slices: Bytes::new(), ended }))
}

/// Waits until the authorization ends.
pub(crate) async fn ended<S: Service>(service: S, authority: Authority) -> Error {
    let mut view = service.control_view();
    loop {
        let at = service.wall();
        let current = view.borrow_and_update().clone();
        let Some(current) = current.or_else(|| authority.stale_view()) else {
            // This node would no longer notice a revocation.
            return Error::new(Code::AuthenticationUnavailable, "this node can no longer check keys");
        };
        if let Err(refused) = authority.recheck(&current, at) {
            return refused;
        }
        let key = authority.key_id().and_then(|id| current.key(id));
        let token_expires = authority.grant.as_ref().map(|grant| grant.expires);
        let expiry = async {
            match key.and_then(|key| key.expires).into_iter().chain(token_expires).min() {
                // Sleep for at most a minute, because the wall clock may be changed.
                Some(expires) => tokio::time::sleep(Duration::from_millis(expires.since(at).clamp(1, 60_000))).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = expiry => {}
            changed = view.changed() => if changed.is_err() {
                // The node has stopped, and ends its readers itself.
                return std::future::pending().await;
            },
        }
    }
}

/// A response body that ends with its authorization.
pub(crate) struct GuardedBody {
    body: Body,
    /// The unsent rest of the last frame.
    slices: Bytes,
    ended: Pin<Box<dyn Future<Output = Error> + Send>>,
}

/// Why a response with a declared length was aborted.
#[derive(Debug, thiserror::Error)]
#[error("the API key was revoked or expired during the response")]
struct AuthorizationEnded;

impl HttpBody for GuardedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.ended.as_mut().poll(cx).is_ready() {
            let stated = self.size_hint().exact();
            // Neither is polled again.
            self.body = Body::empty();
            self.slices = Bytes::new();
            self.ended = Box::pin(std::future::pending());
            return Poll::Ready(stated.filter(|left| *left > 0).map(|_| Err(axum::Error::new(AuthorizationEnded))));
        }
        if self.slices.is_empty() {
            let frame = match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => frame,
                other => return other,
            };
            match frame.into_data() {
                Ok(data) => self.slices = data,
                Err(frame) => return Poll::Ready(Some(Ok(frame))),
            }
        }
        let length = self.slices.len().min(SLICE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.slices.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.slices.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (mut hint, more) = (self.body.size_hint(), self.slices.len() as u64);
        if let Some(upper) = hint.upper() {
            hint.set_upper(upper + more);
        }
        hint.set_lower(hint.lower() + more);
        hint
    }
}

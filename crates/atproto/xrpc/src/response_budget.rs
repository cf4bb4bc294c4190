//! Charges large in-memory responses to a memory budget until the client has read them.

use crate::call::Call;
use crate::error::Result;
use crate::quota::Reservation;
use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Responses up to this size are not charged. Larger ones are sent in chunks of this size into the connection's bounded
/// buffers.
const CHUNK_BYTES: usize = 64 << 10;

/// Builds a response from in-memory bytes. A large one counts against the client's share until it is sent.
/// # Errors
/// `RateLimitExceeded`, `NotEnoughResources`.
pub(crate) fn respond(call: &Call, media_type: HeaderValue, bytes: impl Into<Bytes>) -> Result {
    let rest: Bytes = bytes.into();
    let body = if rest.len() <= CHUNK_BYTES {
        Body::from(rest)
    } else {
        let share = call.context.responses.take(call.party(), rest.len().div_ceil(1 << 10))?;
        Body::new(BudgetedBody { rest, _share: share })
    };
    let response: Response = ([(header::CONTENT_TYPE, media_type)], body).into_response();
    Ok(response)
}

/// The unsent part of a response, with its reservation.
struct BudgetedBody {
    rest: Bytes,
    _share: Reservation,
}

impl hyper::body::Body for BudgetedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, Infallible>>> {
        if self.rest.is_empty() {
            return Poll::Ready(None);
        }
        let end = self.rest.len().min(CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(end)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

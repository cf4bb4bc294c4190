//! What a browser's `EventSource` needs to resume: event IDs, and responses after which it reconnects.
//!
//! Source: the HTML standard, section 9.2.

use crate::names;
use crate::streams::query::{self, Live};
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use highwater_base::{Incarnation, Offset};
use std::fmt;

pub(super) const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("text/event-stream");

/// Sets the delay before a reconnect. The default of three seconds would stall a feed every minute.
pub(super) const RETRY_FIELD: &[u8] = b"retry:500\n";

/// A reader's position after an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EventId {
    pub incarnation: Incarnation,
    pub next: Offset,
    /// Whether text ended in a carriage return, to which a following line feed belongs.
    pub after_return: bool,
    /// Whether the event reported that the stream is closed.
    pub closed: bool,
}

impl EventId {
    /// The position that a request resumes from. A page cannot set the header, so a new `EventSource` has the ID in its
    /// URL. When that one reconnects, its header is newer.
    pub(super) fn of(head: &Parts) -> Option<Self> {
        let sent = head.headers.get(names::LAST_EVENT_ID).and_then(|value| Self::parse(value.to_str().ok()?));
        sent.or_else(|| {
            let mut parameters = form_urlencoded::parse(head.uri.query()?.as_bytes());
            Self::parse(&parameters.find(|(name, _)| name == "last_event_id")?.1)
        })
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (incarnation, rest) = text.split_once('-')?;
        let (next, flag) = rest.split_once('-').unwrap_or((rest, ""));
        Some(Self {
            incarnation: Incarnation::parse(incarnation)?,
            next: Offset::parse_decimal(next)?,
            after_return: flag == "r",
            closed: flag == "c",
        })
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flag = match self {
            Self { closed: true, .. } => "-c",
            Self { after_return: true, .. } => "-r",
            _ => "",
        };
        write!(f, "{}-{}{flag}", self.incarnation, self.next.0)
    }
}

/// Whether a request has the headers that `EventSource` sends, and that the protocol's own clients do not.
pub(super) fn is_event_source(head: &Parts) -> bool {
    head.headers.contains_key(names::LAST_EVENT_ID)
        || head.headers.get(header::ACCEPT) == Some(&CONTENT_TYPE)
            && head.headers.get(header::CACHE_CONTROL).is_some_and(|value| value == "no-cache")
}

/// Turns a temporary error into an empty event stream, because `EventSource` gives up after any status but 200.
pub(crate) fn keep_reconnecting(head: &Parts, mut response: Response) -> Response {
    let status = response.status().as_u16();
    let is_sse = || query::parse(head.uri.query().unwrap_or_default()).is_ok_and(|query| query.live == Live::Sse);
    if !(matches!(status, 429 | 502..=504) && is_event_source(head) && is_sse()) {
        return response;
    }
    let retry_after = response.headers_mut().remove(header::RETRY_AFTER);
    let seconds: u64 = retry_after.and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(1);
    response.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE);
    *response.status_mut() = StatusCode::OK;
    // No blank line follows, because in some clients that would reset the last event ID.
    *response.body_mut() = Body::from(format!(": status {status}\nretry:{}\n", seconds.max(1) * 1_000));
    response
}

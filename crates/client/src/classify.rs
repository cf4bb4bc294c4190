//! Classifies the response to a write as done, rejected, redirected or unknown, by what it proves.

use crate::cause::Cause;
use crate::error_body::ErrorBody;
use crate::headers::Headers;
use crate::message::Failure;
use crate::mistake::Mistake;
use crate::producer::{self, ProducerRejection, Receipt};
use crate::retry_after::retry_after_ms;
use highwater_api::Code;
use highwater_base::{Digest, Incarnation, Offset};

/// The kind of write, which determines the headers that a success must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteKind {
    /// An append, a claim (the first write of an epoch) or a close, with a producer key.
    Keyed,
    /// An append or close without one.
    Keyless,
    /// Creating a stream.
    Create,
    /// Publishing a snapshot, directly or from staged parts.
    SnapshotPublish,
    /// Staging one part of a snapshot.
    PartStage,
    /// Discarding staged parts.
    PartsDiscard,
    /// Advancing the retention offset.
    Retention,
    /// Deleting a stream.
    Delete,
    /// Creating a bucket.
    BucketCreate,
}

/// The result of a successful write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Written {
    /// The receipt of a keyed write.
    Receipt(Receipt),
    /// The result of a write without a key.
    Appended {
        /// The stream's new end offset.
        next: Offset,
        /// Whether the stream is closed.
        closed: bool,
    },
    /// The stream's incarnation ID, after a create or a discard of parts.
    Incarnation(Incarnation),
    /// Success, with no further information.
    Holds,
}

/// A definite rejection of one request. It says nothing about earlier attempts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The HTTP status.
    pub status: u16,
    /// The code implied by the producer headers, else the body's code, else `INVALID_REQUEST`.
    pub code: String,
    /// The producer-specific details.
    pub producer: Option<ProducerRejection>,
    /// The current incarnation ID, if the response has one.
    pub incarnation: Option<Incarnation>,
    /// `Stream-Next-Offset`, if present: the tail, or with status 410 the first retained byte.
    pub next: Option<Offset>,
    /// The size limit that caused a 413.
    pub request_bytes_max: Option<u64>,
}

/// What a response, or its absence, proves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome<T> {
    /// The request succeeded.
    Done(T),
    /// The request had no effect and never will.
    Refused(Rejection),
    /// The request had no effect, and the server named another target.
    Redirected,
    /// The request may have applied, or may still apply.
    Unknown,
}

/// A request's outcome, with details for error messages and retry timers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer<T> {
    /// What the response proves.
    pub outcome: Outcome<T>,
    /// The HTTP status, or 0 if there was no response.
    pub status: u16,
    /// The body's error code, or empty. Without a response, it may be a code of this client.
    pub code: String,
    /// The human-readable message from the body or the transport error.
    pub message: String,
    /// The requested retry delay, uncapped.
    pub retry_after_ms: Option<u64>,
}

/// The code of a request that reached no server.
const NOT_SENT: &str = "NOT_SENT";

/// The code of an answer that a bucket gave instead of a server.
pub(crate) const BUCKET_CODE: &str = "BUCKET";

impl<T> Answer<T> {
    /// The result when no response arrived.
    #[must_use]
    pub fn none(message: String) -> Self {
        Self { outcome: Outcome::Unknown, status: 0, code: String::new(), message, retry_after_ms: None }
    }

    pub(crate) fn failed(failure: Failure) -> Self {
        let code = failure.mistake.map_or(if failure.is_sent { "" } else { NOT_SENT }, Mistake::code);
        Self { code: code.to_owned(), ..Self::none(failure.said) }
    }

    /// Why the request failed, or `None` if it succeeded.
    #[must_use]
    pub fn cause(&self) -> Option<Cause> {
        let status = match &self.outcome {
            Outcome::Done(_) => return None,
            Outcome::Redirected => return Some(Cause::Redirected),
            Outcome::Refused(rejection) => rejection.status,
            Outcome::Unknown => self.status,
        };
        Some(Cause::of_bucket(&self.code).unwrap_or_else(|| Cause::of_response(status, &self.code)))
    }

    /// The wrong setting that explains why there was no response.
    #[must_use]
    pub fn mistake(&self) -> Option<Mistake> {
        Mistake::from_code(&self.code).filter(|_| self.status == 0)
    }

    /// Whether the request certainly reached no server, although its outcome is [`Outcome::Unknown`].
    #[must_use]
    pub fn is_unsent(&self) -> bool {
        match self.mistake() {
            Some(mistake) => !Failure::from(mistake).is_sent,
            None => self.status == 0 && self.code == NOT_SENT,
        }
    }

    /// Maps the success value.
    pub fn map<U>(self, each: impl FnOnce(T) -> U) -> Answer<U> {
        let outcome = match self.outcome {
            Outcome::Done(done) => Outcome::Done(each(done)),
            Outcome::Refused(rejection) => Outcome::Refused(rejection),
            Outcome::Redirected => Outcome::Redirected,
            Outcome::Unknown => Outcome::Unknown,
        };
        let Self { status, code, message, retry_after_ms, .. } = self;
        Answer { outcome, status, code, message, retry_after_ms }
    }

    /// A one-line description of the failure.
    #[must_use]
    pub fn describe(&self) -> String {
        // A rejected HEAD has no body, and the fallback code would be misleading.
        let code = match &self.outcome {
            Outcome::Refused(rejection) if rejection.producer.is_some() || !self.code.is_empty() => &rejection.code,
            _ => &self.code,
        };
        match (self.status, code.is_empty(), self.message.is_empty()) {
            (0, _, _) => self.message.clone(),
            _ if self.code == BUCKET_CODE || Cause::of_bucket(&self.code).is_some() => self.message.clone(),
            (status, true, true) => match reason(status) {
                Some(reason) => format!("HTTP {status} {reason}"),
                None => format!("HTTP {status}"),
            },
            (status, true, false) => format!("HTTP {status}: {}", self.message),
            (status, false, true) => format!("HTTP {status} {code}"),
            (status, false, false) => format!("HTTP {status} {code}: {}", self.message),
        }
    }
}

/// The reason phrase for a rejection without a body.
fn reason(status: u16) -> Option<&'static str> {
    Some(match status {
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        409 => "Conflict",
        410 => "Gone",
        412 => "Precondition Failed",
        429 => "Too Many Requests",
        _ => return None,
    })
}

/// Classifies the response to a write.
///
/// A success counts only if it has the headers required for `kind`. 307 and 308 are redirects. Any 4xx except 408 is a
/// rejection. 408 and 5xx are rejections only if [`proves_rejection`] holds. Everything else is unknown.
#[must_use]
pub fn classify(kind: WriteKind, status: u16, headers: &Headers, body: &[u8]) -> Answer<Written> {
    read(status, headers, body, |status| written(kind, status, headers))
}

/// Like [`classify`], with `done` parsing a success.
pub(crate) fn read<T>(status: u16, headers: &Headers, body: &[u8], done: impl FnOnce(u16) -> Option<T>) -> Answer<T> {
    let success = (200..300).contains(&status);
    let said = if success { None } else { ErrorBody::parse(body) };
    let code = said.as_ref().map_or("", |said| said.code.as_str());
    let outcome = match status {
        _ if success => done(status).map_or(Outcome::Unknown, Outcome::Done),
        307 | 308 => Outcome::Redirected,
        408 | 500..=599 if proves_rejection(status, code) => Outcome::Refused(rejection(status, headers, code)),
        400..=499 if status != 408 => Outcome::Refused(rejection(status, headers, code)),
        _ => Outcome::Unknown,
    };
    let (code, message) = said.map_or_else(Default::default, |said| (said.code, said.message));
    Answer { outcome, status, code, message, retry_after_ms: retry_after_ms(headers) }
}

fn rejection(status: u16, headers: &Headers, code: &str) -> Rejection {
    let producer = producer::rejection(status, headers).ok().flatten();
    let code = match producer {
        Some(producer) => producer.code(),
        // A fencing code without the producer headers did not come from the stream server.
        None if code.is_empty() || (status == 403 && producer::is_fence_code(code)) => Code::InvalidRequest.name(),
        None => code,
    };
    Rejection {
        status,
        code: code.to_owned(),
        producer,
        incarnation: headers.incarnation("stream-incarnation").ok().flatten(),
        next: headers.offset("stream-next-offset").ok().flatten(),
        request_bytes_max: headers.parsed("ursula-max-request-bytes", crate::headers::canonical_decimal).ok().flatten(),
    }
}

/// Whether `code` with status 408 or 5xx proves that the request had no effect.
///
/// A 503 can be sent before or after a write is proposed, and only the code says which. With another status the same
/// code proves nothing, because an intermediary produced the response.
#[must_use]
pub fn proves_rejection(status: u16, code: &str) -> bool {
    const UNAVAILABLE: [&str; 15] = [
        Code::NoLeader.name(),
        Code::WalDiskPressure.name(),
        Code::RaftLogPressure.name(),
        Code::IngressBodyBytesLimitReached.name(),
        Code::ColdBackpressure.name(),
        Code::RaftUncommittedBackpressure.name(),
        Code::HistoryPending.name(),
        Code::GroupRestarting.name(),
        Code::ApplyStopped.name(),
        Code::JsonBoundaryUnverified.name(),
        Code::SnapshotCommitsBusy.name(),
        // Gateways of the protocol send these.
        "NO_UPSTREAM",
        "UPSTREAM_UNREACHABLE",
        "UPLOAD_BUDGET_EXHAUSTED",
        Code::AuthenticationUnavailable.name(),
    ];
    match status {
        408 => code == Code::BodyTooSlow.name(),
        501 => code == "NO_COLD_STORE",
        503 => UNAVAILABLE.contains(&code) || code == "AUTHORIZATION_UNAVAILABLE",
        _ => false,
    }
}

/// Parses a success. Returns `None` if its headers are missing, since it then did not come from the stream server.
fn written(kind: WriteKind, status: u16, headers: &Headers) -> Option<Written> {
    let next = || headers.offset("stream-next-offset").ok().flatten();
    let incarnation = || headers.incarnation("stream-incarnation").ok().flatten();
    match kind {
        WriteKind::Keyed => producer::receipt(status, headers).ok().map(Written::Receipt),
        WriteKind::Keyless => {
            // Only the offset is required. An invalid flag does not make the outcome unknown.
            let closed = headers.flag("stream-closed").unwrap_or(false);
            next().map(|next| Written::Appended { next, closed })
        }
        WriteKind::Create | WriteKind::PartsDiscard => incarnation().map(Written::Incarnation),
        WriteKind::SnapshotPublish => {
            // Require 204, because a snapshot read returns 200 with the same headers.
            (status == 204).then_some(())?;
            headers.offset("stream-snapshot-offset").ok().flatten()?;
            headers.parsed("stream-snapshot-digest", Digest::parse).ok().flatten()?;
            incarnation().map(|_| Written::Holds)
        }
        WriteKind::PartStage => {
            let part = headers.text("stream-snapshot-part").ok().flatten()?;
            let fits = (1..=64).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_graphic());
            fits.then_some(Written::Holds)
        }
        WriteKind::Retention => {
            headers.offset("stream-retained-offset").ok().flatten()?;
            incarnation().map(|_| Written::Holds)
        }
        WriteKind::Delete | WriteKind::BucketCreate => Some(Written::Holds),
    }
}

#[doc(hidden)]
#[deprecated = "renamed to `Rejection`"]
pub use self::Rejection as Refusal;

#[doc(hidden)]
#[deprecated = "renamed to `proves_rejection`"]
pub use self::proves_rejection as proves_refusal;

#[cfg(test)]
mod tests;

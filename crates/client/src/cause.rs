//! Why a request to a stream failed, whether a server or a bucket holds the stream.

use crate::code::Code;
use highwater_api::Code as ServerCode;

/// Why a request failed. Whether it may have taken effect is a separate question, which its `Outcome` answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// No response arrived.
    NoResponse,
    /// The request cannot be served now.
    Unavailable,
    /// The stored bytes are missing or corrupt.
    Damaged,
    /// The response names another target.
    Redirected,
    /// The response reports success without the headers of a stream, as a web page does.
    Unrecognized,
    /// The credentials are missing or invalid.
    Unauthorized,
    /// The account has reached its quota.
    PaymentRequired,
    /// The credentials or the producer's epoch do not permit the request.
    Forbidden,
    /// Another writer owns the stream's snapshot and retention.
    NotOwner,
    /// The stream, or the requested part of its snapshot, does not exist.
    NotFound,
    /// The stream was deleted, or retention has removed the requested bytes.
    Gone,
    /// The stream has another incarnation than the request names.
    Replaced,
    /// The read begins after the stream's end.
    BeyondEnd,
    /// The body exceeds a limit.
    TooLarge,
    /// The stream's state rules the request out.
    Conflict,
    /// The request or the stored stream cannot be used.
    Invalid,
}

impl Cause {
    /// Interprets a server's response. `code` is the error code in its body.
    pub(crate) fn of_response(status: u16, code: &str) -> Self {
        match (ServerCode::parse(code), status) {
            (Some(ServerCode::StoredBytesDamaged), _) => Self::Damaged,
            (Some(ServerCode::NotDatabaseOwner), _) => Self::NotOwner,
            (_, 0) => Self::NoResponse,
            (_, 200..=299) => Self::Unrecognized,
            (_, 301..=303 | 307 | 308) => Self::Redirected,
            (_, 401) => Self::Unauthorized,
            (_, 402) => Self::PaymentRequired,
            (_, 403) => Self::Forbidden,
            (_, 404) => Self::NotFound,
            (_, 409) => Self::Conflict,
            (_, 410) => Self::Gone,
            (_, 412) => Self::Replaced,
            (_, 413) => Self::TooLarge,
            (_, 416) => Self::BeyondEnd,
            (_, 408 | 429 | 500..=599) => Self::Unavailable,
            _ => Self::Invalid,
        }
    }

    /// The cause that a bucket has reported, if `code` is a bucket's.
    pub(crate) fn of_bucket(code: &str) -> Option<Self> {
        BUCKET_CAUSES.iter().find(|(_, name, _)| *name == code).map(|(cause, ..)| *cause)
    }

    /// The `code` and the `status` of an `Answer` that reports this cause for a bucket.
    pub(crate) fn bucket_fields(self) -> (&'static str, u16) {
        let (_, code, status) = BUCKET_CAUSES.iter().find(|(cause, ..)| *cause == self).unwrap_or(&BUCKET_CAUSES[0]);
        (code, *status)
    }

    /// The code of an operation that fails for this cause, unless its caller knows a more exact one.
    #[must_use]
    pub fn code(self) -> Code {
        match self {
            Self::NoResponse => Code::Unreachable,
            // A replica or the writer may yet repair the damage.
            Self::Unavailable | Self::Damaged => Code::Unavailable,
            Self::Redirected => Code::Redirected,
            Self::Unauthorized => Code::Unauthorized,
            Self::PaymentRequired => Code::PaymentRequired,
            Self::Forbidden => Code::Forbidden,
            Self::NotOwner => Code::Fenced,
            Self::NotFound | Self::Gone => Code::NotFound,
            Self::Unrecognized | Self::Replaced | Self::BeyondEnd | Self::TooLarge | Self::Conflict | Self::Invalid => {
                Code::Rejected
            }
        }
    }
}

/// `Answer` is released and cannot gain a field, so its `code` carries a bucket's cause. The status is only for programs
/// that read that released field.
const BUCKET_CAUSES: [(Cause, &str, u16); 11] = [
    (Cause::Invalid, "BUCKET_INVALID", 400),
    (Cause::Unavailable, "BUCKET_UNAVAILABLE", 503),
    (Cause::Damaged, "BUCKET_DAMAGED", 503),
    (Cause::Forbidden, "BUCKET_FORBIDDEN", 403),
    (Cause::NotOwner, "BUCKET_NOT_OWNER", 409),
    (Cause::NotFound, "BUCKET_NO_STREAM", 404),
    (Cause::Gone, "BUCKET_RETAINED", 410),
    (Cause::Replaced, "BUCKET_REPLACED", 412),
    (Cause::BeyondEnd, "BUCKET_BEYOND_END", 416),
    (Cause::Conflict, "BUCKET_CONFLICT", 409),
    (Cause::TooLarge, "BUCKET_TOO_LARGE", 413),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Failure;

    #[test]
    fn bucket_failure_keeps_its_cause_and_shows_no_status() {
        for (cause, name, _) in BUCKET_CAUSES {
            let mut response = Failure::new(cause, "text").into_answer::<()>();
            assert_eq!(response.describe(), "text");
            response.status = 0;
            assert_eq!(response.cause(), Some(cause));
            assert_eq!(ServerCode::parse(name), None);
        }
    }
}

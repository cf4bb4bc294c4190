//! Why a request failed. The library has no types for a provider's error codes, so the transport parses them.

use super::refusal::Refusal;
use object_store::Error;
use quick_xml::{Reader, escape::unescape, events::Event};

/// The codes that no retry can fix, each with what to check.
const PERMANENT: [(&str, &str); 9] = [
    ("NoSuchBucket", "the bucket does not exist"),
    ("ContainerNotFound", "the container does not exist"),
    ("InvalidAccessKeyId", "wrong credentials: the ID in AWS_ACCESS_KEY_ID or the credentials file is unknown"),
    ("SignatureDoesNotMatch", "wrong credentials: AWS_SECRET_ACCESS_KEY does not match"),
    ("AccessDenied", "the credentials lack a permission for this bucket"),
    ("AuthorizationPermissionMismatch", "the credentials lack a permission for this container"),
    ("InvalidObjectState", "a lifecycle rule has archived the object; restore it at the provider"),
    ("BlobArchived", "a lifecycle rule has archived the object; restore it at the provider"),
    ("BlobImmutableDueToPolicy", "an immutability policy forbids changing the object"),
];

/// What a caller can conclude from a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The provider says that the object does not exist.
    NoSuchObject,
    /// A 404 that does not say what is missing. It may be a proxy's.
    NotFound,
    /// The condition of a write was rejected, or another write was in progress.
    Conflict,
    /// The provider wants fewer requests.
    Throttled,
    /// The response took much longer than this link's usually do.
    Overdue,
    /// A setting or a permission is wrong.
    Denied,
    /// The provider does not implement the request.
    Unsupported,
    /// Anything else. It may pass later.
    Unavailable,
}

/// A failed request.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// What it means.
    pub kind: FailureKind,
    pub(super) message: String,
}

/// What the transport saw of a request that did not succeed.
#[derive(Debug)]
pub(super) enum Seen {
    Refusal(Refusal),
    Silence,
}

impl Failure {
    pub(super) fn new(error: &Error, seen: Option<&Seen>, endpoint_variable: &str) -> Self {
        let (status, code, advice) = match seen {
            Some(Seen::Refusal(refusal)) => (refusal.status, refusal.code.as_str(), refusal.advice(endpoint_variable)),
            Some(Seen::Silence) => return Self { kind: FailureKind::Overdue, message: error.to_string() },
            None => (0, "", None),
        };
        if let Some((_, cause)) = PERMANENT.iter().find(|(known, _)| *known == code) {
            return Self { kind: FailureKind::Denied, message: format!("{cause} ({code})") };
        }
        // It counts as an outage, because a role's credentials renew themselves.
        if code == "ExpiredToken" {
            let message = format!("the bucket's credentials have expired; replace them, or their file ({code})");
            return Self { kind: FailureKind::Unavailable, message };
        }
        // The refusal may be that of a service for credentials. Only the library's type shows that it is the bucket's.
        let kind = match (error, status, code) {
            (Error::NotFound { .. }, _, "NoSuchKey" | "BlobNotFound") => FailureKind::NoSuchObject,
            (Error::NotFound { .. }, ..) => FailureKind::NotFound,
            (Error::AlreadyExists { .. } | Error::Precondition { .. }, ..) => FailureKind::Conflict,
            (Error::PermissionDenied { .. } | Error::Unauthenticated { .. }, ..) => FailureKind::Denied,
            (Error::NotImplemented { .. }, ..) | (_, 501, _) | (_, _, "NotImplemented") => FailureKind::Unsupported,
            (_, 429, _) => FailureKind::Throttled,
            _ => FailureKind::Unavailable,
        };
        Self { kind, message: advice.map_or_else(|| error.to_string(), |advice| format!("{advice}: {error}")) }
    }

    /// Whether the response was a 404 for the object.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self.kind, FailureKind::NoSuchObject | FailureKind::NotFound)
    }
}

/// The XML of an error, which has the same form at every provider.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ErrorBody {
    pub code: String,
    pub region: Option<String>,
    /// What the user can act on. The rest can quote the request's signed headers.
    pub summary: String,
}

impl ErrorBody {
    pub fn parse(xml: &str) -> Option<Self> {
        // Azure sends a byte-order mark, which the reader's positions do not count.
        let xml = xml.trim_start_matches('\u{feff}');
        let mut reader = Reader::from_str(xml);
        let (mut code, mut region) = (String::new(), None);
        let mut parts = Vec::new();
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) if matches!(tag.name().as_ref(), "Code" | "Message" | "Endpoint" | "Region") => {
                    let span = reader.read_to_end(tag.name()).ok()?;
                    let raw = xml.get(span.start as usize..span.end as usize)?;
                    let text = unescape(raw).unwrap_or(raw.into()).trim().replace('\n', " ");
                    match tag.name().as_ref() {
                        "Code" => code.clone_from(&text),
                        "Region" => region = Some(text.clone()),
                        _ => {}
                    }
                    parts.push(text);
                }
                Event::Eof => return (!parts.is_empty()).then(|| Self { code, region, summary: parts.join(": ") }),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xml_errors_are_summarized_and_other_bodies_are_kept() {
        let xml =
            "\u{feff}<?xml version='1.0'?>\n<Error><Code>Busy</Code><Message>a &amp; b</Message><Id>7</Id></Error>";
        assert_eq!(
            ErrorBody::parse(xml),
            Some(ErrorBody { code: "Busy".into(), region: None, summary: "Busy: a & b".into() })
        );
        let redirect = "<Error><Message>Use this endpoint</Message><Endpoint>eu.example.com</Endpoint></Error>";
        assert_eq!(ErrorBody::parse(redirect).unwrap().summary, "Use this endpoint: eu.example.com");
        for body in ["", "1 < 2", "<h1>Bad Gateway</h1>", "<Error><Code>Bu"] {
            assert_eq!(ErrorBody::parse(body), None);
        }
    }

    #[test]
    fn name_of_an_object_does_not_pass_for_a_code() {
        let error = Error::NotFound { path: "NoSuchKey/AccessDenied".into(), source: "404".into() };
        let kind = |code: &str| {
            Failure::new(&error, Some(&Seen::Refusal(Refusal { status: 404, code: code.into(), region: None })), "")
                .kind
        };
        let expected = [FailureKind::NotFound, FailureKind::NoSuchObject, FailureKind::Denied];
        assert_eq!(["", "NoSuchKey", "NoSuchBucket"].map(kind), expected);
    }
}

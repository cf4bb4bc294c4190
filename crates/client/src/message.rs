//! Request and response types for the HTTP layer.

use crate::headers::Headers;
use crate::mistake::Mistake;
use bytes::Bytes;
use thiserror::Error;
use ureq::http::Method;

/// An HTTP request.
#[derive(Debug, Clone)]
pub(crate) struct Request<'a> {
    pub(crate) method: Method,
    pub(crate) url: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Option<&'a [u8]>,
    /// The response size limit. A larger response counts as none.
    pub(crate) answer_bytes_max: u64,
}

/// A complete HTTP response.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: Headers,
    pub(crate) body: Bytes,
}

/// What is known about a request that got no complete response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// The token file could not be read. Nothing was sent.
    Token,
    /// The connection was refused. Nothing was sent.
    Refused,
    /// The request may have been applied.
    Unknown,
}

/// A request got no complete response.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{said}")]
pub struct Unanswered {
    /// Whether it was sent.
    pub why: Why,
    /// The human-readable cause.
    pub said: String,
}

/// Why a request got no complete response, in more detail than [`Unanswered`].
#[derive(Debug, Clone, Error)]
#[error("{said}")]
pub(crate) struct Failure {
    pub(crate) why: Why,
    pub(crate) said: String,
    /// Whether a server may have received the request.
    pub(crate) is_sent: bool,
    pub(crate) mistake: Option<Mistake>,
}

impl Failure {
    pub(crate) fn new(why: Why, said: String) -> Self {
        Self { why, said, is_sent: why == Why::Unknown, mistake: None }
    }

    /// The failure of a preliminary request, as that of the request that was to follow.
    pub(crate) fn before_sending(self) -> Self {
        Self { why: Why::Refused, is_sent: false, ..self }
    }

    /// Opening the connection failed.
    pub(crate) fn of_connect(error: ureq::Error) -> Self {
        if let ureq::Error::Io(error) = &error
            && let Some(mistake) = Mistake::of_connect(error)
        {
            let said = if mistake == Mistake::NoTls { mistake.to_string() } else { format!("{error}: {mistake}") };
            return Self { said, ..mistake.into() };
        }
        Self { is_sent: false, ..error.into() }
    }
}

impl From<Mistake> for Failure {
    fn from(mistake: Mistake) -> Self {
        let why = if mistake == Mistake::TokenFile { Why::Token } else { Why::Unknown };
        // A broken proxy may have forwarded the request.
        let is_sent = matches!(mistake, Mistake::NotHttp | Mistake::NotHighwater);
        Self { why, said: mistake.to_string(), is_sent, mistake: Some(mistake) }
    }
}

impl From<ureq::Error> for Failure {
    fn from(error: ureq::Error) -> Self {
        let unknown = |said| Self::new(Why::Unknown, said);
        match error {
            ureq::Error::Other(other) => other.downcast().map_or_else(|other| unknown(other.to_string()), |own| *own),
            ureq::Error::BadUri(_) => Mistake::Url.into(),
            ureq::Error::Http(error) if error.is::<ureq::http::uri::InvalidUri>() => Mistake::Url.into(),
            ureq::Error::Io(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                Self::new(Why::Refused, error.to_string())
            }
            ureq::Error::Io(error) => unknown(error.to_string()),
            ureq::Error::Timeout(ureq::Timeout::Resolve) => unknown("DNS lookup timed out".to_owned()),
            error => unknown(error.to_string()),
        }
    }
}

/// Carries a failure from the transport through ureq.
impl From<Failure> for ureq::Error {
    fn from(failure: Failure) -> Self {
        Self::Other(Box::new(failure))
    }
}

impl From<Failure> for Unanswered {
    fn from(Failure { why, said, .. }: Failure) -> Self {
        Self { why, said }
    }
}

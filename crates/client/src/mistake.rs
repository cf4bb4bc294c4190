//! Recognizes failures that a wrong setting causes, and that no retry can fix.

use crate::headers::Headers;
use rustls::CertificateError;
use std::io;
use thiserror::Error;

/// A wrong setting. Its message says what to change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Mistake {
    /// The token file is missing or unreadable.
    #[error("set HIGHWATER_TOKEN_FILE to a readable file that holds an API key")]
    TokenFile,
    /// The token cannot be sent in a header.
    #[error("the API key has a line break or a control character; check HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN")]
    Token,
    /// The URL is malformed.
    #[error("the URL is invalid; use a form such as http://127.0.0.1:4437")]
    Url,
    /// An `https` URL names a port without TLS.
    #[error("the server does not use TLS on this port; use an http:// URL, or give the server a certificate")]
    NoTls,
    /// An `http` URL names a port with TLS.
    #[error("the server uses TLS on this port; use an https:// URL, and check that this is its HTTP port")]
    NeedsTls,
    /// Another protocol is served on the URL's port.
    #[error("the response is not HTTP; check the URL's port")]
    NotHttp,
    /// Something other than Highwater's API responded.
    #[error("the response is not from Highwater's API; check the URL's scheme, port and path")]
    NotHighwater,
    /// No trusted authority signed the server's certificate.
    #[error("the issuer of the server's certificate is not trusted; set HIGHWATER_CA_FILE to the CA certificate")]
    UntrustedCertificate,
    /// The server's certificate is for another name.
    #[error("the server's certificate is for another host; use a name that it lists in the URL")]
    CertificateName,
    /// The server's certificate cannot identify a server.
    #[error(
        "the server's certificate is unusable; if it is a CA's, reissue it with basicConstraints=critical,CA:FALSE"
    )]
    UnusableCertificate,
}

const CODES: [(Mistake, &str); 10] = [
    (Mistake::TokenFile, "SETUP_TOKEN_FILE"),
    (Mistake::Token, "SETUP_TOKEN"),
    (Mistake::Url, "SETUP_URL"),
    (Mistake::NoTls, "SETUP_NO_TLS"),
    (Mistake::NeedsTls, "SETUP_NEEDS_TLS"),
    (Mistake::NotHttp, "SETUP_NOT_HTTP"),
    (Mistake::NotHighwater, "SETUP_NOT_HIGHWATER"),
    (Mistake::UntrustedCertificate, "SETUP_UNTRUSTED_CERTIFICATE"),
    (Mistake::CertificateName, "SETUP_CERTIFICATE_NAME"),
    (Mistake::UnusableCertificate, "SETUP_UNUSABLE_CERTIFICATE"),
];

/// The setting that a [`Mistake`] is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Setting {
    /// The server's or the stream's URL.
    Url,
    /// The API key, or its file.
    Token,
    /// The trusted certificates, or the server's own.
    Certificate,
}

impl Mistake {
    /// The setting to change.
    #[must_use]
    pub fn setting(self) -> Setting {
        match self {
            Self::TokenFile | Self::Token => Setting::Token,
            Self::UntrustedCertificate | Self::UnusableCertificate => Setting::Certificate,
            Self::Url | Self::NoTls | Self::NeedsTls | Self::NotHttp | Self::NotHighwater | Self::CertificateName => {
                Setting::Url
            }
        }
    }

    pub(crate) fn code(self) -> &'static str {
        CODES.iter().find(|(mistake, _)| *mistake == self).map_or("", |(_, code)| code)
    }

    pub(crate) fn from_code(code: &str) -> Option<Self> {
        CODES.iter().find(|(_, known)| *known == code).map(|(mistake, _)| *mistake)
    }

    /// Classifies an error in opening a connection.
    pub(crate) fn of_connect(error: &io::Error) -> Option<Self> {
        use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, Other, UnknownIssuer};
        match error.get_ref()?.downcast_ref()? {
            rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => Some(Self::NoTls),
            rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => Some(Self::UntrustedCertificate),
            rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
                Some(Self::CertificateName)
            }
            rustls::Error::InvalidCertificate(Other(_)) => Some(Self::UnusableCertificate),
            // An expired certificate, for one, is renewed without any change to the client.
            _ => None,
        }
    }

    /// Classifies the first byte that a server sends on a connection without TLS.
    pub(crate) fn of_first_byte(byte: u8) -> Option<Self> {
        const TLS_ALERT: u8 = 21;
        match byte {
            b'H' | b'\r' | b'\n' => None,
            TLS_ALERT => Some(Self::NeedsTls),
            _ => Some(Self::NotHttp),
        }
    }

    /// Recognizes a web page where the API should be. A proxy's page about an outage or a limit is no mistake.
    pub(crate) fn of_response(status: u16, headers: &Headers) -> Option<Self> {
        let header = |name| headers.text(name).ok().flatten();
        let content_type = header("content-type").filter(|_| header("stream-incarnation").is_none())?;
        let is_foreign = match status {
            200 | 301 | 302 | 404 | 405 | 501 => content_type.starts_with("text/"),
            400 => content_type.starts_with("text/html"),
            _ => false,
        };
        is_foreign.then_some(Self::NotHighwater)
    }
}

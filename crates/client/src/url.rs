//! Stream URLs.

use crate::backend::{buckets_for, is_bucket};
use crate::redact::{credentials, redacted};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::fmt;
use thiserror::Error;

/// Why a string is not a stream URL. Its credentials and its query are hidden.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum UrlError {
    /// It starts with neither `http://` nor `https://`.
    #[error("{:?} is not a stream URL: it must start with http:// or https://{}", .0, scheme_advice(.0))]
    Scheme(String),
    /// It names no host.
    #[error("{0:?} is not a stream URL: the host is missing")]
    Host(String),
    /// It has no path below `/v1/stream/`.
    #[error("{:?} is not a stream URL: {}", .0, path_advice(.0))]
    Path(String),
    /// It has a user, a query, a fragment or an invalid character.
    #[error("{0:?} is not a stream URL: remove any user, query or fragment, and percent-encode special characters")]
    Extra(String),
}

fn scheme_advice(url: &str) -> &'static str {
    if is_bucket(url) {
        ". This needs a server; a bucket works with `highwater protect` and `highwater db`"
    } else {
        ". `highwater protect` and `highwater db` also take s3://, gs://, az:// and file:///"
    }
}

fn path_advice(url: &str) -> &'static str {
    if is_bucket(url) {
        "it needs a path, as in s3://bucket/app or file:///srv/replica/app"
    } else {
        "its path must be /v1/stream/ followed by the stream name"
    }
}

/// A validated stream URL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamUrl(String);

impl StreamUrl {
    /// Parses `http(s)://host[:port]/…/name`. Drops a trailing slash, and percent-encodes spaces and non-ASCII
    /// characters.
    ///
    /// Any non-empty path is accepted, not only `/v1/stream/…`, because other servers of the protocol choose their own.
    /// # Errors
    /// [`UrlError`].
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let given = || redacted(text);
        let rest = text
            .strip_prefix("http://")
            .or_else(|| text.strip_prefix("https://"))
            .or_else(|| buckets_for(text).and(text.split_once("://")).map(|(_, rest)| rest))
            .ok_or_else(|| UrlError::Scheme(given()))?;
        if credentials(text).is_some()
            || rest.contains(['?', '#'])
            || rest.contains(char::is_control)
            || rest.ends_with(' ')
        {
            return Err(UrlError::Extra(given()));
        }
        let (authority, path) = rest.split_once('/').ok_or_else(|| UrlError::Path(given()))?;
        if authority.contains(['@', ' ']) || !authority.is_ascii() {
            return Err(UrlError::Extra(given()));
        }
        let is_directory = text.starts_with("file://");
        if is_directory && !authority.is_empty() {
            return Err(UrlError::Path(given()));
        }
        if (authority.is_empty() && !is_directory) || authority.starts_with(':') {
            return Err(UrlError::Host(given()));
        }
        let segments = path.strip_suffix('/').unwrap_or(path).split('/');
        if segments.clone().any(|segment| matches!(segment, "" | "." | "..")) {
            return Err(UrlError::Path(given()));
        }
        const ESCAPED: &AsciiSet = &CONTROLS.add(b' ');
        Ok(Self(utf8_percent_encode(text.trim_end_matches('/'), ESCAPED).to_string()))
    }

    /// The address.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for StreamUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stream_urls_are_accepted() {
        for good in ["http://127.0.0.1:4437/v1/stream/app", "https://db.example/v1/stream/a/b%20c", "http://[::1]:1/x"]
        {
            assert!(StreamUrl::parse(good).is_ok(), "{good}");
        }
        assert_eq!(StreamUrl::parse("http://h/é b%20/").expect("valid").as_str(), "http://h/%C3%A9%20b%20");
        for bad in [
            "",
            "ftp://h/x",
            "http://",
            "http:///x",
            "http://h",
            "http://h/",
            "http://h/a//",
            "http://h//a",
            "http://h/../a",
            "http://u@h/a",
            "http://h/a?b",
            "http://h/a#b",
            "http://h/a\nb",
            "http://:1/a",
        ] {
            assert!(StreamUrl::parse(bad).is_err(), "{bad:?}");
        }
    }
}

//! Splits a stream's URL into its bucket and the prefix of its objects.

use crate::error::{Error, Result};
use crate::format::escape;
use percent_encoding::percent_decode_str;

/// The bucket of all `file://` URLs. Its prefixes are absolute paths without their first slash.
pub(crate) const FILE_SYSTEM: &str = "file://";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    /// `s3://NAME`, or [`FILE_SYSTEM`].
    pub bucket: String,
    /// Decoded, with no slash at either end. Empty for a whole bucket.
    pub prefix: String,
}

impl Location {
    pub fn parse(url: &str) -> Result<Self> {
        let wrong = |why: &str| Error::Setup(format!("{url} {why}"));
        let (scheme, rest) = url.split_once("://").ok_or_else(|| wrong("is not a URL"))?;
        let (name, path) = rest.split_once('/').unwrap_or((rest, ""));
        match scheme {
            // The part before the at sign may be a secret, so the URL is not repeated.
            _ if name.contains('@') => {
                return Err(Error::Setup("the URL must not contain credentials; set them in the environment".into()));
            }
            "s3" if name.is_empty() => return Err(wrong("has no bucket name; use s3://bucket/app")),
            "file" if !name.is_empty() => {
                return Err(wrong("is not an absolute path; use three slashes, as in file:///srv/replica/app"));
            }
            "s3" | "file" => {}
            _ => return Err(wrong("is not the URL of a bucket")),
        }
        let mut segments = Vec::new();
        for segment in path.split_terminator('/') {
            let segment = percent_decode_str(segment).decode_utf8().map_err(|_| wrong("is not UTF-8"))?;
            // Such a name would lead out of the prefix.
            if matches!(&*segment, "" | "." | "..") || segment.contains('/') || segment.contains(char::is_control) {
                return Err(wrong("has an empty part, a dot, a control character or an encoded slash in its path"));
            }
            segments.push(escape(&segment));
        }
        Ok(Self { bucket: format!("{scheme}://{name}"), prefix: segments.join("/") })
    }
}

/// Joins two names, of which either may be empty.
pub(crate) fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() || name.is_empty() { format!("{folder}{name}") } else { format!("{folder}/{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_decoded_and_stays_inside_its_bucket() {
        for (url, bucket, prefix) in
            [("s3://b/a%20b/é/", "s3://b", "a b/é"), ("s3://b", "s3://b", ""), ("file:///srv/a", "file://", "srv/a")]
        {
            assert_eq!(Location::parse(url), Ok(Location { bucket: bucket.into(), prefix: prefix.into() }));
        }
        for url in ["s3:///a", "file://srv/a", "s3://b/%2e%2e/a", "s3://b/a%2Fb", "s3://b//a", "s3://b/%ff", "gs://b/a"]
        {
            assert!(Location::parse(url).is_err(), "{url}");
        }
        assert!(!Location::parse("s3://key:secret@b/a").unwrap_err().to_string().contains("secret"));
    }
}

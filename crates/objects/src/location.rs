//! The URLs of object stores.

use crate::spelling;
use percent_encoding::percent_decode_str;

/// A kind of object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scheme {
    /// A directory.
    File,
    /// Amazon S3, or a compatible service.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

impl Scheme {
    /// Every scheme.
    pub const ALL: &[Self] = &[Self::File, Self::S3, Self::Google, Self::Azure];

    /// What its URLs start with.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::File => "file://",
            Self::S3 => "s3://",
            Self::Google => "gs://",
            Self::Azure => "az://",
        }
    }

    /// The scheme that a URL starts with.
    #[must_use]
    pub fn of(url: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|scheme| url.starts_with(scheme.prefix()))
    }
}

/// Why a text is not the URL of an object store. The URL in it has neither credentials nor a query.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LocationError {
    /// It has a user or a password.
    #[error("the URL must not contain credentials; set them in the environment")]
    Credentials,
    /// It is written for Litestream. The text says what to use.
    #[error("the URL has a form that only Litestream reads; {0}")]
    Litestream(String),
    /// Its scheme is unknown.
    #[error("{0} is not an object store URL; use file:///srv/archive, s3://bucket/prefix, gs://… or az://…")]
    Scheme(String),
    /// It names no bucket.
    #[error("{0} has no bucket name; use a form such as s3://bucket/prefix")]
    NoBucket(String),
    /// A directory's path is relative.
    #[error("{0} is not an absolute path; use three slashes, as in file:///srv/replica")]
    Relative(String),
    /// It has a query or a fragment.
    #[error("{0} must have no query or fragment; put settings into the environment")]
    Query(String),
    /// Its decoded path is not text.
    #[error("{0} is not UTF-8")]
    Encoding(String),
    /// Its path could lead out of its prefix.
    #[error("{0} has an empty part, a dot, a control character or an encoded slash in its path")]
    Path(String),
}

/// A prefix in an object store.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location {
    /// The kind of store.
    pub scheme: Scheme,
    /// The name of the bucket or the container. Empty for a directory.
    pub bucket: String,
    /// What follows the slash after the bucket.
    pub path: String,
}

fn without_query(url: &str) -> String {
    url.split(['?', '#']).next().unwrap_or_default().to_owned()
}

impl Location {
    /// Takes the path as it is written, as backups and offloaded files do.
    /// # Errors
    /// [`LocationError`].
    pub fn literal(url: &str) -> Result<Self, LocationError> {
        let location = Self::split(url)?;
        if location.path.contains('@') { Err(LocationError::Credentials) } else { Ok(location) }
    }

    /// Percent-decodes the path and drops its last slash, as the URL of a database needs.
    /// # Errors
    /// [`LocationError`].
    pub fn decoded(url: &str) -> Result<Self, LocationError> {
        let location = Self::split(url)?;
        if url.contains(['?', '#']) {
            let advice = spelling::query_advice(url).map(LocationError::Litestream);
            return Err(advice.unwrap_or_else(|| LocationError::Query(without_query(url))));
        }
        let mut segments = Vec::new();
        for segment in location.path.split_terminator('/') {
            let segment = percent_decode_str(segment).decode_utf8().map_err(|_| LocationError::Encoding(url.into()))?;
            if matches!(&*segment, "" | "." | "..") || segment.contains('/') || segment.contains(char::is_control) {
                return Err(LocationError::Path(url.to_owned()));
            }
            segments.push(segment);
        }
        let path = segments.join("/");
        Ok(Self { path, ..location })
    }

    fn split(url: &str) -> Result<Self, LocationError> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        // A secret key can have slashes, which put its end and the at sign into the path.
        if bucket.contains(':') && rest.contains('@') {
            return Err(LocationError::Credentials);
        }
        if let Some(advice) = spelling::host_advice(scheme, &without_query(bucket), &without_query(path)) {
            return Err(LocationError::Litestream(advice));
        }
        match Scheme::of(url) {
            _ if bucket.contains('@') => Err(LocationError::Credentials),
            None => Err(LocationError::Scheme(without_query(url))),
            Some(_) if bucket.contains(['?', '#']) => Err(LocationError::Query(without_query(url))),
            Some(Scheme::File) if !rest.starts_with('/') => Err(LocationError::Relative(without_query(url))),
            Some(scheme) if scheme != Scheme::File && bucket.is_empty() => Err(if path.contains('@') {
                LocationError::Credentials
            } else {
                LocationError::NoBucket(without_query(url))
            }),
            Some(scheme) => Ok(Self { scheme, bucket: bucket.to_owned(), path: path.to_owned() }),
        }
    }

    /// The URL without its path.
    #[must_use]
    pub fn bucket_url(&self) -> String {
        format!("{}{}", self.scheme.prefix(), self.bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_decoded_and_stays_inside_its_bucket() {
        for (url, bucket, path) in [
            ("s3://b/a%20b/é/", "s3://b", "a b/é"),
            ("s3://tenant:b", "s3://tenant:b", ""),
            ("gs://b.example.com/ann@example.com", "gs://b.example.com", "ann@example.com"),
            ("file:///srv/a:b@c", "file://", "srv/a:b@c"),
        ] {
            let location = Location::decoded(url).unwrap();
            assert_eq!((&*location.bucket_url(), &*location.path), (bucket, path));
        }
        for url in ["s3:///a", "file://srv/a", "s3://b/%2e%2e/a", "s3://b/a%2Fb", "s3://b//a", "s3://b/%ff", "x://b/a"]
        {
            assert!(Location::decoded(url).is_err(), "{url}");
        }
        assert_eq!(Location::literal("az://b/a%20?/").unwrap().path, "a%20?/");
    }

    #[test]
    fn no_error_repeats_a_secret() {
        for scheme in ["s3://", "S3://", "gs://", "gcs://", "abs://", "file://", "s3:/", ""] {
            for rest in ["k:SECRET@b/a", "k:1/SECRET@b/a", "k:SECRET?/@b", "SECRET@b", "b/a?key=SECRET", "b?k=SECRET"] {
                let error = Location::decoded(&format!("{scheme}{rest}")).unwrap_err().to_string();
                assert!(!error.contains("SECRET"), "{error}");
            }
        }
    }

    #[test]
    fn url_of_litestream_gets_the_settings_to_use() {
        for (url, advice) in [
            ("gcs://b/app", "use gs://b/app"),
            ("abs://shop@b/app", "use az://b/app with AZURE_STORAGE_ACCOUNT=shop"),
            (
                "s3://b.c.fra1.digitaloceanspaces.com/app",
                "use s3://b.c/app with AWS_ENDPOINT_URL=https://fra1.digitaloceanspaces.com AWS_REGION=fra1",
            ),
            (
                "s3://b.localhost:9000/app",
                "use s3://b/app with AWS_ENDPOINT_URL=http://localhost:9000 AWS_ALLOW_HTTP=true",
            ),
            (
                "s3://b/app?endpoint=s3.example.com&region=auto&secret=x",
                "use s3://b/app with AWS_ENDPOINT_URL=https://s3.example.com AWS_REGION=auto",
            ),
        ] {
            assert_eq!(Location::decoded(url), Err(LocationError::Litestream(advice.to_owned())));
        }
    }
}

//! Downloads a backup from a running server: its manifest, then its files by range.

use crate::error_body::ErrorBody;
use crate::exchange::{Client, Reply, Request};
use bytes::Bytes;
use ureq::http::Method;

/// The size limit of a backup manifest, enough for a million files.
const PLAN_BYTES_MAX: u64 = 128 << 20;
/// The size limit of other responses, except file contents.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// A client for a server's backup API.
#[derive(Debug)]
pub struct BackupClient {
    client: Client,
    base: String,
}

/// A failed backup request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupRefused {
    /// The HTTP status, or 0 if there was no response.
    pub status: u16,
    /// The human-readable cause.
    pub why: String,
}

impl std::fmt::Display for BackupRefused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for BackupRefused {}

impl BackupClient {
    /// `url` is the server's scheme, host and port.
    #[must_use]
    pub fn new(client: Client, url: &str) -> Self {
        Self { client, base: format!("{}/v1/admin/backups", url.trim_end_matches('/')) }
    }

    /// The underlying client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Starts a backup and returns its JSON manifest. With `except_damaged`, corrupt groups are omitted and listed.
    /// # Errors
    /// [`BackupRefused`].
    pub fn begin(&self, except_damaged: bool) -> Result<Bytes, BackupRefused> {
        let query = if except_damaged { "?except_damaged=true" } else { "" };
        self.send(Method::POST, format!("{}{query}", self.base), 201, PLAN_BYTES_MAX)
    }

    /// Reads up to `length` bytes of a file at `offset`.
    /// # Errors
    /// [`BackupRefused`].
    pub fn read(&self, id: &str, path: &str, offset: u64, length: u64) -> Result<Bytes, BackupRefused> {
        let url = format!("{}/{id}/files/{path}?offset={offset}&length={length}", self.base);
        self.send(Method::GET, url, 200, length)
    }

    /// Returns a file's BLAKE3 digest in hexadecimal.
    /// # Errors
    /// [`BackupRefused`].
    pub fn digest(&self, id: &str, path: &str) -> Result<String, BackupRefused> {
        let answer = self.send(Method::GET, format!("{}/{id}/digests/{path}", self.base), 200, RESPONSE_BYTES_MAX)?;
        Ok(String::from_utf8_lossy(&answer).trim().to_owned())
    }

    /// Ends a backup, so that the server can release its files.
    /// # Errors
    /// [`BackupRefused`]. The backup then expires by itself.
    pub fn end(&self, id: &str) -> Result<(), BackupRefused> {
        self.send(Method::DELETE, format!("{}/{id}", self.base), 204, RESPONSE_BYTES_MAX).map(drop)
    }

    fn send(&self, method: Method, url: String, expected: u16, answer_bytes_max: u64) -> Result<Bytes, BackupRefused> {
        let answer_bytes_max = answer_bytes_max.max(RESPONSE_BYTES_MAX);
        let body = (method == Method::POST).then_some(&[][..]);
        let request = Request { method, url, headers: Vec::new(), body, answer_bytes_max };
        match self.client.exchange(&request).1 {
            Err(failure) => Err(BackupRefused { status: 0, why: failure.said }),
            Ok(Reply { status, body, .. }) if status == expected => Ok(body),
            Ok(Reply { status, body, .. }) => {
                let said = ErrorBody::parse(&body).map(|said| format!("{}: {}", said.code, said.message));
                let why = said.unwrap_or_else(|| format!("the server returned status {status}"));
                Err(BackupRefused { status, why })
            }
        }
    }
}

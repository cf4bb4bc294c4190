//! Requests to the stream that holds a protected directory's files (`docs/formats/files.md`).
//!
//! It has a database's content type, so that servers fence it, and earlier releases refuse its directory.

use super::context::{CaptureError, Options};
use super::gaps::Gap;
use crate::formats::batch::{CONTENT_TYPE, FILES_MAGIC};
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::{ConnectOptions, StreamError};
use highwater_client::backend::Failure;
use highwater_client::{Answer, Cause, Head, Stream};
use std::time::{Duration, Instant};

/// Another node may have an intact copy.
const DAMAGE_REPORTS_MAX: u32 = 3;

/// The stream at a directory's own URL.
#[derive(Clone)]
pub struct CatalogStream {
    remote: RemoteStream,
    timeout: Duration,
}

impl CatalogStream {
    /// The first bytes of each of its appends, and of its manifest.
    pub const MAGIC: [u8; 8] = FILES_MAGIC;

    /// Sends no request. Later requests are retried for the options' timeout.
    /// # Errors
    /// The URL or the client's settings are invalid.
    pub fn new(url: &str, options: &Options) -> Result<Self, CaptureError> {
        Self::with_client(url, options.client(), options.timeout)
    }

    /// Like [`Self::new`], with other credentials than the environment's.
    /// # Errors
    /// As [`Self::new`].
    pub fn with_client(url: &str, client: ConnectOptions, timeout: Duration) -> Result<Self, CaptureError> {
        Ok(Self { remote: RemoteStream::new(url.trim_end_matches('/'), client)?, timeout })
    }

    /// The same on a simulated store.
    #[must_use]
    pub fn over(&self, stream: Stream) -> Self {
        let mut other = self.clone();
        other.remote.stream = stream;
        other
    }

    fn remote(&self) -> RemoteStream {
        self.remote.clone().until(Instant::now().checked_add(self.timeout))
    }

    /// For the attempts of [`Self::request`].
    #[must_use]
    pub fn stream(&self) -> &Stream {
        &self.remote.stream
    }

    /// `None` if there is no stream.
    /// # Errors
    /// The server did not say.
    pub fn head(&self) -> Result<Option<Head>, CaptureError> {
        Ok(self.remote().find()?.map(|found| found.head))
    }

    /// Creates the stream if it is missing.
    /// # Errors
    /// The stream may not exist.
    pub fn create(&self) -> Result<Head, CaptureError> {
        Ok(self.remote().find_or_create()?.head)
    }

    /// Whether the stream is a catalog. `None` if it is missing, empty or damaged.
    /// # Errors
    /// The stream cannot be read.
    pub fn is_catalog(&self) -> Result<Option<bool>, CaptureError> {
        let Some(head) = self.head()? else { return Ok(None) };
        if head.content_type != CONTENT_TYPE {
            return Ok(Some(false));
        }
        if head.next.0 == 0 {
            return Ok(None);
        }
        let remote = self.remote();
        let manifest = || highwater_client::snapshot::Snapshots::new(&remote.stream, head.incarnation).manifest();
        let start = match remote.request_unless_corrupt(1, manifest) {
            Ok(Some((_, manifest))) => Some(manifest),
            Err(error @ StreamError::Unreachable { .. }) => return Err(error.into()),
            Ok(None) | Err(_) => {
                let read = remote.read_unless_corrupt(head.retained, Self::MAGIC.len() as u64, head.incarnation, 1)?;
                read.map(|read| read.body)
            }
        };
        Ok(start.map(|start| start.starts_with(&Self::MAGIC)))
    }

    /// Examines a read that has met damage.
    /// # Errors
    /// The stream is gone, or cannot be reached.
    pub fn find_gap(&self, at: u64, bytes_max: u64) -> Result<Gap, CaptureError> {
        let head = self.head()?.ok_or_else(|| StreamError::NotFound { url: self.remote.url() })?;
        Ok(Gap::find(&self.remote(), &head, at, bytes_max)?)
    }

    /// Repeats a request while its failure is temporary. `None` if the stored bytes are damaged.
    /// # Errors
    /// The request's last failure.
    pub fn request<T>(&self, attempt: impl Fn() -> Answer<T>) -> Result<Option<T>, CaptureError> {
        let has_server = self.remote.transport().has_server;
        let attempt = || if has_server { unless_from_proxy(attempt()) } else { attempt() };
        Ok(self.remote().request_unless_corrupt(DAMAGE_REPORTS_MAX, attempt)?)
    }
}

/// A proxy may respond with 404 while its server restarts. That must not pass for a deleted stream or a lost chunk.
fn unless_from_proxy<T>(response: Answer<T>) -> Answer<T> {
    if response.cause() == Some(Cause::NotFound) && highwater_api::Code::parse(&response.code).is_none() {
        return Failure::new(Cause::Unavailable, "a 404 that is not from a Highwater server").into_answer();
    }
    response
}

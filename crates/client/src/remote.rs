//! Decides from a URL whether a server or a bucket holds its stream.

use crate::backend::{Backend, Buckets};
use crate::rules::Transport;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Released functions take a bare URL, and their options cannot gain a field. So a process registers its buckets once.
static BUCKETS: OnceLock<&'static dyn Buckets> = OnceLock::new();

/// What holds a stream. A caller parses its URL once, and then asks this value.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Remote {
    /// The rules for requests.
    pub transport: Transport,
    /// `None` for a server, and in a process that cannot use buckets.
    buckets: Option<&'static dyn Buckets>,
}

impl Remote {
    /// Only the URL's scheme decides, so the result also holds for the streams below the URL.
    #[must_use]
    pub fn of(url: &str) -> Self {
        if !is_bucket(url) {
            return Self { transport: Transport::SERVER, buckets: None };
        }
        let buckets = installed();
        let mut transport = Transport::bucket(buckets.map_or(Duration::ZERO, Buckets::interval));
        if buckets.is_some_and(Buckets::allows_bursts) {
            transport = transport.with_bursts();
        }
        Self { transport, buckets }
    }

    /// `None` if requests go to a server.
    pub(crate) fn backend(self, url: &str, timeout: Duration) -> Option<Arc<dyn Backend>> {
        Some(self.buckets?.open(url, timeout))
    }

    /// The file of the key that encrypts the streams.
    #[must_use]
    pub fn key_file(self) -> Option<&'static Path> {
        self.buckets?.key_file()
    }

    /// Whether the writer must replace lost data from its own files. A server uses its other replicas instead.
    #[must_use]
    pub fn needs_repair(self, url: &str) -> bool {
        self.buckets.is_some_and(|buckets| buckets.needs_repair(url))
    }

    /// Looks for lost data now. A server does that by itself.
    pub fn audit_once(self, url: &str) {
        if let Some(buckets) = self.buckets {
            buckets.audit_once(url);
        }
    }
}

/// Only the first call has an effect.
pub fn install(buckets: &'static dyn Buckets) {
    BUCKETS.get_or_init(|| buckets);
}

/// `None` in a process that cannot use buckets.
#[must_use]
pub fn installed() -> Option<&'static dyn Buckets> {
    BUCKETS.get().copied()
}

/// Whether the URL has the scheme of a bucket, or of a directory that serves as one.
#[must_use]
pub fn is_bucket(url: &str) -> bool {
    // The last two are Litestream's. The parser of these URLs says what to use instead.
    ["file://", "s3://", "gs://", "az://", "gcs://", "abs://"].iter().any(|scheme| url.starts_with(scheme))
}

/// `None` for a server's URL, and in a process that cannot use buckets.
#[must_use]
pub fn buckets_for(url: &str) -> Option<&'static dyn Buckets> {
    Remote::of(url).buckets
}

impl Transport {
    /// The transport that a URL chooses.
    #[must_use]
    pub fn of(url: &str) -> Self {
        Remote::of(url).transport
    }
}

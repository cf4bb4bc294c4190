//! What a provider's module gets, and what it returns.

use super::environment::Environment;
use super::transport::Connector;
use object_store::{ObjectStore, PutPayload, RetryConfig};
use rustls::pki_types::CertificateDer;
use std::path::Path;
use std::sync::Arc;

/// What a client needs from the program that uses it.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Variables with this prefix replace those without.
    pub variable_prefix: &'static str,
    /// Whether the transfer of a file waits out a short outage. A server repeats its work later instead.
    pub is_command: bool,
    /// The certificate authorities to trust.
    pub roots: fn() -> Vec<CertificateDer<'static>>,
    /// Reads a file that a variable names.
    pub read_file: fn(&Path) -> std::io::Result<Vec<u8>>,
    /// Shows a line to the operator.
    pub warn: fn(&str),
}

pub(super) struct Setup<'a> {
    pub bucket: &'a str,
    pub environment: Environment,
    pub connector: Connector,
    pub retry: RetryConfig,
    pub options: Options,
}

/// Returns a client that gives one payload its checksum.
pub(super) type Uploads = Box<dyn Fn(&PutPayload) -> object_store::Result<Arc<dyn ObjectStore>> + Send + Sync>;

/// What a conditional replacement compares.
#[derive(Clone, Copy)]
pub(super) enum Versions {
    ETag,
    Generation,
}

pub(super) struct Provider {
    /// For messages.
    pub name: String,
    pub client: Arc<dyn ObjectStore>,
    /// `None` if `client` does the uploads too.
    pub uploads: Option<Uploads>,
    pub versions: Versions,
}

impl Provider {
    pub fn uploader(&self, payload: &PutPayload) -> object_store::Result<Arc<dyn ObjectStore>> {
        self.uploads.as_ref().map_or_else(|| Ok(self.client.clone()), |client_for| client_for(payload))
    }
}

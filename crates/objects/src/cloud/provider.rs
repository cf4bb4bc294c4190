//! What a provider's module gets, and what it returns.

use super::environment::Environment;
use super::transport::Connector;
use futures_util::future::LocalBoxFuture;
use object_store::path::Path as ObjectPath;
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

pub(super) enum Client {
    Fixed(Arc<dyn ObjectStore>),
    PerRequest(Box<dyn ClientSource>),
}

pub(super) trait ClientSource: Send + Sync {
    /// A client for `path`, which can upload only `payload`.
    fn get<'a>(
        &'a self,
        path: &'a ObjectPath,
        payload: Option<&'a PutPayload>,
    ) -> LocalBoxFuture<'a, object_store::Result<Arc<dyn ObjectStore>>>;
}

/// What a conditional replacement compares.
#[derive(Clone, Copy)]
pub(super) enum Versions {
    ETag,
    Generation,
}

pub(super) struct Provider {
    /// For messages.
    pub name: String,
    /// The configured server, if any, and the bucket.
    pub endpoint: String,
    pub client: Client,
    /// For advice.
    pub endpoint_variable: &'static str,
    pub versions: Versions,
}

impl Provider {
    /// The client for one request. That of an upload needs its `payload`.
    pub async fn client(
        &self,
        path: &ObjectPath,
        payload: Option<&PutPayload>,
    ) -> object_store::Result<Arc<dyn ObjectStore>> {
        Ok(match &self.client {
            Client::Fixed(client) => client.clone(),
            Client::PerRequest(source) => source.get(path, payload).await?,
        })
    }
}

//! A bucket at S3, Google Cloud Storage or Azure.
//!
//! The library is asynchronous and the callers are blocking threads, so a small runtime connects them.
//!
//! - `s3`, `google`, `azure`: each turns the `environment` into a `provider`
//! - `databases`, `files`: the requests of a database, and those of backups and offloaded files
//! - `resolver`, `transport`, `upload`, `checksum`, `expected`: HTTP
//! - `observed`: what the responses have shown; `renewal`: new credentials after a refusal
//! - `link`, `retry`: when to give up and to repeat; `attempt`, `refusal`, `failure`: typed failures

mod attempt;
mod azure;
mod checksum;
mod databases;
mod environment;
mod expected;
mod failure;
mod files;
mod google;
mod link;
mod observed;
mod provider;
mod refusal;
mod renewal;
mod resolver;
mod retry;
mod s3;
mod transport;
mod upload;

pub use failure::{Failure, FailureKind};
pub use provider::Options;

use crate::location::{Location, Scheme};
use anyhow::{Context as _, Result, bail};
use attempt::Mode;
use environment::Environment;
use object_store::RetryConfig;
use observed::Observed;
use provider::{Provider, Setup};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use transport::Connector;

/// Which setting is wrong.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub struct SetupError(anyhow::Error);

/// A bucket, or a prefix in it.
pub struct CloudStore {
    provider: Provider,
    /// Of files. A database's requests name whole paths.
    prefix: String,
    url: String,
    observed: Arc<Observed>,
    options: Options,
    has_responded: AtomicBool,
    /// `None` only during drop.
    runtime: Option<Arc<Runtime>>,
    /// Ends the runtime's thread.
    _until_dropped: oneshot::Sender<()>,
}

impl CloudStore {
    /// Configures a client from the process's environment, without sending a request.
    /// # Errors
    /// The bucket's name or a connection setting is invalid.
    pub fn open(location: &Location, options: Options) -> Result<Self, SetupError> {
        // A backup may exist under such a prefix, so this is no error.
        if location.path.contains('?') {
            let advice = crate::spelling::query_advice(&format!("{}/{}", location.bucket_url(), location.path));
            let advice = advice.unwrap_or_else(|| "put settings into the environment".to_owned());
            (options.warn)(&format!("the URL's query sets nothing, and becomes part of each object's name; {advice}"));
        }
        let variables =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self::connect(location, Environment::new(options.variable_prefix, variables), options).map_err(SetupError)
    }

    fn connect(location: &Location, environment: Environment, options: Options) -> Result<Self> {
        // The library is built without its own TLS crypto provider, so that the program has only one.
        if rustls::crypto::CryptoProvider::get_default().is_none() {
            #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
            drop(rustls::crypto::ring::default_provider().install_default());
        }
        let retry = RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(15), ..RetryConfig::default() };
        let connector = Connector::new((options.roots)());
        let observed = connector.observed.clone();
        let setup = Setup { bucket: &location.bucket, environment, connector, retry, options };
        // Before the runtime exists, because dropping one panics in an async task.
        let provider = match location.scheme {
            Scheme::S3 => s3::connect(setup)?,
            Scheme::Google => google::connect(setup)?,
            Scheme::Azure => azure::connect(setup)?,
            Scheme::File => bail!("a directory is not a provider's bucket"),
        };
        let runtime = Arc::new(Builder::new_current_thread().enable_all().build().context("cannot start the runtime")?);
        let driven = runtime.clone();
        let (_until_dropped, dropped) = oneshot::channel();
        // Tokio would panic if it could not start a worker. Without this thread, callers drive their own connections.
        drop(std::thread::Builder::new().name("s3".into()).spawn(move || driven.block_on(dropped)));
        Ok(Self {
            provider,
            prefix: location.path.trim_matches('/').to_owned(),
            url: format!("{}/{}", location.bucket_url(), location.path).trim_end_matches('/').to_owned(),
            observed,
            options,
            has_responded: AtomicBool::new(false),
            runtime: Some(runtime),
            _until_dropped,
        })
    }

    /// The URL, without a last slash.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Runs a call of the library, and once more if a refusal has shown the bucket's region meanwhile.
    async fn attempt<T>(
        &self,
        mode: Mode,
        mut call: impl AsyncFnMut() -> object_store::Result<T>,
    ) -> Result<T, Failure> {
        let (region, variable) = (self.observed.region(), self.provider.endpoint_variable);
        match attempt::run(mode, variable, call()).await {
            Err(_) if self.observed.region() != region => attempt::run(mode, variable, call()).await,
            result => result,
        }
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("only a dropped store has no runtime")
    }
}

impl Drop for CloudStore {
    fn drop(&mut self) {
        // This may run in an async task, which must not block on a runtime's shutdown.
        if let Some(runtime) = self.runtime.take().and_then(Arc::into_inner) {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests;

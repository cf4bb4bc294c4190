//! An S3 or S3-compatible bucket.
//!
//! The library is asynchronous and the callers are blocking I/O threads, so a small runtime connects them. Each file is
//! uploaded in one request, because aborted multipart uploads stay in the bucket, unlisted but billed. That holds one
//! 64 MiB file in memory at a time.

mod checksum;
mod credentials;
mod databases;
mod environment;
mod errors;
mod transport;

pub(super) use databases::open_for_databases;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use checksum::Md5Uploads;
use environment::Environment;
use errors::{describe, permanent_cause};
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier};
use object_store::aws::AmazonS3;
use object_store::client::HttpConnector as _;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore as _, ObjectStoreExt as _, PutPayload, RetryConfig};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use transport::ProviderClock;

/// How long a command repeats a request that keeps failing.
const RETRY_FOR: Duration = Duration::from_secs(300);
/// The same before the first response, when a wrong setting is the likelier cause.
const FIRST_RETRY_FOR: Duration = Duration::from_secs(8);
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A bucket, or a prefix in it.
pub struct Bucket {
    bucket: AmazonS3,
    /// `None` if uploads have another checksum, or none.
    md5_uploads: Option<Md5Uploads>,
    prefix: String,
    url: String,
    provider: String,
    clock: ProviderClock,
    is_command: bool,
    has_responded: AtomicBool,
    /// `None` only during drop.
    runtime: Option<Runtime>,
}

/// Opens a URL such as `s3://bucket/prefix`, without sending a request.
///
/// # Errors
/// If the URL is invalid, or the environment lacks the connection settings.
pub fn open(url: &str, is_offsite: bool, is_command: bool) -> Result<Arc<dyn ColdTier>> {
    let variable_prefix = if is_offsite { "HIGHWATER_OFFSITE_" } else { "HIGHWATER_OBJECT_STORE_" };
    Ok(Arc::new(connect(url, variable_prefix, is_command)?))
}

/// `AWS_` variables with `variable_prefix` replace those without.
fn connect(url: &str, variable_prefix: &str, is_command: bool) -> Result<Bucket> {
    let (name, prefix) = url.strip_prefix("s3://").map_or(("", ""), |rest| rest.split_once('/').unwrap_or((rest, "")));
    if name.is_empty() {
        bail!("{url} has no bucket name; use s3://bucket/prefix");
    }
    // The library is built without its own TLS crypto provider, so that the program has only one.
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        drop(rustls::crypto::ring::default_provider().install_default());
    }
    let retry = RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(15), ..RetryConfig::default() };
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let environment = Environment::new(variable_prefix, variables);
    environment.check_bucket(name)?;
    let mut warn = |text| {
        if is_command {
            eprintln!("highwater: {text}");
        } else {
            tracing::warn!(event = "bucket_setting_ignored", "{text}");
        }
    };
    let (builder, connector) = environment.builder(&mut warn)?;
    let builder = builder.with_bucket_name(name).with_retry(retry);
    // Before the runtime exists, because dropping one panics in an async task.
    let bucket = builder.clone().build().context("cannot configure the S3 client")?;
    let mut md5_uploads = None;
    if environment.wants_md5() {
        let options = environment.client_options();
        let connections = connector.connect(&options).context("cannot configure the S3 client")?;
        md5_uploads = Some(Md5Uploads::new(builder, options, &bucket, connections));
    }
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("s3").enable_all().build();
    Ok(Bucket {
        bucket,
        provider: environment.provider(),
        clock: connector.clock,
        md5_uploads,
        is_command,
        has_responded: AtomicBool::new(false),
        prefix: prefix.trim_matches('/').to_owned(),
        url: url.trim_end_matches('/').to_owned(),
        runtime: Some(runtime.context("cannot start the runtime")?),
    })
}

impl Drop for Bucket {
    fn drop(&mut self) {
        // This may run in an async task, which must not block on a runtime's shutdown.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Bucket {
    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.prefix))
    }

    /// A client that gives `payload` its checksum.
    fn uploader(&self, payload: &PutPayload) -> Result<AmazonS3, Error> {
        self.md5_uploads.as_ref().map_or_else(|| Ok(self.bucket.clone()), |uploads| uploads.client_for(payload))
    }

    /// Blocks on a request. For a command, it repeats one that may pass later.
    fn wait<T>(&self, mut request: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, ColdError> {
        let runtime =
            self.runtime.as_ref().ok_or_else(|| ColdError::Unreachable("the S3 client is closed".to_owned()))?;
        let mut failing_since = None;
        loop {
            let error = match runtime.block_on(request()) {
                Ok(response) => {
                    self.has_responded.store(true, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) => error,
            };
            if let Some(cause) = permanent_cause(&error) {
                return Err(ColdError::Unreachable(cause));
            }
            if matches!(error, Error::NotFound { .. }) {
                return Err(ColdError::Missing);
            }
            let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
            let retry_for = if self.has_responded.load(Ordering::Relaxed) { RETRY_FOR } else { FIRST_RETRY_FOR };
            if !self.is_command || failing_for >= retry_for {
                return Err(ColdError::Unreachable(describe(&error)));
            }
            if failing_for >= PAUSE_MAX {
                eprintln!("highwater: retrying a request to {}: {}", self.url, describe(&error));
            }
            std::thread::sleep((failing_for / 2).clamp(PAUSE_MIN, PAUSE_MAX));
        }
    }

    /// Appends a range of an object to `out`. Returns false if the connection broke after some of it.
    async fn read_into(&self, path: &Path, range: std::ops::Range<u64>, out: &mut Vec<u8>) -> Result<bool, Error> {
        let options = GetOptions { range: Some(range.clone().into()), ..GetOptions::default() };
        let response = match self.bucket.get_opts(path, options).await {
            // A range past the end is rejected, and servers word that differently. Compare with the object's size.
            Err(Error::Generic { .. }) if self.bucket.head(path).await.is_ok_and(|head| head.size <= range.start) => {
                return Ok(true);
            }
            response => response?,
        };
        let before = out.len();
        out.reserve_exact((response.range.end - response.range.start) as usize);
        let mut chunks = response.into_stream();
        while let Some(chunk) = poll_fn(|context| chunks.as_mut().poll_next(context)).await {
            match chunk {
                Err(_) if out.len() > before => return Ok(false),
                chunk => out.extend_from_slice(&chunk?),
            }
        }
        Ok(true)
    }
}

impl ColdTier for Bucket {
    fn put(&self, name: &str, _bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        let mut payload = Vec::new();
        loop {
            let chunk = next_chunk().map_err(|error| ColdError::Source(error.to_string()))?;
            if chunk.is_empty() {
                break;
            }
            payload.push(chunk);
        }
        let path = self.path(name);
        let payload = PutPayload::from_iter(payload);
        let client = self.uploader(&payload).map_err(|error| ColdError::Unreachable(describe(&error)))?;
        self.wait(async || client.put(&path, payload.clone()).await).map(drop)
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        let path = self.path(name);
        let end = offset.saturating_add(length);
        let mut bytes = Vec::new();
        let mut is_done = false;
        while !is_done && (bytes.len() as u64) < length {
            let start = offset + bytes.len() as u64;
            is_done = self.wait(async || self.read_into(&path, start..end, &mut bytes).await)?;
        }
        Ok(bytes.into())
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        match self.wait(async || self.bucket.delete(&self.path(name)).await) {
            Err(ColdError::Missing) => Ok(()),
            answer => answer,
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, ColdError> {
        let listed = self.wait(async || self.bucket.list_with_delimiter(Some(&self.path(folder))).await)?;
        Ok(listed
            .objects
            .iter()
            .filter_map(|object| Some((object.location.filename()?.to_owned(), object.size)))
            .collect())
    }

    fn can_hang(&self) -> bool {
        false
    }

    fn place(&self) -> String {
        self.url.clone()
    }
}

//! An S3 or S3-compatible bucket.
//!
//! The library is asynchronous and the callers are blocking I/O threads, so a small runtime connects them. Each file is
//! uploaded in one request, because aborted multipart uploads stay in the bucket, unlisted but billed. That holds one
//! 64 MiB file in memory at a time.

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{ClientConfigKey, Error, ObjectStore as _, ObjectStoreExt as _, PutPayload, RetryConfig};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The timeout of a listing, and of the largest upload: 64 MiB at the slowest rate.
const TIMEOUT_MAX: Duration = Duration::from_secs(240);

/// The timeout of a request without a body.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A slower transfer is better retried.
const BYTES_PER_SECOND_MIN: u64 = 300_000;

fn transfer_timeout(bytes: u64) -> Duration {
    (TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)).min(TIMEOUT_MAX)
}

/// Names the setting to check, where the error shows it. The library has no types for S3's error codes.
fn explain(error: &Error) -> String {
    let text = error.to_string();
    let causes = [
        ("NoSuchBucket", "the bucket does not exist"),
        ("InvalidAccessKeyId", "wrong credentials: AWS_ACCESS_KEY_ID is unknown"),
        ("SignatureDoesNotMatch", "wrong credentials: AWS_SECRET_ACCESS_KEY does not match"),
        ("AccessDenied", "the credentials lack a permission for this bucket"),
    ];
    match causes.into_iter().find(|(code, _)| text.contains(code)) {
        Some((code, cause)) => format!("{cause} ({code})"),
        None => text,
    }
}

/// A bucket, or a prefix in it.
pub struct Bucket {
    bucket: AmazonS3,
    prefix: String,
    url: String,
    /// `None` only during drop.
    runtime: Option<Runtime>,
}

/// Opens a URL such as `s3://bucket/prefix`, without sending a request.
///
/// # Errors
/// If the URL is invalid, or the environment lacks the connection settings.
pub fn open(url: &str) -> Result<Arc<dyn ColdTier>> {
    let (name, prefix) = url.strip_prefix("s3://").map_or(("", ""), |rest| rest.split_once('/').unwrap_or((rest, "")));
    if name.is_empty() {
        bail!("{url} has no bucket name; use s3://bucket/prefix");
    }
    // The library is built without its own TLS crypto provider, so that the program has only one.
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        drop(rustls::crypto::ring::default_provider().install_default());
    }
    let retry = RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(15), ..RetryConfig::default() };
    let built = AmazonS3Builder::from_env().with_bucket_name(name).with_retry(retry);
    let built = built.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::ConnectTimeout), "5 seconds");
    let timeout = format!("{} seconds", TIMEOUT_MAX.as_secs());
    let built = built.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), timeout).build();
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("s3").enable_all().build();
    Ok(Arc::new(Bucket {
        bucket: built.context("cannot configure the S3 client")?,
        prefix: prefix.trim_matches('/').to_owned(),
        url: url.trim_end_matches('/').to_owned(),
        runtime: Some(runtime.context("cannot start the runtime")?),
    }))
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

    /// Blocks on a request, with a timeout.
    fn wait<T>(&self, timeout: Duration, answer: impl Future<Output = Result<T, Error>>) -> Result<T, ColdError> {
        let runtime =
            self.runtime.as_ref().ok_or_else(|| ColdError::Unreachable("the S3 client is closed".to_owned()))?;
        match runtime.block_on(async { tokio::time::timeout(timeout, answer).await }) {
            Ok(Ok(answered)) => Ok(answered),
            Ok(Err(Error::NotFound { .. })) => Err(ColdError::Missing),
            Ok(Err(error)) => Err(ColdError::Unreachable(explain(&error))),
            Err(_) => Err(ColdError::Unreachable(format!("no response within {} s", timeout.as_secs()))),
        }
    }
}

impl ColdTier for Bucket {
    fn put(&self, name: &str, bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        let mut payload = Vec::new();
        loop {
            let chunk = next_chunk().map_err(|error| ColdError::Source(error.to_string()))?;
            if chunk.is_empty() {
                break;
            }
            payload.push(chunk);
        }
        let path = self.path(name);
        self.wait(transfer_timeout(bytes), self.bucket.put(&path, PutPayload::from_iter(payload))).map(drop)
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        let path = self.path(name);
        match self.wait(transfer_timeout(length), self.bucket.get_range(&path, offset..offset.saturating_add(length))) {
            // A range past the end is rejected, and servers word that differently. Compare with the object's size.
            Err(ColdError::Unreachable(why)) => match self.wait(TIMEOUT, self.bucket.head(&path)) {
                Ok(head) if head.size <= offset => Ok(Bytes::new()),
                Err(ColdError::Missing) => Err(ColdError::Missing),
                _ => Err(ColdError::Unreachable(why)),
            },
            answer => answer,
        }
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        match self.wait(TIMEOUT, self.bucket.delete(&self.path(name))) {
            Err(ColdError::Missing) => Ok(()),
            answer => answer,
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, ColdError> {
        let listed = self.wait(TIMEOUT_MAX, self.bucket.list_with_delimiter(Some(&self.path(folder))))?;
        Ok(listed
            .objects
            .iter()
            .filter_map(|object| Some((object.location.filename()?.to_owned(), object.size)))
            .collect())
    }

    fn place(&self) -> String {
        self.url.clone()
    }
}

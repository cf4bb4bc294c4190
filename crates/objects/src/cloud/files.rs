//! The blocking requests of backups and offloaded files.
//!
//! Each file is uploaded in one request, because aborted multipart uploads stay in the bucket, unlisted but billed. That
//! holds one 64 MiB file in memory at a time.

use super::CloudStore;
use super::attempt::{self, Mode};
use super::failure::{Failure, FailureKind};
use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStoreExt as _, PutPayload};
use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long a command repeats a request that keeps failing.
const RETRY_FOR: Duration = Duration::from_secs(300);
/// The same before the first response, when a wrong setting is the likelier cause.
const FIRST_RETRY_FOR: Duration = Duration::from_secs(8);
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);

impl CloudStore {
    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.prefix))
    }

    /// The library's messages quote the request's URL, where a query that was given with the prefix may show a secret.
    fn without_query(&self, mut failure: Failure) -> Failure {
        if self.prefix.contains('?') {
            let words = failure.message.split(' ').map(|word| if word.contains('%') { "[hidden]" } else { word });
            failure.message = Vec::from_iter(words).join(" ");
        }
        failure
    }

    /// Blocks on a request. For a command, it repeats one that may pass later.
    fn wait<T>(&self, mut request: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Failure> {
        let mut failing_since = None;
        loop {
            let error = match self.runtime().block_on(self.attempt(Mode::Plain, &mut request)) {
                Ok(response) => {
                    self.has_responded.store(true, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) => self.without_query(error),
            };
            if error.kind == FailureKind::Denied || error.is_not_found() {
                return Err(error);
            }
            let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
            let retry_for = if self.has_responded.load(Ordering::Relaxed) { RETRY_FOR } else { FIRST_RETRY_FOR };
            if !self.options.is_command || failing_for >= retry_for {
                return Err(error);
            }
            if failing_for >= PAUSE_MAX {
                (self.options.warn)(&format!("retrying a request to {}: {error}", self.url));
            }
            std::thread::sleep((failing_for / 2).clamp(PAUSE_MIN, PAUSE_MAX));
        }
    }

    /// Appends a range of an object to `out`. Returns false if the connection broke after some of it.
    async fn read_into(&self, path: &Path, range: std::ops::Range<u64>, out: &mut Vec<u8>) -> Result<bool, Error> {
        let options = GetOptions { range: Some(range.clone().into()), ..GetOptions::default() };
        let client = self.provider.client(path, None).await?;
        let response = match client.get_opts(path, options).await {
            // A range past the end is rejected, and servers word that differently. Compare with the object's size.
            Err(Error::Generic { .. })
                if attempt::run(Mode::Plain, "", client.head(path))
                    .await
                    .is_ok_and(|head| head.size <= range.start) =>
            {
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

    /// Stores a file that consists of these chunks.
    /// # Errors
    /// A request failed.
    pub fn put(&self, name: &str, chunks: Vec<Bytes>) -> Result<(), Failure> {
        let path = self.path(name);
        let payload = PutPayload::from_iter(chunks);
        self.wait(async || self.provider.client(&path, Some(&payload)).await?.put(&path, payload.clone()).await)
            .map(drop)
    }

    /// Reads a range, or as much of it as the file has.
    /// # Errors
    /// A request failed.
    pub fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, Failure> {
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

    /// Succeeds also if there is no such file.
    /// # Errors
    /// A request failed.
    pub fn delete(&self, name: &str) -> Result<(), Failure> {
        let path = self.path(name);
        match self.wait(async || self.provider.client(&path, None).await?.delete(&path).await) {
            Err(failure) if failure.is_not_found() => Ok(()),
            answer => answer,
        }
    }

    /// The names and sizes of a folder's files.
    /// # Errors
    /// A request failed.
    pub fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Failure> {
        let path = self.path(folder);
        let listed =
            self.wait(async || self.provider.client(&path, None).await?.list_with_delimiter(Some(&path)).await)?;
        Ok(listed
            .objects
            .iter()
            .filter_map(|object| Some((object.location.filename()?.to_owned(), object.size)))
            .collect())
    }
}

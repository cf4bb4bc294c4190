//! The requests that a database in a bucket needs: whole objects, conditional PUTs and ordered listings.

use super::CloudStore;
use super::failure::{Failure, FailureKind};
use super::link::{BYTES_PER_SECOND_MIN, RECHECK_INTERVAL, SILENCE_MIN};
use super::provider::Versions;
use super::retry::Retries;
use super::upload;
use crate::store::{Condition, Fault, Listed, Object, Objects, Pending, Store};
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt as _, TryStreamExt as _};
use highwater_base::Millis;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload, UpdateVersion};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::watch;

/// A proxy that serves few requests at a time may keep the earlier PUT waiting for one that is held back. A longer
/// hold would also pass for a lost request, and be sent again.
const HOLD_MAX: Duration = SILENCE_MIN;

impl Store for CloudStore {
    fn objects(&self, timeout: Duration) -> Box<dyn Objects + '_> {
        Box::new(Requests { store: self, timeout })
    }

    fn block_on(&self, task: LocalBoxFuture<'_, ()>) {
        self.runtime().block_on(task);
    }

    fn time(&self) -> Option<Millis> {
        Some(Millis(self.observed.time()?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64))
    }

    fn provider(&self) -> String {
        self.provider.name.clone()
    }

    fn endpoint(&self) -> Option<&str> {
        Some(&self.provider.endpoint)
    }

    fn has_body_limit(&self) -> bool {
        self.observed.has_body_limit.load(Relaxed)
    }

    fn upload_progress(&self) -> u64 {
        self.observed.progress.load(Relaxed)
    }

    fn is_remote(&self) -> bool {
        true
    }
}

struct Requests<'a> {
    store: &'a CloudStore,
    /// How long a response may take to begin.
    timeout: Duration,
}

fn fault(Failure { kind, message }: Failure) -> Fault {
    if kind == FailureKind::Denied { Fault::Denied(message) } else { Fault::Unavailable(message) }
}

/// Unlike `Path::from`, this encodes nothing, so a listing returns the same names.
fn path(name: &str) -> Result<Path, Fault> {
    Path::parse(name).map_err(|error| Fault::Denied(error.to_string()))
}

async fn within<T>(limit: Duration, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::time::timeout(limit, request).await.unwrap_or_else(|_| Err(timed_out(limit)))
}

fn timed_out(limit: Duration) -> Error {
    let source = format!("the bucket did not respond within {} s", limit.as_secs()).into();
    Error::Generic { store: "timeout", source }
}

impl Requests<'_> {
    async fn client(&self, path: &Path, payload: Option<&PutPayload>) -> Result<Arc<dyn ObjectStore>, Error> {
        within(self.timeout, self.store.provider.client(path, payload)).await
    }

    /// Like [`within`], with more time if parallel uploads share a slow link.
    async fn within_share<T>(
        &self,
        mut limit: Duration,
        upload: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let mut upload = pin!(upload);
        while started.elapsed() < limit {
            if let Ok(result) = tokio::time::timeout(RECHECK_INTERVAL, &mut upload).await {
                return result;
            }
            limit = limit.max(self.store.observed.silence_max());
        }
        Err(timed_out(limit))
    }

    async fn with_retries<T>(&self, call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Failure> {
        let started = Instant::now();
        let mut retries = Retries::FIRST;
        loop {
            let failure = match self.store.attempt(retries.mode, &call).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            let time_left = self.timeout.saturating_sub(started.elapsed());
            tokio::time::sleep(retries.pause_after(failure.kind, time_left).ok_or(failure)?).await;
        }
    }

    async fn download(&self, path: &Path) -> Result<Object, Error> {
        let response = within(self.timeout, self.client(path, None).await?.get(path)).await?;
        let version = match self.store.provider.versions {
            Versions::ETag => response.meta.e_tag.clone(),
            Versions::Generation => response.meta.version.clone(),
        };
        Ok(Object { bytes: response.bytes().await?, version: version.unwrap_or_default() })
    }

    async fn upload(&self, name: &str, payload: PutPayload, condition: Condition) -> Result<bool, Fault> {
        let path = path(name)?;
        let limit = self.timeout + Duration::from_secs(payload.content_length() as u64 / BYTES_PER_SECOND_MIN);
        let is_conditional = condition != Condition::None;
        let mode = self.put_mode(condition);
        let upload = async || {
            let client = self.client(&path, Some(&payload)).await?;
            self.within_share(limit, client.put_opts(&path, payload.clone(), mode.clone().into())).await
        };
        let Err(failure) = self.with_retries(upload).await else { return Ok(true) };
        match failure.kind {
            FailureKind::Conflict | FailureKind::NoSuchObject if is_conditional => Ok(false),
            FailureKind::Unsupported if is_conditional => Err(Fault::Unsupported(failure.message)),
            _ => Err(fault(failure)),
        }
    }

    fn put_mode(&self, condition: Condition) -> PutMode {
        match (condition, self.store.provider.versions) {
            (Condition::None, _) => PutMode::Overwrite,
            (Condition::Absent, _) => PutMode::Create,
            (Condition::Version(tag), Versions::ETag) => {
                PutMode::Update(UpdateVersion { e_tag: Some(tag), version: None })
            }
            (Condition::Version(number), Versions::Generation) => {
                PutMode::Update(UpdateVersion { e_tag: None, version: Some(number) })
            }
        }
    }

    async fn list_pages(&self, folder: &Path, after: Option<&Path>, limit: usize) -> Result<Vec<Listed>, Error> {
        let client = self.client(folder, None).await?;
        let mut objects = match after {
            Some(after) => client.list_with_offset(Some(folder), after),
            None => client.list(Some(folder)),
        };
        let mut listed = Vec::new();
        while listed.len() < limit {
            let Some(object) = within(self.timeout, objects.try_next()).await? else { break };
            // Azure's emulator ignores the offset.
            if Some(&object.location) > after {
                listed.extend(
                    object.location.filename().map(|name| Listed { name: name.to_owned(), bytes: object.size }),
                );
            }
        }
        Ok(listed)
    }
}

impl Objects for Requests<'_> {
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<Object>> {
        async move {
            let path = path(name)?;
            match self.with_retries(async || self.download(&path).await).await {
                // A proxy's 404, or that for a missing bucket, must not look like the end of a stream.
                Err(failure) if failure.kind == FailureKind::NoSuchObject => Ok(None),
                object => object.map(Some).map_err(fault),
            }
        }
        .boxed_local()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Vec<u8>, condition: Condition) -> Pending<'a, bool> {
        self.upload(name, bytes.into(), condition).boxed_local()
    }

    fn put_after<'a>(
        &'a self,
        mut turn: Pending<'a, ()>,
        name: &'a str,
        bytes: Vec<u8>,
        condition: Condition,
    ) -> Pending<'a, bool> {
        assert!(!bytes.is_empty(), "an empty body has no byte to hold back");
        async move {
            let payload = PutPayload::from(bytes);
            let (release, is_released) = watch::channel(false);
            let mut early =
                upload::held(is_released, self.upload(name, payload.clone(), condition.clone())).boxed_local();
            tokio::select! {
                biased;
                turn = &mut turn => {
                    turn?;
                    release.send_replace(true);
                    return early.await;
                }
                // A failure or a rejection now says nothing about the time of its turn.
                _ = &mut early => {}
                () = tokio::time::sleep(HOLD_MAX) => {}
            }
            drop((early, release));
            turn.await?;
            self.upload(name, payload, condition).await
        }
        .boxed_local()
    }

    fn list<'a>(&'a self, folder: &'a str, after: Option<&'a str>, limit: usize) -> Pending<'a, Vec<Listed>> {
        async move {
            let after = after.map(|after| path(&format!("{folder}/{after}"))).transpose()?;
            let folder = path(folder)?;
            self.with_retries(async || self.list_pages(&folder, after.as_ref(), limit).await).await.map_err(fault)
        }
        .boxed_local()
    }

    fn folders<'a>(&'a self, folder: &'a str) -> Pending<'a, Vec<String>> {
        async move {
            let folder = path(folder)?;
            let list = async || {
                within(self.timeout, self.client(&folder, None).await?.list_with_delimiter(Some(&folder))).await
            };
            let folders = self.with_retries(list).await.map_err(fault)?.common_prefixes;
            Ok(folders.iter().filter_map(|folder| folder.filename().map(str::to_owned)).collect())
        }
        .boxed_local()
    }

    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        async move {
            let path = path(name)?;
            match self
                .with_retries(async || within(self.timeout, self.client(&path, None).await?.delete(&path)).await)
                .await
            {
                Err(failure) if failure.is_not_found() => Ok(()),
                deleted => deleted.map_err(fault),
            }
        }
        .boxed_local()
    }
}

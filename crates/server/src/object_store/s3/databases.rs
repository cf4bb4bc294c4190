//! The requests that a database in a bucket needs: whole objects, conditional PUTs and ordered listings.

use super::errors::{describe, permanent_cause};
use super::transport::DRAINED_BYTES_PER_SECOND;
use super::{Bucket, connect};
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use highwater_base::Millis;
use highwater_bucket::{Condition, Fault, Listed, Object, Objects, Pending, Store};
use object_store::path::Path;
use object_store::{Error, ObjectStore as _, ObjectStoreExt as _, PutMode, PutPayload, UpdateVersion};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// Opens `s3://bucket`, without sending a request.
pub(crate) fn open_for_databases(url: &str) -> anyhow::Result<Arc<dyn Store>> {
    Ok(Arc::new(connect(url, "HIGHWATER_BUCKET_", true)?))
}

impl Store for Bucket {
    fn objects(&self, patience: Duration) -> Box<dyn Objects + '_> {
        Box::new(Requests { bucket: self, patience })
    }

    fn block_on(&self, task: LocalBoxFuture<'_, ()>) {
        self.runtime.as_ref().expect("only a dropped bucket has no runtime").block_on(task);
    }

    fn time(&self) -> Option<Millis> {
        Some(Millis(self.clock.now()?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64))
    }

    fn provider(&self) -> String {
        self.provider.clone()
    }
}

struct Requests<'a> {
    bucket: &'a Bucket,
    /// How long a response may take to begin.
    patience: Duration,
}

fn fault(error: Error) -> Fault {
    permanent_cause(&error).map_or_else(|| Fault::Unavailable(describe(&error)), Fault::Denied)
}

/// Unlike `Path::from`, this encodes nothing, so a listing returns the same names.
fn path(name: &str) -> Result<Path, Fault> {
    Path::parse(name).map_err(|error| Fault::Denied(error.to_string()))
}

async fn within<T>(limit: Duration, request: impl Future<Output = T>) -> Result<T, Fault> {
    let late = |_| Fault::Unavailable(format!("the bucket did not respond within {} s", limit.as_secs()));
    tokio::time::timeout(limit, request).await.map_err(late)
}

impl Objects for Requests<'_> {
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<Object>> {
        async move {
            let response = match within(self.patience, self.bucket.bucket.get(&path(name)?)).await? {
                // A proxy's 404, or that for a missing bucket, must not look like the end of a stream.
                Err(error @ Error::NotFound { .. }) if error.to_string().contains("NoSuchKey") => return Ok(None),
                response => response.map_err(fault)?,
            };
            let version = response.meta.e_tag.clone().unwrap_or_default();
            Ok(Some(Object { bytes: response.bytes().await.map_err(fault)?, version }))
        }
        .boxed_local()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Vec<u8>, condition: Condition) -> Pending<'a, bool> {
        async move {
            let limit = self.patience + Duration::from_secs(bytes.len() as u64 / DRAINED_BYTES_PER_SECOND);
            let mode = match condition {
                Condition::None => PutMode::Overwrite,
                Condition::Absent => PutMode::Create,
                Condition::Version(version) => PutMode::Update(UpdateVersion { e_tag: Some(version), version: None }),
                other => return Err(Fault::Unsupported(format!("the condition {other:?} is unknown"))),
            };
            let is_conditional = mode != PutMode::Overwrite;
            let payload = PutPayload::from(bytes);
            let client = self.bucket.uploader(&payload).map_err(fault)?;
            let Err(error) = within(limit, client.put_opts(&path(name)?, payload, mode.into())).await? else {
                return Ok(true);
            };
            let text = error.to_string();
            match error {
                _ if !is_conditional || permanent_cause(&error).is_some() => Err(fault(error)),
                // 409 and 412.
                Error::AlreadyExists { .. } | Error::Precondition { .. } => Ok(false),
                Error::NotImplemented { .. } => Err(Fault::Unsupported(text)),
                _ if text.contains("NotImplemented") || text.contains("Not Implemented") => {
                    Err(Fault::Unsupported(describe(&error)))
                }
                _ => Err(fault(error)),
            }
        }
        .boxed_local()
    }

    fn list<'a>(&'a self, folder: &'a str, after: Option<&'a str>, limit: usize) -> Pending<'a, Vec<Listed>> {
        async move {
            let prefix = path(folder)?;
            let mut objects = match after {
                Some(after) => self.bucket.bucket.list_with_offset(Some(&prefix), &path(&format!("{folder}/{after}"))?),
                None => self.bucket.bucket.list(Some(&prefix)),
            };
            let mut listed = Vec::new();
            while listed.len() < limit {
                let Some(object) = within(self.patience, objects.next()).await? else { break };
                let object = object.map_err(fault)?;
                listed.extend(
                    object.location.filename().map(|name| Listed { name: name.to_owned(), bytes: object.size }),
                );
            }
            Ok(listed)
        }
        .boxed_local()
    }

    fn folders<'a>(&'a self, folder: &'a str) -> Pending<'a, Vec<String>> {
        async move {
            let listed = within(self.patience, self.bucket.bucket.list_with_delimiter(Some(&path(folder)?))).await?;
            let folders = listed.map_err(fault)?.common_prefixes;
            Ok(folders.iter().filter_map(|folder| folder.filename().map(str::to_owned)).collect())
        }
        .boxed_local()
    }

    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        async move {
            match within(self.patience, self.bucket.bucket.delete(&path(name)?)).await? {
                Err(Error::NotFound { .. }) => Ok(()),
                deleted => deleted.map_err(fault),
            }
        }
        .boxed_local()
    }
}

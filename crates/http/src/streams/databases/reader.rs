//! Opens a database's stream and runs a [`DatabaseFormat`] parser over it on a blocking thread.

use super::format::{DatabaseFormat, StoredDatabase};
use crate::core::tasks::spawn_blocking;
use crate::error::{Code, Error};
use crate::streams::head::DATABASE_CONTENT_TYPE;
use crate::streams::snapshot::chunks::read_manifest;
use bytes::Bytes;
use highwater_node::{Handle, ReadRequest};
use highwater_stream::{Expiry, Head, ReadFrom};
use std::cell::Cell;
use std::io;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Streams that are parsed at once. Each takes a thread and up to 24 MiB.
const READERS_MAX: usize = 8;

/// The limit on attempts to open a database. One fails if the snapshot is replaced between finding and reading it.
const ATTEMPTS_MAX: u32 = 4;

/// The state of the database routes.
#[derive(Debug, Clone)]
pub(crate) struct Databases {
    format: Arc<dyn DatabaseFormat>,
    readers: Arc<Semaphore>,
}

/// A database's stream and the start of its snapshot.
#[derive(Clone)]
pub(super) struct Opened {
    path: String,
    pub head: Head,
    manifest: Option<Bytes>,
}

impl Opened {
    pub async fn new(node: &Handle, path: &str) -> Result<Self, Error> {
        for _ in 1..ATTEMPTS_MAX {
            match Self::find(node, path).await {
                Err(error) if error.code() == Code::SnapshotNotFound => {}
                opened => return opened,
            }
        }
        Self::find(node, path).await
    }

    async fn find(node: &Handle, path: &str) -> Result<Self, Error> {
        let head = node.head(path).await??;
        if head.content_type != DATABASE_CONTENT_TYPE {
            return Err(Error::new(Code::ContentTypeMismatch, format!("the stream {path} does not hold a database")));
        }
        let manifest = match head.snapshot {
            Some(snapshot) => Some(read_manifest(node, path, head.incarnation, snapshot).await?),
            None => None,
        };
        Ok(Self { path: path.to_owned(), head, manifest })
    }
}

impl Databases {
    pub(crate) fn new(format: Arc<dyn DatabaseFormat>) -> Self {
        Self { format, readers: Arc::new(Semaphore::new(READERS_MAX)) }
    }

    /// Runs `parse` on a blocking thread. Its reads fail once the caller has gone.
    pub(super) async fn parse<T: Send + 'static>(
        &self,
        node: &Handle,
        opened: &Opened,
        parse: impl FnOnce(&dyn DatabaseFormat, &StoredDatabase<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.readers.clone().acquire_owned().await;
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let runtime = tokio::runtime::Handle::current();
        let format = self.format.clone();
        let node = node.clone();
        let Opened { path, head, manifest } = opened.clone();
        let parsed = spawn_blocking(move || {
            let _permit = permit;
            let failure = Cell::new(None);
            let read = |offset, length_max| {
                caller.upgrade().ok_or(io::ErrorKind::ConnectionAborted)?;
                let from = ReadFrom::At(offset);
                let incarnation = Some(head.incarnation);
                let request =
                    ReadRequest { path: path.clone(), incarnation, from, length_max, leader: true, wait_ms: None };
                let error = match runtime.block_on(node.read(request)) {
                    Ok(Ok(read)) => return Ok(read.body),
                    Ok(Err(rejection)) => Error::from(rejection),
                    Err(unavailable) => Error::from(unavailable),
                };
                failure.set(Some(error));
                Err(io::Error::other("the stream cannot be read"))
            };
            let database =
                StoredDatabase { retained: head.retained, next: head.next, manifest: manifest.as_deref(), read: &read };
            parse(&*format, &database).map_err(|error| failure.take().unwrap_or_else(|| rejection(&error)))
        });
        parsed.await.unwrap_or_else(|_| Err(Error::new(Code::Internal, "the database was not read")))
    }
}

/// The fixed time at which a database is deleted, if it has one.
pub(super) fn expires_at_ms(expiry: Option<Expiry>) -> Option<u64> {
    match expiry? {
        Expiry::At(time) => Some(time.0),
        Expiry::Sliding { .. } => None,
    }
}

fn rejection(error: &io::Error) -> Error {
    let code = if error.kind() == io::ErrorKind::NotFound { Code::CommitNotFound } else { Code::DatabaseUnreadable };
    Error::new(code, error.to_string())
}

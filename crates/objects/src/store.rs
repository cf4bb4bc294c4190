//! What a provider must offer: objects with conditional writes, and listings in order.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use highwater_base::Millis;
use std::time::Duration;

/// Why a request failed. A failed write may have taken effect, or may still do so.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// The failure may pass later.
    #[error("{0}")]
    Unavailable(String),
    /// A setting or a permission is wrong.
    #[error("{0}")]
    Denied(String),
    /// The provider has no conditional writes.
    #[error("{0}")]
    Unsupported(String),
}

/// A request in flight.
pub type Pending<'a, T> = LocalBoxFuture<'a, Result<T, Fault>>;

/// When a PUT takes effect.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// Always.
    None,
    /// If there is no such object.
    Absent,
    /// If the object has this [`Object::version`].
    Version(String),
}

/// A whole object.
#[derive(Debug, Clone)]
pub struct Object {
    /// The object's contents.
    pub bytes: Bytes,
    /// Changes with them, like an `ETag`.
    pub version: String,
}

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The object's name within the folder.
    pub name: String,
    /// The object's size.
    pub bytes: u64,
}

/// Requests to one bucket. Each sees every write that was confirmed before it began.
pub trait Objects {
    /// `None` only if the provider says that this object does not exist.
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<Object>>;
    /// `false` if the condition was rejected. An earlier attempt of the same request may be why.
    fn put<'a>(&'a self, name: &'a str, bytes: Vec<u8>, condition: Condition) -> Pending<'a, bool>;
    /// Like [`Self::put`], but it takes effect only once `turn` has succeeded. The bytes may be sent earlier.
    fn put_after<'a>(
        &'a self,
        turn: Pending<'a, ()>,
        name: &'a str,
        bytes: Vec<u8>,
        condition: Condition,
    ) -> Pending<'a, bool> {
        Box::pin(async move {
            turn.await?;
            self.put(name, bytes, condition).await
        })
    }
    /// The first `limit` objects of a folder without subfolders whose names sort after `after`, in order.
    fn list<'a>(&'a self, folder: &'a str, after: Option<&'a str>, limit: usize) -> Pending<'a, Vec<Listed>>;
    /// The names of a folder's subfolders.
    fn folders<'a>(&'a self, folder: &'a str) -> Pending<'a, Vec<String>>;
    /// Succeeds also if there is no such object.
    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()>;
}

/// A connection to one bucket, which threads share.
pub trait Store: Send + Sync {
    /// The requests fail after `timeout` without a response.
    fn objects(&self, timeout: Duration) -> Box<dyn Objects + '_>;
    /// Runs a task that waits for those requests.
    fn block_on(&self, task: LocalBoxFuture<'_, ()>);
    /// The provider's clock, if a response has shown it.
    fn time(&self) -> Option<Millis>;
    /// The provider's name, for messages.
    fn provider(&self) -> String;
    /// Tells this bucket at this server from any other. `None` for a disk.
    fn endpoint(&self) -> Option<&str> {
        None
    }
    /// Once this folder of a disk has existed, its absence is an outage, and no write creates it again.
    fn anchor(&self, _folder: &str) {}
    /// Whether it, or a proxy before it, has rejected an object as too large.
    fn has_body_limit(&self) -> bool {
        false
    }
    /// Rises while the bytes of a large object are being sent.
    fn upload_progress(&self) -> u64 {
        0
    }
    /// Whether its requests cross a network, so that it pays to make some on other threads.
    fn is_remote(&self) -> bool {
        false
    }
}

//! Queries that describe streams: listings, a stream's source and forks, its end, and which stream owns a stored
//! object.

use super::Machine;
use crate::fork::Phase;
use crate::outcome::StreamRejection;
use crate::owner::DatabaseHead;
use crate::record::{Record, is_name};
use crate::state::Stream;
use crate::tail::{INTERNAL, Tail};
use highwater_base::Millis;
use serde::{Deserialize, Serialize};

/// A stream in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Its path.
    pub path: String,
    /// Its content type.
    pub content_type: String,
    /// Its retained bytes.
    pub bytes: u64,
    /// Whether it is closed.
    pub closed: bool,
}

/// A stream as a scan finds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// What a listing shows.
    pub listed: Listed,
    /// What subscriptions observe.
    pub tail: Tail,
}

fn tail(object: u64, stream: &Stream) -> Option<Tail> {
    let visible = stream.phase() == Phase::Live && !stream.path.starts_with(INTERNAL);
    let restored = stream.extras.as_ref().and_then(|extras| extras.previous).map(|(_, end)| (stream.history, end));
    visible.then_some(Tail { object, retained: stream.retained, next: stream.next, restored })
}

impl Summary {
    fn of(object: u64, stream: &Stream) -> Option<Self> {
        let listed = Listed {
            path: stream.path.to_string(),
            content_type: stream.content_type.to_string(),
            bytes: stream.next.since(stream.retained),
            closed: stream.closed,
        };
        Some(Self { listed, tail: tail(object, stream)? })
    }

    /// The streams among stored records that come in the order of their keys; `None` for a hidden one.
    pub fn among(records: impl Iterator<Item = (u64, bytes::Bytes)>) -> impl Iterator<Item = (u64, Option<Self>)> {
        records.take_while(|(key, _)| !is_name(*key)).filter_map(|(key, record)| match Record::decode(key, record) {
            Ok(Record::Stream(stream)) => Some((key, Self::of(key, &stream))),
            _ => None,
        })
    }
}

/// A stream's relatives, and what it stores for itself and for them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Family {
    /// The path of the stream that it is a fork of.
    pub source: Option<String>,
    /// The paths of its direct forks, including any that are being created or deleted.
    pub forks: Vec<String>,
    /// The bytes that count toward its bucket's quota.
    pub stored_bytes: u64,
}

/// The owner of an object's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder<'a> {
    /// The stream's path.
    pub path: &'a str,
    /// Whether the bytes belong to a snapshot or a staged part.
    pub snapshot: bool,
}

impl Machine {
    /// The database at `path`, if there is one.
    #[must_use]
    pub fn database(&self, path: &str, at: Millis) -> Option<DatabaseHead> {
        let (_, stream) = self.find(path, at).filter(|(_, stream)| stream.is_database())?;
        let incarnation = stream.identity(&self.group).incarnation;
        Some(DatabaseHead { incarnation, next: stream.next, epoch: stream.owner_epoch().unwrap_or(0) })
    }

    /// The relatives of the stream at `path`, also if it is kept only for its forks.
    /// # Errors
    /// `StreamNotFound`.
    pub fn family(&self, path: &str, at: Millis) -> Result<Family, StreamRejection> {
        let kept = || self.object_at(path).map(|object| &*self.streams[&object]).filter(|stream| stream.forks() > 0);
        let stream =
            self.find(path, at).map(|(_, stream)| stream).or_else(kept).ok_or(StreamRejection::StreamNotFound)?;
        let holds = stream.lineage().into_iter().flat_map(|lineage| lineage.holds.keys());
        let mut forks = Vec::from_iter(holds.map(|fork| fork.path.clone()));
        // An interrupted request and its retry each have a hold, until the sweep releases the first.
        forks.dedup();
        Ok(Family {
            source: stream.origin().map(|origin| origin.source.clone()),
            forks,
            stored_bytes: stream.stored_bytes(),
        })
    }

    /// The stream at a path, until it is deleted or the expiry sweep removes it.
    #[must_use]
    pub fn tail(&self, path: &str) -> Option<Tail> {
        self.object_at(path).and_then(|object| tail(object, &self.streams[&object]))
    }

    /// The streams in memory, from an object key on; `None` for a hidden one.
    pub fn list(&self, from: u64) -> impl Iterator<Item = (u64, Option<Summary>)> {
        self.streams.range(from..).map(|(key, stream)| (*key, Summary::of(*key, stream)))
    }

    /// The owner of an object, if its stream is in memory.
    #[must_use]
    pub fn holder_of(&self, object: u64) -> Option<Holder<'_>> {
        let path = |stream: &u64| self.streams.get(stream).map(|stream| &*stream.path);
        if let Some(path) = path(&object) {
            return Some(Holder { path, snapshot: false });
        }
        let path = path(self.parts.get(&object)?)?;
        Some(Holder { path, snapshot: true })
    }
}

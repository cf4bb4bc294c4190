//! From an object back to its stream, for corruption reports and listings.

use super::Machine;
use crate::record::{Record, is_name};
use crate::state::Stream;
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

impl Listed {
    fn of(stream: &Stream) -> Self {
        Self {
            path: stream.path.to_string(),
            content_type: stream.content_type.to_string(),
            bytes: stream.next.since(stream.retained),
            closed: stream.closed,
        }
    }

    /// The streams among stored records that come in the order of their keys.
    pub fn among(records: impl Iterator<Item = (u64, bytes::Bytes)>) -> impl Iterator<Item = (u64, Self)> {
        records.take_while(|(key, _)| !is_name(*key)).filter_map(|(key, record)| match Record::decode(key, record) {
            Ok(Record::Stream(stream)) => Some((key, Self::of(&stream))),
            _ => None,
        })
    }
}

/// Whose bytes an object holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder<'a> {
    /// The stream's path.
    pub path: &'a str,
    /// Whether they are its snapshot's, or a part's for one, and not the stream's own.
    pub snapshot: bool,
}

impl Machine {
    /// The streams in memory, from an object key on.
    pub fn list(&self, from: u64) -> impl Iterator<Item = (u64, Listed)> {
        self.streams.range(from..).map(|(key, stream)| (*key, Listed::of(stream)))
    }

    /// Whose bytes are stored under this object key, if the stream is in memory.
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

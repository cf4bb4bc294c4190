//! The arguments and results of requests to a stream.

use crate::classify::Answer;
use crate::head::{Expiry, Head, Identity};
use bytes::Bytes;
use highwater_base::{Incarnation, Offset};

/// The first 16 bytes of the BLAKE3 hash of a chunk.
pub type ChunkId = [u8; 16];

/// The producer key that makes a write idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    /// The producer ID.
    pub id: String,
    /// Its epoch.
    pub epoch: u64,
    /// The write's sequence number within the epoch. 0 claims the epoch.
    pub seq: u64,
}

/// An append, a claim or a close.
#[derive(Debug, Clone)]
pub struct Append<'a> {
    /// The data. A keyed write also sends its digest.
    pub body: &'a [u8],
    /// The stream's content type.
    pub content_type: &'a str,
    /// The expected incarnation.
    pub incarnation: Option<Incarnation>,
    /// The producer's key.
    pub key: Option<Key>,
    /// Whether it closes the stream.
    pub close: bool,
}

/// The settings of a new stream.
#[derive(Debug, Clone)]
pub struct Create<'a> {
    /// Its content type.
    pub content_type: &'a str,
    /// Its expiry, if any.
    pub expiry: Option<Expiry>,
    /// Whether to create it closed.
    pub close: bool,
    /// Its first bytes.
    pub body: Option<&'a [u8]>,
}

impl Default for Create<'_> {
    fn default() -> Self {
        Self { content_type: "application/octet-stream", expiry: None, close: false, body: None }
    }
}

/// Where a read starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum From {
    /// At the first retained byte.
    #[default]
    Start,
    /// At the tail.
    Now,
    /// At this offset.
    At(Offset),
}

/// A read of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Read {
    /// Where it starts.
    pub from: From,
    /// The size limit of the response. Do not set it for JSON streams, whose messages are returned whole.
    pub bytes_max: Option<u64>,
    /// Whether to confirm leadership first, so that the read sees every acknowledged write.
    pub leader: bool,
    /// The expected incarnation.
    pub incarnation: Option<Incarnation>,
    /// How long to wait at the tail for new data (a long poll). Cannot be combined with `leader`.
    pub wait_ms: Option<u64>,
}

/// A chunk of a stream, as returned by one read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResponse {
    /// The data, which is empty at the tail. For a JSON stream, an array of messages.
    pub body: Bytes,
    /// The content type, or empty if there is no data.
    pub content_type: String,
    /// The offset after the data.
    pub next: Offset,
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// Whether the read reached the tail.
    pub up_to_date: bool,
    /// Whether the read reached the end of a closed stream.
    pub closed: bool,
}

/// The result of a HEAD request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadAnswer {
    /// The server's identity, if it sent a complete one.
    pub identity: Option<Identity>,
    /// The stream's state.
    pub answer: Answer<Head>,
}

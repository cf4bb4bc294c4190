//! Generates random stream snapshots for the cluster simulation's fork workload. Most are *manifests*: lists of
//! separately uploaded chunks, which snapshots can share. The rest have a single body.
//!
//! A chunk is 16 bytes, of which the first eight are the object key of the stream that uploaded it.

use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Offset, Random};
use highwater_stream::chunk::{Change, Publish, chunk_id};
use highwater_stream::{Operation, PublishSnapshot, SnapshotSource};
use std::collections::BTreeMap;

pub(super) type Chunk = [u8; 16];

/// What the clients know of snapshots. It may be stale, which the server must notice.
#[derive(Default)]
pub(super) struct Manifests {
    /// The chunks of every snapshot that was sent.
    sent: BTreeMap<Digest, Vec<Chunk>>,
    /// The last snapshot that each stream was seen to have.
    pub latest: BTreeMap<u64, Digest>,
    /// The last chunk that was sent to each stream.
    uploaded: BTreeMap<u64, Chunk>,
}

impl Manifests {
    pub fn chunks(&self, digest: Option<Digest>) -> Vec<Chunk> {
        digest.and_then(|digest| self.sent.get(&digest)).cloned().unwrap_or_default()
    }

    /// Begins a stream's next snapshot.
    pub fn begin(&mut self, stream: u64, random: &mut impl Random) -> Operation {
        let incarnation = Incarnation::new(stream);
        let object = Incarnation::issue(random);
        match random.below(10) {
            0 => Operation::DiscardParts { incarnation },
            1 => Operation::PublishSnapshot(PublishSnapshot {
                incarnation,
                offset: Offset(1),
                digest: Digest::of(b"whole"),
                digest_matches: true,
                content_type: String::new(),
                source: SnapshotSource::Body { part: object, body: Bytes::from_static(b"whole") },
            }),
            _ => {
                // Few values, so that chunks are also uploaded again.
                let chunk = (u128::from(random.below(6)) << 64 | u128::from(stream)).to_le_bytes();
                self.uploaded.insert(stream, chunk);
                let change = Box::new(Change::Put { id: chunk_id(&chunk), object });
                Operation::Chunks { incarnation, change, body: chunk.to_vec().into() }
            }
        }
    }

    /// Publishes the last upload together with some chunks of the current snapshot.
    pub fn publish(&mut self, stream: u64, random: &mut impl Random) -> Operation {
        let replaces = self.latest.get(&stream).copied();
        let mut chunks = self.chunks(replaces);
        chunks.retain(|_| random.below(3) > 0);
        chunks.extend(self.uploaded.get(&stream));
        let body = chunks.concat();
        let own = chunks.iter().filter(|chunk| chunk.starts_with(&stream.to_le_bytes()));
        let publish = Publish {
            offset: Offset(0),
            digest: Digest::of(&body),
            replaces,
            object: Incarnation::issue(random),
            chunks: own.map(|chunk| chunk_id(chunk)).collect(),
        };
        self.sent.insert(publish.digest, chunks);
        let change = Box::new(Change::Publish(publish));
        Operation::Chunks { incarnation: Incarnation::new(stream), change, body: body.into() }
    }
}

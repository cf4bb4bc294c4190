//! Collects a stream that has reached a server's limit on chunks.

use super::collection::{backend, count_chunks, new_bucket, open_over, put};
use crate::error::Result;
use crate::files::catalog::Claim;
use crate::files::entry::hash;
use crate::files::store::collection::Collection;
use crate::files::store::writer::{CHUNK_LIMIT_CODE, Writer, is_full};
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Millis, Offset};
use highwater_client::backend::{Backend, Owner, State, answer, rejection};
use highwater_client::snapshot::ChunkId;
use highwater_client::{Answer, Append, Create, Outcome, Read, ReadResponse, Rejection, Written};
use highwater_objects::memory::MemoryStore;
use std::fmt;
use std::sync::Arc;

const CHUNKS_MAX: usize = 8;
const WINDOW_MS: u64 = 3;

/// A bucket that refuses chunks as a server does.
struct Limited {
    bucket: Arc<MemoryStore>,
    stream: Arc<dyn Backend>,
}

impl fmt::Debug for Limited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stream.fmt(f)
    }
}

macro_rules! forward {
    ($($method:ident($($name:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $method(&self, $($name: $kind),*) -> $result { self.stream.$method($($name),*) })*
    };
}

impl Backend for Limited {
    fn put_chunk(&self, owner: Owner, id: ChunkId, bytes: &[u8]) -> Answer<()> {
        let is_stored = self.stream.chunk(owner.incarnation, id).done().is_some();
        if !is_stored && count_chunks(&self.bucket) >= CHUNKS_MAX {
            return answer(
                Outcome::Refused(Rejection { code: CHUNK_LIMIT_CODE.into(), ..rejection(429) }),
                String::new(),
            );
        }
        self.stream.put_chunk(owner, id, bytes)
    }

    forward! {
        head(incarnation: Option<Incarnation>) -> Answer<State>;
        create(create: &Create<'_>) -> Answer<Written>;
        append(append: &Append<'_>, end: Option<Offset>) -> Answer<Written>;
        read(read: &Read) -> Answer<ReadResponse>;
        delete(incarnation: Option<Incarnation>) -> Answer<Written>;
        chunk_ids(incarnation: Incarnation) -> Answer<Vec<ChunkId>>;
        chunk(incarnation: Incarnation, id: ChunkId) -> Answer<Bytes>;
        manifest(incarnation: Incarnation) -> Answer<(Digest, Bytes)>;
        publish_manifest(owner: Owner, at: Offset, old: Option<Digest>, ids: &[ChunkId], bytes: &[u8]) -> Answer<Written>;
        retain(owner: Owner, offset: Offset) -> Answer<Written>;
        find_chunks(incarnation: Incarnation, ids: &[ChunkId]) -> Answer<Vec<ChunkId>>;
        sweep_chunks(incarnation: Incarnation) -> Answer<()>;
        time() -> Option<Millis>;
    }
}

fn write(writer: &Writer, time_ms: u64) -> Result<()> {
    let (lease, bytes) = (writer.lease(), [time_ms as u8]);
    writer.append(&[put(0, writer.put_contents(&lease, hash(&bytes), &bytes)?[0], time_ms)])
}

#[test]
fn a_full_stream_loses_only_what_has_expired_and_takes_chunks_again() {
    let bucket = new_bucket(1);
    let open = || open_over(Arc::new(Limited { bucket: bucket.clone(), stream: backend(&bucket) })).unwrap();
    let mut now_ms = 1;
    // The first round has no images yet, and each later one has those of another process.
    for process in 1..=3 {
        let writer = Writer::claim(open(), process, Claim::default(), None).unwrap();
        let refusal = loop {
            match write(&writer, now_ms) {
                Ok(()) => now_ms += 1,
                Err(error) => break error,
            }
        };
        assert!(is_full(&refusal), "{refusal}");
        let assert_kept = |since_ms: u64| {
            for time_ms in since_ms..now_ms {
                let (reader, expected) = (open(), [time_ms as u8]);
                let past = reader.load_at(time_ms).unwrap().unwrap().catalog;
                assert_eq!(reader.contents(past.chunks().next().unwrap()).unwrap()[..], expected);
            }
        };
        if process == 1 {
            assert!(Collection::prepare(&writer, 0, now_ms).is_err_and(|error| is_full(&error)));
            assert_kept(1);
        }
        Collection::prepare(&writer, now_ms - WINDOW_MS, now_ms).unwrap().publish(&writer).unwrap();
        assert_kept(now_ms - WINDOW_MS);
        assert!(count_chunks(&bucket) < CHUNKS_MAX);
    }
}

//! Performs one request of the replicator state machine: builds its body from the commit log and sends it.

use super::machine::{LogView, PreparedBatch, Reply, Request};
use crate::formats::batch::{
    CONTENT_TYPE, HEADER_BYTES, PRODUCER_ID, encode_claim, encode_compressed_data, encode_data_header,
};
use crate::local::engine::{Engine, InFlightBatch, LogPosition};
use highwater_base::{Digest, Incarnation, Offset};
use highwater_client::{Append, From, Key, Read, Stream, TokenId};
use std::io;

/// Bytes read to identify a stream; more than a claim's length.
const OPENING_BYTES: u64 = 4 << 10;

impl LogView for Engine {
    fn confirmed_end(&self) -> LogPosition {
        Engine::confirmed_end(self)
    }

    fn record_start(&self, position: LogPosition) -> Option<LogPosition> {
        Engine::record_start(self, position)
    }

    fn lsn_below(&self, position: LogPosition) -> Option<u64> {
        Engine::lsn_below(self, position)
    }

    fn holds(&self, position: LogPosition, bytes: &[u8]) -> io::Result<bool> {
        if position.plus(bytes.len() as u64) > Engine::confirmed_end(self) {
            return Ok(false);
        }
        let mut logged = Vec::new();
        self.read_log(position, bytes.len(), &mut logged)?;
        Ok(logged == bytes)
    }

    fn allows_compression(&self) -> bool {
        !self.shared.uses_old_formats()
    }
}

/// Builds a batch's body: its header and a slice of the log, compressed if that saves enough. The same batch gives the
/// same bytes every time.
/// # Errors
/// Those of `read`; `InvalidData` if the log no longer holds the range, or if its bytes do not match the saved digest.
pub fn batch_bytes(
    batch: &PreparedBatch,
    log: &dyn LogView,
    read: impl FnOnce(LogPosition, usize, &mut Vec<u8>) -> io::Result<()>,
) -> io::Result<(Vec<u8>, Digest)> {
    let missing = || io::Error::new(io::ErrorKind::InvalidData, "the log no longer holds the commits to be sent");
    let start = log.record_start(batch.from).ok_or_else(missing)?;
    let lsn = log.lsn_below(batch.from).ok_or_else(missing)? + 1;
    let length = usize::try_from(batch.to.since(batch.from)).map_err(|_| missing())?;
    let mut payload = Vec::with_capacity(HEADER_BYTES + length);
    read(batch.from, length, &mut payload)?;
    if payload.len() != length || payload.is_empty() {
        return Err(missing());
    }
    let offset = batch.from.since(start);
    if log.allows_compression()
        && let Some(compressed) = encode_compressed_data(batch.epoch, lsn, offset, &payload)?
    {
        payload = compressed;
    } else {
        let header = encode_data_header(batch.epoch, lsn, offset, &payload);
        payload.splice(..0, header);
    }
    let digest = Digest::of(&payload);
    match batch.digest {
        Some(saved) if saved != digest => {
            Err(io::Error::new(io::ErrorKind::InvalidData, "the commit log does not match the batch in flight"))
        }
        _ => Ok((payload, digest)),
    }
}

/// A write's body and its digest; nothing for a read.
pub(super) type Body = Option<(Vec<u8>, Digest)>;

/// Sends requests for one database.
#[doc(hidden)]
pub struct Performer {
    pub stream: Stream,
    pub incarnation: Incarnation,
}

impl Performer {
    /// Builds a request's body, and saves what must be saved before it is sent.
    /// # Errors
    /// Any I/O error. The request must then not be sent.
    pub(super) fn prepare(&self, request: &Request, engine: &Engine) -> io::Result<Body> {
        match request {
            Request::Claim(claim) => {
                let body = encode_claim(claim);
                let digest = Digest::of(&body);
                Ok(Some((body, digest)))
            }
            Request::Append(batch) => {
                let read = |from, length, into: &mut Vec<u8>| {
                    engine.read_log(from, length, into)?;
                    // A retry is checked against its saved digest.
                    if batch.digest.is_none() { engine.verify_log(from, into) } else { Ok(()) }
                };
                let (body, digest) =
                    batch_bytes(batch, engine, read).map_err(|error| engine.give_up_lost_log(error))?;
                self.record_in_flight(batch, digest, engine)?;
                Ok(Some((body, digest)))
            }
            _ => Ok(None),
        }
    }

    /// Sends one request, and waits for its end.
    pub fn perform(&self, request: &Request, body: Body, now_ms: &dyn Fn() -> u64) -> (TokenId, Reply) {
        let (epoch, seq, end) = match request {
            Request::Head => {
                let (token, answer) = self.stream.head();
                return (token, Reply::Head(answer));
            }
            Request::Opening => return self.read(Offset(0), OPENING_BYTES),
            Request::Tail { at, bytes_max } => return self.read(*at, *bytes_max),
            Request::Claim(claim) => (claim.epoch, 0, None),
            Request::Append(batch) => (batch.epoch, batch.seq, Some(batch.stream_offset)),
        };
        match body {
            Some((body, digest)) => {
                self.append(&body, digest, Key { id: PRODUCER_ID.to_owned(), epoch, seq }, end, now_ms)
            }
            None => (TokenId::default(), Reply::Local("a write without a body".to_owned())),
        }
    }

    /// Makes a new batch's log bytes durable, and records it as in flight.
    pub(super) fn record_in_flight(&self, batch: &PreparedBatch, digest: Digest, engine: &Engine) -> io::Result<()> {
        if batch.digest.is_none() {
            let PreparedBatch { epoch, seq, from, to, stream_offset, .. } = *batch;
            engine.save_in_flight(InFlightBatch {
                incarnation: self.incarnation,
                epoch,
                seq,
                from,
                to,
                digest,
                stream_offset,
            })?;
        }
        Ok(())
    }

    /// `end` is where a batch must land. A claim has none.
    fn append(
        &self,
        body: &[u8],
        digest: Digest,
        key: Key,
        end: Option<Offset>,
        now_ms: &dyn Fn() -> u64,
    ) -> (TokenId, Reply) {
        let started = now_ms();
        let epoch = key.epoch;
        let incarnation = Some(self.incarnation);
        let append = Append { body, content_type: CONTENT_TYPE, incarnation, key: Some(key), close: false };
        let (token, answer) = match end {
            Some(end) => self.stream.append_at(&append, end),
            // A claim that states its epoch makes the server reject snapshot requests without one.
            None => self.stream.with_owner_epoch(epoch).append(&append),
        };
        let took_ms = now_ms().saturating_sub(started);
        (token, Reply::Written { answer, body_bytes: body.len() as u64, digest, took_ms })
    }

    fn read(&self, at: Offset, bytes_max: u64) -> (TokenId, Reply) {
        let (token, answer) = self.stream.read(&Read {
            from: From::At(at),
            bytes_max: Some(bytes_max),
            leader: true,
            incarnation: Some(self.incarnation),
            wait_ms: None,
        });
        (token, Reply::Read(answer))
    }
}

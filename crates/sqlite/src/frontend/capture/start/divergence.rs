//! Finds out whether a stream still has the mirror's history, or has been taken back and written to by another machine.
//!
//! A bucket has no marker for that, and a server may lack one. The stream then keeps its incarnation, and commits of a
//! fixed size give it the same offsets. Only its bytes differ.

use crate::formats::batch::{BATCH_BYTES_MAX, Batch, Body, HEADER_BYTES, Header, MAGIC};
use crate::formats::meta::Meta;
use crate::formats::record::{TRAILER_BYTES, trailer_checksum};
use crate::frontend::capture::context::Context;
use crate::frontend::capture::mirror::history::Past;
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use bytes::Bytes;
use highwater_base::Offset;

/// How far back from the mirror's end each attempt looks for the header of the last batch.
const SEARCH_BYTES: [u64; 3] = [1 << 10, 64 << 10, BATCH_BYTES_MAX];

/// Whether the batch that ends where the mirror does is certain not to be the mirror's.
pub(super) fn has_other_last_batch(context: &Context, remote: &RemoteStream, mirror: &Meta) -> bool {
    // No other machine can have written without a claim, so a plain restart makes no request to a bucket.
    if remote.stream.backend().is_some_and(|bucket| bucket.is_claimed_by(&mirror.binding.lineage)) {
        return false;
    }
    match last_batch(remote, mirror).map(|batch| batch.body) {
        // A mirror that was only downloaded can end at anyone's claim.
        Some(Body::Claim(claim)) => mirror.epoch > 0 && claim.lineage != mirror.binding.lineage,
        Some(Body::Data(records)) => {
            let stored = records.last_chunk::<TRAILER_BYTES>().and_then(|trailer| trailer_checksum(trailer));
            stored.zip(sent_checksum(context, mirror)).is_some_and(|(stored, own)| stored != own)
        }
        None => false,
    }
}

/// The database checksum with which the mirror's last acknowledged batch ends. `None` if that ends inside a commit.
fn sent_checksum(context: &Context, mirror: &Meta) -> Option<u64> {
    if mirror.acknowledged != mirror.acknowledged_record {
        None
    } else if mirror.acknowledged_lsn == mirror.checkpoint.lsn {
        Some(mirror.checkpoint.checksum)
    } else {
        Past::load(context, mirror.checkpoint).checksum_of(mirror.acknowledged_lsn)
    }
}

/// `None` if it cannot be read, as after retention, or if no batch ends there.
fn last_batch(remote: &RemoteStream, mirror: &Meta) -> Option<Batch> {
    let mut retained = 0;
    for bytes in SEARCH_BYTES {
        let start = |retained: u64| mirror.stream_end.0.saturating_sub(bytes).max(retained);
        let mut tail = read_to_end(remote, mirror, start(retained));
        if let Err(StreamError::Retained { retained: first, .. }) = tail {
            retained = first;
            tail = read_to_end(remote, mirror, start(retained));
        }
        let batch = batch_at_end(&tail.ok()??);
        if batch.is_some() || start(retained) == retained {
            return batch;
        }
    }
    None
}

/// `None` if some of those bytes are lost.
fn read_to_end(remote: &RemoteStream, mirror: &Meta, start: u64) -> Result<Option<Bytes>, StreamError> {
    let mut tail = Vec::new();
    while let missing @ 1.. = mirror.stream_end.0.saturating_sub(start + tail.len() as u64) {
        let at = Offset(start + tail.len() as u64);
        match remote.read_unless_corrupt(at, missing, mirror.binding.incarnation, 1)? {
            Some(read) if !read.body.is_empty() => tail.extend(read.body.iter().take(missing as usize)),
            _ => return Ok(None),
        }
    }
    Ok(Some(tail.into()))
}

fn batch_at_end(tail: &Bytes) -> Option<Batch> {
    let ends_with_tail = |(at, header): &(usize, &[u8; HEADER_BYTES])| {
        header.starts_with(&MAGIC) && Header::decode(header).is_ok_and(|it| at + it.batch_bytes() == tail.len())
    };
    let (at, _) = tail.array_windows().enumerate().find(ends_with_tail)?;
    Batch::decode(&tail.slice(at..)).ok()
}

/// Whether a batch begins where the mirror ends.
pub(super) fn has_next_batch(remote: &RemoteStream, mirror: &Meta) -> bool {
    match remote.read(mirror.stream_end, HEADER_BYTES as u64, mirror.binding.incarnation) {
        Ok(next) => next.body.first_chunk().is_some_and(|header| Header::decode(header).is_ok()),
        // Retention has dropped that commit on purpose.
        Err(error) => matches!(error, StreamError::Retained { .. }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::batch::encode_data_header;

    fn data(payload: &[u8]) -> Vec<u8> {
        [&encode_data_header(1, 1, 0, payload)[..], payload].concat()
    }

    #[test]
    fn last_batch_is_found_only_if_it_is_whole_and_ends_with_the_bytes() {
        // A database can hold the bytes of a stream.
        let payload = [data(b"stored"), b"rest".to_vec()].concat();
        let (earlier, last) = (data(b"earlier"), data(&payload));
        let stream = Bytes::from([&earlier[..], &last].concat());
        for start in 0..stream.len() {
            let body = batch_at_end(&stream.slice(start..)).map(|batch| batch.body);
            assert_eq!(body, (start <= earlier.len()).then(|| Body::Data(payload.clone().into())), "{start}");
        }
        assert_eq!(batch_at_end(&stream.slice(..stream.len() - 1)), None);
    }
}

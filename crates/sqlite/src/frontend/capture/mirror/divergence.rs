//! Finds out whether a stream still has the mirror's history, or has been taken back and written to by another machine.
//!
//! A bucket has no marker for that, and a server may lack one. The stream then keeps its incarnation, and commits of a
//! fixed size give it the same offsets. The other machine may even run on a copy of this disk, with the same lineage.
//! Only the database's checksum differs for certain.

use super::history::Past;
use super::state::State;
use crate::formats::batch::manifest::Image;
use crate::formats::batch::{BATCH_BYTES_MAX, Batch, Body, HEADER_BYTES, Header, MAGIC};
use crate::formats::meta::Meta;
use crate::formats::record::{TRAILER_BYTES, trailer_checksum};
use crate::frontend::capture::context::Context;
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::restore::source::Source;
use bytes::Bytes;
use highwater_base::{Incarnation, Offset};
use highwater_client::code::{Class, Coded as _};
use std::time::Instant;

/// How far back from the mirror's end each attempt reads.
const SEARCH_BYTES: [u64; 3] = [1 << 10, 64 << 10, BATCH_BYTES_MAX];

/// What identifies the mirror's claim, if that is the last one in a bucket. It makes no request.
pub(crate) fn last_claim(context: &Context, mirror: &Meta) -> Option<String> {
    RemoteStream::new(&mirror.binding.url, context.client()).ok()?.stream.backend()?.claim_of(mirror.epoch)
}

/// Whether the stream is certain to have another commit where the mirror's last acknowledged one should be.
/// Only an outage is an error, and it is not waited out.
pub(crate) fn has_diverged(context: &Context, mirror: &Meta) -> Result<bool, StreamError> {
    // No other machine can have written without a claim, so a plain restart makes no request to a bucket.
    let own_claim = State::load(context).ok().and_then(|state| state.claim);
    if own_claim.is_some() && own_claim == last_claim(context, mirror) {
        return Ok(false);
    }
    let remote = RemoteStream::new(&mirror.binding.url, context.client())?.until(Some(Instant::now()));
    match stored_checksum(&remote, mirror.binding.incarnation, mirror.stream_end) {
        Ok(stored) => {
            Ok(stored.is_some_and(|stored| sent_checksum(context, mirror).is_some_and(|sent| sent != stored)))
        }
        Err(error) if error.class() == Class::Outage => Err(error),
        // The claim reports a refusal or another stream.
        Err(_) => Ok(false),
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

/// The same for the stream's last data before `end`. `None` also if that is lost.
pub(crate) fn stored_checksum(
    remote: &RemoteStream,
    incarnation: Incarnation,
    end: Offset,
) -> Result<Option<u64>, StreamError> {
    let mut retained = 0;
    for bytes in SEARCH_BYTES {
        let start = |retained: u64| end.0.saturating_sub(bytes).max(retained);
        let mut read = read_to_end(remote, incarnation, start(retained), end);
        if let Err(StreamError::Retained { retained: first, .. }) = read {
            retained = first;
            read = read_to_end(remote, incarnation, start(retained), end);
        }
        let Some(tail) = read? else { break };
        match ending(tail) {
            Ending::Commit(checksum) => return Ok(Some(checksum)),
            Ending::Unseen if start(retained) > retained => {}
            Ending::Unseen if retained > 0 => return snapshot_checksum(remote, end),
            Ending::Unseen | Ending::InsideCommit => break,
        }
    }
    Ok(None)
}

/// For a stream whose data before `end` has expired. Its snapshot then has the last of that.
fn snapshot_checksum(remote: &RemoteStream, end: Offset) -> Result<Option<u64>, StreamError> {
    let is_before_end = |image: &&Image| (image.boundary.offset, image.boundary.skip) <= (end, 0);
    let images = Source::open(remote)?.manifest.images;
    Ok(images.iter().find(is_before_end).and_then(|image| Some(image.chunked.as_ref()?.checksum)))
}

/// `None` if some of those bytes are lost.
fn read_to_end(
    remote: &RemoteStream,
    incarnation: Incarnation,
    start: u64,
    end: Offset,
) -> Result<Option<Bytes>, StreamError> {
    let mut tail = Vec::new();
    while let missing @ 1.. = end.0.saturating_sub(start + tail.len() as u64) {
        let at = Offset(start + tail.len() as u64);
        match remote.read_unless_corrupt(at, missing, incarnation, 1)? {
            Some(read) if !read.body.is_empty() => tail.extend(read.body.iter().take(missing as usize)),
            _ => return Ok(None),
        }
    }
    Ok(Some(tail.into()))
}

/// How the data in the last bytes of a stream ends.
#[derive(Debug, PartialEq, Eq)]
enum Ending {
    /// With this database checksum.
    Commit(u64),
    InsideCommit,
    /// It needs more of the earlier bytes.
    Unseen,
}

fn ending(mut tail: Bytes) -> Ending {
    let commit = |bytes: &[u8]| Some(Ending::Commit(trailer_checksum(bytes.last_chunk::<TRAILER_BYTES>()?)?));
    while let Some(batch) = take_last_batch(&mut tail) {
        if let Body::Data(records) = batch.body {
            return commit(&records).unwrap_or(Ending::InsideCommit);
        }
    }
    // Most large batches are not compressed, so their start is not needed.
    commit(&tail).unwrap_or(Ending::Unseen)
}

fn take_last_batch(tail: &mut Bytes) -> Option<Batch> {
    let ends_with_tail = |(at, header): &(usize, &[u8; HEADER_BYTES])| {
        header.starts_with(&MAGIC) && Header::decode(header).is_ok_and(|it| at + it.batch_bytes() == tail.len())
    };
    let (at, _) = tail.array_windows().enumerate().rfind(ends_with_tail)?;
    let batch = Batch::decode(&tail.slice(at..)).ok()?;
    tail.truncate(at);
    Some(batch)
}

/// Whether a batch begins where the mirror ends.
pub(crate) fn has_next_batch(remote: &RemoteStream, mirror: &Meta) -> bool {
    match remote.read(mirror.stream_end, HEADER_BYTES as u64, mirror.binding.incarnation) {
        Ok(next) => next.body.first_chunk().is_some_and(|header| Header::decode(header).is_ok()),
        // Retention has dropped that commit on purpose.
        Err(error) => matches!(error, StreamError::Retained { .. }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::batch::{CLAIM_BYTES, Claim, encode_claim, encode_compressed_data, encode_data_header};
    use crate::formats::record::encode_image;

    #[test]
    fn no_part_of_a_stream_shows_another_ending_than_the_whole() {
        let mut record = Vec::new();
        let mut page = |_, page: &mut [u8]| {
            page.fill(7);
            Ok(())
        };
        let mut push = |bytes: &[u8]| {
            record.extend_from_slice(bytes);
            Ok(())
        };
        let checksum = encode_image(1, None, (512, 1), &mut page, &mut push).unwrap();
        let plain = |payload: &[u8]| [&encode_data_header(1, 1, 0, payload)[..], payload].concat();
        let claim = encode_claim(&Claim { epoch: 1, nonce: [1; 16], lineage: [2; 16], base_lsn: 0 });
        for (last, expected) in [
            (plain(&record), Ending::Commit(checksum)),
            (encode_compressed_data(1, 1, 0, &record.repeat(100)).unwrap().unwrap(), Ending::Commit(checksum)),
            (plain(&record[..record.len() - 1]), Ending::InsideCommit),
        ] {
            let stream = Bytes::from([&claim[..], &last, &claim, &claim].concat());
            for start in 0..stream.len() {
                let found = ending(stream.slice(start..));
                assert!(
                    found == expected || (found == Ending::Unseen && start as u64 > CLAIM_BYTES),
                    "{start}: {found:?}"
                );
            }
        }
    }
}

//! Describes a database from the two ends of its stream.

use super::{
    Description, LastCommitSink, Stored, TAIL_BYTES, batches, first_boundary, invalid, not_found, record_header,
};
use crate::formats::batch::{
    Batch, Body, Boundary, CLAIM_BYTES, ClaimNote, FILES_MAGIC, HEADER_BYTES, Header, Kind, StreamReader, Until,
};
use crate::formats::record;
use highwater_base::{Millis, Offset};
use std::collections::BTreeSet;
use std::io;

const FIRST_COMMIT: u64 = 1;

impl Stored<'_> {
    /// Describes the database. Reads the two ends of the stream, and searches for the last claim.
    /// # Errors
    /// A read fails, or `InvalidData`.
    pub fn describe(&self) -> io::Result<Description> {
        self.describe_objects(&BTreeSet::new())
    }

    /// Like [`Self::describe`], for a stream whose objects begin at `starts`. It reads as few of them as it can.
    /// # Errors
    /// As [`Self::describe`].
    pub fn describe_objects(&self, starts: &BTreeSet<Offset>) -> io::Result<Description> {
        self.describe_database(starts).map_err(|error| {
            let is_catalog = match self.manifest {
                Some(manifest) => manifest.starts_with(&FILES_MAGIC),
                None => {
                    (self.read)(self.retained, FILES_MAGIC.len() as u64).is_ok_and(|it| it.starts_with(&FILES_MAGIC))
                }
            };
            if is_catalog {
                not_found("it holds the files of a protected directory, and is no database".to_owned())
            } else {
                error
            }
        })
    }

    fn describe_database(&self, starts: &BTreeSet<Offset>) -> io::Result<Description> {
        let manifest = self.decode_manifest()?;
        let point = |at: Boundary| (at.lsn, at.time);
        let latest = manifest.images.first();
        let mut description = Description {
            database_bytes: latest.and_then(|image| Some(image.chunked.as_ref()?.database_bytes())),
            epoch: latest.map_or(0, |image| image.boundary.epoch),
            last: latest.map(|image| point(image.boundary)),
            snapshot: latest.map(|image| point(image.boundary)),
            oldest: manifest.images.last().map(|image| point(image.restorable())),
            retention_ms: manifest.retention_ms,
        };
        let start = latest.map_or_else(Boundary::default, |image| image.boundary);
        let mut tail = Tail { stored: self, starts, start, known_epoch: start.epoch };
        if self.retained == Offset(0) {
            let mut reader = StreamReader::resume(Boundary::default(), Until { lsn: 1, time: Millis(0) });
            match self.replay(&mut reader, &mut LastCommitSink::default()) {
                Ok(()) => description.oldest = Some((1, reader.stopped_at())),
                // A repair leaves lost first commits behind a snapshot, from which the database can be restored.
                Err(_) if latest.is_some() => {}
                Err(error) => return Err(error),
            }
            if latest.is_none() {
                description.retention_ms = reader.retention_ms().unwrap_or(manifest.retention_ms);
                tail.known_epoch = reader.epoch();
            }
        }
        tail.describe(&mut description)?;
        description.oldest = description.last.and(description.oldest);
        Ok(description)
    }
}

/// The part of a stream that follows its snapshot.
struct Tail<'a> {
    stored: &'a Stored<'a>,
    starts: &'a BTreeSet<Offset>,
    start: Boundary,
    /// The description has the window of this epoch's claim already.
    known_epoch: u64,
}

impl Tail<'_> {
    /// Adds what its commits show.
    fn describe(&self, description: &mut Description) -> io::Result<()> {
        let [near, far] =
            TAIL_BYTES.map(|length| Offset(self.stored.next.0.saturating_sub(length)).max(self.start.offset));
        let object_at = |at: Offset| self.starts.range(self.start.offset..=at).next_back().copied().unwrap_or(at);
        // The object before these may be large, and is needed only if they hold no commit.
        let small_objects = self.starts.range(near..).next().copied().filter(|start| *start < self.stored.next);
        let (mut from, mut tail) = (self.stored.next, Vec::new());
        for earlier in small_objects.into_iter().chain([near, far].map(object_at)) {
            tail.splice(..0, self.stored.read_range(earlier, from)?);
            from = earlier;
            let first = if from == self.start.offset { Some(self.start) } else { first_boundary(from, &tail) };
            let Some(first) = first else {
                if let Some(bytes) = self.size_of_only_commit(&tail)? {
                    description.database_bytes = Some(bytes);
                    break;
                }
                continue;
            };
            let mut reader = StreamReader::resume(first, Until::END);
            let mut last = LastCommitSink::default();
            last.read(&mut reader, &tail[first.offset.since(from) as usize..])?;
            match last.commit {
                Some(commit) => description.last = Some((commit.lsn, commit.time)),
                None if first == self.start => {}
                // The record that begins here is incomplete.
                None if from > near => continue,
                None => description.last = (first.lsn > 0).then_some((first.lsn, None)),
            }
            description.database_bytes = last.database_bytes.or(description.database_bytes);
            description.epoch = reader.epoch();
            if let Some(window) = reader.retention_ms() {
                description.retention_ms = window;
            } else if let Some(note) = self.last_claim_note(first.offset, reader.epoch())? {
                description.retention_ms = note.retention_ms;
            }
            return Ok(());
        }
        self.describe_large_commit(&tail, description)
    }

    /// The database's size, if the tail ends the commit with which the stream begins. A first upload is that one commit.
    fn size_of_only_commit(&self, tail: &[u8]) -> io::Result<Option<u64>> {
        let ends_first = |batch: Batch| batch.header.epoch == self.known_epoch && last_commit(&batch) == FIRST_COMMIT;
        let is_only_commit = data(tail).last().filter(|batch| batch.header.lsn == FIRST_COMMIT).is_some_and(ends_first);
        if self.start.offset != Offset(0) || !is_only_commit {
            return Ok(None);
        }
        let Some(end) = self.find_first_data_end()? else { return Ok(None) };
        let opening = self.stored.read_range(Offset(0), end)?;
        let Some(Batch { body: Body::Data(payload), .. }) = data(&opening).next() else { return Ok(None) };
        Ok(record_header(&payload).map(|header| u64::from(header.pages_after) * u64::from(header.page_size)))
    }

    /// Where the batch after the first claim ends. A server's stream has no objects, so its header is read.
    fn find_first_data_end(&self) -> io::Result<Option<Offset>> {
        if !self.starts.is_empty() {
            return Ok(self.starts.range(Offset(CLAIM_BYTES + 1)..).next().copied());
        }
        let bytes = self.stored.read_range(Offset(CLAIM_BYTES), Offset(CLAIM_BYTES + HEADER_BYTES as u64))?;
        let header = bytes.first_chunk().and_then(|bytes| Header::decode(bytes).ok());
        Ok(header.map(|header| Offset(CLAIM_BYTES + header.batch_bytes() as u64).min(self.stored.next)))
    }

    /// For a stream whose last commit begins before the tail.
    fn describe_large_commit(&self, tail: &[u8], description: &mut Description) -> io::Result<()> {
        let last = data(tail).last().ok_or_else(|| invalid("the end of the stream holds no commit"))?;
        let lsn = last_commit(&last);
        let time = description.oldest.and_then(|(oldest, time)| time.filter(|_| oldest == lsn));
        description.last = (lsn > 0).then_some((lsn, time));
        // Claims may follow that commit.
        description.epoch = batches(Offset(0), tail).last().map_or(last.header.epoch, |(_, batch)| batch.header.epoch);
        if let Some(note) = self.last_claim_note(self.stored.next, description.epoch)? {
            description.retention_ms = note.retention_ms;
        }
        Ok(())
    }

    /// The note of the claim that opened `epoch`, if that is before `end`, and is not known yet.
    fn last_claim_note(&self, end: Offset, epoch: u64) -> io::Result<Option<ClaimNote>> {
        if self.start.epoch == epoch {
            return Ok(None);
        }
        if let Some(note) = self.unpacked_claim_note(end, epoch)? {
            return Ok(Some(note));
        }
        // On a server, a branch can begin its epochs again.
        if self.known_epoch == epoch && !self.starts.is_empty() {
            return Ok(None);
        }
        let claims = self.stored.claims_near(self.start.offset, end, epoch)?;
        Ok(claims.iter().rev().find_map(|(_, claim)| ClaimNote::read(&claim.nonce)))
    }

    /// Until it is packed, a claim is an object of a known size.
    fn unpacked_claim_note(&self, end: Offset, epoch: u64) -> io::Result<Option<ClaimNote>> {
        let after = |start: Offset| Offset(start.0 + CLAIM_BYTES);
        let has_claim_size = |start: &Offset| after(*start) == end || self.starts.contains(&after(*start));
        let Some(start) = self.starts.range(self.start.offset..end).copied().rfind(has_claim_size) else {
            return Ok(None);
        };
        let bytes = self.stored.read_range(start, after(start))?;
        Ok(batches(start, &bytes).find_map(|(_, batch)| match batch.body {
            Body::Claim(claim) if batch.header.epoch == epoch => ClaimNote::read(&claim.nonce),
            _ => None,
        }))
    }
}

fn data(bytes: &[u8]) -> impl Iterator<Item = Batch> {
    batches(Offset(0), bytes).map(|(_, batch)| batch).filter(|batch| batch.header.kind == Kind::Data)
}

/// The last complete commit at the end of a batch in which no record begins.
fn last_commit(batch: &Batch) -> u64 {
    let Body::Data(payload) = &batch.body else { return batch.header.lsn };
    let trailer = &payload[payload.len().saturating_sub(record::TRAILER_BYTES)..];
    batch.header.lsn.saturating_sub(u64::from(record::trailer_checksum(trailer).is_none()))
}

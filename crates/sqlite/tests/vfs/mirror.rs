//! An in-memory stand-in for the stream that a database replicates to. It is written as the replicator writes it, and
//! read as a restore reads it.
//!
//! A *claim* starts a new writer epoch. It *voids* a partly sent commit record, which is then sent again from its
//! start.

use crate::fixture::{path, stream};
use crate::script::Random;
use highwater_base::Offset;
use highwater_disk::{Disk, SimDisk};
use highwater_sqlite::batch::{BATCH_BYTES_MAX, Boundary, Claim, HEADER_BYTES, StreamReader, Until, encode_claim};
use highwater_sqlite::bind::Restoring;
use highwater_sqlite::engine::{Acknowledgement, ClaimWon, Engine, InFlightBatch, LogPosition};
use highwater_sqlite::record::{Encoder, Header};
use highwater_sqlite::replicator::batch_bytes;
use highwater_sqlite::replicator::machine::PreparedBatch;
use std::path::Path;
use std::sync::Arc;

/// Counts the cases that a mirror has seen, so that a test can check its coverage.
#[derive(Debug, Default, Clone, Copy)]
pub struct Coverage {
    /// The most batches that one record was split into.
    pub parts_max: u64,
    /// Records that were partly sent when an owner claimed.
    pub voided: u64,
    /// Bytes of the largest record.
    pub record_bytes_max: u64,
}

impl Coverage {
    pub fn and(self, other: Self) -> Self {
        Self {
            parts_max: self.parts_max.max(other.parts_max),
            voided: self.voided + other.voided,
            record_bytes_max: self.record_bytes_max.max(other.record_bytes_max),
        }
    }
}

/// One database's stream.
pub struct Mirror {
    bytes: Vec<u8>,
    random: Random,
    parts: u64,
    pub seen: Coverage,
}

impl Mirror {
    /// An empty stream.
    pub fn new(seed: u64) -> Self {
        Self { bytes: Vec::new(), random: Random::new(seed), parts: 0, seen: Coverage::default() }
    }

    /// An owner claims the stream, and starts again with the record that was in flight.
    pub fn claim(&mut self, engine: &Engine) {
        let progress = engine.progress();
        let resume = engine.record_start(progress.acknowledged).expect("what is not acknowledged is in the log");
        let base_lsn = engine.lsn_below(resume).expect("in the log");
        let nonce = self.random.next().to_le_bytes().repeat(2).try_into().expect("16 bytes");
        let claim = Claim { epoch: progress.epoch + 1, nonce, lineage: engine.binding().lineage, base_lsn };
        self.bytes.extend(encode_claim(&claim));
        let stream_end = Offset(self.bytes.len() as u64);
        let won = ClaimWon { epoch: claim.epoch, stream_end, resume, next_seq: 1 };
        engine.save_epoch(won).expect("the claim is recorded");
        self.seen.voided += u64::from(resume < progress.acknowledged);
        self.parts = 0;
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Sends every confirmed commit.
    pub fn send_all(&mut self, engine: &Engine) {
        self.send(engine, engine.confirmed_end());
    }

    /// Sends the log up to a random position, most likely inside a record.
    pub fn send_some(&mut self, engine: &Engine) {
        let acknowledged = engine.progress().acknowledged;
        let pending = engine.confirmed_end().since(acknowledged);
        let to = acknowledged.plus(self.random.below(pending + 1));
        self.send(engine, to);
    }

    /// Sends the log up to a random position inside the last record.
    pub fn send_part_of_last(&mut self, engine: &Engine) {
        let end = engine.confirmed_end();
        // A log whose records were all sent and copied into the file may begin at its end.
        let Some(start) = engine.record_start(LogPosition(end.0 - 1)) else { return };
        let to = start.plus(1 + self.random.below(end.since(start) - 1));
        if to > engine.progress().acknowledged {
            self.send(engine, to);
        }
    }

    fn send(&mut self, engine: &Engine, to: LogPosition) {
        loop {
            let progress = engine.progress();
            let from = progress.acknowledged;
            if from >= to {
                return;
            }
            let most = match self.random.below(4) {
                0 => 64,
                1 => 4 << 10,
                2 => 256 << 10,
                _ => BATCH_BYTES_MAX - HEADER_BYTES as u64,
            };
            let upto = from.plus((1 + self.random.below(most)).min(to.since(from)));
            let (epoch, seq, stream_offset) = (progress.epoch, progress.next_seq, progress.stream_end);
            assert_eq!(stream_offset.0, self.bytes.len() as u64, "the database knows where its stream ends");
            let batch = PreparedBatch { epoch, seq, from, to: upto, stream_offset, digest: None };
            let read = |from, length, into: &mut Vec<u8>| engine.read_log(from, length, into);
            let (body, digest) = batch_bytes(&batch, engine, read).expect("what is confirmed can be sent");
            let incarnation = engine.binding().incarnation;
            engine
                .save_in_flight(InFlightBatch { incarnation, epoch, seq, from, to: upto, digest, stream_offset })
                .expect("save the batch");
            self.bytes.extend(&body);
            self.count(engine, from, upto);
            let stream_end = Offset(self.bytes.len() as u64);
            let acknowledged = Acknowledgement { upto, stream_end, next_seq: seq + 1 };
            engine.save_acknowledged(acknowledged).expect("acknowledge");
        }
    }

    fn count(&mut self, engine: &Engine, from: LogPosition, to: LogPosition) {
        let (first, last) = (engine.record_start(from), engine.record_start(LogPosition(to.0 - 1)));
        self.parts = if first == last { self.parts + 1 } else { 1 };
        self.seen.parts_max = self.seen.parts_max.max(self.parts);
        let start = last.expect("just sent");
        let end = engine.lsn_below(start).and_then(|lsn| engine.record_end(lsn + 1)).expect("just sent");
        self.seen.record_bytes_max = self.seen.record_bytes_max.max(end.since(start));
    }

    /// Rebuilds the database from the stream, in chunks of random size, and returns its last commit and its bytes. A
    /// snapshot at a random commit plus the rest of the stream must give the same result.
    pub fn restore(&mut self) -> (u64, Vec<u8>) {
        let (last, whole) = self.rebuild(None, Until::END);
        let until = Until::commit(1 + self.random.below(last.lsn));
        let snapshot = self.rebuild(None, until);
        assert_eq!(snapshot.0.lsn, until.lsn);
        let (resumed_last, resumed) = self.rebuild(Some(snapshot), Until::END);
        assert!(resumed_last == last && resumed == whole, "the snapshot at {until:?} differs");
        (last.lsn, whole)
    }

    fn rebuild(&mut self, snapshot: Option<(Boundary, Vec<u8>)>, until: Until) -> (Boundary, Vec<u8>) {
        let memory = SimDisk::new(self.random.next());
        memory.create_directory(Path::new("/sim")).expect("a directory");
        let disk: Arc<dyn Disk> = Arc::new(memory.clone());
        let path = path("restored.db");
        let mut target = Restoring::begin(&disk, &path).expect("nothing is there");
        let mut start = Boundary::default();
        if let Some((boundary, file)) = snapshot {
            load(&mut target, boundary.lsn, &file);
            start = boundary;
        }
        let (mut reader, mut rest) = (StreamReader::resume(start, until), &self.bytes[start.offset.0 as usize..]);
        while !rest.is_empty() {
            let most = [100, 10_000, 1 << 20][self.random.below(3) as usize];
            let (chunk, later) = rest.split_at((1 + self.random.below(most)).min(rest.len() as u64) as usize);
            reader.push(chunk, &mut target).expect("a stream of ours");
            rest = later;
        }
        assert_eq!(reader.next(), reader.offset(), "it ends with a complete batch");
        assert_eq!(reader.lsn(), target.lsn());
        target.finish(&stream()).expect("a database");
        let file = memory.files().into_iter().find(|(name, _)| *name == path);
        (reader.boundary(), file.expect("it is at its path").1)
    }
}

fn load(target: &mut Restoring, lsn: u64, file: &[u8]) {
    let page_size = u32::from_le_bytes([0, file[16], file[17], 0]);
    let (mut encoder, pages, mut checksum) = (Encoder::take().expect("an encoder"), file.len() as u32 / page_size, 0);
    target.start_at(lsn);
    encoder.begin(Header { lsn, synced: 0, page_size, pages_after: pages, page_count: pages });
    for (number, mut page) in (1..).zip(file.chunks(page_size as usize)) {
        checksum ^= encoder
            .page(number, &mut |buffer| std::io::Read::read_exact(&mut page, buffer), &mut |bytes| target.push(bytes))
            .expect("a page");
    }
    encoder.finish(checksum, &mut |bytes| target.push(bytes)).expect("an image");
}

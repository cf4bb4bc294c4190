//! A database's metadata: the stream that it is bound to, and how far its commit log is checkpointed and replicated.
//!
//! It is stored in two checksummed slots. See `docs/formats/commit-log.md` for the format.

mod file;
#[cfg(test)]
mod tests;

pub use file::{MetaError, MetaFile, SLOT_BYTES};

use crate::formats::types::{Binding, InFlightBatch, LogPosition, PageNumber, StopCode, StopReason};
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::{Digest, Incarnation, Offset};

/// The URL length limit: twice what a host, a bucket and the server's longest path need.
pub const URL_BYTES_MAX: usize = 2_048;
/// Bytes of a cluster id.
pub const CLUSTER_ID_BYTES_MAX: usize = 64;
/// Bytes of a stop reason's text; longer ones are truncated.
pub const STOP_TEXT_BYTES_MAX: usize = 512;
/// Bytes of the database header that the fingerprint holds: from the change counter to the end.
pub const FINGERPRINT_HEADER_BYTES: usize = 76;

/// The database file's checkpoint: it is synced and contains every record below `position`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// The log position.
    pub position: LogPosition,
    /// The last commit below it.
    pub lsn: u64,
    /// Pages of the database then.
    pub pages: PageNumber,
    /// Its rolling checksum then.
    pub checksum: u64,
}

/// The database file's attributes at its checkpoint, used to detect outside writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    /// Its length in bytes.
    pub length: u64,
    /// Its bytes 24..100.
    pub header: [u8; FINGERPRINT_HEADER_BYTES],
    /// Its modification time, if the disk provides one.
    pub modified_ns: Option<u64>,
}

/// Everything in a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Meta {
    /// The stream binding, and the ID of the log.
    pub binding: Binding,
    /// The producer epoch last claimed; 0 for none.
    pub epoch: u64,
    /// The sequence number of the next append.
    pub next_seq: u64,
    /// Every log byte below is held by the stream.
    pub acknowledged: LogPosition,
    /// The first byte of the first record that is not wholly acknowledged.
    pub acknowledged_record: LogPosition,
    /// The commit before it.
    pub acknowledged_lsn: u64,
    /// The end of the last acknowledged write in the stream.
    pub stream_end: Offset,
    /// The batch whose outcome is not known.
    pub in_flight: Option<InFlightBatch>,
    /// The database file's checkpoint.
    pub checkpoint: Checkpoint,
    /// The end of the initial image that bind logged. It does not count as backlog.
    pub image_end: LogPosition,
    /// The database file at the checkpoint.
    pub fingerprint: Option<Fingerprint>,
    /// `synchronous=OFF` was used since the last close.
    pub unsynced: bool,
    /// The machine's boot at which the file was last opened for writing.
    pub boot_id: Option<[u8; 16]>,
    /// Why this database stopped permanently, if it has.
    pub stop: Option<StopReason>,
}

impl Meta {
    /// A freshly bound or restored database whose file holds everything up to `checkpoint`.
    #[must_use]
    pub fn new(binding: Binding, checkpoint: Checkpoint, stream_end: Offset) -> Self {
        Self {
            binding,
            epoch: 0,
            next_seq: 0,
            acknowledged: LogPosition::default(),
            acknowledged_record: LogPosition::default(),
            acknowledged_lsn: 0,
            stream_end,
            in_flight: None,
            checkpoint,
            image_end: LogPosition::default(),
            fingerprint: None,
            unsynced: false,
            boot_id: None,
            stop: None,
        }
    }

    /// Gives up ownership, and forgets that another owner fenced this database.
    pub(crate) fn become_standby(&mut self) {
        self.epoch = 0;
        self.next_seq = 0;
        self.in_flight = None;
        self.stop = None;
    }

    /// Where a scan of the log begins: position, and the lsn before it.
    #[must_use]
    pub fn scan_start(&self) -> (LogPosition, u64) {
        let acknowledged = (self.acknowledged_record, self.acknowledged_lsn);
        acknowledged.min((self.checkpoint.position, self.checkpoint.lsn))
    }

    /// The position below which the log is certainly durable. A bad record there is corruption, not a torn tail.
    #[must_use]
    pub fn durable_floor(&self) -> LogPosition {
        let in_flight_end = self.in_flight.map_or(LogPosition::default(), |batch| batch.to);
        self.checkpoint.position.max(self.acknowledged).max(in_flight_end)
    }

    /// The slot's body.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.raw(&self.binding.lineage).bytes(self.binding.url.as_bytes()).bytes(self.binding.cluster_id.as_bytes());
        w.u64(self.binding.incarnation.get()).u32(self.binding.protocol);
        w.u64(self.epoch).u64(self.next_seq);
        w.u64(self.acknowledged.0).u64(self.acknowledged_record.0).u64(self.acknowledged_lsn).u64(self.stream_end.0);
        w.option(self.in_flight, |w, batch| {
            w.u64(batch.incarnation.get()).u64(batch.epoch).u64(batch.seq).u64(batch.from.0).u64(batch.to.0);
            w.raw(&batch.digest.0).u64(batch.stream_offset.0);
        });
        let at = &self.checkpoint;
        w.u64(at.position.0).u64(at.lsn).u32(at.pages).u64(at.checksum);
        w.u64(self.image_end.0).u32(self.binding.page_size);
        w.option(self.fingerprint, |w, print| {
            w.u64(print.length).raw(&print.header).option(print.modified_ns, |w, time| {
                w.u64(time);
            });
        });
        w.bool(self.unsynced).option(self.boot_id, |w, id| {
            w.raw(&id);
        });
        w.option(self.stop.as_ref(), |w, stop| {
            let number = StopCode::ALL.iter().position(|code| *code == stop.code).unwrap_or(0);
            w.u8(number as u8).bytes(cut(&stop.text, STOP_TEXT_BYTES_MAX).as_bytes());
        });
        w.into_vec()
    }

    /// Reads a slot's body.
    /// # Errors
    /// See [`DecodeError`].
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(body);
        let lineage = r.array()?;
        let url = text(&mut r, URL_BYTES_MAX)?;
        let cluster_id = text(&mut r, CLUSTER_ID_BYTES_MAX)?;
        let incarnation = incarnation(&mut r)?;
        let protocol = r.u32()?;
        let epoch = r.u64()?;
        let next_seq = r.u64()?;
        let acknowledged = LogPosition(r.u64()?);
        let acknowledged_record = LogPosition(r.u64()?);
        let acknowledged_lsn = r.u64()?;
        let stream_end = Offset(r.u64()?);
        let in_flight = r.option(batch)?;
        let checkpoint =
            Checkpoint { position: LogPosition(r.u64()?), lsn: r.u64()?, pages: r.u32()?, checksum: r.u64()? };
        let image_end = LogPosition(r.u64()?);
        let page_size = r.u32()?;
        if !crate::formats::record::is_page_size(page_size) {
            return Err(DecodeError::Invalid("page size"));
        }
        let fingerprint = r.option(|r| {
            Ok(Fingerprint { length: r.u64()?, header: r.array()?, modified_ns: r.option(Reader::u64)? })
        })?;
        let unsynced = r.bool()?;
        let boot_id = r.option(Reader::array)?;
        let stop = r.option(|r| {
            let code = StopCode::ALL.get(usize::from(r.u8()?)).ok_or(DecodeError::Invalid("stop code"))?;
            Ok(StopReason { code: *code, text: text(r, STOP_TEXT_BYTES_MAX)? })
        })?;
        r.finish()?;
        let binding = Binding { url, incarnation, cluster_id, protocol, page_size, lineage };
        let rest = Self::new(binding, checkpoint, stream_end);
        let rest = Self { epoch, next_seq, acknowledged, acknowledged_record, acknowledged_lsn, in_flight, ..rest };
        Ok(Self { image_end, fingerprint, unsynced, boot_id, stop, ..rest })
    }
}

/// At most `bytes` of the text, whole characters.
fn cut(text: &str, bytes: usize) -> &str {
    let mut end = bytes.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

fn text(r: &mut Reader, bytes_max: usize) -> Result<String, DecodeError> {
    let text = r.string()?;
    if text.len() > bytes_max { Err(DecodeError::Invalid("text length")) } else { Ok(text) }
}

fn incarnation(r: &mut Reader) -> Result<Incarnation, DecodeError> {
    Incarnation::new(r.u64()?).ok_or(DecodeError::Invalid("incarnation"))
}

fn batch(r: &mut Reader) -> Result<InFlightBatch, DecodeError> {
    Ok(InFlightBatch {
        incarnation: incarnation(r)?,
        epoch: r.u64()?,
        seq: r.u64()?,
        from: LogPosition(r.u64()?),
        to: LogPosition(r.u64()?),
        digest: Digest(r.array()?),
        stream_offset: Offset(r.u64()?),
    })
}

//! Reads and verifies an index file sequentially, and distinguishes a torn tail from corruption.
//!
//! The *base*, which lists all objects, is read record by record. Each *delta*, the changes of one later checkpoint,
//! counts only if it is complete.

use super::block::{self, ALIGNMENT, BlockHeader, HEADER_BYTES, HeaderFault, Identity, Kind};
use super::record::{Head, Record};
use super::table::{Table, TableBuilder};
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader};
use highwater_disk::File;
use std::io;
use thiserror::Error;

/// Why an index file cannot be read.
#[derive(Debug, Error)]
pub(crate) enum ScanError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A record contradicts those before it.
    #[error(transparent)]
    Contradiction(#[from] DecodeError),
    /// The file has an unsupported format version.
    #[error("unsupported format version {0}")]
    Version(u16),
    /// The caller's visitor rejected an object.
    #[error("object {key}: {what}")]
    Rejected { key: u64, what: String },
    /// The file is corrupt at this position.
    #[error("at byte {position}: {what}")]
    Corrupt { position: u64, what: String },
}

pub(super) fn corrupt<T>(position: u64, what: impl Into<String>) -> Result<T, ScanError> {
    Err(ScanError::Corrupt { position, what: what.into() })
}

/// The last complete checkpoint that a scan found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastCheckpoint {
    /// The checkpoint's number.
    pub checkpoint: u64,
    /// Position of its first block.
    pub start: u64,
    /// The position after its last block.
    pub end: u64,
    pub head: Head,
}

/// The blocks of a delta, or `Invalid` if it is torn or corrupt.
enum Delta {
    Complete { bodies: Vec<(u64, Bytes)>, end: u64 },
    Invalid,
}

/// A cursor in a base.
#[derive(Default)]
struct BaseCursor {
    position: u64,
    number: u32,
    checkpoint: u64,
}

/// An open index file.
pub(crate) struct Scan<'a> {
    file: &'a dyn File,
    file_bytes: u64,
    identity: Identity,
}

impl<'a> Scan<'a> {
    /// # Errors
    /// If the file's length cannot be read.
    pub fn new(file: &'a dyn File, identity: Identity) -> Result<Self, ScanError> {
        Ok(Self { file, file_bytes: file.length()?, identity })
    }

    /// Limits the scan to the first `end` bytes.
    /// # Errors
    /// `Corrupt` if the file is shorter.
    pub fn up_to(self, end: u64) -> Result<Self, ScanError> {
        if self.file_bytes < end {
            return corrupt(self.file_bytes, "the index file is truncated");
        }
        Ok(Self { file_bytes: end, ..self })
    }

    /// Bytes of the file.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Finds the end of the base and reads its last block. Other blocks' bodies are skipped.
    /// # Errors
    /// As [`Scan::base`].
    pub fn base_end(&self) -> Result<LastCheckpoint, ScanError> {
        let mut at = BaseCursor::default();
        loop {
            let header = self.base_header(&mut at)?;
            let position = at.position;
            let end = at.position + HEADER_BYTES as u64 + u64::from(header.body_bytes);
            if header.last {
                let head = decode_records(self.base_body(position, &header)?, position, true, &mut |_| Ok(()))?;
                let head = head.expect("the last block ends with a checkpoint record");
                return Ok(LastCheckpoint { checkpoint: at.checkpoint, start: 0, end, head });
            }
            at.position = end;
            at.number += 1;
        }
    }

    /// Verifies the base and builds its table.
    /// # Errors
    /// Any fault of the base, each of which is corruption.
    pub fn base(&self) -> Result<(LastCheckpoint, Table), ScanError> {
        let mut table = TableBuilder::new(false);
        let mut at = BaseCursor::default();
        loop {
            let header = self.base_header(&mut at)?;
            let head =
                decode_records(self.base_body(at.position, &header)?, at.position, header.last, &mut |record| {
                    Ok(table.record(&record)?)
                })?;
            let length = HEADER_BYTES as u32 + header.body_bytes;
            table.block(at.position, length);
            at.position += u64::from(length);
            at.number += 1;
            if let Some(head) = head {
                return Ok((
                    LastCheckpoint { checkpoint: at.checkpoint, start: 0, end: at.position, head },
                    table.finish(at.checkpoint),
                ));
            }
        }
    }

    /// The header of the base's next block, verified.
    fn base_header(&self, at: &mut BaseCursor) -> Result<BlockHeader, ScanError> {
        let position = at.position;
        let header = match self.header(position)? {
            Ok(header) => header,
            Err(HeaderFault::Version(version)) if position == 0 => return Err(ScanError::Version(version)),
            Err(_) => return corrupt(position, "a base index block has an invalid header"),
        };
        if header.identity != self.identity {
            return corrupt(position, "the block belongs to another index");
        }
        if at.number == 0 {
            at.checkpoint = header.checkpoint;
        }
        if (header.kind, header.number, header.checkpoint) != (Kind::Base, at.number, at.checkpoint) {
            return corrupt(position, "base index blocks are out of order");
        }
        Ok(header)
    }

    fn base_body(&self, position: u64, header: &BlockHeader) -> Result<Bytes, ScanError> {
        match block::read_body(self.file, position, header, self.file_bytes)? {
            Some(body) => Ok(body),
            None => corrupt(position, "a base index block is truncated or fails its checksum"),
        }
    }

    /// Reads the deltas after `latest`, and builds a table for each complete one that has records.
    ///
    /// An invalid delta is a torn tail, unless a block of a later checkpoint follows it. That checkpoint started after
    /// the invalid one was synced, which makes it corruption.
    /// # Errors
    /// Corruption before the tail, or an I/O error.
    pub fn deltas(&self, mut latest: LastCheckpoint) -> Result<(LastCheckpoint, Vec<Table>), ScanError> {
        let mut tables = Vec::new();
        loop {
            let position = latest.end.next_multiple_of(ALIGNMENT);
            if position >= self.file_bytes {
                return Ok((latest, tables));
            }
            match self.delta(position, latest.checkpoint + 1)? {
                Delta::Complete { bodies, end } => {
                    let blocks = bodies.len();
                    let mut table = TableBuilder::new(true);
                    for (index, (at, body)) in bodies.into_iter().enumerate() {
                        let length = (HEADER_BYTES + body.len()) as u32;
                        if let Some(head) =
                            decode_records(body, at, index + 1 == blocks, &mut |record| Ok(table.record(&record)?))?
                        {
                            latest.head = head;
                        }
                        table.block(at, length);
                    }
                    let table = table.finish(latest.checkpoint + 1);
                    if table.blocks() > 0 {
                        tables.push(table);
                    }
                    latest.checkpoint += 1;
                    latest.start = position;
                    latest.end = end;
                }
                Delta::Invalid if self.later_block(position, latest.checkpoint + 1)? => {
                    return corrupt(position, "an index delta before the latest checkpoint is corrupt");
                }
                Delta::Invalid => return Ok((latest, tables)),
            }
        }
    }

    /// Calls `each` for the records of a delta that must be complete. Returns its end and its head.
    pub fn delta_records(
        &self,
        position: u64,
        checkpoint: u64,
        each: &mut dyn FnMut(Record) -> Result<(), ScanError>,
    ) -> Result<(u64, Option<Head>), ScanError> {
        let Delta::Complete { bodies, end } = self.delta(position, checkpoint)? else {
            return corrupt(position, "an index delta is corrupt");
        };
        let blocks = bodies.len();
        let mut head = None;
        for (index, (at, body)) in bodies.into_iter().enumerate() {
            head = decode_records(body, at, index + 1 == blocks, each)?;
        }
        Ok((end, head))
    }

    /// The blocks of the delta at `position`, which must be of this checkpoint.
    fn delta(&self, mut position: u64, checkpoint: u64) -> Result<Delta, ScanError> {
        let mut bodies = Vec::new();
        loop {
            let Ok(header) = self.header(position)? else { return Ok(Delta::Invalid) };
            let expected = (Kind::Delta, self.identity, checkpoint, bodies.len() as u32);
            if (header.kind, header.identity, header.checkpoint, header.number) != expected {
                return Ok(Delta::Invalid);
            }
            let Some(body) = block::read_body(self.file, position, &header, self.file_bytes)? else {
                return Ok(Delta::Invalid);
            };
            bodies.push((position, body));
            position += HEADER_BYTES as u64 + u64::from(header.body_bytes);
            if header.last {
                return Ok(Delta::Complete { bodies, end: position });
            }
        }
    }

    /// Whether a delta of a later checkpoint starts at or after `position`.
    fn later_block(&self, position: u64, checkpoint: u64) -> Result<bool, ScanError> {
        let mut at = position;
        while at < self.file_bytes {
            let later = |header: &BlockHeader| header.identity == self.identity && header.checkpoint > checkpoint;
            if self.header(at)?.is_ok_and(|header| later(&header)) {
                return Ok(true);
            }
            at += ALIGNMENT;
        }
        Ok(false)
    }

    fn header(&self, position: u64) -> Result<Result<BlockHeader, HeaderFault>, ScanError> {
        let mut bytes = [0; HEADER_BYTES];
        if self.file.read_at(&mut bytes, position)? < HEADER_BYTES {
            return Ok(Err(HeaderFault::Corrupt));
        }
        Ok(BlockHeader::decode(&bytes))
    }
}

/// Calls `each` for the records of a verified block. Only the last block ends with a checkpoint record.
pub(super) fn decode_records(
    body: Bytes,
    position: u64,
    last: bool,
    each: &mut dyn FnMut(Record) -> Result<(), ScanError>,
) -> Result<Option<Head>, ScanError> {
    let mut reader = Reader::new(body);
    let fault = |error: DecodeError| ScanError::Corrupt { position, what: error.to_string() };
    while reader.remaining() > 0 {
        match Record::decode(&mut reader).map_err(fault)? {
            Record::Checkpoint(head) if last => {
                return reader.finish().map(|()| Some(head)).map_err(fault);
            }
            Record::Checkpoint(_) => return corrupt(position, "a checkpoint ends before its last block"),
            record => match each(record) {
                Err(ScanError::Contradiction(error)) => return Err(fault(error)),
                result => result?,
            },
        }
    }
    if last { corrupt(position, "a checkpoint is incomplete") } else { Ok(None) }
}

//! Encodes and decodes a batch: one append to a database's stream.
//!
//! A batch is either a *claim*, by which a writer becomes the stream's owner under a new epoch, or *data*, a slice of
//! the owner's commit log.

use crate::formats::record::COMPRESSION_LEVEL;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::limits;
use std::io;
use thiserror::Error;

/// The first bytes of every batch, and so of every database stream.
pub const MAGIC: [u8; 8] = *b"HWSQLDB\0";

/// The format's version.
pub const VERSION: u16 = 1;

/// The version of a data batch whose payload is compressed.
pub const VERSION_COMPRESSED: u16 = 2;

/// A smaller payload shares its packet with the request's headers, so compression would only add latency.
const COMPRESS_BYTES_MIN: usize = 1 << 10;

/// Bytes before the payload.
pub const HEADER_BYTES: usize = 48;

/// Bytes of a claim's nonce, and of a lineage (the ID of a local commit log).
pub const NONCE_BYTES: usize = 16;

/// The payload size limit: the largest request, minus the header.
pub const PAYLOAD_BYTES_MAX: u64 = limits::REQUEST_BYTES_MAX - HEADER_BYTES as u64;

/// What a batch is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An owner takes the stream.
    Claim,
    /// A slice of the commit log.
    Data,
}

/// A batch's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// What the batch is.
    pub kind: Kind,
    /// The length of the payload after the header.
    pub payload_bytes: u32,
    /// The owner's producer epoch.
    pub epoch: u64,
    /// For a claim, the last commit known to be complete. For data, the commit that the first payload byte belongs to.
    pub lsn: u64,
    /// For data, the offset of the first payload byte in that commit's record.
    pub offset: u64,
    /// CRC-32C of the payload.
    pub payload_crc: u32,
}

/// The contents of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The epoch that it opens.
    pub epoch: u64,
    /// Unique to each claim.
    pub nonce: [u8; NONCE_BYTES],
    /// Identifies the claimant's log.
    pub lineage: [u8; NONCE_BYTES],
    /// The last commit that the claimant knows to be complete in the stream.
    pub base_lsn: u64,
}

/// A batch that passed its own checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// Its header.
    pub header: Header,
    /// What it carries.
    pub body: Body,
}

/// What a batch carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// A claim.
    Claim(Claim),
    /// Record bytes.
    Data(Bytes),
}

/// Why bytes are not a batch of this format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Fault {
    /// The magic number is missing.
    #[error("missing batch header")]
    Magic,
    /// The format version is unsupported.
    #[error("the batch has unsupported format version {0}")]
    Version(u16),
    /// The header's checksum does not match.
    #[error("the batch header is corrupt")]
    HeaderCrc,
    /// A field has an invalid value.
    #[error("invalid value in batch field {0}")]
    Field(&'static str),
    /// The payload's checksum does not match.
    #[error("the batch payload is corrupt")]
    PayloadCrc,
}

/// The bytes of a claim.
#[must_use]
pub fn encode_claim(claim: &Claim) -> Vec<u8> {
    let mut payload = [0; 2 * NONCE_BYTES];
    payload[..NONCE_BYTES].copy_from_slice(&claim.nonce);
    payload[NONCE_BYTES..].copy_from_slice(&claim.lineage);
    let header = Header {
        kind: Kind::Claim,
        payload_bytes: payload.len() as u32,
        epoch: claim.epoch,
        lsn: claim.base_lsn,
        offset: 0,
        payload_crc: crc32c::crc32c(&payload),
    };
    let mut bytes = encode_header(VERSION, &header).to_vec();
    bytes.extend_from_slice(&payload);
    bytes
}

/// The header of a batch of data with this payload.
///
/// # Panics
/// If the payload is empty or above [`PAYLOAD_BYTES_MAX`]; the replicator's limit is far below.
#[must_use]
pub fn encode_data_header(epoch: u64, lsn: u64, offset: u64, payload: &[u8]) -> [u8; HEADER_BYTES] {
    assert!(!payload.is_empty() && payload.len() as u64 <= PAYLOAD_BYTES_MAX, "a batch's payload has 1 byte to 32 MiB");
    let payload_crc = crc32c::crc32c(payload);
    let payload_bytes = payload.len() as u32;
    encode_header(VERSION, &Header { kind: Kind::Data, payload_bytes, epoch, lsn, offset, payload_crc })
}

/// A complete data batch that holds `records` compressed, or `None` if that saves less than an eighth.
///
/// The same arguments give the same bytes.
/// # Errors
/// Those of the compressor.
pub fn encode_compressed_data(epoch: u64, lsn: u64, offset: u64, records: &[u8]) -> io::Result<Option<Vec<u8>>> {
    if records.len() < COMPRESS_BYTES_MIN {
        return Ok(None);
    }
    let frame = zstd::bulk::compress(records, COMPRESSION_LEVEL)?;
    if frame.len() > records.len() / 8 * 7 {
        return Ok(None);
    }
    let length = (records.len() as u32).to_le_bytes();
    let payload_bytes = (length.len() + frame.len()) as u32;
    let payload_crc = crc32c::crc32c_append(crc32c::crc32c(&length), &frame);
    let header = Header { kind: Kind::Data, payload_bytes, epoch, lsn, offset, payload_crc };
    Ok(Some([&encode_header(VERSION_COMPRESSED, &header)[..], &length, &frame].concat()))
}

fn decompress(payload: &[u8]) -> Result<Bytes, Fault> {
    let invalid = Fault::Field("compressed payload");
    let (length, frame) = payload.split_first_chunk().ok_or(invalid)?;
    let length = u32::from_le_bytes(*length);
    if !(1..=PAYLOAD_BYTES_MAX).contains(&length.into()) {
        return Err(invalid);
    }
    match zstd::bulk::decompress(frame, length as usize) {
        Ok(records) if records.len() == length as usize => Ok(records.into()),
        _ => Err(invalid),
    }
}

impl Batch {
    /// Reads and checks one complete batch of any version. The body is decompressed; the header describes it as stored.
    /// # Errors
    /// See [`Fault`].
    pub fn decode(bytes: &Bytes) -> Result<Self, Fault> {
        let head = bytes.first_chunk().ok_or(Fault::Magic)?;
        let mut batch = Header::decode(head)?.with_payload(bytes.slice(HEADER_BYTES..))?;
        if version_of(head) == VERSION_COMPRESSED {
            let Body::Data(payload) = &batch.body else { return Err(Fault::Field("kind")) };
            batch.body = Body::Data(decompress(payload)?);
        }
        Ok(batch)
    }
}

fn version_of(header: &[u8; HEADER_BYTES]) -> u16 {
    u16::from_le_bytes([header[8], header[9]])
}

fn encode_header(version: u16, header: &Header) -> [u8; HEADER_BYTES] {
    let mut writer = Writer::new();
    writer.raw(&MAGIC).u16(version);
    writer.u8(match header.kind {
        Kind::Claim => 1,
        Kind::Data => 2,
    });
    writer.u8(0).u32(header.payload_bytes).u64(header.epoch).u64(header.lsn).u64(header.offset).u32(header.payload_crc);
    let checked = writer.into_vec();
    let mut bytes = [0; HEADER_BYTES];
    let (head, crc) = bytes.split_at_mut(HEADER_BYTES - 4);
    head.copy_from_slice(&checked);
    crc.copy_from_slice(&crc32c::crc32c(&checked).to_le_bytes());
    bytes
}

impl Header {
    /// Reads and checks a header.
    /// # Errors
    /// See [`Fault`].
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, Fault> {
        if bytes[..8] != MAGIC {
            return Err(Fault::Magic);
        }
        // Check the version before the checksum: a later format may move the checksum.
        let version = version_of(bytes);
        if version != VERSION && version != VERSION_COMPRESSED {
            return Err(Fault::Version(version));
        }
        let (checked, crc) = bytes.split_at(HEADER_BYTES - 4);
        if crc32c::crc32c(checked).to_le_bytes() != crc {
            return Err(Fault::HeaderCrc);
        }
        Self::fields(checked).map_err(|_| Fault::Field("kind"))?.check()
    }

    fn fields(checked: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(Bytes::copy_from_slice(&checked[10..]));
        let kind = match (reader.u8()?, reader.u8()?) {
            (1, 0) => Kind::Claim,
            (2, 0) => Kind::Data,
            _ => return Err(DecodeError::Invalid("kind")),
        };
        Ok(Self {
            kind,
            payload_bytes: reader.u32()?,
            epoch: reader.u64()?,
            lsn: reader.u64()?,
            offset: reader.u64()?,
            payload_crc: reader.u32()?,
        })
    }

    fn check(self) -> Result<Self, Fault> {
        let fits = match self.kind {
            Kind::Claim => self.payload_bytes as usize == 2 * NONCE_BYTES && self.offset == 0,
            Kind::Data => (1..=PAYLOAD_BYTES_MAX).contains(&u64::from(self.payload_bytes)) && self.lsn > 0,
        };
        match fits {
            _ if self.epoch == 0 || self.epoch > limits::PRODUCER_NUMBER_MAX => Err(Fault::Field("epoch")),
            true => Ok(self),
            false => Err(Fault::Field("payload length")),
        }
    }

    /// Checks a payload against this header. A compressed payload needs [`Batch::decode`].
    /// # Errors
    /// `PayloadCrc`.
    pub fn with_payload(self, payload: Bytes) -> Result<Batch, Fault> {
        if payload.len() != self.payload_bytes as usize || crc32c::crc32c(&payload) != self.payload_crc {
            return Err(Fault::PayloadCrc);
        }
        let body = match self.kind {
            Kind::Data => Body::Data(payload),
            Kind::Claim => {
                let mut claim = Claim { epoch: self.epoch, nonce: [0; 16], lineage: [0; 16], base_lsn: self.lsn };
                claim.nonce.copy_from_slice(&payload[..NONCE_BYTES]);
                claim.lineage.copy_from_slice(&payload[NONCE_BYTES..]);
                Body::Claim(claim)
            }
        };
        Ok(Batch { header: self, body })
    }

    /// Bytes of the whole batch.
    #[must_use]
    pub fn batch_bytes(&self) -> usize {
        HEADER_BYTES + self.payload_bytes as usize
    }
}

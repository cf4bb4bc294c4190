//! Encodes the catalog's frames, images and manifest (`docs/formats/files.md`).

use super::catalog::{Catalog, Change, Claim, Cut, Loss, Obstacle};
use super::entry::{Attributes, CHUNK_BYTES_MAX, Chunk, Content, Entry};
use super::name::Name;
use super::provisional::Unsent;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_client::snapshot::ChunkId;
use highwater_sqlite::capture::CatalogStream;

type Decoded<T> = Result<T, DecodeError>;

/// Version 1 lacks the changes from [`CHANGE_TORN`] on, and compressed chunks. Version 2 lacks those from
/// [`CHANGE_CONFIRM`] on.
const VERSION: u16 = 3;
/// The magic, the version and the payload's length.
const HEADER_BYTES: usize = 14;
const CHECKSUM_BYTES: usize = 4;
/// A cut continues in another frame after this much, so that each append suits a slow link.
pub(crate) const PART_BYTES: usize = 512 << 10;
/// The same for an image. The manifest lists its chunks within 16 KiB.
const IMAGE_PART_BYTES: usize = 2 << 20;
/// Holds a part and the chunk list of the largest file.
const PAYLOAD_BYTES_MAX: usize = 8 << 20;

const FRAME_CLAIM: u8 = 1;
const FRAME_PART: u8 = 2;
const FRAME_MANIFEST: u8 = 3;

const CHANGE_PUT: u8 = 1;
const CHANGE_REMOVE: u8 = 2;
const CHANGE_PENDING: u8 = 3;
const CHANGE_DELETE_DATABASE: u8 = 4;
const CHANGE_FORGET_DELETION: u8 = 5;
const CHANGE_RETENTION: u8 = 6;
const CHANGE_TORN: u8 = 7;
const CHANGE_LOST: u8 = 8;
const CHANGE_DISMISS_LOSSES: u8 = 9;
const CHANGE_WHOLE_AT: u8 = 10;
const CHANGE_WHOLE_ENTRY: u8 = 11;
const CHANGE_WAITS: u8 = 12;
const CHANGE_CONFIRM: u8 = 13;
const CHANGE_PROVISIONAL: u8 = 14;
const CHANGE_AWAITS: u8 = 15;
const CHANGE_UNDO: u8 = 16;

const CONTENT_DIRECTORY: u8 = 1;
const CONTENT_LINK: u8 = 2;
const CONTENT_INLINE: u8 = 3;
const CONTENT_CHUNKS: u8 = 4;
/// Set in the length of a compressed chunk, which is followed by the hash of its contents.
const CHUNK_COMPRESSED: u32 = 1 << 31;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Frame {
    Claim(Claim),
    /// Some changes of a cut. `number` counts from 0, and a first part discards an unfinished cut.
    Part {
        number: u32,
        is_last: bool,
        cut: Cut,
    },
    Manifest(Manifest),
}

/// The catalog at an offset of its stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Image {
    pub offset: u64,
    pub claim: Claim,
    pub cuts: u64,
    pub time_ms: u64,
    /// Each holds one part.
    pub chunks: Vec<ChunkId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub published_ms: u64,
    /// Where the point-in-time window begins.
    pub oldest: Image,
    pub latest: Image,
}

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        let mut payload = Writer::new();
        match self {
            Self::Claim(claim) => _ = payload.u8(FRAME_CLAIM).u64(claim.epoch).u64(claim.writer),
            Self::Part { number, is_last, cut } => {
                payload
                    .u8(FRAME_PART)
                    .u32(*number)
                    .bool(*is_last)
                    .u64(cut.since_ms)
                    .u64(cut.time_ms)
                    .u64(cut.stored_ms);
                for change in &cut.changes {
                    put_change(&mut payload, change);
                }
            }
            Self::Manifest(manifest) => {
                payload.u8(FRAME_MANIFEST).u64(manifest.published_ms);
                for Image { offset, claim, cuts, time_ms, chunks } in [&manifest.oldest, &manifest.latest] {
                    payload.u64(*offset).u64(claim.epoch).u64(claim.writer).u64(*cuts).u64(*time_ms);
                    payload.u32(chunks.len() as u32).raw(chunks.as_flattened());
                }
            }
        }
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "no frame is written that cannot be read");
        let payload = payload.into_vec();
        let mut frame = Writer::new();
        frame.raw(&CatalogStream::MAGIC).u16(VERSION).bytes(&payload).u32(crc32c::crc32c(&payload));
        frame.into_vec()
    }

    /// The first frame and its length. `None` if the bytes end before it does.
    pub fn decode(bytes: &Bytes) -> Decoded<Option<(Self, usize)>> {
        if bytes.len() < HEADER_BYTES {
            return Ok(None);
        }
        let mut frame = Reader::new(bytes.clone());
        let (magic, version, length) = (frame.array()?, frame.u16()?, frame.u32()? as usize);
        require(magic == CatalogStream::MAGIC, "magic")?;
        if !(1..=VERSION).contains(&version) {
            return Err(DecodeError::Version(version));
        }
        require(length <= PAYLOAD_BYTES_MAX, "length")?;
        if frame.remaining() < length + CHECKSUM_BYTES {
            return Ok(None);
        }
        let payload = frame.raw(length)?;
        require(frame.u32()? == crc32c::crc32c(&payload), "checksum")?;
        Ok(Some((Self::decode_payload(payload)?, HEADER_BYTES + length + CHECKSUM_BYTES)))
    }

    fn decode_payload(payload: Bytes) -> Decoded<Self> {
        let mut reader = Reader::new(payload);
        let frame = match reader.u8()? {
            FRAME_CLAIM => Self::Claim(take_claim(&mut reader)?),
            FRAME_PART => {
                let (number, is_last) = (reader.u32()?, reader.bool()?);
                let (since_ms, time_ms, stored_ms) = (reader.u64()?, reader.u64()?, reader.u64()?);
                let mut changes = Vec::new();
                while reader.remaining() > 0 {
                    changes.push(take_change(&mut reader)?);
                }
                Self::Part { number, is_last, cut: Cut { since_ms, time_ms, stored_ms, changes } }
            }
            FRAME_MANIFEST => Self::Manifest(Manifest {
                published_ms: reader.u64()?,
                oldest: take_image(&mut reader)?,
                latest: take_image(&mut reader)?,
            }),
            _ => return Err(DecodeError::Invalid("kind")),
        };
        reader.finish()?;
        Ok(frame)
    }
}

/// For fuzzing: whatever decodes as a frame or as a payload must encode to the same payload.
/// # Panics
/// If it does not.
pub(crate) fn check_decoding(data: &[u8]) {
    let data = Bytes::copy_from_slice(&data[..data.len().min(PAYLOAD_BYTES_MAX)]);
    if let Ok(Some((frame, length))) = Frame::decode(&data) {
        assert_eq!(frame.encode()[HEADER_BYTES..], data[HEADER_BYTES..length]);
    }
    if let Ok(frame) = Frame::decode_payload(data.clone()) {
        assert!(frame.encode()[HEADER_BYTES..].starts_with(&data));
    }
}

pub(crate) fn encode_cut(cut: &Cut) -> impl Iterator<Item = Vec<u8>> {
    parts(Cut { changes: Vec::new(), ..*cut }, cut.changes.iter().cloned(), PART_BYTES)
}

pub(crate) fn encode_image(catalog: &Catalog) -> impl Iterator<Item = Vec<u8>> {
    parts(Cut::default(), catalog.changes(), IMAGE_PART_BYTES)
}

fn parts(times: Cut, changes: impl Iterator<Item = Change>, part_bytes: usize) -> impl Iterator<Item = Vec<u8>> {
    let mut changes = changes.peekable();
    (0..).map_while(move |number| {
        if number > 0 {
            changes.peek()?;
        }
        let mut cut = times.clone();
        let mut measured = Writer::new();
        while let Some(change) = changes.next_if(|_| measured.len() < part_bytes) {
            put_change(&mut measured, &change);
            cut.changes.push(change);
        }
        Some(Frame::Part { number, is_last: changes.peek().is_none(), cut }.encode())
    })
}

fn require(is_valid: bool, field: &'static str) -> Decoded<()> {
    if is_valid { Ok(()) } else { Err(DecodeError::Invalid(field)) }
}

fn put_ms(writer: &mut Writer, ms: u64) {
    writer.u64(ms);
}

fn put_change(writer: &mut Writer, change: &Change) {
    match change {
        Change::Put(name, entry) => put_entry(writer.u8(CHANGE_PUT).bytes(name.bytes()), entry),
        Change::Remove(name) => _ = writer.u8(CHANGE_REMOVE).bytes(name.bytes()),
        Change::Pending(name) => _ = writer.u8(CHANGE_PENDING).bytes(name.bytes()),
        Change::DeleteDatabase(name, time_ms) => {
            _ = writer.u8(CHANGE_DELETE_DATABASE).bytes(name.bytes()).u64(*time_ms)
        }
        Change::ForgetDeletion(name) => _ = writer.u8(CHANGE_FORGET_DELETION).bytes(name.bytes()),
        Change::Retention(window) => _ = writer.u8(CHANGE_RETENTION).option(*window, put_ms),
        Change::Torn(name) => _ = writer.u8(CHANGE_TORN).bytes(name.bytes()),
        Change::Lost(name, loss) => {
            writer.u8(CHANGE_LOST).bytes(name.bytes()).u64(loss.found_ms).option(loss.whole_ms, put_ms);
        }
        Change::Waits(name, obstacle) => _ = writer.u8(CHANGE_WAITS).bytes(name.bytes()).u8(*obstacle as u8),
        Change::DismissLosses => _ = writer.u8(CHANGE_DISMISS_LOSSES),
        Change::WholeAt(time_ms) => _ = writer.u8(CHANGE_WHOLE_AT).u64(*time_ms),
        Change::WholeEntry(name, entry) => {
            writer.u8(CHANGE_WHOLE_ENTRY).bytes(name.bytes()).option(entry.as_ref(), put_entry);
        }
        Change::Confirm(left) => _ = writer.u8(CHANGE_CONFIRM).u32(*left),
        Change::Provisional(since_ms) => _ = writer.u8(CHANGE_PROVISIONAL).u64(*since_ms),
        Change::Awaits(Unsent { database, stored, needed }) => {
            writer.u8(CHANGE_AWAITS).bytes(database.bytes()).u64(*stored).u64(*needed);
        }
        Change::Undo(change) => put_change(writer.u8(CHANGE_UNDO), change),
    }
}

pub(crate) fn put_entry(writer: &mut Writer, Entry { attributes, content }: &Entry) {
    writer.u32(attributes.mode).u32(attributes.owner).u32(attributes.group).u64(attributes.modified_ns.cast_unsigned());
    match content {
        Content::Directory => _ = writer.u8(CONTENT_DIRECTORY),
        Content::Link(target) => _ = writer.u8(CONTENT_LINK).bytes(target),
        Content::Inline(bytes) => _ = writer.u8(CONTENT_INLINE).bytes(bytes),
        Content::Chunks(chunks) => {
            writer.u8(CONTENT_CHUNKS).u32(chunks.len() as u32);
            for chunk in chunks.iter() {
                if chunk.is_compressed() {
                    writer.raw(&chunk.id).u32(chunk.bytes | CHUNK_COMPRESSED).raw(&chunk.hash);
                } else {
                    writer.raw(&chunk.id).u32(chunk.bytes);
                }
            }
        }
    }
}

fn take_claim(reader: &mut Reader) -> Decoded<Claim> {
    Ok(Claim { epoch: reader.u64()?, writer: reader.u64()? })
}

fn take_image(reader: &mut Reader) -> Decoded<Image> {
    let (offset, claim, cuts, time_ms) = (reader.u64()?, take_claim(reader)?, reader.u64()?, reader.u64()?);
    let chunks = (0..reader.u32()?).map(|_| reader.array()).collect::<Decoded<_>>()?;
    Ok(Image { offset, claim, cuts, time_ms, chunks })
}

fn take_name(reader: &mut Reader) -> Decoded<Name> {
    Name::parse(&reader.bytes()?).ok_or(DecodeError::Invalid("name"))
}

fn take_change(reader: &mut Reader) -> Decoded<Change> {
    match reader.u8()? {
        CHANGE_UNDO => Ok(Change::Undo(Box::new(take_plain_change(reader.u8()?, reader)?))),
        kind => take_plain_change(kind, reader),
    }
}

/// It holds no other change, so nothing is nested deeply.
fn take_plain_change(kind: u8, reader: &mut Reader) -> Decoded<Change> {
    Ok(match kind {
        CHANGE_PUT => Change::Put(take_name(reader)?, take_entry(reader)?),
        CHANGE_REMOVE => Change::Remove(take_name(reader)?),
        CHANGE_PENDING => Change::Pending(take_name(reader)?),
        CHANGE_DELETE_DATABASE => Change::DeleteDatabase(take_name(reader)?, reader.u64()?),
        CHANGE_FORGET_DELETION => Change::ForgetDeletion(take_name(reader)?),
        CHANGE_RETENTION => Change::Retention(reader.option(Reader::u64)?),
        CHANGE_TORN => Change::Torn(take_name(reader)?),
        CHANGE_LOST => {
            Change::Lost(take_name(reader)?, Loss { found_ms: reader.u64()?, whole_ms: reader.option(Reader::u64)? })
        }
        CHANGE_WAITS => Change::Waits(take_name(reader)?, take_obstacle(reader)?),
        CHANGE_DISMISS_LOSSES => Change::DismissLosses,
        CHANGE_WHOLE_AT => Change::WholeAt(reader.u64()?),
        CHANGE_WHOLE_ENTRY => Change::WholeEntry(take_name(reader)?, reader.option(take_entry)?),
        CHANGE_CONFIRM => Change::Confirm(reader.u32()?),
        CHANGE_PROVISIONAL => Change::Provisional(reader.u64()?),
        CHANGE_AWAITS => {
            Change::Awaits(Unsent { database: take_name(reader)?, stored: reader.u64()?, needed: reader.u64()? })
        }
        _ => return Err(DecodeError::Invalid("change")),
    })
}

fn take_obstacle(reader: &mut Reader) -> Decoded<Obstacle> {
    let (number, all) = (reader.u8()?, [Obstacle::Upload, Obstacle::Program, Obstacle::Operator]);
    all.into_iter().find(|obstacle| *obstacle as u8 == number).ok_or(DecodeError::Invalid("obstacle"))
}

fn take_entry(reader: &mut Reader) -> Decoded<Entry> {
    let (mode, owner, group, modified_ns) = (reader.u32()?, reader.u32()?, reader.u32()?, reader.u64()?.cast_signed());
    let content = match reader.u8()? {
        CONTENT_DIRECTORY => Content::Directory,
        CONTENT_LINK => Content::Link(reader.bytes()?[..].into()),
        CONTENT_INLINE => Content::Inline(reader.bytes()?[..].into()),
        CONTENT_CHUNKS => Content::Chunks((0..reader.u32()?).map(|_| take_chunk(reader)).collect::<Decoded<_>>()?),
        _ => return Err(DecodeError::Invalid("content")),
    };
    Ok(Entry { attributes: Attributes { mode, owner, group, modified_ns }, content })
}

fn take_chunk(reader: &mut Reader) -> Decoded<Chunk> {
    let (id, length) = (reader.array()?, reader.u32()?);
    let is_compressed = length & CHUNK_COMPRESSED != 0;
    let chunk = Chunk { id, hash: if is_compressed { reader.array()? } else { id }, bytes: length & !CHUNK_COMPRESSED };
    require(chunk.is_compressed() == is_compressed, "chunk hash")?;
    require((1..=CHUNK_BYTES_MAX).contains(&chunk.bytes.into()), "chunk length")?;
    Ok(chunk)
}

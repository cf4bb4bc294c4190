//! Batches: what one append to a database's stream carries (`docs/formats/batch.md`).

pub mod chunks;
mod codec;
pub mod manifest;
mod note;
mod splitter;
mod stream;

pub use codec::{
    Batch, Body, Claim, Fault, HEADER_BYTES, Header, Kind, MAGIC, NONCE_BYTES, PAYLOAD_BYTES_MAX, VERSION,
    VERSION_COMPRESSED, encode_claim, encode_compressed_data, encode_data_header,
};
pub(crate) use note::CLOCK_TOLERANCE_MS;
pub use note::ClaimNote;
pub use splitter::{Opening, Splitter, opening};
pub use stream::{Boundary, Commit, Sink, StreamFault, StreamReader, Until};

/// The content type of every database's stream.
pub const CONTENT_TYPE: &str = "application/vnd.ursula.sqlite-vfs.v2";

/// The producer under whose key every batch is appended.
pub const PRODUCER_ID: &str = "sqlite-ursula-vfs/2";

/// The size limit of a batch, including its header.
pub const BATCH_BYTES_MAX: u64 = 4 << 20;

/// The size of a claim: a header, a nonce and a lineage.
pub(crate) const CLAIM_BYTES: u64 = HEADER_BYTES as u64 + 32;

#[cfg(test)]
mod tests;

/// Begins each append to a stream that has a database's content type, but holds a directory's files.
pub(crate) const FILES_MAGIC: [u8; 8] = *b"HWFILES\0";

//! A strict decoder for firehose messages, each a CBOR header and a CBOR body.
//!
//! Where the lexicon allows a choice, only one form is accepted: keys in canonical order, deprecated fields empty, and
//! a status for every inactive account.
//!
//! Source: atproto event stream specification, "Streaming Wire Protocol"; lexicon `com.atproto.sync.subscribeRepos`;
//! atproto sync specification.

mod commit;
mod fields;
mod position;

pub use commit::CommitFrame;
pub use position::{Position, Status};

use crate::frame::fields::Fields;
use bytes::Bytes;
use highwater_repo::data::{DataError, Decoder, INTEGER_MAX};
use highwater_repo::syntax::{Did, Handle};
use highwater_repo::{Tid, Value};
use thiserror::Error;

/// The message size limit.
pub const FRAME_BYTES_MAX: usize = 5_000_000;
/// The limit on operations per commit.
pub const OPERATIONS_MAX: usize = 200;
/// The size limit of a `#commit`'s blocks.
pub const COMMIT_BLOCKS_BYTES_MAX: usize = 2_000_000;
/// The size limit of a `#sync`'s blocks.
pub const SYNC_BLOCKS_BYTES_MAX: usize = 10_000;
/// The largest sequence number, which every client can represent exactly. The first is 1.
pub const SEQUENCE_MAX: u64 = INTEGER_MAX as u64;

/// A decoded message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// A repository changed.
    Commit(CommitFrame),
    /// A repository was reset to a commit.
    Sync(SyncFrame),
    /// An account's handle or keys may have changed.
    Identity(IdentityFrame),
    /// An account's status changed.
    Account(AccountFrame),
    /// `OutdatedCursor`, with its message: the stream starts later than the requested cursor.
    Outdated(Option<String>),
    /// Why the server closes the connection.
    Error(ErrorFrame),
}

/// A `#sync`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncFrame {
    /// The event's number.
    pub sequence: u64,
    /// The account.
    pub did: Did,
    /// The commit's revision.
    pub rev: Tid,
    /// When it was sent, as a datetime.
    pub time: String,
    /// A CAR file that holds only the commit block.
    pub blocks: Bytes,
}

/// An `#identity`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityFrame {
    /// The event's number.
    pub sequence: u64,
    /// The account.
    pub did: Did,
    /// When it was sent, as a datetime.
    pub time: String,
    /// Its handle, if given.
    pub handle: Option<Handle>,
}

/// An `#account`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountFrame {
    /// The event's number.
    pub sequence: u64,
    /// The account.
    pub did: Did,
    /// When it was sent, as a datetime.
    pub time: String,
    /// Its new status.
    pub position: Position,
}

/// An error, after which the server closes the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorFrame {
    /// Its name, such as `FutureCursor` or `ConsumerTooSlow`.
    pub error: String,
    /// The human-readable message.
    pub message: Option<String>,
}

/// Why a message is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FrameError {
    /// More than [`FRAME_BYTES_MAX`].
    #[error("the message has {0} bytes, more than {FRAME_BYTES_MAX}")]
    TooLarge(usize),
    /// The header is malformed.
    #[error("invalid frame header: {0}")]
    Header(DataError),
    /// The header's `op` is neither 1 nor -1.
    #[error("the header's op is {0}, neither 1 nor -1")]
    Op(i64),
    /// The message type is unknown.
    #[error("unknown message type {0:?}")]
    Kind(String),
    /// The body or an operation has the wrong number of fields.
    #[error("{kind} has {keys} fields")]
    Keys {
        /// The message type.
        kind: &'static str,
        /// The number of fields.
        keys: u64,
    },
    /// A field is missing, out of order or invalid.
    #[error("{kind}, field {field}: {fault}")]
    Field {
        /// The message type.
        kind: &'static str,
        /// The expected field.
        field: &'static str,
        /// What is wrong with it.
        fault: Fault,
    },
    /// The body is malformed or followed by extra bytes.
    #[error("invalid {kind} body: {error}")]
    Body {
        /// The message type.
        kind: &'static str,
        /// What is wrong.
        error: DataError,
    },
}

/// What is wrong with a field.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Fault {
    /// It is missing or has the wrong type.
    #[error(transparent)]
    Data(#[from] DataError),
    /// It has invalid syntax.
    #[error("{text:?} is not a valid {expected}")]
    Syntax {
        /// The expected syntax.
        expected: &'static str,
        /// The actual text.
        text: String,
    },
    /// It exceeds a limit.
    #[error("{found} exceeds the limit of {most}")]
    TooMuch {
        /// Its value, size or length.
        found: u64,
        /// The limit.
        most: u64,
    },
    /// It violates a rule.
    #[error("{0}")]
    Rule(&'static str),
}

impl Frame {
    /// Decodes a message.
    /// # Errors
    /// The first [`FrameError`].
    pub fn decode(message: Bytes) -> Result<Self, FrameError> {
        if message.len() > FRAME_BYTES_MAX {
            return Err(FrameError::TooLarge(message.len()));
        }
        let mut data = Decoder::new(message);
        match header(&mut data)?.as_deref() {
            None => error(data),
            Some("#commit") => commit::decode(data).map(Self::Commit),
            Some("#sync") => sync(data),
            Some("#identity") => identity(data),
            Some("#account") => account(data),
            Some("#info") => info(data),
            Some(other) => Err(FrameError::Kind(other.to_owned())),
        }
    }

    /// The message type in its header.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Commit(_) => "#commit",
            Self::Sync(_) => "#sync",
            Self::Identity(_) => "#identity",
            Self::Account(_) => "#account",
            Self::Outdated(_) => "#info",
            Self::Error(_) => "error",
        }
    }

    /// Its number, if it is an event.
    #[must_use]
    pub fn sequence(&self) -> Option<u64> {
        match self {
            Self::Commit(frame) => Some(frame.sequence),
            Self::Sync(frame) => Some(frame.sequence),
            Self::Identity(frame) => Some(frame.sequence),
            Self::Account(frame) => Some(frame.sequence),
            Self::Outdated(_) | Self::Error(_) => None,
        }
    }

    /// The account, if it is an event.
    #[must_use]
    pub fn did(&self) -> Option<&Did> {
        match self {
            Self::Commit(frame) => Some(&frame.did),
            Self::Sync(frame) => Some(&frame.did),
            Self::Identity(frame) => Some(&frame.did),
            Self::Account(frame) => Some(&frame.did),
            Self::Outdated(_) | Self::Error(_) => None,
        }
    }
}

/// Decodes the header and returns the message type, or `None` for an error frame.
fn header(data: &mut Decoder) -> Result<Option<String>, FrameError> {
    let keys = data.map().map_err(FrameError::Header)?;
    let kind = match keys {
        1 => None,
        2 => {
            data.key("t").map_err(FrameError::Header)?;
            Some(data.text().map_err(FrameError::Header)?)
        }
        _ => return Err(FrameError::Header(DataError::Expected("t and op, or op alone"))),
    };
    data.key("op").map_err(FrameError::Header)?;
    match (data.value().map_err(FrameError::Header)?, &kind) {
        (Value::Integer(1), Some(_)) | (Value::Integer(-1), None) => Ok(kind),
        (Value::Integer(1), None) => Err(FrameError::Header(DataError::Expected("t"))),
        (Value::Integer(-1), Some(_)) => Err(FrameError::Header(DataError::Expected("op alone"))),
        (Value::Integer(op), _) => Err(FrameError::Op(op)),
        _ => Err(FrameError::Header(DataError::Expected("a number"))),
    }
}

fn sync(data: Decoder) -> Result<Frame, FrameError> {
    let (mut fields, _) = Fields::begin("#sync", data, 5..=5)?;
    let did = fields.parsed("did", "DID")?;
    let rev = fields.parsed("rev", "TID")?;
    let sequence = fields.sequence()?;
    let time = fields.time()?;
    let blocks = fields.blocks(SYNC_BLOCKS_BYTES_MAX)?;
    fields.finish()?;
    Ok(Frame::Sync(SyncFrame { sequence, did, rev, time, blocks }))
}

fn identity(data: Decoder) -> Result<Frame, FrameError> {
    let (mut fields, keys) = Fields::begin("#identity", data, 3..=4)?;
    let did = fields.parsed("did", "DID")?;
    let sequence = fields.sequence()?;
    let time = fields.time()?;
    let handle = if keys == 4 { Some(fields.parsed("handle", "handle")?) } else { None };
    fields.finish()?;
    Ok(Frame::Identity(IdentityFrame { sequence, did, time, handle }))
}

fn account(data: Decoder) -> Result<Frame, FrameError> {
    let (mut fields, keys) = Fields::begin("#account", data, 4..=5)?;
    let did = fields.parsed("did", "DID")?;
    let sequence = fields.sequence()?;
    let time = fields.time()?;
    let active = fields.bool("active")?;
    let status = if keys == 5 { Some(fields.parsed("status", "account status")?) } else { None };
    let position = Position::new(active, status).map_err(|rule| fields.fail("status", Fault::Rule(rule)))?;
    fields.finish()?;
    Ok(Frame::Account(AccountFrame { sequence, did, time, position }))
}

fn info(data: Decoder) -> Result<Frame, FrameError> {
    let (mut fields, keys) = Fields::begin("#info", data, 1..=2)?;
    let name = fields.text("name")?;
    if name != "OutdatedCursor" {
        return Err(fields.fail("name", Fault::Syntax { expected: "#info name", text: name }));
    }
    let message = if keys == 2 { Some(fields.text("message")?) } else { None };
    fields.finish()?;
    Ok(Frame::Outdated(message))
}

fn error(data: Decoder) -> Result<Frame, FrameError> {
    let (mut fields, keys) = Fields::begin("error", data, 1..=2)?;
    let error = fields.text("error")?;
    if error.is_empty() {
        return Err(fields.fail("error", Fault::Rule("the error name is required")));
    }
    let message = if keys == 2 { Some(fields.text("message")?) } else { None };
    fields.finish()?;
    Ok(Frame::Error(ErrorFrame { error, message }))
}

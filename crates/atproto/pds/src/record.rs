//! Encodes and decodes the WAL record of one PDS transaction. `docs/formats/pds.md` describes the format.
//!
//! A record is a list of entries: state changes (*facts*), firehose events, new repository heads and copied blocks.

use crate::account::{Account, AccountId, Head, Position, StatusFlags, StoredKey};
use crate::frame::Kind;
use crate::sequence::{SEQ_MAX, Seq};
use crate::time::Micros;
use crate::values::ServerValue;
use crate::{blob, credentials};
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_repo::Tid;
use highwater_repo::syntax::Handle;
use std::ops::Range;

/// The version of a record.
pub(crate) const VERSION: u16 = 1;

const FACT: u8 = 1;
const EVENT: u8 = 2;
const COMMITTED_SENT: u8 = 3;
const COMMITTED_ALONE: u8 = 4;
const COPIED: u8 = 5;

/// A self-contained state change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fact {
    /// An account was created. Its names are permanently taken.
    Created(Box<Account>),
    /// An account's status flags changed.
    Standing(AccountId, StatusFlags),
    /// An `#account` event in the same record announces this status.
    Announced(AccountId, Position),
    /// A `#sync` event in the same record announces the previously unannounced commit with this revision.
    HeadSent(AccountId, Tid),
    /// An account's credentials changed.
    Credentials(AccountId, credentials::Change),
    /// An account's blobs changed.
    Blob(AccountId, blob::Change),
    /// All later sequence numbers are above this one.
    Floor(u64),
    /// A restore made progress.
    Restore(Restore),
    /// Whether relays must be asked to crawl.
    PokePending(bool),
    /// The server started, with this random nonce.
    Booted(u64),
    /// The secret that signs session tokens.
    SessionSecret {
        /// Whether it is encrypted.
        sealed: bool,
        /// The secret, or its ciphertext.
        secret: Bytes,
    },
    /// A named value of an account that is not part of its repository, such as preferences. Empty bytes delete it.
    Private(AccountId, String, Bytes),
    /// An account has a new handle. The old one is free.
    Handle(AccountId, Handle),
    /// An account has a new signing key.
    Key(AccountId, StoredKey),
    /// A named value of the server.
    ServerValue(ServerValue),
}

/// A step of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restore {
    /// The restore began.
    Begun {
        /// The restore's ID.
        id: u64,
        /// New revisions must be above this one.
        rev_min: Option<Tid>,
    },
    /// An account was announced by events in the same record.
    Progress {
        /// The restore's ID.
        id: u64,
        /// The account.
        account: AccountId,
    },
    /// The restore finished. Only the marker remains to be removed.
    Done {
        /// The restore's ID.
        id: u64,
    },
}

/// A firehose event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Its sequence number.
    pub seq: Seq,
    /// Its timestamp.
    pub at: Micros,
    /// The account it concerns.
    pub account: AccountId,
    /// Its type.
    pub kind: Kind,
    /// The encoded message.
    pub frame: Bytes,
    /// The range of the record that the server stores for this event.
    pub place: Range<u32>,
}

/// A repository's new head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// The account.
    pub account: AccountId,
    /// The head.
    pub head: Head,
    /// The range of the record that holds the new blocks, as CAR sections.
    pub place: Range<u32>,
}

/// Blocks copied by compaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copied {
    /// The account.
    pub account: AccountId,
    /// The range of the record that holds the blocks, as CAR sections.
    pub place: Range<u32>,
    /// Set on the last chunk, to release the account's blocks below this offset.
    pub front: Option<u64>,
}

/// A part of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// A state change.
    Fact(Fact),
    /// A firehose event.
    Event(Event),
    /// A new head.
    Committed(Committed),
    /// Blocks copied by compaction.
    Copied(Copied),
}

/// A decoded WAL record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Its timestamp.
    pub at: Micros,
    /// Its entries, in order.
    pub entries: Vec<Entry>,
}

/// The size of a stored event's header.
pub const EVENT_HEAD_BYTES: usize = 8 + 8 + 8 + 1 + 4;

/// Decodes one event from a record or from the events object.
/// # Errors
/// The event is truncated or corrupt.
pub fn decode_event(input: &mut Reader) -> Result<(Seq, Micros, AccountId, Kind, Bytes), DecodeError> {
    let (seq, at, account) = (Seq(input.u64()?), Micros(input.u64()?), AccountId(input.u64()?));
    if !(1..=SEQ_MAX).contains(&seq.0) {
        return Err(DecodeError::Invalid("number of a frame"));
    }
    let kind = Kind::of_code(input.u8()?).ok_or(DecodeError::Invalid("kind of a frame"))?;
    Ok((seq, at, account, kind, input.bytes()?))
}

pub(crate) fn encode_fact(fact: &Fact, out: &mut Writer) {
    out.u8(FACT);
    match fact {
        Fact::Created(account) => account.encode(out.u8(1)),
        Fact::Standing(account, flags) => flags.encode(out.u8(2).u64(account.0)),
        Fact::Announced(account, position) => Position::encode_option(Some(*position), out.u8(3).u64(account.0)),
        Fact::Credentials(account, change) => change.encode(out.u8(4).u64(account.0)),
        Fact::HeadSent(account, rev) => {
            out.u8(13).u64(account.0).u64(rev.bits());
        }
        Fact::Blob(account, change) => change.encode(out.u8(5).u64(account.0)),
        Fact::Private(account, name, value) => {
            out.u8(14).u64(account.0).bytes(name.as_bytes()).bytes(value);
        }
        Fact::Handle(account, handle) => {
            out.u8(15).u64(account.0).bytes(handle.as_str().as_bytes());
        }
        Fact::Key(account, key) => key.encode(out.u8(16).u64(account.0)),
        Fact::ServerValue(value) => value.encode(out.u8(17)),
        Fact::Floor(floor) => {
            out.u8(6).u64(*floor);
        }
        Fact::Restore(Restore::Begun { id, rev_min }) => {
            out.u8(7).u64(*id).option(*rev_min, |out, rev| {
                out.u64(rev.bits());
            });
        }
        Fact::Restore(Restore::Progress { id, account }) => {
            out.u8(8).u64(*id).u64(account.0);
        }
        Fact::Restore(Restore::Done { id }) => {
            out.u8(9).u64(*id);
        }
        Fact::PokePending(pending) => {
            out.u8(10).bool(*pending);
        }
        Fact::Booted(nonce) => {
            out.u8(11).u64(*nonce);
        }
        Fact::SessionSecret { sealed, secret } => {
            out.u8(12).bool(*sealed).bytes(secret);
        }
    }
}

fn decode_fact(input: &mut Reader) -> Result<Fact, DecodeError> {
    let account = |input: &mut Reader| input.u64().map(AccountId);
    Ok(match input.u8()? {
        1 => Fact::Created(Box::new(Account::decode(input)?)),
        2 => Fact::Standing(account(input)?, StatusFlags::decode(input)?),
        3 => {
            let account = account(input)?;
            let position = Position::decode_option(input)?.ok_or(DecodeError::Invalid("position"))?;
            Fact::Announced(account, position)
        }
        4 => Fact::Credentials(account(input)?, credentials::Change::decode(input)?),
        5 => Fact::Blob(account(input)?, blob::Change::decode(input)?),
        6 => Fact::Floor(input.u64()?),
        7 => {
            let id = input.u64()?;
            let rev_min = input.option(crate::account::decode_tid)?;
            Fact::Restore(Restore::Begun { id, rev_min })
        }
        8 => Fact::Restore(Restore::Progress { id: input.u64()?, account: account(input)? }),
        9 => Fact::Restore(Restore::Done { id: input.u64()? }),
        10 => Fact::PokePending(input.bool()?),
        11 => Fact::Booted(input.u64()?),
        12 => Fact::SessionSecret { sealed: input.bool()?, secret: input.bytes()? },
        13 => Fact::HeadSent(account(input)?, crate::account::decode_tid(input)?),
        14 => Fact::Private(account(input)?, input.string()?, input.bytes()?),
        15 => Fact::Handle(account(input)?, input.string()?.parse().map_err(|_| DecodeError::Invalid("handle"))?),
        16 => Fact::Key(account(input)?, StoredKey::decode(input)?),
        17 => Fact::ServerValue(ServerValue::decode(input)?),
        _ => return Err(DecodeError::Invalid("fact")),
    })
}

/// Writes a record's header.
pub(crate) fn encode_start(at: Micros, out: &mut Writer) {
    out.u16(VERSION).u64(at.0);
}

/// Writes an event. Returns where its message begins.
pub(crate) fn encode_event(
    (seq, at, account): (Seq, Micros, AccountId),
    (kind, frame): (Kind, &[u8]),
    out: &mut Writer,
) -> usize {
    out.u8(EVENT).u64(seq.0).u64(at.0).u64(account.0).u8(kind.code()).bytes(frame);
    out.len() - frame.len()
}

/// Writes a head whose blocks are at `range` in the record, inside an earlier event.
pub(crate) fn encode_sent(account: AccountId, head: &Head, range: &Range<usize>, out: &mut Writer) {
    head.encode(out.u8(COMMITTED_SENT).u64(account.0));
    out.u32(range.start as u32).u32(range.end as u32);
}

/// Writes a head with its blocks.
pub(crate) fn encode_alone(account: AccountId, head: &Head, sections: &[u8], out: &mut Writer) {
    head.encode(out.u8(COMMITTED_ALONE).u64(account.0));
    out.bytes(sections);
}

/// Writes copied blocks.
pub(crate) fn encode_copied(account: AccountId, front: Option<u64>, sections: &[u8], out: &mut Writer) {
    out.u8(COPIED).u64(account.0).option(front, |out, front| {
        out.u64(front);
    });
    out.bytes(sections);
}

/// The record size limit. Offsets within a record have 32 bits.
pub const RECORD_BYTES_MAX: usize = 1 << 30;

impl Record {
    /// Decodes a WAL record. Frames are slices of `payload`, not copies.
    /// # Errors
    /// The record is corrupt or has an unknown version.
    pub fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        if payload.len() > RECORD_BYTES_MAX {
            return Err(DecodeError::Invalid("length of a record"));
        }
        let mut parts = Parts { total: payload.len(), input: Reader::new(payload), archive: None };
        match parts.input.u16()? {
            VERSION => {}
            version => return Err(DecodeError::Version(version)),
        }
        let (at, mut entries) = (Micros(parts.input.u64()?), Vec::new());
        while parts.input.remaining() > 0 {
            entries.push(parts.entry()?);
        }
        Ok(Self { at, entries })
    }
}

/// Decodes the entries of a record.
struct Parts {
    total: usize,
    input: Reader,
    /// The account and range of the latest message that has a CAR file.
    archive: Option<(AccountId, Range<u32>)>,
}

impl Parts {
    fn position(&self) -> u32 {
        (self.total - self.input.remaining()) as u32
    }

    /// The range of `bytes`, which were just read.
    fn before(&self, bytes: &Bytes) -> Range<u32> {
        let end = self.position();
        end - bytes.len() as u32..end
    }

    fn entry(&mut self) -> Result<Entry, DecodeError> {
        Ok(match self.input.u8()? {
            FACT => Entry::Fact(decode_fact(&mut self.input)?),
            EVENT => {
                let start = self.position();
                let (seq, at, account, kind, frame) = decode_event(&mut self.input)?;
                if matches!(kind, Kind::Commit | Kind::Sync) {
                    self.archive = Some((account, self.before(&frame)));
                }
                Entry::Event(Event { seq, at, account, kind, frame, place: start..self.position() })
            }
            COMMITTED_SENT => {
                let (account, head) = (AccountId(self.input.u64()?), Head::decode(&mut self.input)?);
                let range = self.input.u32()?..self.input.u32()?;
                let inside = self.archive.as_ref().is_some_and(|(owner, message)| {
                    *owner == account
                        && message.start <= range.start
                        && range.start <= range.end
                        && range.end <= message.end
                });
                if !inside {
                    return Err(DecodeError::Invalid("block range"));
                }
                Entry::Committed(Committed { account, head, place: range })
            }
            COMMITTED_ALONE => {
                let (account, head) = (AccountId(self.input.u64()?), Head::decode(&mut self.input)?);
                let sections = self.input.bytes()?;
                Entry::Committed(Committed { account, head, place: self.before(&sections) })
            }
            COPIED => {
                let (account, front) = (AccountId(self.input.u64()?), self.input.option(Reader::u64)?);
                let sections = self.input.bytes()?;
                Entry::Copied(Copied { account, place: self.before(&sections), front })
            }
            _ => return Err(DecodeError::Invalid("entry")),
        })
    }
}

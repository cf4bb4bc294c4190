//! An account's stored row, its status flags, and the status announced to relays.
//!
//! To *announce* is to send a firehose event. `Position` is the status in an `#account` event, derived from the flags.

use crate::credentials::Credentials;
use crate::time::Micros;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_repo::key::Curve;
use highwater_repo::syntax::{Did, Handle};
use highwater_repo::{Cid, Tid};
use thiserror::Error;

/// An account's ID on this server. IDs start at 1 and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AccountId(pub u64);

impl AccountId {
    /// The largest ID. Store keys use two more bits.
    pub const MAX: u64 = (1 << 61) - 1;

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let id = input.u64()?;
        if (1..=Self::MAX).contains(&id) { Ok(Self(id)) } else { Err(DecodeError::Invalid("number of an account")) }
    }
}

/// Why an account is inactive, as defined by the AT Protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// Taken down through the admin API.
    TakenDown,
    /// Locked by the operator.
    Suspended,
    /// Erased.
    Deleted,
    /// Deactivated by its owner, or moved to another host.
    Deactivated,
}

impl Status {
    /// The wire name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::TakenDown => "takendown",
            Self::Suspended => "suspended",
            Self::Deleted => "deleted",
            Self::Deactivated => "deactivated",
        }
    }
}

/// The `active` and `status` fields of an `#account` event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// Active, without a status.
    Active,
    /// Not active.
    Inactive(Status),
}

impl Position {
    fn encode(self, out: &mut Writer) {
        out.u8(match self {
            Self::Active => 0,
            Self::Inactive(Status::TakenDown) => 1,
            Self::Inactive(Status::Suspended) => 2,
            Self::Inactive(Status::Deleted) => 3,
            Self::Inactive(Status::Deactivated) => 4,
        });
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match input.u8()? {
            0 => Self::Active,
            1 => Self::Inactive(Status::TakenDown),
            2 => Self::Inactive(Status::Suspended),
            3 => Self::Inactive(Status::Deleted),
            4 => Self::Inactive(Status::Deactivated),
            _ => return Err(DecodeError::Invalid("position")),
        })
    }

    pub(crate) fn encode_option(position: Option<Self>, out: &mut Writer) {
        out.option(position, |out, position| position.encode(out));
    }

    pub(crate) fn decode_option(input: &mut Reader) -> Result<Option<Self>, DecodeError> {
        input.option(Self::decode)
    }
}

/// Why an account's data is not served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Unserved {
    /// The account does not exist, is not announced yet, or was erased.
    #[error("repository not found")]
    NotFound,
    /// The account is inactive.
    #[error("the account is {}", .0.as_str())]
    Inactive(Status),
}

/// An account's status flags. They are independent, and the strongest determines the announced status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StatusFlags {
    /// The account was activated and may be announced to relays.
    pub activated: bool,
    /// The announcement is deferred until the first write.
    pub until_first_write: bool,
    /// Locked by the operator.
    pub suspended: bool,
    /// Taken down by the admin API.
    pub taken_down: bool,
    /// Deactivated by its owner.
    pub deactivated: bool,
    /// Moved to another host, or retired.
    pub decommissioned: bool,
    /// Permanently erased.
    pub erased: bool,
}

impl StatusFlags {
    /// The current status for an `#account` event, or `None` if the account must not be announced yet.
    #[must_use]
    pub fn position(self) -> Option<Position> {
        if !self.activated || self.until_first_write {
            return None;
        }
        Some(self.position_from_flags())
    }

    /// The status, regardless of whether the account may be announced.
    #[must_use]
    pub(crate) fn position_from_flags(self) -> Position {
        match self {
            Self { erased: true, .. } => Position::Inactive(Status::Deleted),
            Self { taken_down: true, .. } => Position::Inactive(Status::TakenDown),
            Self { suspended: true, .. } => Position::Inactive(Status::Suspended),
            Self { deactivated: true, .. } | Self { decommissioned: true, .. } => {
                Position::Inactive(Status::Deactivated)
            }
            _ => Position::Active,
        }
    }

    /// The status for relays that must not show the account, although it is not announced.
    pub(crate) fn withdrawn_status(self) -> Status {
        match self.position_from_flags() {
            Position::Inactive(status) => status,
            Position::Active => Status::Deactivated,
        }
    }

    /// Whether the operator has hidden or ended the account.
    pub(crate) fn is_restricted(self) -> bool {
        self.suspended || self.taken_down || self.decommissioned || self.erased
    }

    /// Whether it may write now.
    #[must_use]
    pub fn may_write(self) -> bool {
        self.activated && !self.deactivated && !self.is_restricted()
    }

    pub(crate) fn encode(self, out: &mut Writer) {
        let flags = [
            self.activated,
            self.until_first_write,
            self.suspended,
            self.taken_down,
            self.deactivated,
            self.decommissioned,
            self.erased,
        ];
        out.u8(flags.iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(*flag)));
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let bits = input.u8()?;
        if bits >> 7 != 0 {
            return Err(DecodeError::Invalid("status flags"));
        }
        let flag = |bit: u8| bits >> bit & 1 == 1;
        Ok(Self {
            activated: flag(0),
            until_first_write: flag(1),
            suspended: flag(2),
            taken_down: flag(3),
            deactivated: flag(4),
            decommissioned: flag(5),
            erased: flag(6),
        })
    }
}

/// The latest commit of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// The commit's CID.
    pub commit: Cid,
    /// Its revision.
    pub rev: Tid,
    /// The root of the record tree.
    pub data: Cid,
    /// Whether a `#commit` or `#sync` event has announced it.
    pub sent: bool,
}

impl Head {
    pub(crate) fn encode(&self, out: &mut Writer) {
        encode_cid(&self.commit, out);
        encode_tid(self.rev, out);
        encode_cid(&self.data, out);
        out.bool(self.sent);
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let (commit, rev, data) = (decode_cid(input)?, decode_tid(input)?, decode_cid(input)?);
        Ok(Self { commit, rev, data, sent: input.bool()? })
    }
}

/// A stored signing key, in plaintext or encrypted with the key file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredKey {
    /// Its curve.
    pub curve: Curve,
    /// The public key, as a multibase Multikey.
    pub public: String,
    /// Whether the secret is encrypted.
    pub sealed: bool,
    /// The 32-byte secret, or its ciphertext.
    pub secret: Bytes,
}

impl StoredKey {
    pub(crate) fn encode(&self, out: &mut Writer) {
        out.u8(match self.curve {
            Curve::K256 => 0,
            Curve::P256 => 1,
        });
        out.bytes(self.public.as_bytes()).bool(self.sealed).bytes(&self.secret);
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let curve = match input.u8()? {
            0 => Curve::K256,
            1 => Curve::P256,
            _ => return Err(DecodeError::Invalid("curve")),
        };
        Ok(Self { curve, public: input.string()?, sealed: input.bool()?, secret: input.bytes()? })
    }
}

/// The byte range of an account's blocks within its store object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Extent {
    /// Blocks below this offset have been released.
    pub front: u64,
    /// The offset of the next block.
    pub end: u64,
    /// The size of the range just after the last compaction.
    pub compacted_bytes: u64,
}

impl Extent {
    /// Extends the range by `bytes`, and returns the offset of the new blocks.
    pub(crate) fn append(&mut self, bytes: u64) -> u64 {
        let offset = self.end;
        self.end += bytes;
        offset
    }

    /// Releases the blocks below `front` after a compaction or an erasure.
    pub(crate) fn release(&mut self, front: u64) {
        self.front = front;
        self.compacted_bytes = self.end.saturating_sub(front);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let extent = Self { front: input.u64()?, end: input.u64()?, compacted_bytes: input.u64()? };
        let is_valid = extent.front <= extent.end && extent.compacted_bytes <= extent.end - extent.front;
        if is_valid { Ok(extent) } else { Err(DecodeError::Invalid("extent of blocks")) }
    }
}

/// An account's row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// Its ID.
    pub id: AccountId,
    /// Its permanent DID.
    pub did: Did,
    /// Its handle.
    pub handle: Handle,
    /// The key that signs its commits.
    pub key: StoredKey,
    /// The creation time.
    pub created: Micros,
    /// Its status flags.
    pub standing: StatusFlags,
    /// The status in its latest `#account` event.
    pub announced: Option<Position>,
    /// Its repository's newest commit, once it has one.
    pub head: Option<Head>,
    /// The location of its blocks.
    pub blocks: Extent,
    /// Its passwords and sessions.
    pub credentials: Credentials,
}

/// The version of a stored row.
const VERSION: u16 = 1;

impl Account {
    /// Creates an unannounced account without a repository.
    #[must_use]
    pub fn new((id, did, handle): (AccountId, Did, Handle), key: StoredKey, created: Micros) -> Self {
        Self {
            id,
            did,
            handle,
            key,
            created,
            standing: StatusFlags::default(),
            announced: None,
            head: None,
            blocks: Extent::default(),
            credentials: Credentials::default(),
        }
    }

    /// The current status for an `#account` event.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.standing.position()
    }

    /// Checks that the account's repository and blobs are served. They are served exactly while it is announced as
    /// active, because relays fetch what was announced. See `docs/pds/accounts.md`.
    /// # Errors
    /// [`Unserved`].
    pub fn served(&self) -> Result<(), Unserved> {
        match self.position() {
            Some(Position::Active) => Ok(()),
            None | Some(Position::Inactive(Status::Deleted)) => Err(Unserved::NotFound),
            Some(Position::Inactive(status)) => Err(Unserved::Inactive(status)),
        }
    }

    /// Whether only the owner may read and export the account. This holds while it is deactivated. See
    /// `docs/pds/accounts.md`.
    #[must_use]
    pub fn owner_reads(&self) -> bool {
        let deactivated = self.standing.position_from_flags() == Position::Inactive(Status::Deactivated);
        let exists = self.position().is_some() || self.is_plc();
        deactivated && exists && !self.standing.decommissioned
    }

    /// Whether its DID document is kept by a PLC directory, so that it can move between servers.
    #[must_use]
    pub fn is_plc(&self) -> bool {
        self.did.as_str().starts_with("did:plc:")
    }

    /// The latest commit of a writable account, if no event has announced it. The next event needs its block.
    #[must_use]
    pub fn unannounced_head(&self) -> Option<Cid> {
        self.head.filter(|head| !head.sent && self.standing.may_write()).map(|head| head.commit)
    }

    /// Sets the status flags. An erased account keeps its names but loses its blocks and credentials.
    pub(crate) fn set_flags(&mut self, flags: StatusFlags) {
        self.standing = flags;
        if flags.erased {
            self.blocks.release(self.blocks.end);
            self.credentials = Credentials::default();
        }
    }

    /// Records that an event announced the commit with this revision.
    pub(crate) fn note_sent(&mut self, rev: Tid) {
        if let Some(head) = self.head.as_mut().filter(|head| head.rev == rev) {
            head.sent = true;
        }
    }

    /// Encodes the row.
    pub fn encode(&self, out: &mut Writer) {
        out.u16(VERSION).u64(self.id.0).bytes(self.did.as_str().as_bytes()).bytes(self.handle.as_str().as_bytes());
        self.key.encode(out);
        out.u64(self.created.0);
        self.standing.encode(out);
        Position::encode_option(self.announced, out);
        out.option(self.head.as_ref(), |out, head| head.encode(out));
        out.u64(self.blocks.front).u64(self.blocks.end).u64(self.blocks.compacted_bytes);
        self.credentials.encode(out);
    }

    /// Decodes a row.
    /// # Errors
    /// The row is corrupt or has an unknown version.
    pub fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.u16()? {
            VERSION => {}
            version => return Err(DecodeError::Version(version)),
        }
        Ok(Self {
            id: AccountId::decode(input)?,
            did: input.string()?.parse().map_err(|_| DecodeError::Invalid("DID"))?,
            handle: input.string()?.parse().map_err(|_| DecodeError::Invalid("handle"))?,
            key: StoredKey::decode(input)?,
            created: Micros(input.u64()?),
            standing: StatusFlags::decode(input)?,
            announced: Position::decode_option(input)?,
            head: input.option(Head::decode)?,
            blocks: Extent::decode(input)?,
            credentials: Credentials::decode(input)?,
        })
    }
}

pub(crate) fn encode_cid(cid: &Cid, out: &mut Writer) {
    out.raw(&cid.to_bytes());
}

pub(crate) fn decode_cid(input: &mut Reader) -> Result<Cid, DecodeError> {
    let bytes: [u8; highwater_repo::cid::CID_BYTES] = input.array()?;
    Cid::from_bytes(&bytes).map_err(|_| DecodeError::Invalid("CID"))
}

pub(crate) fn encode_tid(tid: Tid, out: &mut Writer) {
    out.u64(tid.bits());
}

pub(crate) fn decode_tid(input: &mut Reader) -> Result<Tid, DecodeError> {
    Tid::from_bits(input.u64()?).ok_or(DecodeError::Invalid("TID"))
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::StatusFlags as Standing;

//! The commands of the control plane, and their encoding.

use crate::credential::{KeyId, SqsCredential};
use crate::limits::{BUCKETS_MAX, PREFIXES_MAX};
use crate::record::{
    oldest_version, put_sqs, put_text, put_texts, put_time, take_scopes, take_sqs, take_texts, take_time, take_version,
};
use crate::resource::{PerResource, Resource};
use crate::scope::Scopes;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::{Digest, Millis};

/// One replicated change. The proposer supplies the time and all random values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The leader's wall clock when it proposed this.
    pub at: Millis,
    /// What to do.
    pub operation: Operation,
}

/// What a change does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Creates a key.
    CreateKey(CreateKey),
    /// Permanently revokes a key. It remains listed.
    RevokeKey {
        /// The key.
        id: KeyId,
        /// Whether to allow revoking the last admin key, or the last key of all.
        last: bool,
    },
    /// Sets a key's expiry.
    ExpireKey {
        /// The key.
        id: KeyId,
        /// The expiry time, or `None` to remove it.
        expires: Option<Millis>,
    },
    /// Creates an account, or confirms that one with the same plan and buckets exists.
    CreateAccount(CreateAccount),
    /// Changes an account.
    PatchAccount(PatchAccount),
    /// Creates a plan, or confirms that one with the same limits exists.
    CreatePlan {
        /// A random number for its store key.
        number: u64,
        /// Its name.
        name: String,
        /// Its limits. [`Change::Keep`] means unlimited or, for a counted resource, the default.
        limits: PlanChanges,
    },
    /// Changes a plan's limits, with immediate effect on all its accounts.
    PatchPlan {
        /// The plan.
        name: String,
        /// The new limits.
        limits: PlanChanges,
    },
    /// Removes an account that has no buckets and no unrevoked keys.
    DeleteAccount {
        /// The account.
        name: String,
    },
    /// Removes a plan that no account has.
    DeletePlan {
        /// The plan.
        name: String,
    },
    /// Gives a key an SQS credential, in place of any that it had.
    SetSqsCredential {
        /// The key.
        id: KeyId,
        /// The random credential.
        credential: SqsCredential,
    },
    /// Records the public key that verifies a key's tokens.
    SetTokenKey {
        /// The key.
        id: KeyId,
        /// An Ed25519 public key.
        token_key: [u8; 32],
    },
    /// Removes a batch of the keys that expired first. The outcome is the last of them, or `KeyNotFound`.
    RemoveExpiredKeys {
        /// Only keys that had expired by this time.
        by: Millis,
    },
}

impl Operation {
    /// Whether it is encoded in version 3, which every node must support before it is proposed.
    #[must_use]
    pub fn needs_version_3(&self) -> bool {
        matches!(self, Self::SetTokenKey { .. } | Self::RemoveExpiredKeys { .. })
    }

    fn version(&self) -> u16 {
        oldest_version(self.needs_version_2(), self.needs_version_3())
    }

    /// Whether it is encoded in version 2, which every node must support before it is proposed.
    #[must_use]
    pub fn needs_version_2(&self) -> bool {
        match self {
            Self::CreatePlan { limits, .. } | Self::PatchPlan { limits, .. } => limits.changes_counts(),
            Self::SetSqsCredential { .. } => true,
            _ => false,
        }
    }
}

/// A new key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateKey {
    /// A random ID. The key gets the first free ID from this one on.
    pub id: KeyId,
    /// The hash of its random secret.
    pub secret: Digest,
    /// What it may do.
    pub scopes: Scopes,
    /// The path prefixes it may access. Empty means all.
    pub prefixes: Vec<String>,
    /// Its account.
    pub account: Option<String>,
    /// Its expiry time.
    pub expires: Option<Millis>,
    /// A free-text note.
    pub note: String,
    /// The request ID, which makes creation idempotent.
    pub request: Option<String>,
}

/// A new account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateAccount {
    /// A random number for its store key.
    pub number: u64,
    /// Its name.
    pub name: String,
    /// The name of an existing plan.
    pub plan: String,
    /// Its buckets.
    pub buckets: Vec<String>,
}

/// Changes to an account. Absent fields are unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatchAccount {
    /// The account.
    pub name: String,
    /// Its new plan.
    pub plan: Option<String>,
    /// Its new buckets, in place of those it had.
    pub buckets: Option<Vec<String>>,
    /// Whether its keys are rejected.
    pub revoked: Option<bool>,
}

/// A change to one limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Change {
    /// Leave it unchanged.
    #[default]
    Keep,
    /// Remove the limit.
    Clear,
    /// Set it to this value.
    Set(u64),
}

impl Change {
    /// Applies the change.
    #[must_use]
    pub fn apply(self, limit: Option<u64>) -> Option<u64> {
        match self {
            Self::Keep => limit,
            Self::Clear => None,
            Self::Set(limit) => Some(limit),
        }
    }
}

/// Changes to each limit of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PlanChanges {
    /// Of [`crate::PlanLimits::storage_bytes_max`].
    pub storage_bytes_max: Change,
    /// Of [`crate::PlanLimits::requests_per_second`].
    pub requests_per_second: Change,
    /// Of [`crate::PlanLimits::requests_burst`].
    pub requests_burst: Change,
    /// Of [`crate::PlanLimits::append_bytes_per_second`].
    pub append_bytes_per_second: Change,
    /// Of [`crate::PlanLimits::replicas`].
    pub replicas: Change,
    /// Of [`crate::PlanLimits::counts`]. [`Change::Clear`] restores the default.
    pub counts: PerResource<Change>,
}

impl PlanChanges {
    fn changes_counts(&self) -> bool {
        self.counts != PerResource::default()
    }

    /// The changes of version 1, in encoding order.
    pub(crate) fn all(&self) -> [Change; 5] {
        let Self { storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas, .. } =
            *self;
        [storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas]
    }

    fn of(all: [Change; 5], counts: PerResource<Change>) -> Self {
        let [storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas] = all;
        Self { storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas, counts }
    }
}

const CREATE_KEY: u8 = 1;
const REVOKE_KEY: u8 = 2;
const EXPIRE_KEY: u8 = 3;
const CREATE_ACCOUNT: u8 = 4;
const PATCH_ACCOUNT: u8 = 5;
const CREATE_PLAN: u8 = 6;
const PATCH_PLAN: u8 = 7;
const DELETE_ACCOUNT: u8 = 8;
const DELETE_PLAN: u8 = 9;
const SET_SQS_CREDENTIAL: u8 = 10;
const SET_TOKEN_KEY: u8 = 11;
const REMOVE_EXPIRED_KEYS: u8 = 12;

impl Command {
    /// Encodes the command for the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_behind(&[])
    }

    /// Like [`Command::encode`], after an enclosing record's header.
    #[must_use]
    pub fn encode_behind(&self, header: &[u8]) -> Vec<u8> {
        let mut w = Writer::new();
        w.raw(header).u16(self.operation.version()).u64(self.at.0);
        match &self.operation {
            Operation::CreateKey(key) => {
                w.u8(CREATE_KEY).u64(key.id.get()).raw(&key.secret.0).u16(key.scopes.bits());
                put_texts(&mut w, &key.prefixes);
                w.option(key.account.as_deref(), put_text).option(key.expires, put_time);
                w.bytes(key.note.as_bytes()).option(key.request.as_deref(), put_text);
            }
            Operation::RevokeKey { id, last } => {
                w.u8(REVOKE_KEY).u64(id.get()).bool(*last);
            }
            Operation::ExpireKey { id, expires } => {
                w.u8(EXPIRE_KEY).u64(id.get()).option(*expires, put_time);
            }
            Operation::CreateAccount(account) => {
                w.u8(CREATE_ACCOUNT).u64(account.number).bytes(account.name.as_bytes());
                put_texts(w.bytes(account.plan.as_bytes()), &account.buckets);
            }
            Operation::PatchAccount(patch) => {
                w.u8(PATCH_ACCOUNT).bytes(patch.name.as_bytes()).option(patch.plan.as_deref(), put_text);
                w.option(patch.buckets.as_deref(), put_texts).option(patch.revoked, |w, revoked| {
                    w.bool(revoked);
                });
            }
            Operation::CreatePlan { number, name, limits } => {
                put_changes(w.u8(CREATE_PLAN).u64(*number).bytes(name.as_bytes()), limits);
            }
            Operation::PatchPlan { name, limits } => put_changes(w.u8(PATCH_PLAN).bytes(name.as_bytes()), limits),
            Operation::DeleteAccount { name } => {
                w.u8(DELETE_ACCOUNT).bytes(name.as_bytes());
            }
            Operation::DeletePlan { name } => {
                w.u8(DELETE_PLAN).bytes(name.as_bytes());
            }
            Operation::SetSqsCredential { id, credential } => {
                put_sqs(w.u8(SET_SQS_CREDENTIAL).u64(id.get()), credential)
            }
            Operation::SetTokenKey { id, token_key } => {
                w.u8(SET_TOKEN_KEY).u64(id.get()).raw(token_key);
            }
            Operation::RemoveExpiredKeys { by } => put_time(w.u8(REMOVE_EXPIRED_KEYS), *by),
        }
        w.into_vec()
    }

    /// Decodes a command. Every command that [`crate::Machine`] accepts must round-trip, so that no committed command
    /// can stop the group.
    /// # Errors
    /// `Version` for a newer version, or another decoding error.
    pub fn decode(record: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(record);
        let version = take_version(&mut r)?;
        let version_2 = version == 2;
        let at = Millis(r.u64()?);
        let operation = match r.u8()? {
            CREATE_KEY => Operation::CreateKey(CreateKey {
                id: take_id(&mut r)?,
                secret: Digest(r.array()?),
                scopes: take_scopes(&mut r)?,
                prefixes: take_texts(&mut r, PREFIXES_MAX, "prefixes")?,
                account: r.option(Reader::string)?,
                expires: r.option(take_time)?,
                note: r.string()?,
                request: r.option(Reader::string)?,
            }),
            REVOKE_KEY => Operation::RevokeKey { id: take_id(&mut r)?, last: r.bool()? },
            EXPIRE_KEY => Operation::ExpireKey { id: take_id(&mut r)?, expires: r.option(take_time)? },
            CREATE_ACCOUNT => Operation::CreateAccount(CreateAccount {
                number: r.u64()?,
                name: r.string()?,
                plan: r.string()?,
                buckets: take_texts(&mut r, BUCKETS_MAX, "buckets")?,
            }),
            PATCH_ACCOUNT => Operation::PatchAccount(PatchAccount {
                name: r.string()?,
                plan: r.option(Reader::string)?,
                buckets: r.option(|r| take_texts(r, BUCKETS_MAX, "buckets"))?,
                revoked: r.option(Reader::bool)?,
            }),
            CREATE_PLAN => {
                Operation::CreatePlan { number: r.u64()?, name: r.string()?, limits: take_changes(&mut r, version_2)? }
            }
            PATCH_PLAN => Operation::PatchPlan { name: r.string()?, limits: take_changes(&mut r, version_2)? },
            DELETE_ACCOUNT => Operation::DeleteAccount { name: r.string()? },
            DELETE_PLAN => Operation::DeletePlan { name: r.string()? },
            SET_SQS_CREDENTIAL => Operation::SetSqsCredential { id: take_id(&mut r)?, credential: take_sqs(&mut r)? },
            SET_TOKEN_KEY => Operation::SetTokenKey { id: take_id(&mut r)?, token_key: r.array()? },
            REMOVE_EXPIRED_KEYS => Operation::RemoveExpiredKeys { by: take_time(&mut r)? },
            _ => return Err(DecodeError::Invalid("operation")),
        };
        if version != operation.version() {
            return Err(DecodeError::Invalid("version"));
        }
        r.finish()?;
        Ok(Self { at, operation })
    }
}

fn take_id(r: &mut Reader) -> Result<KeyId, DecodeError> {
    let number = r.u64()?;
    if number > KeyId::NUMBER_MAX { Err(DecodeError::Invalid("key id")) } else { Ok(KeyId::new(number)) }
}

fn put_changes(w: &mut Writer, changes: &PlanChanges) {
    let counted = if changes.changes_counts() { Resource::ALL } else { &[] };
    for change in changes.all().into_iter().chain(counted.iter().map(|resource| changes.counts[*resource])) {
        match change {
            Change::Keep => w.u8(0),
            Change::Clear => w.u8(1),
            Change::Set(limit) => w.u8(2).u64(limit),
        };
    }
}

fn take_changes(r: &mut Reader, version_2: bool) -> Result<PlanChanges, DecodeError> {
    let mut all = [Change::Keep; 5];
    for change in &mut all {
        *change = take_change(r)?;
    }
    let mut counts = PerResource::default();
    if version_2 {
        for resource in Resource::ALL {
            counts[*resource] = take_change(r)?;
        }
    }
    Ok(PlanChanges::of(all, counts))
}

fn take_change(r: &mut Reader) -> Result<Change, DecodeError> {
    match r.u8()? {
        0 => Ok(Change::Keep),
        1 => Ok(Change::Clear),
        2 => Ok(Change::Set(r.u64()?)),
        _ => Err(DecodeError::Invalid("change")),
    }
}

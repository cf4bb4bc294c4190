//! Keys, accounts and plans, and their stored form. See `docs/formats/control.md`.

use crate::credential::{KeyId, SqsCredential};
use crate::limits::{BUCKETS_MAX, PREFIXES_MAX};
use crate::resource::{PerResource, Resource};
use crate::scope::Scopes;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_base::{Digest, Millis};
use serde::{Deserialize, Serialize};

/// A key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// Its ID.
    pub id: KeyId,
    /// The hash of its secret.
    pub secret: Digest,
    /// What it may do.
    pub scopes: Scopes,
    /// The path prefixes it may access. Empty means all.
    pub prefixes: Vec<String>,
    /// Its account. The key can access only that account's buckets, and its requests count against that account's plan.
    pub account: Option<String>,
    /// The creation time.
    pub created: Millis,
    /// The expiry time.
    pub expires: Option<Millis>,
    /// When it was revoked.
    pub revoked: Option<Millis>,
    /// A free-text note.
    pub note: String,
    /// The ID of the request that created it, which makes creation idempotent.
    pub request: Option<String>,
    /// Its credential for the SQS endpoint. Revocation removes it.
    #[serde(skip)]
    pub sqs: Option<SqsCredential>,
    /// The Ed25519 public key that verifies its tokens, from its first token on.
    #[serde(skip)]
    pub token_key: Option<[u8; 32]>,
}

impl Key {
    /// Whether it is valid at `at`.
    #[must_use]
    pub fn is_active(&self, at: Millis) -> bool {
        self.revoked.is_none() && !self.is_expired(at)
    }

    /// Whether it has expired at `at`.
    #[must_use]
    pub fn is_expired(&self, at: Millis) -> bool {
        self.expires.is_some_and(|expires| at >= expires)
    }
}

/// A tenant, which owns buckets and has a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Its name.
    pub name: String,
    /// The name of its plan.
    pub plan: String,
    /// Its buckets. Each bucket has at most one owner.
    pub buckets: Vec<String>,
    /// The creation time.
    pub created: Millis,
    /// When its keys were suspended. This can be undone.
    pub revoked: Option<Millis>,
    /// Its object in the store.
    pub(crate) object: u64,
}

/// The quotas of a plan. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PlanLimits {
    /// The total size of an account's buckets.
    pub storage_bytes_max: Option<u64>,
    /// The average request rate over all of an account's keys.
    pub requests_per_second: Option<u64>,
    /// The request burst size. It defaults to one second's worth.
    pub requests_burst: Option<u64>,
    /// The average append rate.
    pub append_bytes_per_second: Option<u64>,
    /// The number of replicas of an account's new spools.
    pub replicas: Option<u64>,
    /// The limits of counted resources. Here `None` means the default; see [`Self::limit`].
    #[serde(skip)]
    pub counts: PerResource<Option<u64>>,
}

/// A named set of limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Its name.
    pub name: String,
    /// Its limits.
    pub limits: PlanLimits,
    /// The creation time.
    pub created: Millis,
    /// Its object in the store.
    pub(crate) object: u64,
}

/// Version 2 adds SQS credentials and counted resources, and version 3 tokens and the removal of expired keys. Commands
/// and records use the oldest version that holds them.
pub(crate) fn oldest_version(needs_2: bool, needs_3: bool) -> u16 {
    match (needs_2, needs_3) {
        (_, true) => 3,
        (true, false) => 2,
        (false, false) => 1,
    }
}

pub(crate) fn take_version(r: &mut Reader) -> Result<u16, DecodeError> {
    match r.u16()? {
        version @ 1..=3 => Ok(version),
        other => Err(DecodeError::Version(other)),
    }
}

const KIND_KEY: u8 = 1;
const KIND_ACCOUNT: u8 = 2;
const KIND_PLAN: u8 = 3;

/// An object key has the record kind above a 60-bit number.
const KIND_SHIFT: u32 = 60;

/// A stored record of any kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Record {
    Key(Key),
    Account(Account),
    Plan(Plan),
}

/// The object key (store key) of an API key.
pub(crate) fn key_object(id: KeyId) -> u64 {
    u64::from(KIND_KEY) << KIND_SHIFT | id.get()
}

/// The object key of an account.
pub(crate) fn account_object(number: u64) -> u64 {
    u64::from(KIND_ACCOUNT) << KIND_SHIFT | KeyId::new(number).get()
}

/// The object key of a plan.
pub(crate) fn plan_object(number: u64) -> u64 {
    u64::from(KIND_PLAN) << KIND_SHIFT | KeyId::new(number).get()
}

impl Key {
    pub(crate) fn encode(&self) -> Bytes {
        let mut w = Writer::new();
        w.u16(oldest_version(self.sqs.is_some(), self.token_key.is_some()))
            .u8(KIND_KEY)
            .raw(&self.secret.0)
            .u16(self.scopes.bits());
        put_texts(&mut w, &self.prefixes);
        w.option(self.account.as_deref(), put_text).u64(self.created.0);
        w.option(self.expires, put_time).option(self.revoked, put_time);
        w.bytes(self.note.as_bytes()).option(self.request.as_deref(), put_text);
        if let Some(token_key) = &self.token_key {
            w.option(self.sqs.as_ref(), put_sqs).raw(token_key);
        } else if let Some(sqs) = &self.sqs {
            put_sqs(&mut w, sqs);
        }
        w.into_vec().into()
    }
}

impl Account {
    pub(crate) fn encode(&self) -> Bytes {
        let mut w = Writer::new();
        w.u16(1).u8(KIND_ACCOUNT).bytes(self.name.as_bytes()).bytes(self.plan.as_bytes());
        put_texts(&mut w, &self.buckets);
        w.u64(self.created.0).option(self.revoked, put_time);
        w.into_vec().into()
    }
}

impl Plan {
    pub(crate) fn encode(&self) -> Bytes {
        let mut w = Writer::new();
        w.u16(oldest_version(self.limits.sets_counts(), false)).u8(KIND_PLAN).bytes(self.name.as_bytes());
        for limit in self.limits.all() {
            w.option(limit, put_limit);
        }
        w.u64(self.created.0);
        if self.limits.sets_counts() {
            for resource in Resource::ALL {
                w.option(self.limits.counts[*resource], put_limit);
            }
        }
        w.into_vec().into()
    }
}

impl PlanLimits {
    /// The limit of a counted resource in effect. `None` means unlimited.
    #[must_use]
    pub fn limit(&self, resource: Resource) -> Option<u64> {
        Some(self.counts[resource].unwrap_or(resource.default_limit())).filter(|limit| *limit != Resource::UNLIMITED)
    }

    pub(crate) fn sets_counts(&self) -> bool {
        self.counts != PerResource::default()
    }

    /// The limits of version 1, in encoding order.
    pub(crate) fn all(&self) -> [Option<u64>; 5] {
        let Self { storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas, .. } =
            *self;
        [storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas]
    }

    /// The inverse of [`Self::all`].
    pub(crate) fn of(all: [Option<u64>; 5], counts: PerResource<Option<u64>>) -> Self {
        let [storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas] = all;
        Self { storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas, counts }
    }
}

impl Record {
    /// Decodes a record, whose kind must match its object key.
    pub(crate) fn decode(object: u64, record: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(record);
        let version = take_version(&mut r)?;
        let kind = r.u8()?;
        if object >> KIND_SHIFT != u64::from(kind) {
            return Err(DecodeError::Invalid("object"));
        }
        let record = match kind {
            KIND_KEY => Self::Key(Key {
                id: KeyId::new(object),
                secret: Digest(r.array()?),
                scopes: take_scopes(&mut r)?,
                prefixes: take_texts(&mut r, PREFIXES_MAX, "prefixes")?,
                account: r.option(Reader::string)?,
                created: Millis(r.u64()?),
                expires: r.option(take_time)?,
                revoked: r.option(take_time)?,
                note: r.string()?,
                request: r.option(Reader::string)?,
                sqs: match version {
                    1 => None,
                    2 => Some(take_sqs(&mut r)?),
                    _ => r.option(take_sqs)?,
                },
                token_key: if version == 3 { Some(r.array()?) } else { None },
            }),
            KIND_ACCOUNT if version == 1 => Self::Account(Account {
                name: r.string()?,
                plan: r.string()?,
                buckets: take_texts(&mut r, BUCKETS_MAX, "buckets")?,
                created: Millis(r.u64()?),
                revoked: r.option(take_time)?,
                object,
            }),
            KIND_PLAN => {
                let name = r.string()?;
                let mut all = [None; 5];
                for limit in &mut all {
                    *limit = r.option(Reader::u64)?;
                }
                let created = Millis(r.u64()?);
                let mut counts = PerResource::default();
                if version == 2 {
                    for resource in Resource::ALL {
                        counts[*resource] = r.option(Reader::u64)?;
                    }
                }
                let limits = PlanLimits::of(all, counts);
                if version != oldest_version(limits.sets_counts(), false) {
                    return Err(DecodeError::Invalid("version"));
                }
                Self::Plan(Plan { name, limits, created, object })
            }
            _ => return Err(DecodeError::Invalid("kind")),
        };
        r.finish()?;
        Ok(record)
    }
}

pub(crate) fn put_text(w: &mut Writer, text: &str) {
    w.bytes(text.as_bytes());
}

fn put_limit(w: &mut Writer, limit: u64) {
    w.u64(limit);
}

pub(crate) fn put_sqs(w: &mut Writer, credential: &SqsCredential) {
    put_text(w, &credential.access_key_id);
    put_text(w, &credential.secret);
}

pub(crate) fn take_sqs(r: &mut Reader) -> Result<SqsCredential, DecodeError> {
    Ok(SqsCredential { access_key_id: r.string()?, secret: r.string()? })
}

pub(crate) fn put_time(w: &mut Writer, time: Millis) {
    w.u64(time.0);
}

pub(crate) fn put_texts(w: &mut Writer, texts: &[String]) {
    w.u16(u16::try_from(texts.len()).expect("lists are capped far below 2^16"));
    for text in texts {
        put_text(w, text);
    }
}

pub(crate) fn take_time(r: &mut Reader) -> Result<Millis, DecodeError> {
    r.u64().map(Millis)
}

pub(crate) fn take_texts(r: &mut Reader, max: usize, what: &'static str) -> Result<Vec<String>, DecodeError> {
    let count = usize::from(r.u16()?);
    if count > max {
        return Err(DecodeError::Invalid(what));
    }
    (0..count).map(|_| r.string()).collect()
}

pub(crate) fn take_scopes(r: &mut Reader) -> Result<Scopes, DecodeError> {
    Scopes::from_bits(r.u16()?).ok_or(DecodeError::Invalid("scopes"))
}

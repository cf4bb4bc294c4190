//! The PDS's in-memory state (accounts, blob metadata, sequence numbers and the event index), built by applying WAL
//! records.
//!
//! Applying a record does no I/O. It returns `Effect`s, which tell the caller what to append to the store or release.

mod invariants;

use crate::account::{Account, AccountId, Extent};
use crate::blob::{Blobs, Change, Usage};
use crate::events::Events;
use crate::frame::Kind;
use crate::private::PrivateValues;
use crate::record::{Committed, Copied, Entry, Event, Fact, Record, Restore};
use crate::sequence::{SEQ_MAX, Sequence};
use crate::time::Micros;
use crate::values::ServerValues;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_repo::Tid;
use highwater_repo::syntax::Handle;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use thiserror::Error;

/// The version of the stored state.
const VERSION: u16 = 1;
/// The version that ends with server values. It is written only if there are any.
const VERSION_WITH_VALUES: u16 = 2;

/// The progress of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restoring {
    /// The restore's ID.
    pub id: u64,
    /// When it began. Its events are kept for the full retention period.
    pub begun: Micros,
    /// New revisions must be above this one.
    pub rev_min: Option<Tid>,
    /// Accounts whose restore events are durable.
    pub progress: BTreeSet<AccountId>,
    /// Whether it has finished.
    pub done: bool,
}

/// The durable state of a PDS.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct State {
    /// All accounts. Erased ones stay, so that their names are not reused.
    pub accounts: BTreeMap<AccountId, Account>,
    /// Their blobs.
    pub blobs: BTreeMap<AccountId, Blobs>,
    blob_usage: BTreeMap<AccountId, Usage>,
    /// Their unpublished values.
    pub private: PrivateValues,
    /// The server's own values.
    pub values: ServerValues,
    /// Accounts by their DIDs.
    dids: BTreeMap<String, AccountId>,
    /// Accounts by their handles.
    handles: BTreeMap<String, AccountId>,
    /// Sequence numbers.
    pub sequence: Sequence,
    /// The index of retained events.
    pub events: Events,
    /// The newest restore.
    pub restore: Option<Restoring>,
    /// Whether relays must be asked to crawl.
    pub poke_pending: bool,
    /// The nonce of the latest startup.
    pub boot_nonce: u64,
    /// The nonce of the startup before that.
    pub boot_nonce_before: u64,
    /// The secret that signs session tokens: whether it is encrypted, and its bytes.
    pub session_secret: Option<(bool, Bytes)>,
    /// The timestamp of the latest record.
    pub newest: Micros,
    /// Rows changed since the last checkpoint.
    changed: BTreeSet<AccountId>,
    /// Blob lists changed since the last checkpoint.
    blobs_changed: BTreeSet<AccountId>,
}

/// A store operation that results from applying a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Append part of the record to the events object.
    EventKept {
        /// The destination offset.
        offset: u64,
        /// The source range in the record.
        place: Range<u32>,
    },
    /// Append part of the record to an account's blocks.
    BlocksKept {
        /// The account.
        account: AccountId,
        /// The destination offset.
        offset: u64,
        /// The source range in the record.
        place: Range<u32>,
    },
    /// Release an account's blocks below an offset.
    BlocksReleased {
        /// The account.
        account: AccountId,
        /// The new start offset.
        front: u64,
    },
    /// A blob's file can be deleted. During replay a later record may add the blob again, so check only after all
    /// records are applied.
    BlobRemoved(AccountId, highwater_repo::Cid),
}

/// The encoded rows and blob lists that a checkpoint must store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changed {
    /// Rows.
    pub rows: Vec<(AccountId, Bytes)>,
    /// Blob lists. An erased account has `None`.
    pub blobs: Vec<(AccountId, Option<Bytes>)>,
}

/// A record that is inconsistent with the state.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("a WAL record is inconsistent with the PDS state: {0}")]
pub struct Contradiction(pub String);

impl State {
    /// The totals of an account's blobs.
    #[must_use]
    pub fn blob_usage(&self, account: AccountId) -> Usage {
        self.blob_usage.get(&account).copied().unwrap_or_default()
    }

    /// An account by its DID.
    #[must_use]
    pub fn by_did(&self, did: &str) -> Option<&Account> {
        self.accounts.get(self.dids.get(did)?)
    }

    /// An account by its handle, erased ones included.
    #[must_use]
    pub fn by_handle(&self, handle: &str) -> Option<&Account> {
        self.accounts.get(self.handles.get(handle)?)
    }

    /// Accounts in the order of their DIDs.
    pub fn by_did_order(&self) -> impl Iterator<Item = &Account> {
        self.dids.values().filter_map(|id| self.accounts.get(id))
    }

    /// The minimum for new revisions, set by the latest restore. It stays in force because an account that was locked
    /// during the restore gets its fresh commit later.
    #[must_use]
    pub fn rev_min(&self) -> Option<Tid> {
        self.restore.as_ref().and_then(|restore| restore.rev_min)
    }

    /// Expires events older than `window_seconds` or beyond `bytes_max`. Events of a restore within the window are kept
    /// regardless of size. Returns the new start offset, if it moved.
    pub fn expire(&mut self, now: Micros, window_seconds: u64, bytes_max: u64) -> Option<u64> {
        let before = Micros(now.0.saturating_sub(window_seconds.saturating_mul(1_000_000)));
        let restored = self.restore.as_ref().map(|restore| restore.begun).filter(|begun| *begun > before);
        let moved = self.events.expire(before, bytes_max, restored);
        if let Some(oldest) = self.events.oldest() {
            self.sequence.forget_gaps(oldest.seq.0);
        }
        moved
    }

    /// Finds an account by its exact DID or its case-insensitive handle.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Account> {
        self.by_did(name).or_else(|| self.by_handle(&name.to_ascii_lowercase()))
    }

    /// The ID of the next account.
    #[must_use]
    pub fn next_account(&self) -> AccountId {
        AccountId(self.accounts.keys().next_back().map_or(1, |id| id.0 + 1))
    }

    /// Applies a record and returns the store operations, in order.
    /// # Errors
    /// [`Contradiction`]. The state must then be discarded.
    pub fn apply(&mut self, record: &Record) -> Result<Vec<Effect>, Contradiction> {
        self.newest = self.newest.max(record.at);
        let (mut effects, mut last_event) = (Vec::new(), None);
        for entry in &record.entries {
            match entry {
                Entry::Fact(fact) => {
                    check_announcement(fact, last_event)?;
                    self.apply_fact(fact, record.at, &mut effects)?;
                }
                Entry::Event(event) => {
                    last_event = Some((event.kind, event.account));
                    self.event(event, &mut effects)?;
                }
                Entry::Committed(committed) => self.commit(committed, &mut effects)?,
                Entry::Copied(copied) => self.copy(copied, &mut effects)?,
            }
        }
        Ok(effects)
    }

    fn event(&mut self, event: &Event, effects: &mut Vec<Effect>) -> Result<(), Contradiction> {
        if event.seq.0 <= self.sequence.ceiling() {
            return Err(Contradiction(format!("event {} is out of sequence", event.seq)));
        }
        if !self.accounts.contains_key(&event.account) {
            return Err(Contradiction(format!("event {} refers to unknown account {}", event.seq, event.account.0)));
        }
        let offset = self.events.push(event);
        self.sequence.note(event.seq);
        effects.push(Effect::EventKept { offset, place: event.place.clone() });
        Ok(())
    }

    fn apply_fact(&mut self, fact: &Fact, at: Micros, effects: &mut Vec<Effect>) -> Result<(), Contradiction> {
        match fact {
            Fact::Created(account) => self.create(account)?,
            Fact::Standing(id, flags) => {
                let account = self.account(*id)?;
                account.set_flags(*flags);
                if flags.erased {
                    effects.push(Effect::BlocksReleased { account: *id, front: account.blocks.end });
                    self.erase_blobs(*id, effects);
                    self.private.erase(*id);
                    self.free_handle(*id);
                }
            }
            Fact::Announced(id, position) => self.account(*id)?.announced = Some(*position),
            Fact::HeadSent(id, rev) => self.account(*id)?.note_sent(*rev),
            Fact::Credentials(id, change) => self.account(*id)?.credentials.apply(change),
            Fact::Blob(id, change) => self.change_blobs(*id, change, effects)?,
            Fact::Private(id, name, value) => {
                if !self.account(*id)?.standing.erased {
                    self.private.set(*id, name, value);
                }
            }
            Fact::Handle(id, handle) => self.rename(*id, handle)?,
            Fact::Key(id, key) => self.account(*id)?.key = key.clone(),
            Fact::ServerValue(value) => self.values.set(value, at),
            Fact::Floor(floor) if *floor > SEQ_MAX => {
                return Err(Contradiction(format!("floor {floor} exceeds the maximum sequence number")));
            }
            Fact::Floor(floor) => self.sequence.raise(*floor),
            Fact::Restore(step) => self.restore(*step, at)?,
            Fact::PokePending(pending) => self.poke_pending = *pending,
            Fact::Booted(nonce) => self.boot_nonce_before = std::mem::replace(&mut self.boot_nonce, *nonce),
            Fact::SessionSecret { sealed, secret } => self.session_secret = Some((*sealed, secret.clone())),
        }
        Ok(())
    }

    /// Returns a row for modification, and marks it as changed.
    fn account(&mut self, id: AccountId) -> Result<&mut Account, Contradiction> {
        self.changed.insert(id);
        self.accounts.get_mut(&id).ok_or_else(|| Contradiction(format!("unknown account {}", id.0)))
    }

    fn create(&mut self, account: &Account) -> Result<(), Contradiction> {
        if self.is_taken(account) {
            return Err(Contradiction(format!("{} or its handle is taken", account.did)));
        }
        self.insert(account.clone());
        self.changed.insert(account.id);
        Ok(())
    }

    /// An erased `did:plc` account holds no names, because its DID may return.
    fn is_taken(&self, account: &Account) -> bool {
        let did_taken = self.by_did(account.did.as_str()).is_some_and(|other| !is_erased_plc(other));
        let names_taken = did_taken || self.handles.contains_key(account.handle.as_str());
        self.accounts.contains_key(&account.id) || names_taken && !is_erased_plc(account)
    }

    fn insert(&mut self, account: Account) {
        let newest = self.dids.entry(account.did.as_str().to_owned()).or_insert(account.id);
        *newest = account.id.max(*newest);
        if !is_erased_plc(&account) {
            self.handles.insert(account.handle.as_str().to_owned(), account.id);
        }
        self.accounts.insert(account.id, account);
    }

    fn free_handle(&mut self, id: AccountId) {
        if self.accounts.get(&id).is_some_and(is_erased_plc) {
            self.handles.retain(|_, owner| *owner != id);
        }
    }

    fn rename(&mut self, id: AccountId, handle: &Handle) -> Result<(), Contradiction> {
        if self.handles.get(handle.as_str()).is_some_and(|owner| *owner != id) {
            return Err(Contradiction(format!("the handle {handle} is taken")));
        }
        let old = std::mem::replace(&mut self.account(id)?.handle, handle.clone());
        self.handles.remove(old.as_str());
        self.handles.insert(handle.as_str().to_owned(), id);
        Ok(())
    }

    /// Invalidates single-use values, refresh tokens and OAuth sessions, which may have been used or revoked after the
    /// backup was taken.
    fn revoke_grants(&mut self, at: Micros) {
        self.values.revoke_single_use();
        for account in self.accounts.values_mut().filter(|account| !account.credentials.sessions.is_empty()) {
            account.credentials.revoke_refresh_tokens(at);
            self.changed.insert(account.id);
        }
    }

    fn change_blobs(&mut self, id: AccountId, change: &Change, effects: &mut Vec<Effect>) -> Result<(), Contradiction> {
        let Some(account) = self.accounts.get(&id) else {
            return Err(Contradiction(format!("unknown account {}", id.0)));
        };
        if account.standing.erased {
            // The upload was in progress when the account was erased.
            if let Change::Uploaded { cid, .. } = change {
                effects.push(Effect::BlobRemoved(id, *cid));
            }
            return Ok(());
        }
        self.blobs_changed.insert(id);
        let blobs = self.blobs.entry(id).or_default();
        self.blob_usage.entry(id).or_default().apply(blobs, change);
        if let Change::Removed(cid) = change
            && !blobs.0.contains_key(cid)
        {
            effects.push(Effect::BlobRemoved(id, *cid));
        }
        Ok(())
    }

    fn erase_blobs(&mut self, id: AccountId, effects: &mut Vec<Effect>) {
        if let Some(blobs) = self.blobs.remove(&id) {
            self.blob_usage.remove(&id);
            self.blobs_changed.insert(id);
            effects.extend(blobs.0.into_keys().map(|cid| Effect::BlobRemoved(id, cid)));
        }
    }

    fn commit(&mut self, committed: &Committed, effects: &mut Vec<Effect>) -> Result<(), Contradiction> {
        let account = self.account(committed.account)?;
        if account.standing.erased {
            return Err(Contradiction(format!("{} has a commit after its erasure", account.did)));
        }
        if account.head.is_some_and(|head| committed.head.rev <= head.rev) {
            return Err(Contradiction(format!("{} has a revision that is not newer", account.did)));
        }
        account.head = Some(committed.head);
        effects.push(append_blocks(committed.account, &mut account.blocks, &committed.place));
        Ok(())
    }

    fn copy(&mut self, copied: &Copied, effects: &mut Vec<Effect>) -> Result<(), Contradiction> {
        let account = self.account(copied.account)?;
        effects.push(append_blocks(copied.account, &mut account.blocks, &copied.place));
        // If the account was erased during the compaction, release the copied blocks too.
        let front = if account.standing.erased { Some(account.blocks.end) } else { copied.front };
        if let Some(front) = front.filter(|front| *front > account.blocks.front) {
            if front > account.blocks.end {
                return Err(Contradiction(format!(
                    "blocks of {} are released up to invalid offset {front}",
                    account.did
                )));
            }
            account.blocks.release(front);
            effects.push(Effect::BlocksReleased { account: copied.account, front });
        }
        Ok(())
    }

    fn restore(&mut self, step: Restore, at: Micros) -> Result<(), Contradiction> {
        if matches!(step, Restore::Begun { .. }) {
            self.revoke_grants(at);
        }
        match (step, &mut self.restore) {
            (Restore::Begun { id, rev_min }, restore) => {
                *restore = Some(Restoring { id, begun: at, rev_min, progress: BTreeSet::new(), done: false });
            }
            (Restore::Progress { id, account }, Some(restore)) if restore.id == id => {
                restore.progress.insert(account);
            }
            (Restore::Done { id }, Some(restore)) if restore.id == id => restore.done = true,
            (step, _) => return Err(Contradiction(format!("restore step {step:?} without a restore in progress"))),
        }
        Ok(())
    }

    /// What changed since the last call.
    pub fn take_changed(&mut self) -> Changed {
        let rows = std::mem::take(&mut self.changed).into_iter().filter_map(|id| {
            let mut out = Writer::new();
            self.accounts.get(&id)?.encode(&mut out);
            Some((id, out.into_vec().into()))
        });
        let rows: Vec<_> = rows.collect();
        let lists = std::mem::take(&mut self.blobs_changed).into_iter().map(|id| {
            let list = self.blobs.get(&id).map(|blobs| {
                let mut out = Writer::new();
                blobs.encode(&mut out);
                Bytes::from(out.into_vec())
            });
            (id, list)
        });
        Changed { rows, blobs: lists.collect() }
    }

    /// Encodes everything except rows and blob lists.
    #[must_use]
    pub fn encode_rest(&self) -> Bytes {
        let mut out = Writer::new();
        out.u16(if self.values.is_empty() { VERSION } else { VERSION_WITH_VALUES });
        self.sequence.encode(&mut out);
        self.events.encode(&mut out);
        out.option(self.restore.as_ref(), |out, restore| {
            out.u64(restore.id).u64(restore.begun.0).option(restore.rev_min, |out, rev| {
                out.u64(rev.bits());
            });
            out.bool(restore.done).u32(restore.progress.len() as u32);
            for account in &restore.progress {
                out.u64(account.0);
            }
        });
        out.bool(self.poke_pending).u64(self.boot_nonce).u64(self.boot_nonce_before).u64(self.newest.0);
        out.option(self.session_secret.as_ref(), |out, (sealed, secret)| {
            out.bool(*sealed).bytes(secret);
        });
        if !self.values.is_empty() {
            self.values.encode(&mut out);
        }
        out.into_vec().into()
    }

    /// Decodes the result of [`Self::encode_rest`]. Follow with [`Self::load_row`] and [`Self::load_blobs`].
    /// # Errors
    /// The bytes are corrupt or have an unknown version.
    pub fn decode_rest(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes);
        let has_values = match input.u16()? {
            VERSION => false,
            VERSION_WITH_VALUES => true,
            version => return Err(DecodeError::Version(version)),
        };
        let sequence = Sequence::decode(&mut input)?;
        let events = Events::decode(&mut input)?;
        let restore = input.option(decode_restoring)?;
        let (poke_pending, boot_nonce, boot_nonce_before) = (input.bool()?, input.u64()?, input.u64()?);
        let newest = Micros(input.u64()?);
        let session_secret = input.option(|input| Ok((input.bool()?, input.bytes()?)))?;
        let values = if has_values { ServerValues::decode(&mut input)? } else { ServerValues::default() };
        input.finish()?;
        Ok(Self {
            sequence,
            events,
            restore,
            poke_pending,
            boot_nonce,
            boot_nonce_before,
            newest,
            session_secret,
            values,
            ..Self::default()
        })
    }

    /// Loads a stored row and returns its account ID.
    /// # Errors
    /// The row is corrupt or duplicates another row's names.
    pub fn load_row(&mut self, row: Bytes) -> Result<AccountId, DecodeError> {
        let mut input = Reader::new(row);
        let account = Account::decode(&mut input)?;
        input.finish()?;
        let id = account.id;
        if self.is_taken(&account) {
            return Err(DecodeError::Invalid("names of an account"));
        }
        self.insert(account);
        Ok(id)
    }

    /// Loads a stored blob list.
    /// # Errors
    /// The list is corrupt.
    pub fn load_blobs(&mut self, account: AccountId, list: Bytes) -> Result<(), DecodeError> {
        let mut input = Reader::new(list);
        let blobs = Blobs::decode(&mut input)?;
        input.finish()?;
        self.blob_usage.insert(account, Usage::of(&blobs));
        self.blobs.insert(account, blobs);
        Ok(())
    }
}

fn is_erased_plc(account: &Account) -> bool {
    account.standing.erased && account.is_plc()
}

/// Checks that an announcement fact follows the event that it describes.
fn check_announcement(fact: &Fact, last_event: Option<(Kind, AccountId)>) -> Result<(), Contradiction> {
    let needed = match fact {
        Fact::Announced(account, _) => Some((Kind::Account, *account)),
        Fact::HeadSent(account, _) => Some((Kind::Sync, *account)),
        _ => None,
    };
    if needed.is_some() && needed != last_event {
        return Err(Contradiction(format!("{fact:?} has no matching event")));
    }
    Ok(())
}

fn decode_restoring(input: &mut Reader) -> Result<Restoring, DecodeError> {
    let (id, begun) = (input.u64()?, Micros(input.u64()?));
    let rev_min = input.option(crate::account::decode_tid)?;
    let (done, mut progress) = (input.bool()?, BTreeSet::new());
    for _ in 0..input.u32()? {
        let account = AccountId(input.u64()?);
        if progress.last().is_some_and(|last| *last >= account) {
            return Err(DecodeError::Invalid("progress of a restore"));
        }
        progress.insert(account);
    }
    Ok(Restoring { id, begun, rev_min, progress, done })
}

/// Extends an account's block range, and returns the matching store operation.
fn append_blocks(account: AccountId, blocks: &mut Extent, range: &Range<u32>) -> Effect {
    let offset = blocks.append(u64::from(range.end - range.start));
    Effect::BlocksKept { account, offset, place: range.clone() }
}

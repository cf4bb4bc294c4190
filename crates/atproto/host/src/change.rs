//! Creates accounts, changes their status and credentials, and announces them to relays again on request.
//!
//! A *fact* is one state change in a log record, and a *draft* is a transaction's facts and firehose events before they
//! are committed. Its *fallback* is the same change without the events, committed if there is no space for them.

use crate::error::{CommitError, Refused, stopped};
use crate::host::Host;
use crate::pending::{Pending, pending};
use crate::queue::QueuedTransaction;
use crate::shared::Shared;
use crate::slot::lock;
use crate::transaction::{Built, Submission, Transaction, run_transaction, run_urgent_transaction};
use crate::types::NewAccount;
use bytes::Bytes;
use highwater_pds::account::{Position, StoredKey};
use highwater_pds::lifecycle::{self, Change, Transition};
use highwater_pds::names::{NameError, Names, is_taken};
use highwater_pds::{Account, AccountId, Caller, Draft, Fact, Signer, boot, credentials, transaction};
use highwater_repo::Tree;
use highwater_repo::key::{Curve, SigningKey};
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Attempts to generate a signing key. A random value is invalid with probability 2^-128.
const KEY_ATTEMPTS_MAX: usize = 4;

type PendingResult<T> = Pending<Result<T, Refused>>;

impl From<highwater_pds::Refused> for Refused {
    fn from(refused: highwater_pds::Refused) -> Self {
        Self::Turn(refused)
    }
}

/// Why a new account's names could not be reserved.
enum ReserveError {
    Refused(Refused),
    /// A pending account has reserved the handle. It is taken only if that account's creation succeeds.
    TakenBy(Arc<AtomicBool>, Refused),
}

impl From<Refused> for ReserveError {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl Host {
    /// Creates an account.
    pub fn create_account(&self, new: NewAccount) -> PendingResult<AccountId> {
        self.create(&new).unwrap_or_else(|refused| Pending::ready(Err(refused)))
    }

    fn create(&self, new: &NewAccount) -> Result<PendingResult<AccountId>, Refused> {
        let shared = &self.shared;
        let key = self.generate_key(new.curve)?;
        let (sealed, secret) = shared.seal(&key.secret());
        let stored = StoredKey { curve: new.curve, public: key.public().multibase(), sealed, secret };
        // Hold the lock until the transaction is queued. Of two requests for one handle, the loser's rejection is then
        // queued after the winner's transaction.
        let _naming = lock(&shared.creation_lock);
        let (id, named) = match self.reserve_names(new) {
            Ok(given) => given,
            Err(ReserveError::Refused(refused)) => return Err(refused),
            Err(ReserveError::TakenBy(other, refused)) => return self.reject_after(other, refused),
        };
        let at = shared.now();
        let mut row = Account::new((id, named.names.did.clone(), named.names.handle.clone()), stored, at);
        if let Some(hash) = &new.password_hash {
            row.credentials.apply(&credentials::Change::Password(hash.clone()));
        }
        let signer = Signer { key: &key, clock_id: shared.clock_id, rev_min: shared.state().rev_min() };
        let activate = new.activate.then_some(shared.options.announce);
        let (sender, waiting) = pending(stopped);
        let Transition { draft, fallback } = lifecycle::create(row, activate, &signer, at)?;
        // `chain` is a flag shared by dependent transactions: once one of them is rejected, so are the later ones.
        let chain = Some(Arc::clone(&named.refused));
        let done = Box::new(move |result: Result<(), CommitError>| {
            drop(named);
            sender.send(result.map(|()| id).map_err(Refused::from));
        });
        // No other transaction can build on this one before it is durable, because the account is not visible yet.
        shared.queue.push(QueuedTransaction { slot: None, chain, draft, fallback, urgent: false, tree: None, done })?;
        Ok(waiting)
    }

    /// Returns `refused` once the conflicting transaction is durable. If that one fails, the caller gets its error
    /// instead and can retry.
    fn reject_after(&self, other: Arc<AtomicBool>, refused: Refused) -> Result<PendingResult<AccountId>, Refused> {
        let (sender, waiting) = pending(stopped);
        let done = Box::new(move |result: Result<(), CommitError>| {
            sender.send(Err(result.map_or_else(Refused::from, |()| refused)));
        });
        let (chain, draft) = (Some(other), Draft::new(self.now()));
        let transaction =
            QueuedTransaction { slot: None, chain, draft, fallback: None, urgent: false, tree: None, done };
        self.shared.queue.push(transaction)?;
        Ok(waiting)
    }

    pub(crate) fn generate_key(&self, curve: Curve) -> Result<SigningKey, Refused> {
        let draw = || {
            let mut secret = [0; 32];
            let mut random = lock(&self.shared.random);
            secret.as_chunks_mut::<8>().0.iter_mut().for_each(|part| *part = random.next_u64().to_le_bytes());
            SigningKey::from_secret(curve, &secret).ok()
        };
        let key = (0..KEY_ATTEMPTS_MAX).find_map(|_| draw());
        key.ok_or_else(|| {
            Refused::Undrawn("cannot generate a signing key: the system's random number generator is faulty".into())
        })
    }

    /// Reserves an unused account ID, DID and handle until the account is created or rejected.
    fn reserve_names(&self, new: &NewAccount) -> Result<(AccountId, NameReservation), ReserveError> {
        let shared = &self.shared;
        let (state, mut reserved_names) = (shared.state(), lock(&shared.reserved_names));
        let pending_owner = RefCell::new(None);
        let taken = |name: &str| {
            if is_taken(&state, name) {
                return true;
            }
            let Some(owner) = reserved_names.taken.get(name) else { return false };
            *pending_owner.borrow_mut() = Some(Arc::clone(owner));
            true
        };
        let handle = new.handle.as_ref().map(|handle| handle.as_str());
        let names = shared.zone.give(handle, taken, || shared.random_u64()).map_err(|error| match error {
            NameError::Taken(handle) => match pending_owner.take() {
                Some(other) => ReserveError::TakenBy(other, Refused::Taken(handle)),
                None => Refused::Taken(handle).into(),
            },
            NameError::Exhausted => Refused::Undrawn(error.to_string()).into(),
            other => Refused::Invalid(other.to_string()).into(),
        })?;
        let id = state.next_account().0.max(reserved_names.next);
        if id > AccountId::MAX {
            return Err(Refused::Undrawn("cannot create an account: account numbers are exhausted".into()).into());
        }
        reserved_names.next = id + 1;
        let refused = Arc::<AtomicBool>::default();
        for name in [names.did.to_string(), names.handle.to_string()] {
            reserved_names.taken.insert(name, Arc::clone(&refused));
        }
        Ok((AccountId(id), NameReservation { shared: Arc::clone(shared), names, refused }))
    }

    /// Applies a status change, such as locking, unlocking or erasing the account. Returns `false` if it was already
    /// applied and announced.
    pub fn change(&self, caller: impl Into<Caller>, change: Change) -> PendingResult<bool> {
        // Only restrictions may use the space reserved in a nearly full WAL. Changes that restore access can wait.
        let urgent = change.is_restriction();
        let build = move |open_transaction: &mut Transaction<'_>| build_change(open_transaction, change, urgent);
        let (caller, absent) = (caller.into(), Refused::NoAccount);
        match urgent {
            true => run_urgent_transaction(&self.shared, &caller, absent, build),
            false => run_transaction(&self.shared, &caller, absent, build),
        }
    }

    /// Blocks until a result is available. Unlike [`Pending::wait`], this also works in the simulator's virtual time.
    pub fn wait<T>(&self, pending: Pending<T>) -> T {
        self.shared.storage.wait(pending)
    }

    /// Durably records one `Fact`: a change to the caller's own credentials, blobs or private values.
    pub fn fact(&self, caller: impl Into<Caller>, fact: Fact) -> PendingResult<()> {
        self.facts(caller, vec![fact])
    }

    /// Like [`Self::fact`], for several changes in one transaction. They may include `Fact::ServerValue`, which
    /// stores a named value that belongs to the server rather than to an account.
    pub fn facts(&self, caller: impl Into<Caller>, facts: Vec<Fact>) -> PendingResult<()> {
        self.facts_from(caller, |_| facts)
    }

    /// Like [`Self::facts`], for changes that depend on the account's row. The row includes every queued change.
    pub fn facts_from(
        &self,
        caller: impl Into<Caller>,
        build: impl FnOnce(&Account) -> Vec<Fact>,
    ) -> PendingResult<()> {
        let caller = caller.into();
        let of_account = |fact: &Fact| matches!(fact, Fact::Credentials(id, _) | Fact::Blob(id, _) | Fact::Private(id, ..) if *id == caller.account);
        run_transaction(&self.shared, &caller, Refused::NoAccount, |open_transaction| {
            let row = open_transaction.row();
            let facts = build(row);
            if !facts.iter().all(|fact| of_account(fact) || matches!(fact, Fact::ServerValue(_))) {
                return Err(Refused::Invalid(
                    "this call can change only the account's own credentials, blobs and private values".into(),
                ));
            }
            if row.standing.erased {
                return Err(highwater_pds::Refused::Erased.into());
            }
            facts.iter().try_for_each(|fact| fact.check(row))?;
            let draft = facts.into_iter().fold(Draft::new(open_transaction.at), Draft::fact);
            Ok(Built { draft, submission: Submission::default(), output: () })
        })
    }

    /// Sends `#account` and `#sync` again for an active account's latest commit. No new commit is signed.
    pub fn resync(&self, account: AccountId) -> PendingResult<()> {
        self.announce_again(account, Self::resync_events)
    }

    /// Sends `#identity` and `#account`, and `#sync` if the account is active.
    pub fn introduce(&self, account: AccountId) -> PendingResult<()> {
        self.announce_again(account, |open| {
            let events = match open.row().position() {
                Some(Position::Active) => Self::resync_events(open)?,
                _ if open.row().standing.erased => return Err(highwater_pds::Refused::Erased.into()),
                _ => boot::repeat_status(open.row(), open.at)?,
            };
            Ok(boot::introduce(open.row(), events))
        })
    }

    /// Sends `#account` again.
    pub fn repeat_status(&self, account: AccountId) -> PendingResult<()> {
        self.announce_again(account, |open| Ok(boot::repeat_status(open.row(), open.at)?))
    }

    /// Sends `#account` for a relay that shows the account with a wrong status, even if it is unannounced here.
    pub fn correct_status(&self, account: AccountId) -> PendingResult<()> {
        self.announce_again(account, |open| Ok(boot::correct_status(open.row(), open.at)))
    }

    fn resync_events(open: &mut Transaction<'_>) -> Result<Draft, Refused> {
        transaction::may_write(open.row())?;
        let head = open.row().head.ok_or(highwater_pds::Refused::NotActivated)?;
        let block = open.blocks()?.get(&head.commit)?;
        Ok(boot::resync(open.row(), &block, open.at)?)
    }

    fn announce_again(
        &self,
        account: AccountId,
        build: fn(&mut Transaction<'_>) -> Result<Draft, Refused>,
    ) -> PendingResult<()> {
        run_transaction(&self.shared, &account.into(), Refused::NoAccount, |open_transaction| {
            let draft = build(open_transaction)?;
            Ok(Built { draft, submission: Submission::default(), output: () })
        })
    }
}

fn build_change(open_transaction: &mut Transaction<'_>, change: Change, urgent: bool) -> Result<Built<bool>, Refused> {
    let key = open_transaction.key()?;
    let row = open_transaction.row();
    let decide = if open_transaction.was_restored() { lifecycle::decide_restored } else { lifecycle::decide };
    let transition = decide(row, change, &open_transaction.signer(key), open_transaction.at)?;
    let Some(Transition { draft, fallback }) = transition else { return Ok(Built::nothing(open_transaction, false)) };
    let has_no_commit = row.head.is_none();
    let tree = has_no_commit.then(|| {
        let mut tree = Tree::new();
        tree.seal();
        tree
    });
    // The next transaction may need the new commit block for its own events.
    let blocks = commit_blocks(&draft);
    Ok(Built { draft, submission: Submission { fallback, urgent, tree, blocks }, output: true })
}

/// The commit blocks that a draft stores outside any event.
pub(crate) fn commit_blocks(draft: &Draft) -> std::collections::BTreeMap<highwater_repo::Cid, Bytes> {
    let mut blocks = std::collections::BTreeMap::new();
    for part in &draft.parts {
        if let highwater_pds::Part::Alone { sections, .. } = part {
            for (cid, range) in highwater_repo::car::Sections::new(sections).flatten() {
                blocks.insert(cid, sections.slice(range));
            }
        }
    }
    blocks
}

/// Holds a new account's DID and handle until its creation succeeds or fails.
struct NameReservation {
    shared: Arc<Shared>,
    names: Names,
    /// Set if the creation was rejected.
    refused: Arc<AtomicBool>,
}

impl Drop for NameReservation {
    fn drop(&mut self) {
        let mut reserved_names = lock(&self.shared.reserved_names);
        reserved_names.taken.remove(self.names.did.as_str());
        reserved_names.taken.remove(self.names.handle.as_str());
    }
}

//! Sign-ups, and changes of an account's handle or signing key. These calls block until the change is durable.

use crate::change::commit_blocks;
use crate::error::{CommitError, Refused, stopped};
use crate::host::Host;
use crate::pending::pending;
use crate::slot::lock;
use crate::transaction::{Built, Submission, run_transaction, submit_without_account};
use bytes::Bytes;
use highwater_pds::account::StoredKey;
use highwater_pds::identity::{self, Update};
use highwater_pds::names::{NameError, Names, is_taken};
use highwater_pds::values::ServerValue;
use highwater_pds::{Account, AccountId, Caller, Draft, Fact, Signer, credentials, lifecycle};
use highwater_repo::key::{Curve, SigningKey};
use highwater_repo::syntax::{Did, Handle};

/// An account to create, with the values to store in the same transaction.
#[derive(Debug, Clone)]
pub struct SignUp {
    /// A `did:plc`. Such an account starts deactivated and is not announced to relays. Without one, the account gets a
    /// `did:web` and is active at once.
    pub did: Option<Did>,
    /// Its handle. The caller must have verified one outside the zone.
    pub handle: Handle,
    /// Its signing key, from [`Host::new_key`].
    pub key: StoredKey,
    /// The password hash as a PHC string.
    pub password_hash: String,
    /// Its first private values.
    pub private: Vec<(String, Bytes)>,
    /// Server values to store in the same transaction.
    pub values: Vec<ServerValue>,
}

impl Host {
    /// Generates a signing key, in the form in which it is stored.
    /// # Errors
    /// The random source is faulty.
    pub fn new_key(&self) -> Result<StoredKey, Refused> {
        let key = self.generate_key(Curve::K256)?;
        let (sealed, secret) = self.seal(&key.secret());
        Ok(StoredKey { curve: Curve::K256, public: key.public().multibase(), sealed, secret })
    }

    fn open_key(&self, key: &StoredKey) -> Result<SigningKey, Refused> {
        let secret = self.unseal(key.sealed, &key.secret).and_then(|secret| <[u8; 32]>::try_from(secret).ok());
        let key = secret.and_then(|secret| SigningKey::from_secret(key.curve, &secret).ok());
        key.ok_or_else(|| Refused::Undrawn("cannot decrypt the new signing key".into()))
    }

    /// Checks that a handle is free, and generates a `did:web` for it.
    fn free_names(&self, handle: &Handle) -> Result<Names, Refused> {
        let shared = &self.shared;
        let (state, reserved_names) = (shared.state(), lock(&shared.reserved_names));
        let taken = |name: &str| is_taken(&state, name) || reserved_names.taken.contains_key(name);
        shared.zone.give(Some(handle.as_str()), taken, || shared.random_u64()).map_err(|error| match error {
            NameError::Taken(handle) => Refused::Taken(handle),
            other => Refused::Invalid(other.to_string()),
        })
    }

    /// Checks that no account has a handle at the moment.
    /// # Errors
    /// [`Refused::Taken`], or the handle is invalid.
    pub fn check_handle(&self, handle: &Handle) -> Result<(), Refused> {
        self.free_names(handle).map(drop)
    }

    /// Creates an account.
    /// # Errors
    /// [`Refused`]. Nothing was stored.
    pub fn sign_up(&self, new: SignUp) -> Result<AccountId, Refused> {
        let shared = &self.shared;
        let key = self.open_key(&new.key)?;
        // Held until the row is durable, which reserves its names.
        let _creating = lock(&shared.creation_lock);
        let names = self.free_names(&new.handle)?;
        let did = new.did.unwrap_or(names.did);
        if self.state(|state| state.by_did(did.as_str()).is_some_and(|row| !row.standing.erased)) {
            return Err(Refused::Invalid(format!("{did} already has an account on this server")));
        }
        let (next, rev_min) = self.state(|state| (state.next_account().0, state.rev_min()));
        let id = {
            let mut reserved_names = lock(&shared.reserved_names);
            let id = next.max(reserved_names.next);
            reserved_names.next = id + 1;
            AccountId(id)
        };
        let at = self.now();
        let mut row = Account::new((id, did, names.handle), new.key, at);
        row.credentials.apply(&credentials::Change::Password(new.password_hash));
        let signer = Signer { key: &key, clock_id: shared.clock_id, rev_min };
        let draft = if row.is_plc() {
            identity::arrive(row, &signer, at)
        } else {
            lifecycle::create(row, Some(shared.options.announce), &signer, at)?.draft
        };
        let private = new.private.into_iter().map(|(name, value)| Fact::Private(id, name, value));
        let values = new.values.into_iter().map(Fact::ServerValue);
        self.commit_without_account(private.chain(values).fold(draft, Draft::fact))?;
        Ok(id)
    }

    /// Stores server values in one transaction.
    /// # Errors
    /// [`CommitError`].
    pub fn store_values(&self, values: Vec<ServerValue>) -> Result<(), CommitError> {
        self.commit_without_account(values.into_iter().map(Fact::ServerValue).fold(Draft::new(self.now()), Draft::fact))
    }

    pub(crate) fn commit_without_account(&self, draft: Draft) -> Result<(), CommitError> {
        let (reply, waiting) = pending(stopped);
        submit_without_account(&self.shared, draft, Box::new(move |result| reply.send(result)))?;
        self.wait(waiting)
    }

    /// Applies and announces a change that the account's DID document already shows.
    /// # Errors
    /// [`Refused`]. Nothing was changed.
    pub fn update_identity(&self, caller: impl Into<Caller>, update: Update) -> Result<(), Refused> {
        let caller = caller.into();
        let new_key = update.key.as_ref().map(|key| self.open_key(key)).transpose()?;
        // Held until the change is durable, which reserves the handle.
        let _creating = update.handle.is_some().then(|| lock(&self.shared.creation_lock));
        if let Some(handle) = &update.handle
            && self.state(|state| state.by_handle(handle.as_str()).is_none_or(|row| row.id != caller.account))
        {
            self.check_handle(handle)?;
        }
        let updating = run_transaction(&self.shared, &caller, Refused::NoAccount, |open_transaction| {
            let key = match &new_key {
                Some(key) => key,
                None => open_transaction.key()?,
            };
            let signer = open_transaction.signer(key);
            let draft = identity::update(open_transaction.row(), update, &signer, open_transaction.at)?;
            let submission = Submission { blocks: commit_blocks(&draft), ..Submission::default() };
            Ok(Built { draft, submission, output: () })
        });
        self.wait(updating)
    }
}

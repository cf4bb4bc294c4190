//! Fills a new PDS from the server that it replaces, while nothing else uses it. The calls block.
//!
//! The order is: create every account, copy the events, and then import and reveal each account. A revealed account may
//! cause events of its own, which must come after the copied ones.

use crate::error::Refused;
use crate::host::Host;
use crate::import::{Import, Purpose};
use bytes::Bytes;
use highwater_pds::account::StoredKey;
use highwater_pds::credentials::Credentials;
use highwater_pds::takeover::{self, Event};
use highwater_pds::{Account, AccountId, Draft, Fact, Micros, Signer, StatusFlags};
use highwater_repo::key::{Curve, SigningKey};
use highwater_repo::syntax::{Did, Handle};

/// An account of the replaced server.
pub struct Inherited {
    /// Its DID.
    pub did: Did,
    /// Its handle.
    pub handle: Handle,
    /// Its k256 signing key. An erased account has none.
    pub key: Option<SigningKey>,
    /// When it was created there.
    pub created: Micros,
    /// Its status there.
    pub flags: StatusFlags,
    /// Its passwords and sessions.
    pub credentials: Credentials,
}

impl Host {
    /// Creates a hidden account, unless an earlier attempt did.
    /// # Errors
    /// Its handle is taken, or the write failed.
    pub fn inherit_account(&self, account: Inherited) -> Result<AccountId, Refused> {
        if let Some(id) = self.state(|state| Some(state.by_did(account.did.as_str())?.id)) {
            return Ok(id);
        }
        if self.state(|state| state.by_handle(account.handle.as_str()).is_some()) {
            return Err(Refused::Taken(account.handle.to_string()));
        }
        let key = account.key.map_or_else(|| self.generate_key(Curve::K256), Ok)?;
        let (sealed, secret) = self.seal(&key.secret());
        let stored = StoredKey { curve: Curve::K256, public: key.public().multibase(), sealed, secret };
        let id = self.state(|state| state.next_account());
        let mut row = Account::new((id, account.did, account.handle), stored, account.created);
        row.standing = account.flags;
        row.credentials = account.credentials;
        let signer = Signer { key: &key, clock_id: self.shared.clock_id, rev_min: None };
        self.commit_without_account(takeover::create(row, &signer, self.now()))?;
        Ok(id)
    }

    /// Stores the next events, as [`takeover::events`] describes.
    /// # Errors
    /// The write failed.
    pub fn inherit_events(&self, events: Vec<Event>, through: u64) -> Result<(), Refused> {
        let ceiling = self.state(|state| state.sequence.ceiling());
        Ok(self.commit_without_account(takeover::events(ceiling, events, through, self.now()))?)
    }

    /// Starts an import that keeps the signed commit.
    /// # Errors
    /// The account is not hidden.
    pub fn inherit_repository(&self, account: AccountId) -> Result<Import, Refused> {
        self.begin_import_for(account.into(), Purpose::Takeover)
    }

    /// Completes an account with its private values, and gives it the status that it was created with.
    /// # Errors
    /// The write failed.
    pub fn reveal(&self, account: AccountId, flags: StatusFlags, private: Vec<(String, Bytes)>) -> Result<(), Refused> {
        let facts = private.into_iter().map(|(name, value)| Fact::Private(account, name, value));
        let draft = facts.fold(Draft::new(self.now()), Draft::fact).fact(Fact::Standing(account, flags));
        Ok(self.commit_without_account(draft)?)
    }
}

//! Fills a new PDS from the server that it replaces, or adds a skipped account to a running one. The calls block.
//!
//! The order is: create every account, copy the events, and then import and reveal each account. A revealed account may
//! cause events of its own, which must come after the copied ones.

use crate::blobs::{KeepError, Kept, Upload};
use crate::error::Refused;
use crate::host::Host;
use crate::import::{Import, Purpose};
use crate::slot::lock;
use crate::transaction::{Built, Submission, run_transaction};
use bytes::Bytes;
use highwater_pds::account::StoredKey;
use highwater_pds::credentials::{Change, Credentials};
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
        // Held until the row is durable, which reserves its names.
        let _creating = lock(&self.shared.creation_lock);
        if let Some(id) = self.state(|state| Some(state.by_did(account.did.as_str())?.id)) {
            return Ok(id);
        }
        let id = self.reserve_id(&account)?;
        let key = account.key.map_or_else(|| self.generate_key(Curve::K256), Ok)?;
        let (sealed, secret) = self.seal(&key.secret());
        let stored = StoredKey { curve: Curve::K256, public: key.public().multibase(), sealed, secret };
        let mut row = Account::new((id, account.did, account.handle), stored, account.created);
        row.standing = account.flags;
        row.credentials = account.credentials;
        let signer = Signer { key: &key, clock_id: self.shared.clock_id, rev_min: None };
        self.commit_without_account(takeover::create(row, &signer, self.now()))?;
        Ok(id)
    }

    /// A concurrent sign-up may have reserved a name or an ID that is not in the state yet.
    fn reserve_id(&self, account: &Inherited) -> Result<AccountId, Refused> {
        let (state, mut reserved) = (self.shared.state(), lock(&self.shared.reserved_names));
        for name in [account.did.as_str(), account.handle.as_str()] {
            if highwater_pds::names::is_taken(&state, name) || reserved.taken.contains_key(name) {
                return Err(Refused::Taken(name.to_owned()));
            }
        }
        let id = state.next_account().0.max(reserved.next);
        reserved.next = id + 1;
        Ok(AccountId(id))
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

    /// Finishes an upload with the media type that the replaced server stored, and that records therefore state.
    /// # Errors
    /// [`KeepError`].
    pub fn inherit_blob(&self, upload: Upload, media_type: &str) -> Result<Kept, KeepError> {
        let media_type = if media_type.is_empty() { "application/octet-stream" } else { media_type };
        self.keep(upload, u64::MAX, |_| media_type.to_owned())
    }

    /// As [`Self::reveal`], on a running server. The account gets its credentials only now, so that it could not be
    /// used while it was incomplete.
    /// # Errors
    /// The write failed.
    pub fn reveal_with_credentials(
        &self,
        account: AccountId,
        flags: StatusFlags,
        private: Vec<(String, Bytes)>,
        credentials: Credentials,
    ) -> Result<(), Refused> {
        let mut changes = Vec::from_iter(credentials.password.map(Change::Password));
        changes
            .extend(credentials.app_passwords.into_iter().map(|(name, kept)| Change::AppPasswordCreated(name, kept)));
        for (id, session) in credentials.sessions {
            changes.push(Change::SessionOpened { id, grant: session.grant, at: session.opened });
        }
        let mut facts = Vec::from_iter(changes.into_iter().map(|change| Fact::Credentials(account, change)));
        facts.extend(private.into_iter().map(|(name, value)| Fact::Private(account, name, value)));
        let revealing = run_transaction(&self.shared, &account.into(), Refused::NoAccount, |open_transaction| {
            let hidden = open_transaction.row().standing;
            if hidden.erased {
                return Err(highwater_pds::Refused::Erased.into());
            }
            // A restriction that the operator made meanwhile stays.
            let taken_down = flags.taken_down || hidden.taken_down;
            let flags = StatusFlags { until_first_write: false, taken_down, deactivated: flags.deactivated, ..hidden };
            facts.push(Fact::Standing(account, flags));
            let draft = facts.into_iter().fold(Draft::new(open_transaction.at), Draft::fact);
            Ok(Built { draft, submission: Submission::default(), output: () })
        });
        self.wait(revealing)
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

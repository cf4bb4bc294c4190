//! Per-client quotas of shared resources.

use crate::error::{Error, Name};
use axum::http::{HeaderValue, header};
use highwater_base::Lock as _;
use highwater_host::fair_share::{self, Full};
use highwater_pds::AccountId;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

/// `Retry-After` for an exhausted quota, in seconds.
const RETRY_S: u64 = 10;

/// The client that a quota or rate limit is charged to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Party {
    /// The administrator, from any address. A separate quota keeps a flood from locking the administrator out.
    Operator,
    /// An authenticated account.
    Account(AccountId),
    /// The IPv4 address or IPv6 /64 of an anonymous client.
    Address(IpAddr),
    /// An account's app passwords, so that its bots cannot use up its owner's share.
    AppPasswords(AccountId),
}

/// A limited resource that clients share fairly.
#[derive(Debug, Clone)]
pub(crate) struct Pool {
    shares: Arc<Mutex<fair_share::Shares<Party>>>,
    /// The resource's name, for error messages.
    resource: &'static str,
}

/// A reservation from a pool, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    pool: Pool,
    client: Party,
    amount: usize,
}

impl Pool {
    pub fn new(all_max: usize, resource: &'static str) -> Self {
        Self { shares: Arc::new(Mutex::new(fair_share::Shares::new(all_max))), resource }
    }

    fn lock(&self) -> MutexGuard<'_, fair_share::Shares<Party>> {
        self.shares.locked()
    }

    fn rejection(&self, full: Full) -> Error {
        let resource = self.resource;
        let error = match full {
            Full::Own => {
                let message = format!("you have too many {resource} in progress; retry when one finishes");
                Error::new(Name::RateLimitExceeded, message)
            }
            Full::All => {
                Error::new(Name::NotEnoughResources, format!("too many {resource} at once; try again in a moment"))
            }
        };
        error.with(header::RETRY_AFTER, HeaderValue::from(RETRY_S))
    }

    /// Reserves `amount`.
    /// # Errors
    /// `RateLimitExceeded` if the client has reached its share; `NotEnoughResources` if the pool is exhausted.
    pub fn take(&self, client: Party, amount: usize) -> Result<Reservation, Error> {
        self.lock().take(client, amount).map_err(|full| self.rejection(full))?;
        Ok(Reservation { pool: self.clone(), client, amount })
    }
}

impl Reservation {
    /// Grows the reservation to at least `amount`.
    /// # Errors
    /// As [`Pool::take`]. The reservation is unchanged.
    pub fn grow(&mut self, amount: usize) -> Result<(), Error> {
        let more = amount.saturating_sub(self.amount);
        self.pool.lock().take(self.client, more).map_err(|full| self.pool.rejection(full))?;
        self.amount += more;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pool.lock().release(&self.client, self.amount);
    }
}

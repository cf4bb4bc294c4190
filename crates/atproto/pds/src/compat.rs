//! Keeps the old names of renamed public items, so that code written for an earlier release still compiles.

use highwater_repo::Cid;

use crate::account::Account;
pub use crate::account::Standing;
use crate::authority::{AccessError, Authority};
pub use crate::authority::{Asker, Withdrawn};
use crate::events::{Events, Point};
use crate::record::Fact;
pub use crate::transaction as turn;

#[doc(hidden)]
impl Account {
    pub fn head_untold(&self) -> Option<Cid> {
        self.unannounced_head()
    }
}

#[doc(hidden)]
impl Authority {
    pub fn judge(&self, account: &Account) -> Result<(), AccessError> {
        self.check(account)
    }
}

#[doc(hidden)]
impl Events {
    pub fn start_behind(&self, seq: u64) -> Option<Point> {
        self.start_after(seq)
    }
}

#[doc(hidden)]
impl Fact {
    pub fn judge(&self, account: &Account) -> Result<(), AccessError> {
        self.check(account)
    }
}

impl crate::relay::health::Health {
    /// The released form of [`Self::crawl_requested`].
    pub fn crawled(&mut self, local: crate::relay::Local, result: crate::relay::Crawl, _joins: u64) {
        self.crawl_requested(local.now, result);
    }
}

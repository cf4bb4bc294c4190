//! The directory of queues: which spool holds each queue, and under which number.

use super::{QUEUES_MAX, Spools};
use crate::rejection::Rejection;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A queue's entry in the directory. A spool does not reuse numbers, so a queue that is created again, or that moves
/// away and back, gets another entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueHome {
    /// Its spool.
    pub spool: u32,
    /// Its number there; 0 if it was listed without one, as before protocol version 7.
    pub number: u64,
}

fn set<V>(accounts: &mut BTreeMap<String, BTreeMap<String, V>>, account: &str, queue: &str, value: Option<V>) {
    let queues = accounts.entry(account.to_owned()).or_default();
    match value {
        Some(value) => queues.insert(queue.to_owned(), value),
        None => queues.remove(queue),
    };
    accounts.retain(|_, queues| !queues.is_empty());
}

impl Spools {
    /// The spool that holds a queue.
    #[must_use]
    pub fn of_queue(&self, account: &str, queue: &str) -> Option<u32> {
        self.queues.get(account)?.get(queue).copied()
    }

    /// A queue's entry.
    #[must_use]
    pub fn home_of(&self, account: &str, queue: &str) -> Option<QueueHome> {
        let spool = self.of_queue(account, queue)?;
        let number = self.queue_numbers.get(account).and_then(|queues| queues.get(queue));
        Some(QueueHome { spool, number: number.copied().unwrap_or(0) })
    }

    pub(super) fn bind(
        &mut self,
        account: &str,
        queue: &str,
        from: Option<u32>,
        to: Option<u32>,
    ) -> Result<u32, Rejection> {
        let current = self.of_queue(account, queue);
        if current != from && current != to {
            return Err(Rejection::QueueElsewhere(current));
        }
        if to.is_some_and(|number| !self.by_number.contains_key(&number)) {
            return Err(Rejection::SpoolNotFound);
        }
        if current.is_none() && self.queues.values().map(BTreeMap::len).sum::<usize>() >= QUEUES_MAX {
            return Err(Rejection::Limit(format!("a cluster has at most {QUEUES_MAX} queues")));
        }
        set(Arc::make_mut(&mut self.queues), account, queue, to);
        set(Arc::make_mut(&mut self.queue_numbers), account, queue, None);
        Ok(to.unwrap_or(0))
    }

    pub(super) fn assign(
        &mut self,
        account: &str,
        queue: &str,
        from: Option<QueueHome>,
        to: Option<QueueHome>,
    ) -> Result<u32, Rejection> {
        let current = self.home_of(account, queue);
        let spool_of = |home: Option<QueueHome>| home.map(|home| home.spool);
        if current != from && current != to {
            return Err(Rejection::QueueElsewhere(spool_of(current)));
        }
        let spool = self.bind(account, queue, spool_of(current), spool_of(to))?;
        set(Arc::make_mut(&mut self.queue_numbers), account, queue, to.map(|home| home.number));
        Ok(spool)
    }

    pub(super) fn unlist_all_of(&mut self, spool: u32) {
        for queues in Arc::make_mut(&mut self.queues).values_mut() {
            queues.retain(|_, holder| *holder != spool);
        }
        let listed = &self.queues;
        Arc::make_mut(&mut self.queue_numbers).retain(|account, numbers| {
            numbers.retain(|queue, _| listed.get(account).is_some_and(|queues| queues.contains_key(queue)));
            !numbers.is_empty()
        });
    }
}

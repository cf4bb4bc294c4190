//! Extends the lock table across processes, without a system call unless locks conflict.
//!
//! A process publishes the lock it wants and then reads those of the others, so of two that race, at least one sees
//! the conflict and withdraws.

use super::locks::{Busy, ConnectionId, LockTable};
use crate::local::shared::Shared;
use crate::sys::guard::lock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

pub(super) struct ProcessLocks {
    shared: Arc<Shared>,
    table: Mutex<LockTable>,
}

impl ProcessLocks {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self { shared, table: Mutex::default() }
    }

    pub fn read<T>(&self, query: impl FnOnce(&LockTable) -> T) -> T {
        let mut table = lock(&self.table);
        table.set_others(self.others());
        query(&table)
    }

    pub fn acquire(
        &self,
        connection: ConnectionId,
        take: impl Fn(&mut LockTable) -> Result<(), Busy>,
    ) -> Result<(), Busy> {
        let mut table = lock(&self.table);
        let before = *table.held(connection);
        let attempt = |table: &mut LockTable| {
            *table.held(connection) = before;
            table.set_others(self.others());
            let taken = take(table).is_ok();
            self.publish(table);
            taken
        };
        loop {
            if !attempt(&mut table) {
                if !self.remove_dead() {
                    return Err(Busy);
                }
            } else if attempt(&mut table) {
                return Ok(());
            }
            std::thread::yield_now();
        }
    }

    pub fn release(&self, release: impl FnOnce(&mut LockTable)) {
        let mut table = lock(&self.table);
        release(&mut table);
        self.publish(&table);
    }

    /// Clears the locks of dead processes. Returns whether there were any.
    pub fn remove_dead(&self) -> bool {
        let clear = |seen: u64| (seen as u32 != 0 && !self.shared.is_alive(seen >> 32)).then_some(0);
        let mut removed = false;
        for member in self.peers() {
            if member.try_update(SeqCst, SeqCst, clear).is_ok() {
                removed = true;
            }
        }
        removed
    }

    fn publish(&self, table: &LockTable) {
        let id = self.shared.id;
        let entry = &self.shared.members()[self.shared.slot];
        // After a detach the entry may belong to another process.
        if entry.load(SeqCst) >> 32 == id {
            entry.store(id << 32 | u64::from(table.bits()), SeqCst);
        }
    }

    fn peers(&self) -> impl Iterator<Item = &AtomicU64> {
        self.shared.members().iter().enumerate().filter(|(slot, _)| *slot != self.shared.slot).map(|(_, member)| member)
    }

    fn others(&self) -> u32 {
        self.peers().fold(0, |all, member| all | member.load(SeqCst) as u32)
    }
}

//! The final checks of a PDS simulation: once the faults have stopped, every request must succeed and every firehose
//! consumer must reach the server's state.
//!
//! That includes consumers of a *lost run*: history that a restore from a backup discarded.

use super::clients::Clients;
use super::startup::consumer_position;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::trace::Trace;
use highwater_host::Host;
use highwater_pds::lifecycle::Change;
use highwater_pds::{Account, AccountId, Position};

/// The limit on messages read at once.
const READ_MAX: usize = 1 << 20;
/// Calls of [`Driver::work`] within which every request must have its result.
const SETTLE_STEPS_MAX: usize = 200;
/// Checkpoints allowed for a full WAL to regain space.
const ATTEMPTS_MAX: usize = 10;

/// Runs the simulated cluster during these checks.
pub(crate) trait Driver {
    /// Lets the clients use the server at this instant.
    fn with_clients<R>(&mut self, act: impl FnOnce(&mut Clients, &mut Trace) -> R) -> R;

    /// Lets the server work briefly, and the clients collect its results.
    fn work(&mut self) -> Checked;

    /// Lets enough time pass for a failed checkpoint to be retried.
    fn wait(&mut self) -> Checked;
}

/// Runs until a session serves and every request has a result.
pub(crate) fn settle(driver: &mut impl Driver) -> Checked {
    for _ in 0..SETTLE_STEPS_MAX {
        driver.work()?;
        if driver.with_clients(|clients, _| clients.is_settled()) {
            return Ok(());
        }
    }
    violated(Invariant::Heals, "the PDS does not serve, or requests have no result")
}

/// Checks that all consumers converge, before and after one more write to each account.
pub(crate) fn converge(driver: &mut impl Driver) -> Checked {
    settle(driver)?;
    driver.with_clients(|clients, _| -> Checked {
        let host = clients.catch_up_consumers()?;
        for (index, observer) in clients.observers.iter().enumerate() {
            if !observer.missed && !observer.is_partial() {
                check_consumer(clients, &host, index, true)?;
            }
        }
        Ok(())
    })?;
    driver.with_clients(activate_all)?;
    settle(driver)?;
    write_to_all_accounts(driver)?;
    driver.with_clients(|clients, trace| {
        let host = clients.catch_up_consumers()?;
        for (index, observer) in clients.observers.iter().enumerate() {
            check_consumer(clients, &host, index, !observer.is_partial())?;
        }
        clients.check_contents(&host, trace)
    })
}

/// Activates the remaining accounts, so that consumers are also checked on those that only a lost run had announced.
fn activate_all(clients: &mut Clients, trace: &mut Trace) -> Checked {
    for row in clients.rows().iter().filter(|row| row.position().is_none()) {
        if clients.observers.iter().any(|observer| observer.chained_rev(&row.did).is_some()) {
            trace.cover("account announced only by a lost run");
        }
        clients.submit_change(trace, row.id, Change::Activate(clients.swarm.announce))?;
    }
    Ok(())
}

/// Resyncs every active account and writes to every writable one.
pub(crate) fn write_to_all_accounts(driver: &mut impl Driver) -> Checked {
    resync_all(driver)?;
    driver.with_clients(|clients, _| {
        for id in clients.writable() {
            let record = clients.record();
            clients.put(id, "last", Some(record))?;
        }
        clients.refer_to_all_blobs()
    })?;
    settle(driver)
}

/// Resyncs every active, writable account. If the WAL is full, it takes checkpoints and retries.
fn resync_all(driver: &mut impl Driver) -> Checked {
    let mut left = driver.with_clients(|clients, _| {
        clients.resynced.clear();
        let writable = clients.writable();
        let active = clients.rows().into_iter().filter(|row| row.position() == Some(Position::Active));
        Vec::from_iter(active.map(|row| row.id).filter(|id| writable.contains(id)))
    });
    for _ in 0..ATTEMPTS_MAX {
        driver.with_clients(|clients, trace| left.iter().for_each(|id| clients.resync(trace, *id)));
        settle(driver)?;
        driver.with_clients(|clients, _| left.retain(|id| !clients.resynced.contains(id)));
        if left.is_empty() {
            return Ok(());
        }
        driver.with_clients(|clients, _| clients.host.iter().for_each(Host::checkpoint_soon));
        driver.wait()?;
    }
    violated(Invariant::Heals, format!("accounts {left:?} cannot be resynced"))
}

impl Clients {
    fn rows(&self) -> Vec<Account> {
        self.host.iter().flat_map(|host| host.state(|state| Vec::from_iter(state.accounts.values().cloned()))).collect()
    }

    fn writable(&self) -> Vec<AccountId> {
        self.accounts.iter().filter(|(_, model)| model.settled.standing.may_write()).map(|(id, _)| *id).collect()
    }

    /// Lets every consumer catch up, and returns the session that it read from.
    pub(crate) fn catch_up_consumers(&mut self) -> Checked<Host> {
        let Some(host) = self.serving() else { return violated(Invariant::Heals, "the PDS does not serve") };
        for observer in &mut self.observers {
            if !observer.is_connected() {
                observer.connect(&host, true, self.now)?;
            }
            observer.read_from(Some(&host), self.now, READ_MAX)?;
        }
        Ok(host)
    }
}

/// Checks that a consumer matches the server, for all accounts or only the active ones.
fn check_consumer(clients: &Clients, host: &Host, index: usize, includes_inactive: bool) -> Checked {
    let rows: Vec<Account> = host.state(|state| state.accounts.values().cloned().collect());
    for row in rows {
        let Some(position) = row.position() else { continue };
        let active = position == Position::Active;
        // A restore does not announce decommissioned accounts, whatever the lost run sent.
        let is_unannounced = row.standing.decommissioned && clients.backups.is_restored();
        if is_unannounced || !active && !includes_inactive {
            continue;
        }
        let seen = |what: String| format!("consumer {index}, {} at {position:?}: {what}", row.did);
        let Some(held) = clients.observers[index].follower.account(&row.did) else {
            return violated(Invariant::FollowersConverge, seen("it knows nothing of it".into()));
        };
        hold(Invariant::FollowersConverge, held.position() == Some(consumer_position(position)), || {
            seen(format!("its announced status is {:?}", held.position()))
        })?;
        if !active {
            continue;
        }
        hold(Invariant::FollowersConverge, held.is_synchronized(), || seen("it is not synchronized".into()))?;
        let (consumer_head, server_head) = (held.head(), row.head);
        let same = consumer_head.map(|head| (head.rev, head.commit, head.data))
            == server_head.map(|head| (head.rev, head.commit, head.data));
        hold(Invariant::FollowersConverge, same, || {
            seen(format!("it holds {consumer_head:?} and the server {server_head:?}"))
        })?;
        let chained = clients.observers[index].chained_rev(&row.did);
        hold(Invariant::FollowersConverge, !includes_inactive || chained == server_head.map(|head| head.rev), || {
            seen(format!("by #sync and #commit alone it reaches {chained:?}, and the server is at {server_head:?}"))
        })?;
        let records = held.records().map(|records| {
            let records = records.iter().map(|(path, record)| (path, &record.cid));
            records.eq(clients.accounts.get(&row.id).iter().flat_map(|model| &model.settled.records))
        });
        hold(Invariant::FollowersConverge, records == Some(true), || seen("it holds other records".into()))?;
    }
    Ok(())
}

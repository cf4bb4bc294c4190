//! Tests that responses, including rejections, never depend on state that a power failure can undo.

use crate::support::{Server, batch, new_account, put};
use highwater_disk::sim::Operation;
use highwater_host::{Change, CommitError, Host, NewAccount, Pending, Refused, Unserved, WriteBatch, WriteRefused};
use highwater_pds::{AccountId, Fact, Status, credentials};

/// A request made while the state it is checked against is not yet durable.
type Request = fn(&Host, AccountId) -> Waiting;

/// Polls for a pending response.
type Waiting = Box<dyn FnMut() -> Option<Outcome>>;

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Changed(Result<bool, Refused>),
    Fact(Result<(), Refused>),
    Written(Result<bool, WriteRefused>),
}

fn waiting<T: 'static>(mut pending: Pending<T>, outcome: fn(T) -> Outcome) -> Waiting {
    Box::new(move || pending.try_take().map(outcome))
}

fn change<const N: usize>(host: &Host, account: AccountId) -> Waiting {
    const CHANGES: [Change; 4] = [Change::Lock, Change::Deactivate, Change::Erase, Change::Decommission];
    waiting(host.change(account, CHANGES[N]), Outcome::Changed)
}

const LOCK: usize = 0;
const DEACTIVATE: usize = 1;
const ERASE: usize = 2;
const DECOMMISSION: usize = 3;

fn password(host: &Host, account: AccountId) -> Waiting {
    let change = credentials::Change::Password("hash".into());
    waiting(host.fact(account, Fact::Credentials(account, change)), Outcome::Fact)
}

fn resync(host: &Host, account: AccountId) -> Waiting {
    waiting(host.resync(account), Outcome::Fact)
}

fn write(host: &Host, account: AccountId) -> Waiting {
    waiting(host.write(account, batch(vec![put("b", "two")])), |written| {
        Outcome::Written(written.map(|written| written.commit.is_some()))
    })
}

/// A write whose `swapCommit` is the latest durable commit, which a pending commit has replaced.
fn swapping(host: &Host, account: AccountId) -> Waiting {
    let swap_commit = host.head(account).ok().map(|head| head.commit);
    let pending = host.write(account, WriteBatch { writes: vec![put("c", "three")], swap_commit });
    waiting(pending, |written| Outcome::Written(written.map(|written| written.commit.is_some()).map_err(hide)))
}

/// Removes the commit CID from a `SwapCommit` error, since these tests do not compare it.
fn hide(refused: WriteRefused) -> WriteRefused {
    match refused {
        WriteRefused::SwapCommit { .. } => WriteRefused::SwapCommit { commit: None },
        other => other,
    }
}

fn cases() -> Vec<(&'static str, Request, Request, Outcome)> {
    let turn = |refused| Refused::Turn(refused);
    vec![
        ("lock, erased", change::<ERASE>, change::<LOCK>, Outcome::Changed(Err(turn(highwater_pds::Refused::Erased)))),
        ("fact, erased", change::<ERASE>, password, Outcome::Fact(Err(turn(highwater_pds::Refused::Erased)))),
        (
            "resync, locked",
            change::<LOCK>,
            resync,
            Outcome::Fact(Err(turn(highwater_pds::Refused::Inactive(Status::Suspended)))),
        ),
        (
            "deactivate, decommissioned",
            change::<DECOMMISSION>,
            change::<DEACTIVATE>,
            Outcome::Changed(Err(turn(highwater_pds::Refused::Decommissioned))),
        ),
        ("lock, locked", change::<LOCK>, change::<LOCK>, Outcome::Changed(Ok(false))),
        (
            "write, locked",
            change::<LOCK>,
            write,
            Outcome::Written(Err(WriteRefused::Account(Unserved::Inactive(Status::Suspended)))),
        ),
        ("write, written", write, write, Outcome::Written(Ok(false))),
        ("swap, written", write, swapping, Outcome::Written(Err(WriteRefused::SwapCommit { commit: None }))),
    ]
}

/// Regression: the server reported an account as erased, lost power, and came back with the account intact.
#[test]
fn rejection_waits_for_the_state_it_depends_on() {
    for (seed, (name, first, then, expected)) in cases().into_iter().enumerate() {
        let mut server = Server::new(seed as u64);
        let account = server.account();
        server.put(account, "a", "one");
        let (mut first, mut then) = (first(&server.host, account), then(&server.host, account));
        assert_eq!(then(), None, "{name}: answered before the log was synced");
        server.worker.run_once();
        assert!(first().is_some(), "{name}");
        assert_eq!(then(), Some(expected), "{name}");
    }
}

#[test]
fn rejection_is_not_sent_if_its_cause_is_lost() {
    for (seed, (name, first, then, expected)) in cases().into_iter().enumerate() {
        let mut server = Server::new(100 + seed as u64);
        let account = server.account();
        server.put(account, "a", "one");
        let row = server.host.state(|state| state.accounts[&account].clone());
        let (_first, mut then) = (first(&server.host, account), then(&server.host, account));
        server.disk.fail_next(Operation::Sync, "/wal/");
        server.worker.run_once();
        let outcome = then().expect("a response");
        let stopped = match &outcome {
            Outcome::Changed(Err(Refused::Unsettled(why))) | Outcome::Fact(Err(Refused::Unsettled(why))) => Some(why),
            Outcome::Written(Err(WriteRefused::Unsettled(why))) => Some(why),
            _ => None,
        };
        assert!(matches!(stopped, Some(CommitError::Stopped(_))), "{name}: {outcome:?} rather than {expected:?}");
        assert_eq!(server.host.state(|state| state.accounts[&account].clone()), row, "{name}");
    }
}

fn named(server: &Server, label: &str) -> NewAccount {
    let handle = server.host.zone().handle(&format!("{label}.pds.example")).expect("a handle");
    NewAccount { handle: Some(handle), ..new_account() }
}

/// Regression: a handle was reported as taken by an account that a power failure then lost.
#[test]
fn handle_is_taken_only_once_durable() {
    let mut server = Server::new(7);
    let first = server.host.create_account(named(&server, "otter"));
    let mut second = server.host.create_account(named(&server, "otter"));
    assert!(second.try_take().is_none(), "the rejection should wait until the first account is durable");
    assert!(server.settle(first).is_ok());
    assert!(matches!(server.settle(second), Err(Refused::Taken(_))));
    let mut third = server.host.create_account(named(&server, "otter"));
    assert!(matches!(third.try_take(), Some(Err(Refused::Taken(_)))), "it is durable now");
}

#[test]
fn failed_creation_does_not_take_the_handle() {
    let mut server = Server::standalone(8);
    server.account();
    server.disk.set_capacity(Some(server.disk.used_bytes()));
    for n in 0..2_000 {
        let [first, second] = [0, 1].map(|_| server.host.create_account(named(&server, &format!("otter{n}"))));
        let (first, second) = (server.settle(first), server.settle(second));
        if first.is_err() {
            assert_eq!(first, Err(Refused::Unsettled(CommitError::Full)), "after {n}");
            assert_eq!(second, Err(Refused::Unsettled(CommitError::Overtaken)), "after {n}");
            return;
        }
        assert!(matches!(second, Err(Refused::Taken(_))), "{second:?}");
    }
    panic!("the disk never filled");
}

//! Tests that the operator can lock (suspend) an account on a full disk, with a full WAL, and under heavy writes. The
//! *reserve* is WAL space that ordinary writes may not use. See
//! `docs/internals/server.md`.

use crate::support::{ManualClock, Server, batch, join, open_node, options, put};
use highwater_disk::SimDisk;
use highwater_disk::sim::{EIO, Operation};
use highwater_host::{Change, CommitError, Pending, WriteRefused, Written};
use highwater_node::Unavailable;
use highwater_pds::AccountId;
use highwater_stream::{Create, Operation as StreamOperation};

type PendingWrite = Pending<Result<Written, WriteRefused>>;

/// The cause of the lack of space.
#[derive(Debug, Clone, Copy)]
enum Shortage {
    /// The disk cannot hold another segment.
    DiskFull,
    /// Checkpoints fail and the WAL is at its size limit.
    LogFull,
}

fn server(shortage: Shortage) -> (Server, Vec<AccountId>) {
    let mut kept = options();
    if matches!(shortage, Shortage::LogFull) {
        kept.log.log_bytes_max = 4 * kept.log.segment_bytes;
    }
    let mut server = Server::standalone_with(&SimDisk::new(21), &ManualClock::new(), kept);
    let accounts: Vec<_> = (0..12).map(|_| server.account()).collect();
    accounts.iter().for_each(|account| drop(server.put(*account, "a", "one")));
    match shortage {
        Shortage::DiskFull => server.disk.set_capacity(Some(server.disk.used_bytes())),
        Shortage::LogFull => server.disk.fail(Operation::Write, "/store/", 0, 1_000_000, EIO),
    }
    (server, accounts)
}

/// Submits four writes of `bytes` bytes each.
fn submit_four_writes(server: &Server, account: AccountId, round: u64, bytes: usize) -> Vec<PendingWrite> {
    let writes = (0..4).map(|n| put(&format!("r{round}-{n}"), &"z".repeat(bytes)));
    writes.map(|write| server.host.write(account, batch(vec![write]))).collect()
}

/// Submits four writes at a time until all four are rejected.
fn fill(server: &mut Server, account: AccountId, bytes: usize) {
    for round in 0..10_000 {
        let mut writing = submit_four_writes(server, account, round, bytes);
        server.worker.run_once();
        let outcomes: Vec<_> = writing.iter_mut().map(|write| write.try_take().expect("a response")).collect();
        if outcomes.iter().all(Result::is_err) {
            assert!(outcomes.contains(&Err(WriteRefused::Unsettled(CommitError::Full))), "{outcomes:?}");
            return;
        }
    }
    panic!("the space never ran out");
}

/// Regression: space used earlier in the same batch was not counted, so a batch could consume the reserve.
#[test]
fn write_batch_cannot_use_the_lock_reserve() {
    for shortage in [Shortage::DiskFull, Shortage::LogFull] {
        for bytes in [30_000, 200] {
            let (mut server, accounts) = server(shortage);
            fill(&mut server, accounts[0], bytes);
            for account in accounts {
                let pending = server.host.change(account, Change::Lock);
                assert_eq!(server.settle(pending), Ok(true), "{shortage:?}, {bytes}");
                assert!(server.host.head(account).is_err());
            }
        }
    }
}

/// Streams share the WAL with the PDS. Their deletes, like a queue's receives and acks, are still accepted after other
/// writes are rejected, but must leave space for locks.
#[test]
fn streams_cannot_use_the_lock_reserve() {
    let (disk, clock) = (SimDisk::new(21), ManualClock::new());
    let node = open_node(&disk);
    let (host, worker, boot) = join(&node, &disk, &clock).expect("it opens").expect("it leads");
    let mut server = Server { disk, clock, host, worker: worker.into(), boot };
    let account = server.account();
    server.disk.set_capacity(Some(server.disk.used_bytes()));

    let handle = node.handle();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let write_until_full = |operation: &dyn Fn() -> StreamOperation| {
        let rejection = (0..1_000).find_map(|n| runtime.block_on(handle.write(format!("s{n}"), operation())).err());
        assert_eq!(rejection, Some(Unavailable::WalDiskPressure));
    };
    write_until_full(&|| {
        StreamOperation::Create(Create {
            content_type: "text/plain".to_owned(),
            closed: false,
            incarnation: None,
            new_incarnation: handle.issue_incarnation(),
            expiry: None,
            body: bytes::Bytes::new(),
        })
    });
    write_until_full(&|| StreamOperation::Delete { incarnation: None });

    let pending = server.host.change(account, Change::Lock);
    assert_eq!(server.settle(pending), Ok(true));
}

/// Regression: a lock that depended on a rejected write failed with "try again" and was never retried.
#[test]
fn lock_succeeds_on_full_disk_with_writes_in_flight() {
    for shortage in [Shortage::DiskFull, Shortage::LogFull] {
        for change in [Change::Lock, Change::TakeDown, Change::Erase, Change::Decommission] {
            let (mut server, accounts) = server(shortage);
            let agent = accounts[1];
            fill(&mut server, accounts[0], 9_000);
            let mut writing = submit_four_writes(&server, agent, 0, 9_000);
            let mut locking = server.host.change(agent, change);
            let mut outcome = None;
            for round in 1..50 {
                server.worker.run_once();
                // Rejected writes retry immediately.
                writing.retain_mut(|write| write.try_take().is_none());
                writing.extend(submit_four_writes(&server, agent, round, 9_000));
                outcome = outcome.or_else(|| locking.try_take());
            }
            assert_eq!(outcome, Some(Ok(true)), "{shortage:?}, {change:?}");
            assert!(server.host.head(agent).is_err());
        }
    }
}

/// Large writes can fill the transaction queue to its size limit.
#[test]
fn lock_is_accepted_by_a_full_queue() {
    let (mut server, accounts) = server(Shortage::LogFull);
    let mut writing: Vec<PendingWrite> = Vec::new();
    let busy = |write: &mut PendingWrite| write.try_take() == Some(Err(WriteRefused::Unsettled(CommitError::Busy)));
    for round in 0.. {
        let mut write = server.host.write(accounts[0], batch(vec![put(&format!("k{round}"), &"z".repeat(900_000))]));
        if busy(&mut write) {
            break;
        }
        writing.push(write);
        assert!(round < 1_000, "the queue never filled");
    }
    let pending = server.host.change(accounts[1], Change::Lock);
    assert_eq!(server.settle(pending), Ok(true));
}

#[test]
fn writes_resume_a_second_after_disk_space_is_freed() {
    let (mut server, accounts) = server(Shortage::DiskFull);
    fill(&mut server, accounts[0], 2_000);
    let write = |server: &mut Server| {
        server.clock.advance(1_000);
        server.worker.run_once();
        server.try_write(accounts[0], vec![put("after", &"y".repeat(20_000))]).map(drop)
    };
    assert_eq!(write(&mut server), Err(WriteRefused::Unsettled(CommitError::Full)));
    server.disk.set_capacity(None);
    assert_eq!(write(&mut server), Ok(()));
}

//! Tests PDS storage: full disks, I/O errors, corruption, compaction, repository exports and backups.

use crate::support::{
    self, DATA, ManualClock, Message, Server, batch, options, put, record, try_open, try_open_standalone, write_of,
};
use bytes::Bytes;
use highwater_disk::{Disk, OpenMode, SimDisk};
use highwater_host::export::ExportRequest;
use highwater_host::layout::Paths;
use highwater_host::{
    Action, Change, CommitError, Dependencies, Export, Host, OpenError, ReadError, WriteRefused, verify,
};
use highwater_pds::{AccountId, Fact, Position, Status};
use highwater_repo::car;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

fn dependencies(disk: &SimDisk) -> Dependencies {
    Dependencies {
        disk: Arc::new(disk.clone()),
        clock: ManualClock::new(),
        random: Box::new(highwater_base::random::SplitMix::new(9)),
        sealer: None,
    }
}

/// Exports a repository and returns its blocks and the size of the CAR file.
fn exported(host: &Host, account: AccountId) -> (BTreeMap<highwater_repo::Cid, Bytes>, usize) {
    let mut export = host.export(account).expect("begun");
    let (mut reader, mut blocks, mut bytes) = (car::Reader::new(), BTreeMap::new(), 0);
    while let Some(chunk) = export.chunk().expect("a chunk") {
        bytes += chunk.len();
        reader.push(&chunk);
        while let Some((cid, block)) = reader.block().expect("an archive") {
            blocks.insert(cid, block);
        }
    }
    assert_eq!(reader.finish().expect("intact"), [export.head().commit]);
    (blocks, bytes)
}

/// A partially applied write would make every later write fail.
#[test]
fn full_disk_rejects_writes_atomically_and_recovers() {
    let mut server = Server::standalone(1);
    let (account, other) = (server.account(), server.account());
    let mut written = 0;
    let full = loop {
        if written == 30 {
            // Limit the disk to about its current usage.
            server.disk.set_capacity(Some(server.disk.used_bytes() + (8 << 10)));
        }
        let pending: Vec<_> = (0..3)
            .map(|n| server.host.write(account, batch(vec![put(&format!("k{}", written + n), &"z".repeat(2_000))])))
            .collect();
        server.worker.run_once();
        let outcomes: Vec<_> = pending.into_iter().map(|mut pending| pending.try_take().expect("a response")).collect();
        let good = outcomes.iter().take_while(|outcome| outcome.is_ok()).count();
        written += good;
        if good < 3 {
            break outcomes[good..].to_vec();
        }
        assert!(written < 10_000, "the disk never filled");
    };
    assert_eq!(full[0], Err(WriteRefused::Unsettled(CommitError::Full)), "after {written}");
    assert!(
        full[1..]
            .iter()
            .all(|outcome| matches!(outcome, Err(WriteRefused::Unsettled(CommitError::Overtaken | CommitError::Full))))
    );
    let (head, frames) = (server.host.head(account), server.frames());
    assert_eq!(server.text(account, &format!("k{}", written - 1)), Some(record(&"z".repeat(2_000))));
    assert_eq!(server.text(account, &format!("k{written}")), None);
    // A lock still succeeds and is announced.
    let pending = server.host.change(other, Change::Lock);
    assert_eq!(server.settle(pending), Ok(true));
    assert_eq!(server.host.head(other), Err(highwater_host::Unserved::Inactive(Status::Suspended)));
    let refused = server.try_write(account, vec![put("small", "text")]);
    assert_eq!(refused, Err(WriteRefused::Unsettled(CommitError::Full)));
    assert_eq!(server.host.head(account), head);
    // Free the disk.
    server.disk.set_capacity(None);
    server.host.checkpoint_soon();
    server.worker.run_once();
    assert!(server.put(account, "again", "text").commit.is_some());
    let server = server.crash();
    let all = server.frames();
    assert_eq!(all[..frames.len()], frames[..]);
    support::check_chains(&all);
    assert_eq!(server.text(account, "again"), Some(record("text")));
}

/// Regression, found by the simulator: about 1 % of new account IDs collide in the index's table. The writer mistook
/// such an account for one on disk and stopped, as did every later replay.
#[test]
fn new_account_is_not_mistaken_for_a_stored_one() {
    let mut small = options();
    small.store.index_delta_bytes_min = 4 << 10;
    let mut server = Server::with(&SimDisk::new(11), &ManualClock::new(), small);
    for _ in 0..12 {
        for _ in 0..50 {
            server.account();
        }
        server.host.checkpoint_soon();
        server.worker.run_once();
    }
    for _ in 0..50 {
        server.account();
    }
    let server = server.crash();
    assert_eq!(server.host.state(|state| state.accounts.len()), 650);
    assert!((1..=650).all(|id| server.host.record(AccountId(id), "app.example.note/a") == Ok(None)));
}

/// Regression, found by the simulator: a write was rejected because of a lock that itself failed for lack of space in
/// the same batch.
#[test]
fn failed_lock_is_not_reported_to_writers() {
    let mut server = Server::standalone(10);
    let accounts: Vec<_> = (0..64).map(|_| server.account()).collect();
    for account in &accounts {
        server.put(*account, "a", "one");
    }
    fill(&mut server, accounts[0]);
    for account in accounts {
        let lock = server.host.change(account, Change::Lock);
        let mut write = server.host.write(account, batch(vec![put("b", "two")]));
        let locked = server.settle(lock);
        let written = write.try_take().expect("a response");
        if locked.is_err() {
            assert_eq!(written, Err(WriteRefused::Unsettled(CommitError::Overtaken)));
            return;
        }
    }
    panic!("the disk never filled");
}

/// Writes until the disk is full.
fn fill(server: &mut Server, account: AccountId) {
    server.disk.set_capacity(Some(server.disk.used_bytes()));
    for n in 0..10_000 {
        if server.try_write(account, vec![put(&format!("fill{n}"), &"z".repeat(500))]).is_err() {
            return;
        }
    }
    panic!("the disk never filled");
}

/// Regression: on a full disk, an account used up the WAL space reserved for locks by deactivating and activating
/// itself.
#[test]
fn owner_cannot_use_the_lock_reserve() {
    let mut server = Server::standalone(11);
    let (agent, others) = (server.account(), [server.account(), server.account()]);
    server.put(agent, "a", "one");
    fill(&mut server, agent);
    let toggles = [Change::Deactivate, Change::Reactivate].into_iter().cycle().take(400);
    let refused = toggles.filter(|change| {
        let pending = server.host.change(agent, *change);
        server.settle(pending).is_err()
    });
    assert!(refused.count() > 0, "some requests should be rejected");
    for account in others.into_iter().chain([agent]) {
        let pending = server.host.change(account, Change::Lock);
        assert_eq!(server.settle(pending), Ok(true));
        assert!(server.host.head(account).is_err());
    }
}

/// Regression: the reserved WAL space held 250 locks regardless of the number of accounts.
#[test]
fn every_account_can_be_locked_on_a_full_disk() {
    let mut large = options();
    large.log.segment_bytes = 4 << 20;
    large.log.log_bytes_max = 64 << 20;
    large.log.spare_segments_max = 1;
    let mut server = Server::standalone_with(&SimDisk::new(12), &ManualClock::new(), large);
    let accounts: Vec<_> = (0..220).map(|_| server.account()).collect();
    server.disk.set_capacity(Some(server.disk.used_bytes()));
    for bytes in [40_000, 400] {
        let refused = (0..10_000)
            .find(|n| server.try_write(accounts[0], vec![put(&format!("{bytes}-{n}"), &"z".repeat(bytes))]).is_err());
        assert!(refused.is_some(), "the disk never filled");
    }
    for account in accounts {
        let pending = server.host.change(account, Change::Lock);
        assert_eq!(server.settle(pending), Ok(true), "account {}", account.0);
        assert!(server.host.head(account).is_err());
    }
}

#[test]
fn lock_applies_when_sequence_numbers_are_exhausted() {
    let mut server = Server::new(2);
    let account = server.account();
    let pending = server.host.note(Fact::Floor(highwater_pds::sequence::SEQ_MAX));
    assert_eq!(server.settle(pending), Ok(()));
    let frames = server.frames();
    assert_eq!(server.try_write(account, vec![put("a", "b")]), Err(WriteRefused::Unsettled(CommitError::Numbers)));
    let pending = server.host.change(account, Change::Lock);
    assert_eq!(server.settle(pending), Ok(true));
    let row = server.host.state(|state| state.accounts[&account].clone());
    assert_eq!(row.position(), Some(Position::Inactive(Status::Suspended)));
    assert_eq!(row.announced, Some(Position::Active), "the next startup announces it");
    assert_eq!(server.frames(), frames);
}

#[test]
fn io_error_stops_the_pds_and_restart_recovers() {
    use highwater_disk::sim::Operation;
    for operation in [Operation::Write, Operation::Sync] {
        let mut server = Server::new(3);
        let account = server.account();
        server.put(account, "a", "one");
        let (head, frames) = (server.host.head(account), server.frames());
        let mut live = server.host.subscribe(None).expect("subscribed");
        server.disk.fail_next(operation, "/wal/");
        let refused = server.try_write(account, vec![put("b", "two")]);
        assert!(matches!(refused, Err(WriteRefused::Unsettled(CommitError::Stopped(_)))), "{refused:?}");
        assert_eq!((server.host.head(account), server.host.ended().is_some()), (head, true));
        assert!(matches!(live.take(), Some(highwater_host::Delivery::Ended(_))));
        assert!(server.try_write(account, vec![put("c", "three")]).is_err());
        let mut server = server.crash();
        assert_eq!(server.frames()[..frames.len()], frames[..]);
        server.put(account, "d", "four");
        support::check_chains(&server.frames());
    }
}

#[test]
fn compaction_and_retention_change_no_result() {
    let mut small = options();
    small.checkpoint_bytes = 64 << 10;
    small.log.segment_bytes = 2 << 20;
    small.log.log_bytes_max = 64 << 20;
    let mut server = Server::with(&SimDisk::new(4), &ManualClock::new(), small);
    let account = server.account();
    let mut model = BTreeMap::new();
    let mut random = highwater_base::random::SplitMix::new(4);
    use highwater_base::Random;
    let (mut compacted, mut reported) = (0, false);
    for round in 0..60u64 {
        let mut writes = Vec::new();
        for n in 0..20 {
            let rkey = format!("k{:03}", (random.below(15) * 20 + n) % 300);
            let text = format!("{round} {}", "q".repeat(random.below(4_000) as usize));
            if random.below(4) == 0 {
                model.remove(&rkey);
                writes.push(write_of(Action::Remove, &rkey, None));
            } else {
                model.insert(rkey.clone(), record(&text));
                writes.push(put(&rkey, &text));
            }
        }
        server.write(account, writes);
        server.clock.advance(3 * 3_600_000);
        (0..4).for_each(|_| assert!(server.worker.run_once() || server.host.ended().is_none()));
        let blocks = server.host.state(|state| state.accounts[&account].blocks);
        compacted += u64::from(blocks.front > 0 && blocks.compacted_bytes > 0);
        reported |= server.host.status().compactions > 0;
        if round % 15 == 14 {
            server = if round % 2 == 0 { server.crash() } else { server.restart() };
        }
        if round % 10 == 9 {
            let (blocks, _) = exported(&server.host, account);
            assert!(model.values().all(|record| blocks.values().any(|block| block == record)));
            let list = highwater_host::List {
                collection: "app.example.note".into(),
                behind: None,
                limit: 1_000,
                bytes_max: usize::MAX,
                ascending: true,
            };
            let listed = server.host.list(account, &list).expect("listed").records.into_iter();
            let listed: BTreeMap<_, _> = listed.map(|row| (row.rkey, row.record)).collect();
            assert_eq!(listed, model, "round {round}");
            support::check_chains(&server.frames());
        }
    }
    assert!(compacted > 5 && reported, "compactions: {compacted}, reported in the status: {reported}");
    let blocks = server.host.state(|state| state.accounts[&account].blocks);
    assert!(blocks.end - blocks.front < 3 * blocks.compacted_bytes + (2 << 20), "{blocks:?}");
    let disk = server.disk.clone();
    let kept = server.host.options().clone();
    server.worker.stop().expect("stopped");
    drop(server.host);
    let verified = verify(kept, dependencies(&disk)).expect("it opens");
    assert_eq!((verified.faults.clone(), verified.records), (Vec::new(), model.len() as u64));
}

#[test]
fn export_survives_concurrent_compaction() {
    let mut small = options();
    small.checkpoint_bytes = 64 << 10;
    small.log.segment_bytes = 4 << 20;
    let mut server = Server::with(&SimDisk::new(5), &ManualClock::new(), small);
    let account = server.account();
    for n in 0..40 {
        server.put(account, &format!("k{n:02}"), &"w".repeat(20_000));
    }
    let (before, bytes) = exported(&server.host, account);
    assert!(bytes > 800_000);
    let mut slow = server.host.export(account).expect("begun");
    let mut joined = server.host.export(account).expect("begun");
    let first = slow.chunk().expect("a chunk").expect("a first one");
    assert_eq!(
        joined.chunk().expect("a chunk").expect("a first one").as_ptr(),
        first.as_ptr(),
        "joined exports should share a buffer"
    );
    for round in 0..3 {
        for n in 0..40 {
            server.put(account, &format!("k{n:02}"), &format!("{round}{}", "v".repeat(20_000)));
        }
    }
    let mut reader = car::Reader::new();
    reader.push(&first);
    while let Some(chunk) = slow.chunk().expect("a chunk") {
        reader.push(&chunk);
    }
    let mut blocks = BTreeMap::new();
    while let Some((cid, block)) = reader.block().expect("an archive") {
        blocks.insert(cid, block);
    }
    assert_eq!(blocks, before);
    drop((slow, joined));
    server.put(account, "k00", "last");
    (0..4).for_each(|_| assert!(server.worker.run_once() || server.host.ended().is_none()));
    let blocks = server.host.state(|state| state.accounts[&account].blocks);
    assert!(blocks.front > 0, "it was only postponed: {blocks:?}");
    assert_eq!(exported(&server.host, account).0.len(), before.len() + 1);
}

/// Regression: a stalled reader kept the whole shared export in memory.
#[test]
fn stalled_export_reader_pins_no_memory_and_can_resume() {
    let mut small = options();
    small.export_kept_bytes_max = 512 << 10;
    small.log.segment_bytes = 4 << 20;
    let mut server = Server::with(&SimDisk::new(9), &ManualClock::new(), small);
    let account = server.account();
    for n in 0..150 {
        server.put(account, &format!("k{n:03}"), &format!("{n}{}", "w".repeat(20_000)));
    }
    let mut slow = server.host.export(account).expect("begun");
    let mut fast = server.host.export(account).expect("begun");
    let mut slowly = vec![slow.chunk().expect("a chunk").expect("a first one")];
    let taken: Vec<Bytes> = std::iter::from_fn(|| fast.chunk().expect("a chunk")).collect();
    assert_eq!(slowly[0].as_ptr(), taken[0].as_ptr(), "joined exports should share a buffer");
    let kept: usize = taken[1..].iter().filter(|chunk| !chunk.is_unique()).map(Bytes::len).sum();
    assert!(taken.concat().len() > 3_000_000 && kept <= 512 << 10, "{kept} bytes are kept");
    slowly.extend(std::iter::from_fn(|| slow.chunk().expect("a chunk")));
    assert_eq!(slowly, taken);
    assert_eq!(
        slowly.last().map(|chunk| chunk.as_ptr()),
        taken.last().map(|chunk| chunk.as_ptr()),
        "a reader that has caught up uses the shared buffer again"
    );
}

/// Regression: one stalled client could hold every export permit, including those of exports it had only joined.
#[test]
fn export_permits_are_shared_fairly() {
    let mut few = options();
    few.exports_max = 4;
    few.export_wait_ms_max = 0;
    let mut server = Server::with(&SimDisk::new(8), &ManualClock::new(), few);
    let accounts: Vec<_> = (0..6).map(|_| server.account()).collect();
    let begin = |account: usize, address: u8| {
        let wanted = ExportRequest { since: None, whose: std::net::Ipv4Addr::new(192, 0, 2, address).into() };
        server.host.export_with(accounts[account], wanted)
    };
    let mut greedy: Vec<_> = (0..6).map(|account| begin(account, 1)).collect();
    let busy = |export: &Result<Export, ReadError>| matches!(export, Err(ReadError::Busy));
    assert_eq!(greedy.iter().map(busy).collect::<Vec<_>>(), [false, false, true, true, true, true]);
    let other = begin(2, 2).expect("another reader's");
    assert!(begin(3, 2).is_err(), "the client has used its share of the free permits");
    // A client that remains in another client's export is charged for it.
    let joined = begin(0, 3).expect("joins the running export");
    greedy.clear();
    let again = begin(4, 1).expect("the permits were released");
    assert!(begin(5, 3).is_err(), "a joined export counts against its quota");
    drop(joined);
    let fresh = begin(5, 3).expect("a permit");
    drop((other, again, fresh));
    assert_eq!(
        (0..2).filter_map(|account| begin(account, 1).ok()).collect::<Vec<_>>().len(),
        2,
        "all permits should be released"
    );
}

/// Regression: the checkpoint queued behind a compaction that was waiting for WAL space. An account larger than the WAL
/// was never compacted, and each attempt blocked all writes.
#[test]
fn account_larger_than_the_wal_is_compacted() {
    let mut small = options();
    small.log.log_bytes_max = 4 << 20;
    small.checkpoint_bytes = 1 << 30;
    let log_bytes_max = small.log.log_bytes_max;
    let mut server = Server::with(&SimDisk::new(31), &ManualClock::new(), small);
    let account = server.account();
    let Server { worker, host, .. } = server;
    let running = worker.spawn().expect("threads");
    let is_compacted = || host.state(|state| state.accounts[&account].blocks.compacted_bytes) > log_bytes_max;
    for n in 0..4_000 {
        let one = batch(vec![put(&format!("k{}", n % 300), &format!("{n}{}", "x".repeat(20_000)))]);
        // Pace the writes so that checkpoints keep up.
        while host.status().log.log_bytes > log_bytes_max / 2 {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        host.write(account, one).wait().expect("written");
        if is_compacted() {
            break;
        }
    }
    assert!(is_compacted(), "{:?}", host.state(|state| state.accounts[&account].blocks));
    running.stop().expect("stopped");
}

#[test]
fn online_backup_opens_verifies_and_accepts_writes() {
    let mut server = Server::new(6);
    let account = server.account();
    for n in 0..30 {
        server.put(account, &format!("k{n}"), &"u".repeat(1_000));
    }
    let Server { disk, clock, worker, host, .. } = server;
    let running = worker.spawn().expect("threads");
    let to = Path::new("/copy/pds");
    let copied = host.backup(to).expect("copied");
    assert!(copied.files >= 2 && copied.bytes > 30_000, "{copied:?}");
    assert!(host.backup(to).is_err(), "the folder is not empty");
    let frames = support::drain(&mut host.subscribe(Some(0)).expect("subscribed"));
    host.write(account, batch(vec![put("later", "text")])).wait().expect("written");
    let mut kept = options();
    kept.directory = to.into();
    let mut shared = options();
    assert!(verify(shared.clone(), dependencies(&disk)).is_err(), "verify should reject a directory that is in use");
    running.stop().expect("stopped");
    drop(host);
    for round in 0..2 {
        let verified = verify(kept.clone(), dependencies(&disk)).expect("it opens");
        assert_eq!((verified.faults.clone(), verified.records), (Vec::new(), 30), "round {round}");
    }
    let mut copy = try_open(&disk, &clock, kept.clone(), 1).expect("it opens");
    assert!(copy.boot.restored.is_some() && copy.frames().starts_with(&frames));
    copy.put(account, "later", "than the copy");
    let Server { worker, .. } = copy;
    worker.stop().expect("stopped");
    let copy = try_open(&disk, &clock, kept, 2).expect("it opens again");
    assert_eq!(copy.text(account, "later"), Some(record("than the copy")));
    shared.directory = DATA.into();
    assert_eq!(verify(shared, dependencies(&disk)).expect("it opens").records, 31);
}

#[test]
fn inconsistent_file_copy_is_rejected_unchanged() {
    let mut server = Server::standalone(7);
    let account = server.account();
    server.put(account, "a", "one");
    let server = server.restart();
    let paths = Paths::new(Path::new(DATA));
    let old = server.disk.fork(1);
    let mut server = server;
    for n in 0..20 {
        server.put(account, &format!("k{n}"), "later");
    }
    let server = server.restart();
    let new = server.disk.clone();
    drop((server.worker, server.host));
    // Combine the new store with the old WAL, as a file-by-file copy might.
    let mixed = old.fork(2);
    for (disk, folder) in [(&new, paths.store())] {
        for name in mixed.list(&folder).expect("listed") {
            mixed.remove(&folder.join(name)).expect("removed");
        }
        for (path, bytes) in disk.files().into_iter().filter(|(path, _)| path.starts_with(&folder)) {
            let file = mixed.open(&path, OpenMode::Create).expect("created");
            file.write_at(&bytes, 0).expect("written");
        }
    }
    let before = mixed.files();
    let refused = try_open_standalone(&mixed, &ManualClock::new(), options(), 1).err().expect("it is refused");
    assert!(matches!(refused, OpenError::Foreign(_)), "{refused}");
    assert!(refused.to_string().contains("copied while its server ran"));
    let store = |files: Vec<(std::path::PathBuf, Vec<u8>)>| -> Vec<_> {
        files.into_iter().filter(|(path, _)| path.starts_with(paths.store())).collect()
    };
    assert_eq!(store(mixed.files()), store(before));
    // A missing WAL does not make the directory a backup.
    let gone = new.fork(3);
    for name in gone.list(&paths.log()).expect("listed") {
        gone.remove(&paths.log().join(name)).expect("removed");
    }
    gone.remove_directory(&paths.log()).ok();
    let refused = try_open_standalone(&gone, &ManualClock::new(), options(), 1).err().expect("it is refused");
    assert!(matches!(refused, OpenError::LogMissing(_) | OpenError::CopiedLive { .. }), "{refused}");
}

#[test]
fn wal_corruption_is_reported_with_its_location() {
    let mut server = Server::standalone(8);
    let account = server.account();
    for n in 0..200 {
        server.put(account, &format!("k{n}"), &"t".repeat(1_000));
    }
    let disk = server.disk.clone();
    drop((server.worker, server.host));
    let log = Paths::new(Path::new(DATA)).log();
    let segment = disk.list(&log).expect("listed").into_iter().find(|name| name.ends_with(".segment"));
    let segment = log.join(segment.unwrap_or_else(|| panic!("{:?}", disk.list(&log))));
    (20_000..24_000).step_by(50).for_each(|offset| disk.flip_bit(&segment, offset).expect("flipped"));
    let refused = try_open_standalone(&disk, &ManualClock::new(), options(), 1).err().expect("it is refused");
    assert!(matches!(refused, OpenError::LogDamaged { .. }), "{refused}");
    assert!(refused.to_string().contains("Nothing was changed"));
}

/// An empty last segment must not make the firehose restart at a low number.
#[test]
fn empty_segment_and_lost_floor_file_keep_numbers() {
    let mut server = Server::new(9);
    let account = server.account();
    server.put(account, "a", "one");
    let newest = server.host.status().seq;
    let server = server.restart().restart();
    let (disk, clock) = (server.disk.clone(), Arc::clone(&server.clock));
    let kept = server.host.options().clone();
    drop((server.worker, server.host));
    disk.remove(&Paths::new(Path::new(DATA)).floor()).expect("removed");
    let mut server = Server::with(&disk, &clock, kept);
    server.put(account, "b", "two");
    let last = Message::of(server.frames().last().expect("a frame")).seq();
    assert_eq!(last, newest + 1);
}

#[test]
fn read_on_a_node_that_stopped_serving_is_not_reported_as_corruption() {
    let mut server = Server::new(10);
    let account = server.account();
    server.put(account, "a", "one");
    let Server { host, worker, .. } = server.restart();
    worker.stop().expect("stopped");
    let read = host.record(account, "app.example.note/a");
    assert!(matches!(read, Err(ReadError::Unavailable(_))), "{read:?}");
}

#[test]
fn missing_data_is_distinguished_from_unreadable_data() {
    let mut server = Server::new(10);
    let account = server.account();
    server.put(account, "a", "one");
    let missing = highwater_repo::Cid::of(highwater_repo::Codec::DagCbor, b"nothing");
    assert_eq!(server.host.blocks(account, &[missing]), Err(ReadError::NoBlock(missing)));
    let head = server.host.head(account).expect("a head");
    assert_eq!(server.host.blocks(account, &[head.commit, head.data]).expect("blocks").len(), 2);
    assert!(matches!(server.host.record(AccountId(77), "a/b"), Err(ReadError::Account(_))));
}

#[test]
fn rejected_compaction_chunk_aborts_the_rest() {
    // The segments hold one record, but not a whole compaction chunk.
    let mut server = Server::new(11);
    let account = server.account();
    for n in 0..20 {
        server.put(account, &format!("a{n:02}"), &format!("{n}{}", "s".repeat(2_000)));
    }
    for n in 0..20 {
        server.put(account, &format!("l{n:02}"), &format!("{n}{}", "l".repeat(170_000)));
        server.put(account, &format!("l{n:02}"), &format!("{n}{}", "m".repeat(170_000)));
        server.worker.run_once();
    }
    let refused = server.host.status().turns_refused;
    assert!(refused > 0);
    for n in 0..20 {
        assert_eq!(server.text(account, &format!("l{n:02}")), Some(record(&format!("{n}{}", "m".repeat(170_000)))));
    }
    server.put(account, "after", "all");
    assert_eq!(exported(&server.crash().host, account).0.values().filter(|block| block.len() > 1_900).count(), 40);
}

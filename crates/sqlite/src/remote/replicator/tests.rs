//! Tests replication end to end: an engine on a simulated disk, a replicator on real threads and sockets, and a server
//! with injected faults.

use super::machine::tests::model::RawResponse;
use super::testing::{Fault, TestServer};
use super::{Replication, StreamError, SyncedError, bind};
use crate::commands::push::push;
use crate::commands::verify::verify;
use crate::local::bind::{BindOptions, Bound};
use crate::local::engine::{CommitShape, Engine, OpenOptions, StopCode};
use crate::remote::handover::{Prepared, prepare};
use crate::remote::restore::restore;
use highwater_client::{Options, TokenSource};
use highwater_disk::sim::{EIO, Operation};
use highwater_disk::{Disk, OpenMode, SimDisk};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

const PAGE: usize = 4096;

fn client() -> Options {
    Options::default()
}

/// An open database that is bound to a stream and replicates to it.
struct TestDatabase {
    engine: Arc<Engine>,
    replication: Arc<Replication>,
}

fn disk() -> Arc<dyn Disk> {
    Arc::new(SimDisk::new(1))
}

fn bound(disk: &Arc<dyn Disk>, path: &Path, server: &TestServer) -> Result<Bound, StreamError> {
    bind(disk, path, &server.url, BindOptions::default(), client(), &mut |_, _| {})
}

fn open(disk: &Arc<dyn Disk>, path: &Path) -> TestDatabase {
    open_with(disk, path, client())
}

fn open_with(disk: &Arc<dyn Disk>, path: &Path, client: Options) -> TestDatabase {
    let options = OpenOptions { timer: false, ..OpenOptions::default() };
    let engine = Engine::open(Arc::clone(disk), path, options).expect("a bound database");
    let replication = Replication::start(Arc::clone(&engine), client).expect("an address");
    TestDatabase { engine, replication }
}

impl TestDatabase {
    /// Commits `pages` pages filled with `value`, mixed so that they do not compress.
    fn commit(&self, pages: u32, value: u64) {
        let numbers: Vec<_> = (2..2 + pages).collect();
        let commit = CommitShape { page_size: PAGE as u32, pages_after: 1 + pages.max(50), pages: &numbers };
        let mut state = value | 1;
        let mut fill = |_: usize, page: &mut [u8]| {
            for byte in page {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                *byte = (state >> 56) as u8;
            }
            Ok(())
        };
        self.engine.append_commit(commit, &mut fill).expect("enough space");
        self.engine.confirm();
    }

    fn synced(&self) {
        self.replication.synced(Some(Duration::from_secs(30))).expect("the commits should be acknowledged in time");
    }

    fn condition(&self) -> Option<&'static str> {
        self.replication.snapshot().condition.map(|(condition, _)| condition.as_str())
    }

    fn eventually(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let started = Instant::now();
        while !holds(self) {
            assert!(started.elapsed() < Duration::from_secs(20), "{what}: {:?}", self.replication.snapshot());
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// The bytes of the database file after the whole log has been applied to it.
fn image(disk: &Arc<dyn Disk>, path: &Path) -> Vec<u8> {
    let options = OpenOptions { timer: false, ..OpenOptions::default() };
    let engine = Engine::open(Arc::clone(disk), path, options).expect("a bound database");
    engine.close();
    let file = disk.open(path, OpenMode::Read).expect("a file");
    let mut bytes = vec![0; file.length().expect("a length") as usize];
    file.read_exact_at(&mut bytes, 0).expect("its bytes");
    bytes
}

#[test]
fn acknowledged_commits_are_restored_on_another_machine() {
    let (server, disk) = (TestServer::start(), disk());
    let (first, second) = (Path::new("/a/app.db"), Path::new("/b/app.db"));
    assert_eq!(bound(&disk, first, &server).expect("an empty stream"), Bound::Created);
    let database = open(&disk, first);
    for value in 0..20 {
        database.commit(3, value);
    }
    // This commit is larger than the first batch, so it is split across several batches.
    database.commit(200, 99);
    database.synced();
    database.engine.close();
    let before = image(&disk, first);

    let restored = restore(&disk, &server.url, second, client(), &mut |_| {}).expect("a database");
    assert_eq!((restored.lsn, restored.epoch, restored.incomplete), (22, 1, false));
    assert!(image(&disk, second) == before, "the restored file should be identical");

    // The restored database continues under a new epoch, and the original learns that it is fenced.
    let old = open(&disk, first);
    let new = open(&disk, second);
    new.commit(2, 7);
    new.synced();
    assert_eq!(new.replication.snapshot().epoch, 2);
    old.commit(2, 8);
    let refused = old.replication.synced(None).expect_err("another owner");
    assert_eq!(refused.code(), "fenced");
    assert_eq!(old.engine.stop_reason().map(|reason| reason.code), Some(StopCode::Fenced));
    assert!(old.engine.admit_write().is_err(), "reads and writes stop");
    new.engine.close();
    old.engine.close();
}

#[test]
fn binding_takes_an_empty_stream_only_and_needs_no_network_the_second_time() {
    let (server, disk) = (TestServer::start(), disk());
    assert_eq!(bound(&disk, Path::new("/a.db"), &server).expect("a new stream"), Bound::Created);
    let database = open(&disk, Path::new("/a.db"));
    database.synced();
    database.engine.close();
    let requests = server.lock().requests.len();
    assert_eq!(bound(&disk, Path::new("/a.db"), &server).expect("bound before"), Bound::Already);
    assert_eq!(server.lock().requests.len(), requests, "no request");
    let refused = bound(&disk, Path::new("/b.db"), &server).expect_err("a database exists there");
    assert_eq!(refused.code(), "not_empty");
    assert!(refused.to_string().contains("highwater db restore"), "{refused}");
    let other = TestServer::start();
    let refused = bound(&disk, Path::new("/a.db"), &other).expect_err("bound elsewhere");
    assert!(refused.to_string().contains("bound_elsewhere"), "{refused}");
}

#[test]
fn foreign_stream_is_neither_bound_nor_restored() {
    let (server, disk) = (TestServer::start(), disk());
    {
        let mut served = server.lock();
        served.exists = true;
        served.server.bytes =
            b"{\"somebody\":\"else's records, and more than a header's worth of them, to be sure\"}".to_vec();
    }
    assert_eq!(bound(&disk, Path::new("/a.db"), &server).expect_err("not ours").code(), "rejected");
    let refused = restore(&disk, &server.url, Path::new("/a.db"), client(), &mut |_| {}).expect_err("not ours");
    assert_eq!(refused.code(), "rejected");
    assert!(!disk.exists(Path::new("/a.db")).expect("a disk"));
    assert_eq!(server.lock().server.applied, 0);
}

#[test]
fn opening_and_committing_need_no_server_and_an_open_claims_nothing() {
    let (server, disk) = (TestServer::start(), disk());
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let requests = server.lock().requests.len();
    let database = open(&disk, Path::new("/a.db"));
    std::thread::sleep(Duration::from_millis(30));
    assert_eq!(server.lock().requests.len(), requests, "an open sends nothing");
    server.lock().faults = (0..3).map(|_| Fault::Refuse(RawResponse::plain(503, "NO_LEADER"))).collect();
    // The server does not respond while it is locked.
    let held = server.lock();
    let started = Instant::now();
    database.commit(1, 1);
    assert!(started.elapsed() < Duration::from_secs(5), "a commit does not wait for the server");
    drop(held);
    database.synced();
    assert_eq!(database.engine.pending_bytes(), 0);
    database.engine.close();
}

#[test]
fn retry_after_a_broken_response_applies_once() {
    let (server, disk) = (TestServer::start(), disk());
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let database = open_with(&disk, Path::new("/a.db"), Options { patience: Duration::from_millis(500), ..client() });
    database.synced();
    let applied = server.lock().server.applied;
    server.lock().faults = [Fault::Break, Fault::Stall(Duration::from_millis(800))].into();
    database.commit(1, 1);
    database.synced();
    database.commit(1, 2);
    database.synced();
    let served = server.lock();
    assert_eq!(served.server.applied, applied + 2, "each batch once");
    drop(served);
    database.engine.close();
}

#[test]
fn synced_timeout_does_not_cancel_replication() {
    let (server, disk) = (TestServer::start(), disk());
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let database = open(&disk, Path::new("/a.db"));
    server.lock().faults = (0..40).map(|_| Fault::Refuse(RawResponse::plain(503, "NO_LEADER"))).collect();
    database.commit(1, 1);
    database.commit(1, 2);
    let refused = database.replication.synced(Some(Duration::from_millis(40))).expect_err("no leader");
    let SyncedError::Timeout { commits: 3, waited_ms, trouble } = refused.clone() else { panic!("{refused:?}") };
    assert!(trouble.is_empty() || trouble.starts_with("retrying: "), "{trouble}");
    let text = format!("synced_timeout: 3 commits not acknowledged after {waited_ms} ms; replication continues");
    let text = if trouble.is_empty() { text } else { format!("{text} ({trouble})") };
    assert_eq!((refused.to_string(), refused.code()), (text, "synced_timeout"));
    database.eventually("the errors are reported", |database| database.condition() == Some("retrying"));
    server.lock().faults.clear();
    database.synced();
    assert_eq!(database.condition(), None);
    database.engine.close();
}

#[test]
fn a_token_file_that_is_replaced_resumes_without_a_restart() {
    let (server, disk) = (TestServer::start(), disk());
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "old\n").expect("a file");
    server.lock().token = Some("new".to_owned());
    let options = Options { token: TokenSource::file(file.path()), ..client() };
    let database = open_with(&disk, Path::new("/a.db"), options);
    // A second rejection of the same token would block for 30 seconds, so the server does not respond until the file is
    // replaced. The wait lets the first request use the old token, which is the one to be rejected.
    let held = server.lock();
    database.commit(1, 1);
    std::thread::sleep(Duration::from_millis(200));
    std::fs::write(file.path(), "new, but spelled longer first\n").expect("a file");
    std::fs::write(file.path(), "new\n").expect("a file");
    drop(held);
    database.synced();
    database.engine.close();
}

#[test]
fn concurrent_callers_of_an_idle_database_share_their_round_trips() {
    let (server, disk) = (TestServer::start(), disk());
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let database = open(&disk, Path::new("/a.db"));
    database.synced();
    let reads = server.lock().server.reads;
    std::thread::scope(|scope| {
        // Otherwise each caller may be done before the next one starts.
        let held = server.lock();
        for _ in 0..64 {
            scope.spawn(|| database.synced());
        }
        database.eventually("all callers wait", |database| database.replication.snapshot().waiters == 64);
        drop(held);
    });
    let cost = server.lock().server.reads - reads;
    assert!(cost < 32, "{cost} reads for 64 callers");
    database.engine.close();
}

#[test]
fn close_drains_for_a_while_and_push_sends_the_rest_later() {
    let (server, disk) = (TestServer::start(), disk());
    let path = Path::new("/a.db");
    bound(&disk, path, &server).expect("an empty stream");
    let database = open(&disk, path);
    database.synced();
    server.lock().faults = (0..500).map(|_| Fault::Refuse(RawResponse::plain(402, "PAYMENT_REQUIRED"))).collect();
    database.commit(1, 1);
    database.eventually("the rejection is reported", |database| database.condition() == Some("payment_required"));
    let started = Instant::now();
    database.engine.close();
    assert!(started.elapsed() < Duration::from_secs(2), "the next attempt comes too late to wait for");
    server.lock().faults.clear();
    let pushed = push(Arc::clone(&disk), path, client(), Some(Duration::from_secs(30)), &mut |_| {}).expect("a server");
    assert_eq!((pushed.commits, pushed.lsn), (1, 2));
    let again = push(Arc::clone(&disk), path, client(), None, &mut |_| {}).expect("nothing to do");
    assert_eq!(again.commits, 0);
}

#[test]
fn close_waits_for_the_last_commit() {
    let (server, disk) = (TestServer::start(), disk());
    let path = Path::new("/a.db");
    bound(&disk, path, &server).expect("an empty stream");
    for value in 0..10 {
        let database = open(&disk, path);
        if value % 2 == 0 {
            database.synced();
        }
        database.commit(3, value);
        assert!(database.replication.drain(Duration::from_secs(20)), "drained");
        database.engine.close();
        assert_eq!(server.lock().server.commits().1.len() as u64, 2 + value);
    }
}

#[test]
fn verify_reports_only_the_corrupt_page() {
    let (server, disk) = (TestServer::start(), disk());
    let path = Path::new("/a.db");
    bound(&disk, path, &server).expect("an empty stream");
    let database = open(&disk, path);
    database.commit(20, 1);
    database.synced();
    database.replication.stop();
    // This commit is never replicated, but `verify` must still account for it.
    database.commit(5, 2);
    database.engine.close();
    let found = verify(&disk, path, &server.url, client(), &mut |_| {}).expect("a comparison");
    assert_eq!((found.different, found.acknowledged_lsn, found.lsn), (0, 2, 3));
    let left: Vec<_> = disk.list(Path::new("/a.db-highwater")).expect("a folder");
    assert!(left.iter().all(|name| !name.contains("verify")), "nothing of it is left: {left:?}");
    assert!(found.pages > 20);
    let applied = server.lock().server.applied;

    let file = disk.open(path, OpenMode::Write).expect("a file");
    let mut page = [0; 16];
    file.read_exact_at(&mut page, 9 * PAGE as u64).expect("page 10");
    page[0] ^= 1;
    let engine = Engine::open(Arc::clone(&disk), path, OpenOptions { timer: false, ..OpenOptions::default() });
    file.write_at(&page, 9 * PAGE as u64).expect("page 10");
    drop(engine.expect("a bound database"));
    match verify(&disk, path, &server.url, client(), &mut |_| {}) {
        Ok(found) => assert_eq!(found.different_pages, [10]),
        // Opening may already detect that the file was modified.
        Err(error) => assert!(error.to_string().contains("checksum") || error.code() != "io", "{error}"),
    }
    assert_eq!(server.lock().server.applied, applied, "verifying writes nothing");
}

#[test]
fn restoring_a_corrupt_stream_fails_and_leaves_no_files() {
    let (server, disk) = (TestServer::start(), disk());
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let database = open(&disk, Path::new("/a.db"));
    database.commit(20, 1);
    database.synced();
    database.engine.close();
    let middle = server.lock().server.bytes.len() / 2;
    server.lock().server.bytes[middle] ^= 1;
    let refused = restore(&disk, &server.url, Path::new("/b.db"), client(), &mut |_| {}).expect_err("corrupt");
    assert_eq!(refused.code(), "damaged");
    assert!(!disk.exists(Path::new("/b.db")).expect("a disk"));
    server.lock().server.bytes[middle] ^= 1;
    restore(&disk, &server.url, Path::new("/b.db"), client(), &mut |_| {}).expect("repaired");
}

#[test]
fn restore_skips_an_incomplete_commit() {
    let (server, disk) = (TestServer::start(), disk());
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let database = open(&disk, Path::new("/a.db"));
    database.synced();
    let applied = server.lock().server.applied;
    server.lock().faults.clear();
    database.commit(300, 1);
    database.synced();
    assert!(server.lock().server.applied > applied + 1, "the commit should be sent in several parts");
    database.engine.close();
    // Remove the commit's last batch from the stream.
    let mut served = server.lock();
    let last = served.server.last_start();
    served.server.bytes.truncate(last);
    drop(served);
    let restored = restore(&disk, &server.url, Path::new("/b.db"), client(), &mut |_| {}).expect("a database");
    assert_eq!((restored.lsn, restored.incomplete), (1, true));
}

#[test]
fn status_has_the_documented_fields() {
    let (server, disk) = (TestServer::start(), disk());
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let database = open(&disk, Path::new("/a.db"));
    server.lock().faults = [Fault::Refuse(RawResponse::plain(403, "FORBIDDEN"))].into();
    database.commit(1, 1);
    database.eventually("the rejection is reported", |database| database.condition() == Some("forbidden"));
    let status = database.replication.status_json();
    assert_eq!(status["replication"]["condition"], "forbidden");
    assert!(status["replication"]["since"].as_u64() > Some(1_500_000_000_000), "{status}");
    assert!(status["replication"]["retry_in_ms"].as_u64() <= Some(30_000));
    assert_eq!(status["replication"]["attempts"], 1);
    assert!(status["replication"]["last_error"].as_str().is_some_and(|text| text.contains("403 FORBIDDEN")));
    assert_eq!((&status["role"], &status["ownership"]["state"]), (&"claiming".into(), &"claiming".into()));
    assert_eq!(status["commits"]["pending"], 2);
    database.engine.close();
}

/// A database that is shown as stopped must already reject commits.
#[test]
fn database_reported_as_stopped_rejects_commits() {
    let (server, disk) = (TestServer::start(), disk());
    let (first, second) = (Path::new("/a/app.db"), Path::new("/b/app.db"));
    bound(&disk, first, &server).expect("an empty stream");
    let old = open(&disk, first);
    old.commit(2, 1);
    old.synced();
    restore(&disk, &server.url, second, client(), &mut |_| {}).expect("a database");
    let new = open(&disk, second);
    new.commit(2, 2);
    new.synced();
    old.commit(2, 3);
    // Poll without sleeping, to catch any gap between reporting the stop and rejecting writes.
    let started = Instant::now();
    while old.replication.snapshot().state != "stopped" {
        assert!(started.elapsed() < Duration::from_secs(20), "{:?}", old.replication.snapshot());
    }
    assert!(old.engine.admit_write().is_err(), "{:?}", old.replication.snapshot());
}

#[test]
fn disk_failure_ends_a_wait_without_timeout() {
    let server = TestServer::start();
    let sim = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let database = open(&disk, Path::new("/a.db"));
    database.synced();
    // The next batch's in-flight record can be written, but its acknowledgement cannot.
    sim.fail(Operation::Write, "meta", 1, u64::MAX, EIO);
    database.commit(1, 1);
    let (sender, receiver) = channel();
    let waiting = Arc::clone(&database.replication);
    std::thread::spawn(move || sender.send(waiting.synced(None)));
    let refused = receiver.recv_timeout(Duration::from_secs(10)).expect("an answer").expect_err("a failed disk");
    assert_eq!(refused.code(), "log_failed");
    database.engine.close();
}

#[test]
fn another_process_continues_the_epoch_whether_or_not_the_batch_in_flight_applied() {
    for fault in [Fault::Stall(Duration::from_secs(2)), Fault::Refuse(RawResponse::plain(403, "FORBIDDEN"))] {
        let (server, disk, path) = (TestServer::start(), disk(), Path::new("/a.db"));
        bound(&disk, path, &server).expect("a new stream");
        let [first, second] = [(); 2].map(|()| {
            let engine = Engine::attach(disk.clone(), path, OpenOptions { timer: false, ..OpenOptions::default() })
                .expect("attached");
            TestDatabase { replication: Replication::start(engine.clone(), client()).expect("started"), engine }
        });
        first.synced();
        let stalls = matches!(fault, Fault::Stall(_));
        server.lock().faults.push_back(fault);
        first.commit(3, 1);
        first.eventually("the append to meet the fault", |_| server.lock().faults.is_empty());
        // A blocked process stays attached and must not hold up the other.
        if stalls {
            first.replication.stop();
        }
        second.commit(3, 2);
        second.replication.synced(Some(Duration::from_secs(20))).expect("taken over");
        let restored = restore(&disk, &server.url, Path::new("/b.db"), client(), &mut |_| {}).expect("restored");
        assert_eq!((restored.lsn, restored.epoch), (3, 1));
    }
}

/// A database on a disk of its own, after `batches` commits that were each sent alone.
fn after_batches(server: &TestServer, seed: u64, batches: u64) -> (SimDisk, TestDatabase) {
    let memory = SimDisk::new(seed);
    let disk: Arc<dyn Disk> = Arc::new(memory.clone());
    bound(&disk, Path::new("/a.db"), server).expect("an empty stream");
    let database = open(&disk, Path::new("/a.db"));
    for value in 0..batches {
        database.commit(1, 2 * value);
        database.synced();
    }
    (memory, database)
}

#[test]
fn synced_syncs_only_the_log() {
    let server = TestServer::start();
    let (memory, database) = after_batches(&server, 1, 1);
    memory.fail_next(Operation::Sync, "meta");
    database.commit(1, 10);
    database.synced();
    assert_eq!(database.engine.stop_reason(), None);
    memory.clear_faults();
    memory.fail_next(Operation::Sync, ".log");
    database.commit(1, 12);
    let refused = database.replication.synced(Some(Duration::from_secs(30))).expect_err("the log is not durable");
    assert_eq!(refused.code(), "log_failed");
}

#[test]
fn own_batches_are_recognized_after_power_loss() {
    let mut forgotten_max = 0;
    for seed in 0..8 {
        let server = TestServer::start();
        let (memory, database) = after_batches(&server, seed, 5);
        database.replication.stop();
        memory.power_loss();
        drop(database);
        let disk: Arc<dyn Disk> = Arc::new(memory);
        let path = Path::new("/a.db");
        // The startup check must not mistake this database's own batches for another machine's.
        let options = BindOptions::default();
        let prepared = prepare(&disk, path, &server.url, options, &|| client().into(), Duration::ZERO, &mut |_| {});
        assert_eq!(prepared.expect("a bound database"), Prepared::Bound(Bound::Already));
        let database = open(&disk, path);
        forgotten_max = forgotten_max.max(6 - database.engine.progress().acknowledged_lsn);
        if seed % 2 == 0 {
            database.synced();
            assert_eq!(database.replication.snapshot().epoch, 1, "nothing to send, so nothing is claimed");
        }
        database.commit(2, 100);
        database.synced();
        database.engine.close();
        let restored = restore(&disk, &server.url, Path::new("/b.db"), client(), &mut |_| {}).expect("a database");
        assert_eq!(restored.lsn, 7);
        assert!(image(&disk, Path::new("/b.db")) == image(&disk, path), "seed {seed}");
    }
    assert!(forgotten_max >= 5, "{forgotten_max}");
}

#[test]
fn a_caller_that_sends_its_own_request_still_times_out_and_the_batch_is_applied_once() {
    let server = TestServer::start();
    let disk = disk();
    bound(&disk, Path::new("/a.db"), &server).expect("an empty stream");
    let database = open_with(&disk, Path::new("/a.db"), Options { patience: Duration::from_secs(60), ..client() });
    for value in [2, 4, 6] {
        database.commit(1, value);
        database.synced();
    }
    server.lock().faults = [30, 2].map(|seconds| Fault::Stall(Duration::from_secs(seconds))).into();
    database.commit(1, 8);
    let started = Instant::now();
    let result = database.replication.synced(Some(Duration::from_millis(600)));
    assert!(matches!(result, Err(SyncedError::Timeout { .. })), "{result:?}");
    assert!(started.elapsed() < Duration::from_secs(20));
    database.eventually("the batch is applied", |_| server.lock().server.commits().1.len() >= 5);
    database.replication.stop();
    assert_eq!(server.lock().server.commits().1.len(), 5);
}

//! Tests the limits on memory use per account, under load and when idle.
//!
//! Allocations are counted for the whole process, so this binary has only one test.

#[path = "../../../node/tests/bounds/counting.rs"]
#[allow(dead_code)]
mod counting;
#[path = "host/support.rs"]
mod support;

use highwater_base::Clock;
use highwater_base::random::SplitMix;
use highwater_disk::OsDisk;
use highwater_host::{Dependencies, Host, Options, RecordWrite, Worker};
use highwater_pds::AccountId;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use support::{ManualClock, batch, new_account, put};

/// Accounts that are written to.
const ACCOUNTS: usize = 100;
/// The limit per account under load, from "Memory limits" in `docs/performance.md`.
const LOADED_BYTES_MAX: i64 = 100_000;
/// The limit for an account that is idle again, above its size after startup.
const IDLE_BYTES_MAX: i64 = 6_000;

/// A PDS on the real disk, since simulated files would count as memory.
struct Server {
    host: Host,
    worker: Worker,
    clock: Arc<ManualClock>,
}

impl Server {
    fn open(directory: &Path, memory_bytes_max: u64) -> Self {
        let clock = ManualClock::new();
        let mut options = Options { memory_bytes_max, ..Options::new(directory, "pds.example") };
        options.log.segment_bytes = 16 << 20;
        let dependencies = Dependencies {
            disk: Arc::new(OsDisk::new()),
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            random: Box::new(SplitMix::new(1)),
            sealer: None,
        };
        let (host, worker, _) = Host::open(options, dependencies).expect("it opens");
        Self { host, worker, clock }
    }

    fn accounts(&mut self, count: usize) -> Vec<AccountId> {
        let pending: Vec<_> = (0..count).map(|_| self.host.create_account(new_account())).collect();
        self.worker.run_once();
        pending.into_iter().map(|mut pending| pending.try_take().expect("a response").expect("an account")).collect()
    }

    /// Commits once to each account, in one WAL batch.
    fn write(&mut self, accounts: &[AccountId], writes: impl Fn() -> Vec<RecordWrite>) {
        let pending: Vec<_> = accounts.iter().map(|account| self.host.write(*account, batch(writes()))).collect();
        self.worker.run_once();
        for mut pending in pending {
            pending.try_take().expect("a response").expect("written");
        }
    }

    /// Advances the clock to trigger a cache trim.
    fn trim_caches(&mut self) {
        self.clock.advance(1_500);
        self.worker.run_once();
    }

    /// Allocated bytes, excluding the buffer of recent firehose frames, which has its own global limit.
    fn allocated_bytes(&self) -> i64 {
        counting::held() - self.host.status().ring.bytes as i64
    }
}

fn records(keys: Range<usize>, bytes: usize) -> Vec<RecordWrite> {
    keys.map(|key| put(&format!("key{key:06}"), &format!("{key} {}", "x".repeat(bytes)))).collect()
}

/// Regression: a commit's blocks, up to 2 MB, stayed in memory until the account's next commit, and no limit counted
/// them.
fn durable_writes_are_not_held_in_memory(folder: &Path) {
    let mut server = Server::open(&folder.join("large"), 64 << 20);
    // Warm up the WAL buffers, which all accounts share.
    let (others, accounts) = (server.accounts(10), server.accounts(10));
    server.write(&others, || records(0..100, 4_000));
    server.write(&accounts, || records(0..1, 10));
    server.trim_caches();
    let before = server.allocated_bytes();
    server.write(&accounts, || records(1..101, 4_000));
    server.trim_caches();
    let each = (server.allocated_bytes() - before) / accounts.len() as i64;
    println!("400 kB in one commit: {each} B are held of each account");
    assert!(each <= LOADED_BYTES_MAX, "{each} B");
}

fn account_memory_is_limited_under_load_and_when_idle(folder: &Path) {
    let mut server = Server::open(&folder.join("many"), 64 << 20);
    let first = server.accounts(2);
    server.write(&first, || records(0..100, 150));
    server.trim_caches();
    let before = server.allocated_bytes();
    let accounts = server.accounts(ACCOUNTS);
    let when_new = (server.allocated_bytes() - before) / ACCOUNTS as i64;
    server.write(&accounts, || records(0..100, 150));
    for key in 100..110 {
        server.write(&accounts, || records(key..key + 1, 150));
    }
    let loaded = (server.allocated_bytes() - before) / ACCOUNTS as i64;
    server.trim_caches();
    let reported = server.host.status().memory_bytes / ACCOUNTS as u64;
    println!(
        "an account: {when_new} B when it is new, {loaded} B under load, of which the status reports {reported} B"
    );
    assert!(loaded <= LOADED_BYTES_MAX, "{loaded} B");
    drop((server, accounts));
    // Repeat with a cache limit of zero.
    let mut server = Server::open(&folder.join("many"), 0);
    server.trim_caches();
    let before = server.allocated_bytes();
    let accounts: Vec<AccountId> = server.host.state(|state| state.accounts.keys().copied().collect());
    server.write(&accounts, || records(200..201, 150));
    server.trim_caches();
    server.write(&accounts, || records(201..202, 150));
    server.trim_caches();
    let rested = (server.allocated_bytes() - before) / accounts.len() as i64;
    println!("at rest {rested} B more than after a start");
    assert!(rested <= IDLE_BYTES_MAX, "{rested} B");
}

#[test]
fn an_account_takes_at_most_100_kb() {
    let folder = tempfile::tempdir().expect("a folder");
    durable_writes_are_not_held_in_memory(folder.path());
    account_memory_is_limited_under_load_and_when_idle(folder.path());
}

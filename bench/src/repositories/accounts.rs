//! Benchmarks startup time, restore time and memory per account, with many PDS accounts.

use super::subject::{Host, free_address};
use crate::calibrate::Calibration;
use crate::cell::Row;
use crate::process::Usage;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use highwater_disk::{OsDisk, SystemClock, SystemRandom};
use highwater_host::{
    Action, Dependencies, NewAccount, Options, RecordWrite, Running, Status, WriteBatch, mark_restored,
};
use highwater_pds::AccountId;
use highwater_repo::data::{Map, Value, encode};
use highwater_repo::key::Curve;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of records per commit.
const BATCH: usize = 200;

/// The number of accounts written concurrently.
const CONCURRENCY: usize = 50;

/// Records per commit in the memory benchmark: a hundred per account, most of them in one commit.
const COMMITS: [usize; 11] = [1, 1, 1, 1, 1, 90, 1, 1, 1, 1, 1];

/// The number of accounts in a full run of the memory benchmark.
const MEMORY: [usize; 3] = [100, 1_000, 10_000];

fn is_full_run(duration: Duration) -> bool {
    duration >= Duration::from_secs(1)
}

/// An in-process PDS.
struct EmbeddedPds {
    host: highwater_host::Host,
    running: Running,
}

impl EmbeddedPds {
    fn open(directory: &Path, zone: &str) -> Result<Self> {
        let dependencies = Dependencies {
            disk: Arc::new(OsDisk::new()),
            clock: Arc::new(SystemClock::new()),
            random: Box::new(SystemRandom),
            sealer: None,
        };
        let (host, worker, _) = highwater_host::Host::open(Options::new(directory, zone), dependencies)?;
        Ok(Self { host, running: worker.spawn()? })
    }

    fn stop(self) -> Result<()> {
        self.running.stop().map_err(anyhow::Error::msg)
    }

    fn accounts(&self, count: usize) -> Result<Vec<AccountId>> {
        let new = || NewAccount { handle: None, password_hash: None, curve: Curve::K256, activate: true };
        let pending: Vec<_> = (0..count).map(|_| self.host.create_account(new())).collect();
        pending.into_iter().map(|pending| Ok(pending.wait()?)).collect()
    }

    /// Writes commits of the given sizes to every account, several accounts at a time, from two threads.
    fn write(&self, accounts: &[AccountId], commits: &[usize]) -> Result<()> {
        let each = |accounts: &[AccountId]| -> Result<()> {
            for (accounts, records) in
                accounts.chunks(CONCURRENCY).flat_map(|some| commits.iter().map(move |n| (some, *n)))
            {
                let batch = || WriteBatch { writes: (0..records).map(create).collect(), swap_commit: None };
                let pending: Vec<_> = accounts.iter().map(|account| self.host.write(*account, batch())).collect();
                pending.into_iter().try_for_each(|pending| pending.wait().map(drop))?;
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let (one, other) = accounts.split_at(accounts.len() / 2);
            let one = scope.spawn(move || each(one));
            each(other)?;
            one.join().ok().context("a writer panicked")?
        })
    }
}

fn create(number: usize) -> RecordWrite {
    RecordWrite {
        action: Action::Create,
        collection: "com.example.bench".into(),
        rkey: None,
        record: Some(record(number)),
        swap_record: None,
    }
}

/// A record of about 200 bytes, the size of a short post.
fn record(number: usize) -> Bytes {
    let mut map = Map::new();
    map.insert("$type", Value::Text("com.example.bench".into()));
    map.insert("createdAt", Value::Text("2026-01-31T12:00:00.000Z".into()));
    map.insert("text", Value::Text(format!("{number} {}", "word ".repeat(24))));
    encode(&Value::Map(map)).into()
}

/// The time from process start to the first response, with a thousand accounts and a million records.
pub fn start(directory: &Path, _: &Calibration, duration: Duration) -> Result<Vec<Row>> {
    let (accounts, commits) = if is_full_run(duration) { (1_000, 5) } else { (20, 1) };
    let address = free_address()?;
    let embedded = EmbeddedPds::open(&directory.join("server/pds"), &format!("localhost:{}", address.port()))?;
    let begun = Instant::now();
    let created = embedded.accounts(accounts)?;
    embedded.write(&created, &vec![BATCH; commits])?;
    let built = begun.elapsed();
    embedded.stop()?;
    let begun = Instant::now();
    let host = Host::start_at(directory, address)?;
    let took = begun.elapsed().as_secs_f64();
    let open = host.accounts()?;
    ensure!(open == accounts, "{open} of {accounts} accounts are served");
    let row = Row::at_most("process start to the first answer", took, 3.0, "≤ 3 s");
    let records = accounts * commits * BATCH;
    Ok(vec![
        Row::measured("accounts", accounts as f64, ""),
        Row::measured("records", records as f64, ""),
        Row::measured("written in this process before", records as f64 / built.as_secs_f64(), "/s"),
        Row { unit: "s", ..row },
        Row::measured("memory after it", host.usage()?.memory_bytes as f64 / 1e6, "MB"),
    ])
}

/// Startup time with and without a restore marker, with a thousand accounts of ten records.
pub fn restore(directory: &Path, _: &Calibration, duration: Duration) -> Result<Vec<Row>> {
    let accounts = if is_full_run(duration) { 1_000 } else { 20 };
    let address = free_address()?;
    let pds = directory.join("server/pds");
    let embedded = EmbeddedPds::open(&pds, &format!("localhost:{}", address.port()))?;
    let created = embedded.accounts(accounts)?;
    embedded.write(&created, &[10])?;
    embedded.stop()?;
    let start = || -> Result<f64> {
        let begun = Instant::now();
        let host = Host::start_at(directory, address)?;
        let took = begun.elapsed().as_secs_f64();
        let open = host.accounts()?;
        ensure!(open == accounts, "{open} of {accounts} accounts are served");
        Ok(took)
    };
    // The first start warms the page cache. Every run ends with a kill.
    start()?;
    let without = start()?;
    mark_restored(&OsDisk::new(), &pds, 1, (None, None))?;
    let with = start()?;
    ensure!(!pds.join("pds.restored").exists(), "the restore was not done");
    let row = Row::at_most("start with the marker beyond one without", with - without, 1.0, "≤ 1 s");
    Ok(vec![
        Row::measured("accounts", accounts as f64, ""),
        Row { unit: "s", ..row },
        Row::measured("start with the marker", with, "s"),
    ])
}

/// Memory per active account. Each measurement runs in a child process.
pub fn memory(directory: &Path, _: &Calibration, duration: Duration) -> Result<Vec<Row>> {
    let counts = if is_full_run(duration) { &MEMORY[..] } else { &[20][..] };
    let mut rows = Vec::new();
    for count in counts {
        let folder = directory.join(count.to_string());
        let child = Command::new(std::env::current_exe()?)
            .args(["accounts-child".as_ref(), folder.as_os_str(), count.to_string().as_ref()])
            .stderr(Stdio::inherit())
            .output()?;
        ensure!(child.status.success(), "the process with {count} accounts failed");
        let costs: Costs = serde_json::from_slice(&child.stdout)?;
        let bound = Row::at_most(format!("{count} accounts, under load, each"), costs.loaded / 1e3, 100.0, "≤ 100 kB");
        rows.push(Row { unit: "kB", ..bound });
        rows.push(Row::measured(format!("{count} accounts, a moment later, each"), costs.rested / 1e3, "kB"));
        rows.push(Row::measured(
            format!("{count} accounts, trees and places of blocks, each"),
            costs.counted / 1e3,
            "kB",
        ));
    }
    Ok(rows)
}

/// Bytes of memory per account.
#[derive(Serialize, Deserialize)]
struct Costs {
    loaded: f64,
    rested: f64,
    /// The value that the server reports in its status.
    counted: f64,
}

/// The child process: writes to many accounts and prints its memory use.
pub fn child(directory: &Path, count: usize) -> Result<()> {
    let embedded = EmbeddedPds::open(directory, "pds.example")?;
    // Cached frames, WAL buffers and threads are a fixed cost, independent of the accounts.
    let other = embedded.accounts(CONCURRENCY)?;
    embedded.write(&other, &[1; 85])?;
    embedded.write(&other, &COMMITS)?;
    let memory = || Ok::<_, anyhow::Error>(Usage::of(std::process::id())?.memory_bytes as f64);
    let before = memory()?;
    let accounts = embedded.accounts(count)?;
    embedded.write(&accounts, &COMMITS)?;
    let loaded = memory()?;
    // A smoke test does not need the memory to settle.
    if MEMORY.contains(&count) {
        std::thread::sleep(Duration::from_secs(3));
    }
    let Status { memory_bytes, .. } = embedded.host.status();
    let each = |bytes: f64| bytes / count as f64;
    let costs =
        Costs { loaded: each(loaded - before), rested: each(memory()? - before), counted: each(memory_bytes as f64) };
    println!("{}", serde_json::to_string(&costs)?);
    embedded.stop()
}

//! PDS benchmarks: write latency, firehose latency, replay, export and fan-out. They use only standard AT Protocol
//! requests, so they also run against other servers.

mod accounts;
pub mod bots;
mod followers;
pub mod replicated;
mod subject;
mod writes;

use crate::calibrate::Calibration;
use crate::cell::{Cell, Row};
use crate::process::Usage;
use anyhow::{Context as _, Result};
use clap::Args;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use subject::{Account, Host, Subject};

/// The durability of every write in these benchmarks.
const SYNCED: &str = "fdatasync before every answer and before every frame";

/// How much longer than a round trip and a sync a single write may take.
const SINGLE_WRITE_OVERHEAD_US: f64 = 400.0;

/// A benchmark that runs against any PDS. It gets a calibration only when it measures Highwater.
type Measure = fn(&Subject, Option<&Calibration>, Duration) -> Result<Vec<Row>>;

/// A benchmark that creates many accounts in its own directory.
type ManyAccountsBenchmark = fn(&Path, &Calibration, Duration) -> Result<Vec<Row>>;

/// The benchmarks that run against any PDS.
const MEASURES: [(&str, Measure); 7] = [
    ("createRecord, 1 client", single_writer),
    ("createRecord, 64 clients", fan_out),
    ("applyWrites of 200", batches),
    ("request to frame", to_frame),
    ("replay", replay),
    ("export of 5 MB", export),
    ("50 followers beside idle ones", many_followers),
];

/// The PDS benchmarks.
pub fn cells() -> Vec<Cell> {
    let cell = |(name, run): (&str, Measure)| Cell {
        name: format!("repositories, {name}"),
        durability: SYNCED,
        run: Box::new(move |directory: &Path, limits: &Calibration, duration: Duration| {
            let host = Host::start(directory)?;
            run(&host.subject()?, Some(limits), duration)
        }),
    };
    let of_many = |(name, run): (&str, ManyAccountsBenchmark)| Cell {
        name: format!("repositories, {name}"),
        durability: SYNCED,
        run: Box::new(run),
    };
    let ours: [(&str, Measure); 1] = [("idle", idle)];
    let many: [(&str, ManyAccountsBenchmark); 3] = [
        ("start with a million records", accounts::start),
        ("restore of 1,000 accounts", accounts::restore),
        ("memory of accounts", accounts::memory),
    ];
    ours.into_iter().chain(MEASURES).map(cell).chain(many.into_iter().map(of_many)).collect()
}

pub use accounts::child as accounts_child;

/// The server to measure and the benchmarks to run.
#[derive(Debug, Args)]
pub struct Arguments {
    /// The server's address
    #[arg(long)]
    address: SocketAddr,
    /// An account to write to, as `DID,PASSWORD`; may be repeated
    #[arg(long = "account", required = true)]
    accounts: Vec<String>,
    /// The server's process ID, to measure its memory and CPU time
    #[arg(long)]
    pid: Option<u32>,
    /// Seconds for each measurement
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Only cells whose name contains one of these
    #[arg(long)]
    only: Vec<String>,
}

/// Measures an external server, and prints one JSON document per line.
pub fn against(arguments: &Arguments) -> Result<()> {
    let accounts = arguments.accounts.iter().map(|account| {
        let (did, password) = account.split_once(',').context("an account is DID,PASSWORD")?;
        Account::log_in(arguments.address, did, password)
    });
    let subject =
        Subject { address: arguments.address, accounts: accounts.collect::<Result<_>>()?, pid: arguments.pid };
    let duration = Duration::from_secs(arguments.seconds);
    for (name, measure) in MEASURES {
        if arguments.only.is_empty() || arguments.only.iter().any(|only| name.contains(only)) {
            eprintln!("{name} …");
            let rows = measure(&subject, None, duration);
            let failed = rows.as_ref().err().map(|error| format!("{error:#}"));
            let rows = rows.unwrap_or_default();
            println!("{}", serde_json::json!({ "name": name, "failed": failed, "rows": rows }));
        }
    }
    Ok(())
}

fn idle(subject: &Subject, _: Option<&Calibration>, duration: Duration) -> Result<Vec<Row>> {
    let before = subject.usage().context("its process")?;
    std::thread::sleep(duration);
    let after = subject.usage().context("its process")?;
    let megabytes = after.memory_bytes as f64 / 1e6;
    let busy = (after.cpu_us - before.cpu_us) as f64 / duration.as_micros() as f64;
    Ok(vec![
        Row { unit: "MB", ..Row::at_most("memory, streams and all", megabytes, 50.0, "≤ 50 MB") },
        Row::measured("processor time", busy * 100.0, "%"),
    ])
}

fn usage_rows(before: Option<Usage>, subject: &Subject, count: u64) -> Vec<Row> {
    let Some((before, after)) = before.zip(subject.usage()) else { return Vec::new() };
    let each = (after.cpu_us - before.cpu_us) as f64 / count.max(1) as f64;
    vec![
        Row::measured("server's processor time for each", each, "µs"),
        Row::measured("memory after it", after.memory_bytes as f64 / 1e6, "MB"),
    ]
}

fn single_writer(subject: &Subject, limits: Option<&Calibration>, duration: Duration) -> Result<Vec<Row>> {
    let before = subject.usage();
    let report = writes::create(subject, 1, duration)?;
    let mut rows = vec![
        Row::measured("records", report.per_second, "/s"),
        Row::measured("p50", report.latency_us.p50, "µs"),
        Row::measured("p99", report.latency_us.p99, "µs"),
    ];
    if let Some(limits) = limits {
        let extra = report.latency_us.p50 - limits.round_trip_us.p50 - limits.sync_us.p50;
        let row = Row::at_most("p50 beyond R1 + F", extra, SINGLE_WRITE_OVERHEAD_US, "≤ 400 µs");
        rows.push(Row { unit: "µs", ..row });
    }
    rows.extend(usage_rows(before, subject, report.latency_us.count));
    Ok(rows)
}

fn fan_out(subject: &Subject, _: Option<&Calibration>, duration: Duration) -> Result<Vec<Row>> {
    let before = subject.usage();
    let report = writes::create(subject, 64, duration)?;
    let rate = Row::at_least("records", report.per_second, 2_000.0, "≥ 2,000/s");
    let tail = Row::at_most("p99", report.latency_us.p99, 60_000.0, "≤ 60 ms");
    let mut rows =
        vec![Row { unit: "/s", ..rate }, Row::measured("p50", report.latency_us.p50, "µs"), Row { unit: "µs", ..tail }];
    rows.extend(usage_rows(before, subject, report.latency_us.count));
    Ok(rows)
}

fn batches(subject: &Subject, _: Option<&Calibration>, duration: Duration) -> Result<Vec<Row>> {
    let before = subject.usage();
    let report = writes::batches(subject, duration)?;
    let records = report.per_second * writes::BATCH as f64;
    let rate = Row::at_least("records", records, 20_000.0, "≥ 20,000/s");
    let mut rows = vec![
        Row { unit: "/s", ..rate },
        Row::measured("p50 of a batch", report.latency_us.p50, "µs"),
        Row::measured("p99 of a batch", report.latency_us.p99, "µs"),
    ];
    rows.extend(usage_rows(before, subject, report.latency_us.count * writes::BATCH as u64));
    Ok(rows)
}

fn to_frame(subject: &Subject, _: Option<&Calibration>, duration: Duration) -> Result<Vec<Row>> {
    let latency = followers::to_frame(subject, duration)?;
    let row = Row::at_most("p50", latency.p50, 5_000.0, "≤ 5 ms");
    Ok(vec![Row { unit: "µs", ..row }, Row::measured("p99", latency.p99, "µs")])
}

fn replay(subject: &Subject, _: Option<&Calibration>, duration: Duration) -> Result<Vec<Row>> {
    writes::create(subject, 64, duration)?;
    let replayed = followers::replay(subject)?;
    let rate = replayed.events as f64 / replayed.took.as_secs_f64();
    let row = Row::at_least("events", rate, 50_000.0, "≥ 50,000/s");
    Ok(vec![
        Row { unit: "/s", ..row },
        Row::measured("events replayed", replayed.events as f64, ""),
        Row::measured("bytes", replayed.bytes as f64 / replayed.took.as_secs_f64() / f64::from(1 << 20), "MiB/s"),
    ])
}

fn export(subject: &Subject, _: Option<&Calibration>, _: Duration) -> Result<Vec<Row>> {
    const BYTES: usize = 5 << 20;
    writes::fill(subject, BYTES)?;
    let exported = writes::export(subject)?;
    let row = Row::at_most("the fastest of five", exported.fastest.as_secs_f64() * 1_000.0, 50.0, "≤ 50 ms");
    Ok(vec![
        Row { unit: "ms", ..row },
        Row::measured("the slowest of five", exported.slowest.as_secs_f64() * 1_000.0, "ms"),
        Row::measured("bytes", exported.bytes as f64 / f64::from(1 << 20), "MiB"),
    ])
}

fn many_followers(subject: &Subject, _: Option<&Calibration>, duration: Duration) -> Result<Vec<Row>> {
    let before = subject.usage();
    // An idle subscriber may lag by 4,096 frames.
    let duration = duration.min(Duration::from_secs(4));
    let fan_out = followers::fan_out(subject, 50, 1_000.0, duration)?;
    let dropped = Row::at_most("followers dropped", fan_out.dropped as f64, 0.0, "none");
    let mut rows = vec![
        Row::measured("idle followers", fan_out.idle as f64, ""),
        Row::at_most("idle followers dropped", fan_out.idle_dropped as f64, 0.0, "none"),
        Row::measured("events written", fan_out.written as f64 / duration.as_secs_f64(), "/s"),
        Row::measured("frames received", fan_out.received as f64 / duration.as_secs_f64(), "/s"),
        Row { unit: "", ..dropped },
        Row::measured("frames missing at a follower", fan_out.missing as f64, ""),
        Row::measured("request to the last follower's frame, p50", fan_out.latency_us.p50, "µs"),
        Row::measured("request to the last follower's frame, p99", fan_out.latency_us.p99, "µs"),
    ];
    rows.extend(fan_out.idle_bytes.map(|bytes| Row::measured("memory for each idle follower", bytes / 1e3, "kB")));
    rows.extend(usage_rows(before, subject, fan_out.written));
    Ok(rows)
}

//! Starts the benchmark that `cargo xtask bench` names.

use crate::{dist, interop, packages, process};
use anyhow::{Result, bail};

const USAGE: &str = "\
usage: cargo xtask bench NAME

  all|streams|growth|chunks|large|cluster|queues|backlogs|outbox|tenants|pds [--only ROW] [--seconds N], on dist builds
  report [--from DIRECTORY]: measure a release build, and rewrite the tables and chart of docs/performance.md
  install: the libraries that the job benchmarks of `queues` need
  databases [--from DIRECTORY]: the extension beside stock SQLite and Litestream
  capture [--from DIRECTORY] [ROW...]: db exec --capture and --gate beside stock SQLite and Litestream
  journals [--from DIRECTORY] [ROW...]: capture in each journal mode, beside the build in BASELINE
  gate [--from DIRECTORY] [ROW...]: the gate under many connections, beside HAProxy
  replicas [--from DIRECTORY]: lag, takeover and read rate, beside stock SQLite and Litestream
  offsite [--from DIRECTORY]: the off-site backup beside Litestream, on SeaweedFS
  bucket [--from DIRECTORY] [ROW...]: protect with only a bucket, beside Litestream, on SeaweedFS
  recovery [--from DIRECTORY] [--megabytes N] [--megabits N]: that backup across elections, and a restore
  upload [--from DIRECTORY] [--rounds N]: what a restore point uploads after small writes
  takeover [--from DIRECTORY] [ACCOUNTS [RECORDS_EACH]]: a takeover of @atproto/pds, and a restore
  bindings [--from DIRECTORY]: what the Python and Node.js packages add to a commit and to synced()";

/// The tables that `highwater-bench` measures.
const TABLES: [&str; 11] =
    ["all", "streams", "growth", "chunks", "large", "cluster", "queues", "backlogs", "outbox", "tenants", "pds"];

pub fn run(arguments: &[&str]) -> Result<()> {
    match arguments {
        ["databases", rest @ ..] => script_without_options("bench/peers/databases.py", rest),
        ["replicas", rest @ ..] => script_without_options("bench/peers/replicas.py", rest),
        ["offsite", rest @ ..] => script_without_options("bench/bucket/offsite_bench.py", rest),
        ["bucket", rest @ ..] => script("bench/bucket/protect_bench.py", rest.to_vec()),
        ["capture", rest @ ..] => script("bench/peers/capture.py", rest.to_vec()),
        ["journals", rest @ ..] => script("bench/peers/journals.py", rest.to_vec()),
        ["gate", rest @ ..] => gate(rest.to_vec()),
        ["recovery", rest @ ..] => script("bench/bucket/recovery_bench.py", rest.to_vec()),
        ["upload", rest @ ..] => script("bench/bucket/upload_bench.py", rest.to_vec()),
        ["takeover", rest @ ..] => takeover(rest.to_vec()),
        ["report", rest @ ..] => dist::report(rest),
        ["install"] => dist::install_job_benchmarks(),
        ["bindings", rest @ ..] => packages::bench(rest),
        [table, ..] if TABLES.contains(table) => dist::bench(arguments),
        _ => bail!(USAGE),
    }
}

fn takeover(mut arguments: Vec<&str>) -> Result<()> {
    let built = process::take_from(&mut arguments)?.map_or_else(|| dist::artifacts(&[]), Ok)?;
    arguments.insert(0, "interop/pds/reference/measure-takeover.mjs");
    interop::run_with_reference(&built, &arguments)
}

/// Its application is a part of `highwater-bench`, so it uses the build of the report.
fn gate(mut arguments: Vec<&str>) -> Result<()> {
    let built = process::take_from(&mut arguments)?.map_or_else(dist::release_with_bench, Ok)?;
    let script = ["bench/peers/gate.py", &*built.to_string_lossy()];
    process::run(&process::python()?, &[&script[..], &arguments].concat())
}

fn script(path: &str, mut arguments: Vec<&str>) -> Result<()> {
    let built = process::take_from(&mut arguments)?.map_or_else(|| dist::artifacts(&[]), Ok)?;
    let script = [path, &*built.to_string_lossy()];
    process::run(&process::python()?, &[&script[..], &arguments].concat())
}

/// Accepts only `--from DIRECTORY`.
fn script_without_options(path: &str, arguments: &[&str]) -> Result<()> {
    process::run(&process::python()?, &[path, &dist::artifacts(arguments)?.to_string_lossy()])
}

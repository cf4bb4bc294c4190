//! The project's automation: the demo, the full test run (the *gate*), packages and benchmarks. `cargo xtask` lists the
//! commands.

mod applications;
mod changed;
mod console;
mod cost;
mod demo;
mod dist;
mod dist_test;
mod failover;
mod fuzz;
mod gate;
mod interop;
mod monitoring;
mod openapi;
mod orchestrate;
mod packages;
mod portable;
mod process;
mod releases;
mod schedule;
mod semver;
mod sizes;
mod sqlite;
mod sweep;
#[cfg(test)]
mod tidy;
mod tmpfs;
mod tools;
mod upgrade;
mod workspace;

use anyhow::{Result, bail};
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask <command>

  demo    an unchanged program loses the cluster's leader and its own disk, and keeps its rows; --full adds Django,
          jobs, deploys and nginx, and --quick writes less there; --from DIRECTORY skips the build; --install as below
  test    unit and end-to-end tests, and a short simulation; --all adds the rest of the gate;
          --install first installs missing system packages; step names select steps
  check   format, lint and test the crates that differ from a revision, HEAD by default, and their dependents
  suite   the published conformance suite; a pattern selects tests by name,
          --cluster runs it through each of three nodes
  clients the programs on published clients, all or those whose names contain a word
  sweep   the simulators and the crash, decoder and stress tests, for much longer than in the gate
  simulate  the simulator on new seeds; words select tests by name
  model   model-check the spool protocol within wider bounds; words select tests by name
  fuzz    [--seconds N] [TARGET...]: run each fuzz target, for 60 seconds by default
  chaos   check histories of a cluster under faults; --minutes N, 20 by default
  failover  kill, pause and disconnect the writer of a Django site; --faults N, 100 by default; --balancer haproxy
  switch  count the failed requests of that site in switches and outages; --binaries DIRECTORY skips the build; --help
  applications  [--install] [--from DIRECTORY] [PROGRAM|SCENARIO...]: kill and wipe unchanged programs under capture
  upgrade upgrade a cluster of the previous release under load; --from DIRECTORY holds a build of it
  orchestrate  [--from DIRECTORY] [--megabytes N] [--megabits N]: restart and replace the Helm chart's pods under load,
          in network namespaces; needs root and helm
  manifests    validate the Helm chart on a Kubernetes API server, and the Compose file; needs root
  bench   all|streams|growth|large|cluster|queues|backlogs|outbox|tenants|pds [--only ROW] [--seconds N], on dist builds
          report [--from DIRECTORY]: measure a release build, and rewrite the tables and chart of docs/performance.md
          install: the libraries that the job benchmarks of `queues` need
          databases [--from DIRECTORY]: the extension beside stock SQLite and Litestream
          capture [--from DIRECTORY] [ROW...]: db exec --capture and --gate beside stock SQLite and Litestream
          replicas [--from DIRECTORY]: lag, takeover and read rate, beside stock SQLite and Litestream
          offsite [--from DIRECTORY]: the off-site backup beside Litestream, on SeaweedFS
          recovery [--from DIRECTORY] [--megabytes N] [--megabits N]: that backup across elections, and a restore
          takeover [--from DIRECTORY] [ACCOUNTS [RECORDS_EACH]]: a takeover of @atproto/pds, and a restore
          bindings [--from DIRECTORY]: what the Python and Node.js packages add to a commit and to synced()
  cost    count instructions, allocations and system calls against bench/cost.json; --record updates that
  dist    build the packages for this machine, or for each --target TRIPLE; --from DIRECTORY packages an existing
          build; --profile-data FILE skips training
  dist-test     install the Linux packages of `dist --target` in Debian roots and use them; --install as above
  portable      run the code for macOS on Linux
  packages      test the wheel and the npm package of the last debug build
  install-test  install this commit from a git URL with pip and cargo, and test both; --debug for a debug build
  console-picture  take the manual's picture of the console
  openapi check the queue API against its OpenAPI document with Schemathesis
  sqs     moto's and kombu's SQS tests, and Celery across a failover of three nodes
  moves   follow the manual from Litestream and from SQS, and back
  s3      offload and back up to SeaweedFS over S3; needs `weed` on the PATH
  monitoring   check the alert rules and the dashboard's queries with promtool
  compare-pds  compare responses with those of @atproto/pds
  pds-identity  run OAuth clients in Chromium, and move an account from @atproto/pds and back
  pds-takeover  [--from DIRECTORY]: replace a running @atproto/pds, grow to three nodes and kill the first
  sqlite-newest  run the VFS and host tests on the SQLite of the newest apsw, better-sqlite3 and libsqlite3-sys
  semver  compare the Rust API of the library crates with a revision, the latest release by default
  fix     format and apply the lints' suggestions
  sizes   the longest source files (a report, never a failure)
";

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("{}{error:#}", gate::ERROR_PREFIX);
    ExitCode::FAILURE
}

fn run() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["demo", rest @ ..] => demo::show(rest),
        ["test", rest @ ..] => gate::test(rest),
        ["step", name] => gate::step(name),
        ["check", rest @ ..] => changed::check(rest),
        ["semver"] => semver::check(None),
        ["semver", baseline] => semver::check(Some(baseline)),
        ["suite", rest @ ..] => {
            tools::check(&["suite"]).and_then(|()| process::build()).and_then(|()| interop::suite(rest))
        }
        ["clients", rest @ ..] => {
            tools::check(&["clients"]).and_then(|()| process::build()).and_then(|()| interop::clients(rest))
        }
        ["sweep"] => sweep::run(),
        ["simulate", filters @ ..] => sweep::simulate(filters),
        ["model", filters @ ..] => sweep::model(filters),
        ["fuzz", "--seconds", seconds, names @ ..] => fuzz::run(seconds, names),
        ["fuzz", names @ ..] => fuzz::run("60", names),
        ["portable"] => portable::test(),
        ["chaos"] => process::chaos("20"),
        ["chaos", "--minutes", minutes] if minutes.parse::<u32>().is_ok() => process::chaos(minutes),
        ["switch", rest @ ..] => {
            let is_built = rest.iter().any(|option| option.starts_with("--binaries") || *option == "--help");
            tools::check(&["demo-full"])
                .and_then(|()| if is_built { Ok(()) } else { process::build() })
                .and_then(|()| failover::switch(rest))
        }
        ["failover", rest @ ..] => {
            tools::check(&["demo-full"]).and_then(|()| process::build()).and_then(|()| failover::run(rest))
        }
        ["applications", rest @ ..] => applications::check(rest),
        ["upgrade", rest @ ..] => upgrade::check(rest),
        ["orchestrate", rest @ ..] => orchestrate::run(rest),
        ["manifests"] => orchestrate::check_manifests(),
        ["cost", rest @ ..] => cost::run(rest),
        ["dist", rest @ ..] => dist::release(rest),
        ["dist-test"] => dist_test::run(false),
        ["dist-test", "--install"] => dist_test::run(true),
        ["packages"] => tools::check(&["packages"]).and_then(|()| packages::test()),
        ["install-test"] => packages::install_from_git("release"),
        ["install-test", "--debug"] => packages::install_from_git("dev"),
        ["bench", "databases", rest @ ..] => {
            process::run(&process::python()?, &["bench/peers/databases.py", &dist::artifacts(rest)?.to_string_lossy()])
        }
        ["bench", "capture", rest @ ..] => bench_script("bench/peers/capture.py", rest.to_vec()),
        ["bench", "recovery", rest @ ..] => bench_script("interop/s3/recovery_bench.py", rest.to_vec()),
        ["bench", "replicas", rest @ ..] => {
            process::run(&process::python()?, &["bench/peers/replicas.py", &dist::artifacts(rest)?.to_string_lossy()])
        }
        ["bench", "offsite", rest @ ..] => process::run(
            &process::python()?,
            &["interop/s3/offsite_bench.py", &dist::artifacts(rest)?.to_string_lossy()],
        ),
        ["bench", "takeover", rest @ ..] => bench_takeover(rest.to_vec()),
        ["bench", "report", rest @ ..] => dist::report(rest),
        ["bench", "install"] => dist::install_job_benchmarks(),
        ["bench", "bindings", rest @ ..] => packages::bench(rest),
        ["bench", rest @ ..]
            if matches!(
                rest,
                [
                    "all"
                        | "streams"
                        | "growth"
                        | "large"
                        | "cluster"
                        | "queues"
                        | "backlogs"
                        | "outbox"
                        | "tenants"
                        | "pds",
                    ..
                ]
            ) =>
        {
            dist::bench(rest)
        }
        ["console-picture"] => process::build().and_then(|()| console::picture()),
        ["openapi"] => process::build().and_then(|()| openapi::check()),
        ["moves"] => process::build().and_then(|()| interop::moves()),
        ["sqs"] => tools::check(&["sqs"]).and_then(|()| process::build()).and_then(|()| interop::sqs()),
        ["s3"] => interop::s3(&dist::python()?),
        ["monitoring"] => tools::check(&["monitoring"]).and_then(|()| monitoring::check()),
        ["compare-pds"] => process::build().and_then(|()| interop::compare_pds()),
        ["pds-identity", rest @ ..] => interop::pds_identity(rest),
        ["pds-takeover", rest @ ..] => interop::pds_takeover(rest),
        ["sqlite-newest"] => tools::check(&["build", "tests", "sqlite"]).and_then(|()| sqlite::newest()),
        ["fix"] => gate::fix(),
        ["sizes"] => sizes::report(),
        _ => bail!("{USAGE}"),
    }
}

fn bench_takeover(mut arguments: Vec<&str>) -> Result<()> {
    let built = process::take_from(&mut arguments)?.map_or_else(|| dist::artifacts(&[]), Ok)?;
    arguments.insert(0, "interop/pds/reference/measure-takeover.mjs");
    interop::run_with_reference(&built, &arguments)
}

fn bench_script(path: &str, mut arguments: Vec<&str>) -> Result<()> {
    let built = process::take_from(&mut arguments)?.map_or_else(|| dist::artifacts(&[]), Ok)?;
    let script = [path, &*built.to_string_lossy()];
    process::run(&process::python()?, &[&script[..], &arguments].concat())
}

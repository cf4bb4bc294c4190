//! Every command of `cargo xtask`.

use super::{Command, Group};
use crate::{
    applications, bench, changed, ci, console, cost, demo, dist, dist_test, failover, fuzz, interop, monitoring,
    openapi, orchestrate, packages, portable, process, semver, sizes, sqlite, sweep, upgrade,
};
use anyhow::{Result, bail};

/// The commands for daily work, which are in no group.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "demo",
        arguments: demo::ARGUMENTS,
        summary: "an unchanged program loses its disk and the leader, and keeps its rows; --full shows much more",
        tools: &[],
        run: demo::show,
    },
    Command {
        name: "check",
        arguments: "[REVISION]",
        summary: "format, lint and test the crates that differ from a revision, or HEAD, and their dependents",
        tools: &[],
        run: changed::check,
    },
    Command {
        name: "fix",
        arguments: "",
        summary: "format, and apply the lints' suggestions",
        tools: &[],
        run: |_| ci::fix(),
    },
    Command {
        name: "test",
        arguments: "[--install] [--all] [STEP...]",
        summary: "the main process tests and a short simulation; --all runs every check, as CI does",
        tools: &[],
        run: ci::test,
    },
    Command {
        name: "bench",
        arguments: "NAME [OPTION...]",
        summary: "run a benchmark; without a name, list them",
        tools: &[],
        run: bench::run,
    },
];

pub(super) const GROUPS: &[Group] = &[
    Group { name: "stress", summary: "long runs under faults and random input", commands: STRESS },
    Group { name: "interop", summary: "checks with other people's programs and test suites", commands: INTEROP },
    Group { name: "release", summary: "packages, and compatibility with earlier releases", commands: RELEASE },
    Group { name: "report", summary: "costs, file sizes and the console's picture", commands: REPORT },
];

const STRESS: &[Command] = &[
    Command {
        name: "simulate",
        arguments: "[FILTER...]",
        summary: "the simulator on new seeds",
        tools: &[],
        run: sweep::simulate,
    },
    Command {
        name: "sweep",
        arguments: "",
        summary: "the simulator and the crash, decoder and stress tests, for much longer than in CI",
        tools: &["build", "tests"],
        run: |_| sweep::run(),
    },
    Command {
        name: "model",
        arguments: "[FILTER...]",
        summary: "model-check the spool protocol within wider bounds",
        tools: &[],
        run: sweep::model,
    },
    Command {
        name: "fuzz",
        arguments: "[--seconds N] [TARGET...]",
        summary: "run each fuzz target, for 60 seconds by default",
        tools: &["fuzz"],
        run: fuzz,
    },
    Command {
        name: "chaos",
        arguments: "[--minutes N]",
        summary: "check the histories of a cluster under faults, for 20 minutes by default",
        tools: &[],
        run: chaos,
    },
    Command {
        name: "failover",
        arguments: "[--faults N] [--balancer haproxy]",
        summary: "kill, pause and disconnect the writer of a Django site, 100 times by default",
        tools: &["demo-full"],
        run: |options| process::build().and_then(|()| failover::run(options)),
    },
    Command {
        name: "switch",
        arguments: "[--binaries DIRECTORY] [--help]",
        summary: "count the failed requests of that site in switches and outages",
        tools: &["demo-full"],
        run: switch,
    },
    Command {
        name: "orchestrate",
        arguments: "[--from DIRECTORY] [--megabytes N] [--megabits N]",
        summary: "restart and replace the Helm chart's pods under load; needs root and helm",
        tools: &[],
        run: orchestrate::run,
    },
];

const INTEROP: &[Command] = &[
    Command {
        name: "suite",
        arguments: "[--cluster] [PATTERN]",
        summary: "the published conformance suite; --cluster runs it through each of three nodes",
        tools: &["suite"],
        run: |options| process::build().and_then(|()| interop::suite(options)),
    },
    Command {
        name: "clients",
        arguments: "[WORD...]",
        summary: "the programs on published clients, all or those whose names contain a word",
        tools: &["clients"],
        run: |words| process::build().and_then(|()| interop::clients(words)),
    },
    Command {
        name: "applications",
        arguments: "[--from DIRECTORY] [PROGRAM|SCENARIO...]",
        summary: "kill and wipe unchanged programs under capture",
        tools: &["applications"],
        run: applications::check,
    },
    Command {
        name: "sqlite-newest",
        arguments: "",
        summary: "the VFS and host tests on the SQLite of the newest apsw, better-sqlite3 and libsqlite3-sys",
        tools: &["build", "tests", "sqlite"],
        run: |_| sqlite::newest(),
    },
    Command {
        name: "sqs",
        arguments: "",
        summary: "moto's and kombu's SQS tests, and Celery across a failover of three nodes",
        tools: &["sqs"],
        run: |_| process::build().and_then(|()| interop::sqs()),
    },
    Command {
        name: "openapi",
        arguments: "",
        summary: "check the queue API against its OpenAPI document with Schemathesis",
        tools: &[],
        run: |_| process::build().and_then(|()| openapi::check()),
    },
    Command {
        name: "moves",
        arguments: "",
        summary: "follow the manual from Litestream and from SQS, and back",
        tools: &[],
        run: |_| process::build().and_then(|()| interop::moves()),
    },
    Command {
        name: "s3",
        arguments: "",
        summary: "offload and back up to SeaweedFS over S3; needs `weed` on the PATH",
        tools: &[],
        run: |_| interop::s3(&dist::python()?),
    },
    Command {
        name: "compare-pds",
        arguments: "",
        summary: "compare responses with those of @atproto/pds",
        tools: &[],
        run: |_| process::build().and_then(|()| interop::compare_pds()),
    },
    Command {
        name: "pds-identity",
        arguments: "[--from DIRECTORY]",
        summary: "run OAuth clients in Chromium, and move an account from @atproto/pds and back",
        tools: &[],
        run: interop::pds_identity,
    },
    Command {
        name: "pds-takeover",
        arguments: "[--from DIRECTORY]",
        summary: "replace a running @atproto/pds, compare every read, and grow to three nodes",
        tools: &[],
        run: interop::pds_takeover,
    },
    Command {
        name: "monitoring",
        arguments: "",
        summary: "check the alert rules and the dashboard's queries with promtool",
        tools: &["monitoring"],
        run: |_| monitoring::check(),
    },
    Command {
        name: "manifests",
        arguments: "",
        summary: "validate the Helm chart on a Kubernetes API server, and the Compose file; needs root",
        tools: &[],
        run: |_| orchestrate::check_manifests(),
    },
];

const RELEASE: &[Command] = &[
    Command {
        name: "semver",
        arguments: "[REVISION]",
        summary: "compare the Rust API of the library crates with a revision, the latest release by default",
        tools: &[],
        run: semver,
    },
    Command {
        name: "upgrade",
        arguments: "[--from DIRECTORY]",
        summary: "upgrade a cluster of the previous release under load; --from holds a build of it",
        tools: &[],
        run: upgrade::check,
    },
    Command {
        name: "portable",
        arguments: "",
        summary: "run the code for macOS on Linux",
        tools: &["build", "tests"],
        run: |_| portable::test(),
    },
    Command {
        name: "packages",
        arguments: "",
        summary: "test the wheel and the npm package of the last debug build",
        tools: &["packages"],
        run: |_| packages::test(),
    },
    Command {
        name: "install-test",
        arguments: "[--debug]",
        summary: "install this commit from a git URL with pip and cargo, and test both",
        tools: &[],
        run: install_test,
    },
    Command {
        name: "dist",
        arguments: "[--profile-data FILE] [--target TRIPLE]... [--from DIRECTORY]",
        summary: "build the packages for this machine, or for each target; --from packages an existing build",
        tools: &[],
        run: dist::release,
    },
    Command {
        name: "dist-test",
        arguments: "",
        summary: "install the Linux packages of `dist --target` in Debian roots, and use them",
        tools: &["dist-test"],
        run: |_| dist_test::run(),
    },
];

const REPORT: &[Command] = &[
    Command {
        name: "cost",
        arguments: "[--record] [--help]",
        summary: "count instructions, allocations and system calls against bench/cost.json",
        tools: &["build", "cost"],
        run: cost::run,
    },
    Command {
        name: "sizes",
        arguments: "",
        summary: "list the longest source files",
        tools: &[],
        run: |_| sizes::report(),
    },
    Command {
        name: "console-picture",
        arguments: "",
        summary: "take the manual's picture of the console",
        tools: &[],
        run: |_| process::build().and_then(|()| console::picture()),
    },
];

fn fuzz(arguments: &[&str]) -> Result<()> {
    match arguments {
        ["--seconds", seconds, names @ ..] => fuzz::run(seconds, names),
        names => fuzz::run("60", names),
    }
}

fn chaos(arguments: &[&str]) -> Result<()> {
    match arguments {
        [] => process::chaos("20"),
        ["--minutes", minutes] if minutes.parse::<u32>().is_ok() => process::chaos(minutes),
        _ => bail!("the only option is --minutes N, with a whole number"),
    }
}

fn switch(options: &[&str]) -> Result<()> {
    if !options.iter().any(|option| option.starts_with("--binaries") || *option == "--help") {
        process::build()?;
    }
    failover::switch(options)
}

fn semver(arguments: &[&str]) -> Result<()> {
    match arguments {
        [] => semver::check(None),
        [baseline] => semver::check(Some(baseline)),
        _ => bail!("the only argument is a revision"),
    }
}

fn install_test(arguments: &[&str]) -> Result<()> {
    match arguments {
        [] => packages::install_from_git("release"),
        ["--debug"] => packages::install_from_git("dev"),
        _ => bail!("the only option is --debug"),
    }
}

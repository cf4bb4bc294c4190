//! The benchmark runner. Each result is reported with its durability, and with the machine's physical limits as
//! measured in the same run.
//!
//! `highwater-bench all [--seconds N] [--json FILE]` runs every benchmark (a [`Cell`]); `smoke` runs each briefly, only
//! to check that it works. Results are ratios: an absolute time on a shared machine says little.

mod against;
mod appends;
mod application;
mod bounds;
mod calibrate;
mod cell;
mod chunks;
mod cluster;
mod cost;
mod daemon;
mod database;
mod growth;
mod jobs;
mod large;
mod load;
mod nodes;
mod outbox;
mod peers;
mod process;
mod quantiles;
mod queues;
mod reads;
mod repositories;
mod server;
mod streams;
mod subject;
mod train;
mod web;
mod wire;

use anyhow::{Context as _, Result, ensure};
use calibrate::Calibration;
use cell::Cell;
use clap::{Args, Parser, Subcommand};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct Options {
    /// Seconds for each measurement; below 1, data sets shrink to a smoke test
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
    /// Only benchmarks whose name contains this
    #[arg(long)]
    only: Option<String>,
    /// Where the results go as JSON, besides standard output as Markdown
    #[arg(long)]
    json: Option<PathBuf>,
    /// A directory on the disk to measure; the system's temporary one without it
    #[arg(long)]
    directory: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct TableOptions {
    #[command(flatten)]
    options: Options,
    /// The highwater binary [default: the one next to this program]
    #[arg(long, env = "HIGHWATER_BINARY")]
    binary: Option<PathBuf>,
}

fn seconds(text: &str) -> Result<Duration> {
    let duration = Duration::try_from_secs_f64(text.parse()?)?;
    ensure!(!duration.is_zero(), "must be above 0");
    Ok(duration)
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure streams, databases and the PDS on one node
    All(Options),
    /// Measure `highwater serve` against the durable-streams server, in alternating runs
    Streams {
        #[command(flatten)]
        options: Options,
        #[command(flatten)]
        servers: streams::Servers,
    },
    /// Measure the cost of an append at 100,000 and at 1,000,000 streams
    Growth(TableOptions),
    /// Measure how long a stream with very many chunks delays other streams
    Chunks(TableOptions),
    /// Measure snapshots, restores and branches of a large database, beside Litestream if it is on PATH
    Large {
        #[command(flatten)]
        table: TableOptions,
        /// The size of the database; the disk needs three times as much free, and 1 GB
        #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
        megabytes: u64,
    },
    /// Measure three nodes against one
    Cluster(TableOptions),
    /// Measure queues against the brokers that are on PATH
    Queues(TableOptions),
    /// Measure the memory, handovers and disk use of large queues, and what idle queues cost
    Backlogs {
        #[command(flatten)]
        table: TableOptions,
        /// The sizes of the backlogs, rounded down to thousands
        #[arg(long, value_delimiter = ',', default_value = "1000000,2000000,10000000")]
        #[arg(value_parser = clap::value_parser!(u32).range(1_000..))]
        messages: Vec<u32>,
    },
    /// Measure what the outbox adds to a commit, and how fast it delivers
    Outbox(TableOptions),
    /// Measure what 500 and 5,000 open, idle databases cost beyond stock SQLite
    Tenants(Options),
    /// Measure what lexicon validation, blob references and proxying cost the PDS
    Pds {
        #[command(flatten)]
        options: Options,
        /// Another highwater binary to compare validated posts with, instead of unvalidated ones
        #[arg(long)]
        baseline: Option<PathBuf>,
    },
    /// Count the instructions, allocations and system calls of each operation, and compare them with a baseline
    Cost(cost::Arguments),
    /// Run the workloads that profile-guided optimization learns from
    Train {
        /// The directory of the instrumented executable and extension
        directory: PathBuf,
    },
    /// Run every benchmark briefly, to check that it works
    Smoke,
    /// Measure the physical limits alone
    Calibrate,
    /// Measure any running stream server, and print the results as JSON
    Against(against::Arguments),
    /// Measure any running PDS, and print the results as JSON
    AgainstRepositories(repositories::Arguments),
    /// Serve a directory until standard input ends; the benchmarks run it as a child process
    #[command(hide = true)]
    ServeChild {
        /// The directory
        directory: PathBuf,
    },
    /// Write to many accounts and print their memory use; the memory benchmark runs it as a child process
    #[command(hide = true)]
    AccountsChild {
        /// The directory
        directory: PathBuf,
        /// The number of accounts
        count: usize,
    },
    /// Open many databases and print what they use; the benchmark of idle databases runs it as a child process
    #[command(hide = true)]
    TenantsChild {
        /// The directory to create
        directory: PathBuf,
        /// The number of databases
        count: usize,
        /// Seconds over which CPU time is measured
        #[arg(value_parser = seconds)]
        seconds: Duration,
        /// The prefix of their streams; stock databases without it
        url: Option<String>,
    },
    /// Serve a web application on a database; the benchmark of the gate runs it as a child process
    #[command(hide = true)]
    WebChild {
        /// The database
        file: PathBuf,
        /// Where it listens
        address: std::net::SocketAddr,
    },
    /// Restore a database and print the peak memory; the restore benchmark runs it as a child process
    #[command(hide = true)]
    RestoreChild {
        /// The stream
        url: String,
        /// Where the database goes
        target: PathBuf,
    },
}

fn main() -> Result<()> {
    match Arguments::parse().command {
        Command::All(options) => measure(cells(), options, Duration::from_secs(2)),
        Command::Streams { options: Options { seconds, only, json, directory }, servers } => {
            let directory = directory.unwrap_or_else(std::env::temp_dir);
            let rows = serde_json::to_string_pretty(&streams::compare(
                servers,
                &only.unwrap_or_default(),
                &directory,
                seconds,
            )?)?;
            json.map_or(Ok(()), |path| std::fs::write(path, rows).context("cannot write the results"))
        }
        Command::Growth(arguments) => table(&growth::TABLE, arguments),
        Command::Chunks(arguments) => table(&chunks::TABLE, arguments),
        Command::Large { table: TableOptions { options, binary }, megabytes } => {
            let binary = highwater_binary(binary)?;
            let cell = Cell {
                name: format!("database of {megabytes} MB"),
                durability: "synced before each command ends",
                run: Box::new(move |directory, _, duration| {
                    large::measure(nodes::Setup { binary: &binary, directory, duration }, megabytes)
                }),
            };
            measure(vec![cell], options, Duration::from_millis(500))
        }
        Command::Cluster(arguments) => table(&cluster::TABLE, arguments),
        Command::Queues(arguments) => table(&queues::TABLE, arguments),
        Command::Backlogs { table: TableOptions { options, binary }, messages } => {
            measure(queues::backlogs::cells(&highwater_binary(binary)?, &messages), options, Duration::from_millis(500))
        }
        Command::Outbox(arguments) => table(&outbox::TABLE, arguments),
        Command::Tenants(options) => measure(database::tenants::cells(), options, Duration::from_millis(500)),
        Command::Pds { options, baseline } => {
            measure(repositories::bots::cells(baseline), options, Duration::from_millis(500))
        }
        Command::Cost(arguments) => cost::run(&arguments),
        Command::Train { directory } => train::run(&directory),
        Command::Smoke => smoke(),
        Command::Against(arguments) => against::run(&arguments),
        Command::AgainstRepositories(arguments) => repositories::against(&arguments),
        Command::ServeChild { directory } => server::child(&directory),
        Command::AccountsChild { directory, count } => repositories::accounts_child(&directory, count),
        Command::TenantsChild { directory, count, seconds, url } => {
            database::tenants::child(&directory, count, seconds, url.as_deref())
        }
        Command::WebChild { file, address } => web::serve(&file, address),
        Command::RestoreChild { url, target } => database::restore_child(&url, &target),
        Command::Calibrate => {
            let folder = tempfile::tempdir()?;
            let calibration = Calibration::measure(folder.path(), Duration::from_secs(2))?;
            println!("{}", serde_json::to_string_pretty(&calibration)?);
            Ok(())
        }
    }
}

fn cells() -> Vec<Cell> {
    [appends::cells(), reads::cells(), bounds::cells(), database::cells(), repositories::cells()]
        .into_iter()
        .flatten()
        .collect()
}

fn highwater_binary(given: Option<PathBuf>) -> Result<PathBuf> {
    let binary = given.unwrap_or(std::env::current_exe()?.with_file_name("highwater"));
    ensure!(binary.is_file(), "{} does not exist. Build it, or pass --binary", binary.display());
    Ok(binary)
}

fn table(workloads: &[nodes::Workload], TableOptions { options, binary }: TableOptions) -> Result<()> {
    let binary = highwater_binary(binary)?;
    let cells = workloads.iter().map(|&(name, durability, run)| {
        let binary = binary.clone();
        Cell {
            name: name.to_owned(),
            durability,
            run: Box::new(move |directory, _, duration| run(nodes::Setup { binary: &binary, directory, duration })),
        }
    });
    measure(cells.collect(), options, Duration::from_millis(500))
}

/// Runs the selected benchmarks and prints their results. One that fails does not stop the others.
fn measure(mut cells: Vec<Cell>, options: Options, calibration: Duration) -> Result<()> {
    let Options { seconds, only, json, directory } = options;
    let names = Vec::from_iter(cells.iter().map(|cell| cell.name.as_str())).join("\n");
    cells.retain(|cell| only.as_deref().is_none_or(|only| cell.name.contains(only)));
    ensure!(!cells.is_empty(), "--only matches none of:\n{names}");
    let (mut outcomes, directory) = (Vec::new(), directory.unwrap_or_else(std::env::temp_dir));
    for cell in &cells {
        let folder = tempfile::tempdir_in(&directory)?;
        eprintln!("{} …", cell.name);
        match cell.measure(folder.path(), seconds, seconds.min(calibration)) {
            Ok(outcome) => {
                println!("{}", outcome.markdown());
                outcomes.push(outcome);
            }
            Err(error) => eprintln!("failed: {error:#}"),
        }
    }
    if let Some(path) = json {
        std::fs::write(&path, serde_json::to_string_pretty(&outcomes)?).context("cannot write the results")?;
    }
    ensure!(outcomes.len() == cells.len(), "{} of {} cells failed", cells.len() - outcomes.len(), cells.len());
    Ok(())
}

fn smoke() -> Result<()> {
    let (moment, folder) = (Duration::from_millis(200), tempfile::tempdir()?);
    let limits = Calibration::measure(folder.path(), moment)?;
    for cell in cells() {
        let folder = tempfile::tempdir()?;
        let rows = (cell.run)(folder.path(), &limits, moment).with_context(|| format!("the cell {}", cell.name))?;
        ensure!(rows.iter().all(|row| row.value.is_finite()), "{}: {rows:?}", cell.name);
        println!("{}: {} figures", cell.name, rows.len());
    }
    Ok(())
}

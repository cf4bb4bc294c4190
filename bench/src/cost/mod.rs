//! Counts the instructions, allocations and system calls of each operation. Timings vary too much to show a slow decline.

mod callgrind;
mod workloads;

use crate::nodes::Setup;
use anyhow::{Context as _, Result, ensure};
use callgrind::Counts;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use workloads::Workloads;

/// Counts vary a little, because timing decides how many operations share a batch.
const GROWTH_MAX: f64 = 1.1;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The directory of the executable and the extension, which must have their symbols
    #[arg(long)]
    from: PathBuf,
    /// The recorded counts
    #[arg(long, default_value = "bench/cost.json")]
    baseline: PathBuf,
    /// Write the counts to the baseline
    #[arg(long)]
    record: bool,
    /// Only these rows
    #[arg(long, value_parser = ["one node", "three nodes", "extension", "stock SQLite"])]
    only: Option<String>,
    /// Where the profiles go
    #[arg(long, default_value = "target/cost")]
    profiles: PathBuf,
    /// Where the counts go as JSON, besides standard output as Markdown
    #[arg(long)]
    json: Option<PathBuf>,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let Arguments { from, baseline: path, profiles, .. } = arguments;
    let recorded = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut baseline: BTreeMap<String, Counts> = serde_json::from_slice(&recorded)?;
    let binary = from.join("highwater");
    let extension = from.join("libhighwater_sqlite.so");
    ensure!(binary.is_file() && extension.is_file(), "{} lacks the executable or the extension", from.display());
    fs::create_dir_all(profiles)?;
    let folder = tempfile::tempdir()?;
    let setup = Setup { binary: &binary, directory: folder.path(), duration: Duration::ZERO };

    println!("| operation | instructions | allocations | system calls |\n| --- | --- | --- | --- |");
    let mut rows = BTreeMap::new();
    let report = &mut |name: String, counts| {
        println!("| {name} | {} |", cells(&counts, baseline.get(&name)));
        rows.insert(name, counts);
    };
    Workloads { setup, extension: &extension, profiles, only: arguments.only.as_deref().unwrap_or_default(), report }
        .run()?;

    if let Some(json) = &arguments.json {
        fs::write(json, serde_json::to_string_pretty(&rows)?)?;
    }
    if arguments.record {
        baseline.extend(rows);
        return Ok(fs::write(path, serde_json::to_string_pretty(&baseline)? + "\n")?);
    }
    rows.retain(|name, _| is_repeatable(name));
    rows.retain(|name, counts| {
        baseline.get(name).is_some_and(|old| counts.instructions > old.instructions * GROWTH_MAX)
    });
    ensure!(rows.is_empty(), "over {GROWTH_MAX} times the baseline's instructions: {:?}", rows.keys());
    Ok(())
}

/// The other rows include heartbeats or polling, which grow with the time that a run takes.
fn is_repeatable(name: &str) -> bool {
    !name.starts_with("three nodes") && !name.ends_with("128 databases")
}

/// Each count, with its change since the baseline.
fn cells(counts: &Counts, baseline: Option<&Counts>) -> String {
    let cell = |of: fn(&Counts) -> f64| match baseline {
        Some(old) => format!("{} ({:+.0} %)", of(counts), (of(counts) / of(old) - 1.0) * 100.0),
        None => of(counts).to_string(),
    };
    [cell(|it| it.instructions), cell(|it| it.allocations), cell(|it| it.system_calls)].join(" | ")
}

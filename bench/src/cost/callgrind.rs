//! Counts what running processes do, with Valgrind's callgrind.

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The entry points of the two allocators.
const ALLOCATORS: [&str; 8] = [
    "malloc",
    "calloc",
    "realloc",
    "posix_memalign",
    "mi_malloc",
    "mi_malloc_aligned",
    "mi_zalloc_aligned",
    "mi_realloc_aligned",
];

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Counts {
    /// In user space.
    pub instructions: f64,
    pub allocations: f64,
    pub system_calls: f64,
}

impl Counts {
    pub fn per(self, operations: usize) -> Self {
        let each = |total: f64| (total / operations as f64 * 100.0).round() / 100.0;
        Self {
            instructions: each(self.instructions).round(),
            allocations: each(self.allocations),
            system_calls: each(self.system_calls),
        }
    }

    fn add_profile(&mut self, profile: &str) -> Result<()> {
        let totals =
            profile.lines().find_map(|line| line.strip_prefix("totals:")).context("the profile has no totals")?;
        self.instructions += number(totals, 0)?;
        self.system_calls += number(totals, 1)?;
        let (mut caller, mut callee) = ("", "");
        for line in profile.lines() {
            let Some((kind, value)) = line.split_once('=') else { continue };
            match kind {
                "fn" => caller = value,
                "cfn" => callee = value,
                "calls" if ALLOCATORS.contains(&callee) && !ALLOCATORS.contains(&caller) => {
                    self.allocations += number(value, 0)?;
                }
                // Reading the clock is a system call only under Valgrind.
                "calls" if callee.starts_with("clock_gettime") => self.system_calls -= number(value, 0)?,
                _ => {}
            }
        }
        Ok(())
    }
}

fn number(line: &str, index: usize) -> Result<f64> {
    Ok(line.split_whitespace().nth(index).context("a line of the profile is too short")?.parse()?)
}

/// The command that runs a program, and writes its profiles to `directory`.
pub fn launcher(directory: &Path) -> Vec<String> {
    let words = "valgrind --quiet --tool=callgrind --collect-systime=yes --compress-strings=no";
    let output = format!("--callgrind-out-file={}/%p", directory.display());
    let pipes = format!("--vgdb-prefix={}/pipe", directory.display());
    words.split(' ').map(str::to_owned).chain([output, pipes]).collect()
}

fn control(directory: &Path, pid: u32, command: &str) -> Result<()> {
    let options = [format!("--vgdb-prefix={}/pipe", directory.display()), format!("--pid={pid}")];
    let output = Command::new("vgdb").args(options).args(["--max-invoke-ms=0", command]).output()?;
    ensure!(output.status.success(), "vgdb failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// What the processes do together during `work`. Their profiles are kept as `kept.0` and so on.
pub fn count(directory: &Path, pids: &[u32], kept: &Path, work: impl FnOnce() -> Result<()>) -> Result<Counts> {
    // Unlike "zero", this also resets the count of system calls.
    pids.iter().try_for_each(|pid| control(directory, *pid, "dump"))?;
    work()?;
    pids.iter().try_for_each(|pid| control(directory, *pid, "dump"))?;
    let mut counts = Counts::default();
    for (index, pid) in pids.iter().enumerate() {
        let dumps = (1..).map(|number| directory.join(format!("{pid}.{number}")));
        let latest = dumps.take_while(|path| path.exists()).last().context("callgrind wrote no profile")?;
        let profile = fs::read_to_string(latest)?;
        counts.add_profile(&profile)?;
        fs::write(kept.with_extension(index.to_string()), profile)?;
    }
    ensure!(counts.allocations > counts.instructions / 1e6, "found no allocations; the build must have its symbols");
    Ok(counts)
}

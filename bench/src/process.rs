//! Reads a process's resource use from `/proc`.

use anyhow::{Context as _, Result};

/// Microseconds per clock tick in `/proc/*/stat`. Linux uses 100 ticks per second on all current platforms.
const TICK_US: u64 = 10_000;

/// A process's resource use since it started.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// User and system CPU time, in microseconds.
    pub cpu_us: u64,
    /// Resident anonymous memory in bytes. Excludes mapped files.
    pub memory_bytes: u64,
    /// Voluntary context switches of all threads.
    pub switches: u64,
}

impl Usage {
    /// Reads the usage of a process.
    pub fn of(pid: u32) -> Result<Self> {
        let read = |name: &str| std::fs::read_to_string(format!("/proc/{pid}/{name}"));
        let stat = read("stat")?;
        // The name may contain spaces. After it, user and system time are fields 12 and 13.
        let fields: Vec<&str> = stat.rsplit_once(')').context("a stat line")?.1.split_whitespace().collect();
        let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
        let cpu_us = (ticks(11) + ticks(12)) * TICK_US;
        let memory_bytes = number(&read("status")?, "RssAnon:") * 1024;
        let mut switches = 0;
        for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            // The thread may have exited.
            let status = std::fs::read_to_string(task?.path().join("status")).unwrap_or_default();
            switches += number(&status, "voluntary_ctxt_switches:");
        }
        Ok(Self { cpu_us, memory_bytes, switches })
    }
}

/// A process's peak resident memory, including mapped files.
pub fn peak_mib(pid: u32) -> Result<f64> {
    Ok(number(&std::fs::read_to_string(format!("/proc/{pid}/status"))?, "VmHWM:") as f64 / 1024.0)
}

/// A process's resident memory, including mapped files.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    Ok(number(&std::fs::read_to_string(format!("/proc/{pid}/status"))?, "VmRSS:") * 1024)
}

/// Bytes that a process's thread of this name has passed to write calls.
pub fn thread_bytes_written(pid: u32, name: &str) -> Result<u64> {
    let mut tasks = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten().map(|task| task.path());
    let task = tasks.find(|task| std::fs::read_to_string(task.join("comm")).is_ok_and(|comm| comm.trim() == name));
    Ok(number(&std::fs::read_to_string(task.context("no such thread")?.join("io"))?, "wchar:"))
}

fn number(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|line| line.split_whitespace().next()).and_then(|number| number.parse().ok()).unwrap_or(0)
}

//! Build and process metrics, under the standard names of Prometheus client libraries.

use crate::core::metrics::{encode, family, label, number};
use highwater_base::Millis;
use prometheus_client::metrics::counter::ConstCounter;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

static LOG_LINES_DROPPED: AtomicU64 = AtomicU64::new(0);

/// Counts a line that this process could not write to its log.
pub fn count_dropped_log_line() {
    LOG_LINES_DROPPED.fetch_add(1, Ordering::Relaxed);
}

/// Appends the metrics, except those that the operating system does not report.
pub(super) fn render(uptime_ms: u64, now: Millis, out: &mut String) {
    // Computed once, because alerts treat any change as a restart.
    static STARTED: OnceLock<u64> = OnceLock::new();
    let started = *STARTED.get_or_init(|| now.0.saturating_sub(uptime_ms) / 1_000);
    let version = [(label("version", env!("CARGO_PKG_VERSION")), 1)];
    family(out, "highwater_build_info", "gauge", "Always 1, labelled with the version.", version);
    let dropped = LOG_LINES_DROPPED.load(Ordering::Relaxed);
    number(out, "highwater_log_lines_dropped", "counter", "Log lines that could not be written.", dropped);
    let cpu = std::time::Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
    encode(out, "process_cpu_seconds", "User and system CPU time.", ConstCounter::new(cpu.as_secs_f64()));
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let bytes = |field| Some(pages.split(' ').nth(field)?.parse::<u64>().ok()? * rustix::param::page_size() as u64);
    let entries = |path| Some(std::fs::read_dir(path).ok()?.count() as u64);
    for (name, help, value) in [
        ("process_start_time_seconds", "When the node was opened, in Unix seconds.", Some(started)),
        ("process_virtual_memory_bytes", "Virtual memory.", bytes(0)),
        ("process_resident_memory_bytes", "Resident memory.", bytes(1)),
        ("process_threads", "Threads.", entries("/proc/self/task")),
        ("process_open_fds", "Open file descriptors.", entries("/dev/fd")),
        ("process_max_fds", "Limit on file descriptors.", getrlimit(Resource::Nofile).current),
    ] {
        if let Some(value) = value {
            number(out, name, "gauge", help, value);
        }
    }
}

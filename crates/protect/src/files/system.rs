//! The clock and the entropy of production.

use highwater_base::{Clock as _, Random as _};
use highwater_disk::{SystemClock, SystemRandom};

/// A further write within a tick of the kernel's clock would keep a file's stamp.
pub(super) const CLOCK_TICK_MS: u64 = 20;

pub(crate) fn now_ms() -> u64 {
    SystemClock::new().wall().0
}

pub(crate) fn random() -> u64 {
    SystemRandom.next_u64()
}

/// As `--at` takes it.
pub(crate) fn show_time(time_ms: u64) -> String {
    humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + std::time::Duration::from_millis(time_ms)).to_string()
}

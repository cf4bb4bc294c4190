//! The machine's clocks and entropy, for production.

use crate::traits::Disk;
use highwater_base::{Clock, Millis, Random};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The kernel's random boot ID, which changes at every reboot. `None` if the system has none.
#[must_use]
pub fn boot_id(disk: &dyn Disk) -> Option<[u8; 16]> {
    parse_boot_id(&disk.boot_uuid()?)
}

/// The boot ID in hexadecimal; empty if the system has none.
#[must_use]
pub fn boot_id_text(disk: &dyn Disk) -> String {
    boot_id(disk).map_or(String::new(), |id| id.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Parses the kernel's format: 32 hexadecimal digits with hyphens.
fn parse_boot_id(text: &str) -> Option<[u8; 16]> {
    let digits: String = text.trim().chars().filter(|digit| *digit != '-').collect();
    let whole = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    whole.then(|| u128::from_str_radix(&digits, 16).ok()).flatten().map(u128::to_be_bytes)
}

/// The operating system's clocks.
#[derive(Debug, Clone, Copy)]
pub struct SystemClock {
    start: Duration,
}

/// Time since boot. It counts a suspend, which would otherwise look like a jump of the wall clock and extend leases.
fn uptime() -> Duration {
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    const CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` outlives the call, which fails only for an unknown clock.
    unsafe { libc::clock_gettime(CLOCK, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

impl SystemClock {
    /// Clocks whose monotonic time begins now.
    #[must_use]
    pub fn new() -> Self {
        Self { start: uptime() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn wall(&self) -> Millis {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn monotonic(&self) -> u64 {
        u64::try_from(uptime().saturating_sub(self.start).as_millis()).unwrap_or(u64::MAX)
    }
}

/// Fills `bytes` from the operating system's entropy.
/// # Errors
/// If it provides none.
pub fn fill_random(bytes: &mut [u8]) -> std::io::Result<()> {
    getrandom::fill(bytes).map_err(|error| std::io::Error::other(error.to_string()))
}

/// The operating system's entropy.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemRandom;

impl Random for SystemRandom {
    /// # Panics
    /// If the kernel has no entropy, which happens only in early boot. Predictable numbers could give two incarnations
    /// of a stream the same ID.
    fn next_u64(&mut self) -> u64 {
        getrandom::u64().expect("the operating system provides entropy")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_id_parses_only_in_the_kernel_format() {
        let id = parse_boot_id("00112233-4455-6677-8899-aabbccddeeff\n").expect("a boot id");
        assert_eq!((id[0], id[1], id[15]), (0, 0x11, 0xff));
        for other in ["", "0011", "00112233-4455-6677-8899-aabbccddeefg", "+0112233-4455-6677-8899-aabbccddeeff"] {
            assert_eq!(parse_boot_id(other), None, "{other}");
        }
        assert_eq!(boot_id(&crate::SimDisk::new(0)), None);
    }

    #[test]
    fn this_machine_keeps_its_boot_id() {
        let disk = crate::OsDisk::new();
        assert!(boot_id(&disk).is_some() && boot_id(&disk) == boot_id(&disk));
        assert_eq!(boot_id_text(&disk).len(), 32);
    }
}

//! Finds a directory in memory for tests that start many servers.
//!
//! Each new server fills a 64 MiB WAL segment with zeros, so on disk these tests would write tens of gigabytes.

use crate::process::{checked, command};
use tempfile::TempDir;

const MOUNT_POINT: &str = "/dev/shm";

/// Several times what the tests hold at once. Containers often have only 64 MiB.
const FREE_BYTES_MIN: u64 = 8 << 30;

/// A temporary directory in memory, or `None` if this machine has no suitable place.
pub fn directory() -> Option<TempDir> {
    let query = ["--noheadings", "--bytes", "--output=AVAIL,OPTIONS", MOUNT_POINT];
    let mounts = checked(command("findmnt").args(query)).ok()?;
    if !is_suitable(&mounts) {
        return None;
    }
    tempfile::tempdir_in(MOUNT_POINT).ok()
}

/// Reads the output of `findmnt`, whose last line is the visible mount. Tests load libraries from their directories.
fn is_suitable(mounts: &str) -> bool {
    let Some((free, options)) = mounts.lines().last().and_then(|line| line.trim().split_once(' ')) else {
        return false;
    };
    free.parse::<u64>().is_ok_and(|bytes| bytes >= FREE_BYTES_MIN) && !options.contains("noexec")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_or_noexec_mount_is_not_used() {
        assert!(is_suitable("25273532416 rw,relatime\n"));
        assert!(!is_suitable("25273532416 rw,relatime\n   67108864 rw,relatime\n"));
        assert!(!is_suitable("25273532416 rw,nosuid,noexec\n"));
        assert!(!is_suitable(""));
    }
}

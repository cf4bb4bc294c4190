//! Divides the `memory` setting between the server's budgets, and finds a container's limit.

use highwater_base::limits::REQUEST_BYTES_MAX;
use highwater_node::Config;
use std::path::Path;

/// The smallest value of the setting.
pub(crate) const BYTES_MIN: u64 = 256 << 20;

/// The budgets have their full size from this much memory on.
const FULL_BYTES: u64 = 2 << 30;

/// The largest request must fit beside small ones. Without a declared length, its buffer may be twice as large.
const BODY_BYTES_MIN: u64 = 2 * REQUEST_BYTES_MAX + (2 << 20);

/// The memory that the server plans with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory(u64);

impl Memory {
    /// `None` is no limit.
    pub fn new(bytes: Option<u64>) -> Self {
        Self(bytes.unwrap_or(FULL_BYTES).clamp(BYTES_MIN, FULL_BYTES))
    }

    pub fn is_short(self) -> bool {
        self.0 < FULL_BYTES
    }

    /// Reduces a budget from its full size.
    pub fn scale(self, budget: u64) -> u64 {
        (u128::from(budget) * u128::from(self.0) / u128::from(FULL_BYTES)) as u64
    }

    /// Reduces the node's budgets for requests and responses.
    pub fn limit(self, config: &mut Config) {
        config.ingress_bytes_max = self.scale(config.ingress_bytes_max).max(BODY_BYTES_MIN);
        config.uncommitted_bytes_max = config.uncommitted_bytes_max.min(config.ingress_bytes_max);
        config.read_bytes_held_max = self.scale(config.read_bytes_held_max);
        config.cold_reads_max = self.scale(config.cold_reads_max as u64).max(2) as usize;
    }
}

/// The lowest memory limit of this process's control group and of those above it.
pub(crate) fn container_limit() -> Option<u64> {
    cgroup_limit(&std::fs::read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))
}

fn cgroup_limit(memberships: &str, mount: &Path) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let file = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        // A container may have only its own group mounted, which is then the root.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let texts =
            groups.filter_map(|group| std::fs::read_to_string(mount.join(controllers).join(group).join(file)).ok());
        texts.filter_map(|text| text.trim().parse().ok()).min()
    };
    memberships.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_either_cgroup_version_counts() {
        let mount = tempfile::tempdir().expect("a directory");
        for (group, file, text) in [
            ("pod", "memory.max", "700\n"),
            ("pod/server", "memory.max", "900\n"),
            ("free", "memory.max", "max\n"),
            ("memory", "memory.limit_in_bytes", "500\n"),
        ] {
            std::fs::create_dir_all(mount.path().join(group)).expect("created");
            std::fs::write(mount.path().join(group).join(file), text).expect("written");
        }
        assert_eq!(cgroup_limit("0::/pod/server\n", mount.path()), Some(700));
        assert_eq!(cgroup_limit("0::/free\n", mount.path()), None);
        assert_eq!(cgroup_limit("5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n0::/\n", mount.path()), Some(500));
    }

    #[test]
    fn budgets_shrink_but_take_the_largest_request() {
        let budgets = |bytes| {
            let mut config = Config::new("data");
            Memory::new(bytes).limit(&mut config);
            [config.ingress_bytes_max, config.uncommitted_bytes_max, config.read_bytes_held_max].map(|max| max >> 20)
        };
        assert_eq!([budgets(None), budgets(Some(u64::MAX))], [[256, 128, 256]; 2]);
        assert_eq!(budgets(Some(1 << 30)), [128, 128, 128]);
        assert_eq!(budgets(Some(1)), [66, 66, 32]);
    }
}

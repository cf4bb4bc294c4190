//! How many connections a gate relays at a time. Each takes two descriptors, which the databases must not lack.

use crate::config::{Config, DATABASES_MAX, Target};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors that connections leave to each database that is named.
const DATABASE_DESCRIPTORS: u64 = 64;
/// The same for a directory, whose databases share most of what a single one needs.
const DIRECTORY_DESCRIPTORS: u64 = crate::descriptors::PER_DATABASE * DATABASES_MAX as u64;
/// The range of the default. The upper end limits the memory that clients can take.
const DEFAULT_MIN: u64 = 1_000;
const DEFAULT_MAX: u64 = 50_000;

/// What the gates of a process share.
#[derive(Clone, Copy)]
struct Descriptors {
    reserved: u64,
    /// For one connection to each gate.
    per_connection: u64,
}

impl Descriptors {
    fn new(named_databases: u64, has_directory: bool, gates: u64, hard_limit: u64) -> Self {
        // Under a low limit, clients still get a quarter.
        let for_directory = if has_directory { DIRECTORY_DESCRIPTORS.min(hard_limit / 4 * 3) } else { 0 };
        Self { reserved: for_directory + DATABASE_DESCRIPTORS * named_databases, per_connection: 2 * gates }
    }

    fn default_connections(self, hard_limit: u64) -> u64 {
        self.fitting(hard_limit).min(hard_limit / 2 / self.per_connection).clamp(DEFAULT_MIN, DEFAULT_MAX)
    }

    fn needed(self, connections: u64) -> u64 {
        self.reserved + self.per_connection * connections
    }

    fn fitting(self, limit: u64) -> u64 {
        (limit.saturating_sub(self.reserved) / self.per_connection).max(1)
    }
}

/// Raises the limit on descriptors as far as the gates need, and returns how many connections fit for each. The program
/// inherits that limit, and needs a descriptor for each connection too.
pub(super) fn connections_max(config: &Config) -> usize {
    let has_directory = matches!(config.target, Target::Directory { .. });
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let hard_limit = maximum.unwrap_or(u64::MAX);
    let named_databases = 1 + config.also.len() as u64;
    let descriptors = Descriptors::new(named_databases, has_directory, config.gate.routes.len() as u64, hard_limit);
    let wanted = config.gate.connections.map_or_else(|| descriptors.default_connections(hard_limit), u64::from);

    let mut limit = current.unwrap_or(u64::MAX);
    // macOS refuses more than a system-wide limit, whatever the hard limit says.
    for connections in [wanted.min(DEFAULT_MIN), wanted] {
        let raised = descriptors.needed(connections).min(hard_limit);
        if raised <= limit {
            continue;
        }
        if setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok() {
            limit = raised;
        }
    }

    let fitting = descriptors.fitting(limit).min(wanted);
    if fitting < wanted {
        log!("the limit of {limit} open files allows the gate only {fitting} connections");
    }
    fitting as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn default_that_fits(has_directory: bool, gates: u64, hard_limit: u64) -> u64 {
        let descriptors = Descriptors::new(1, has_directory, gates, hard_limit);
        descriptors.default_connections(hard_limit).min(descriptors.fitting(hard_limit))
    }

    #[test]
    fn default_follows_the_hard_limit() {
        let one_gate = [1_024, 2_064, 20_000, 524_288, u64::MAX].map(|limit| default_that_fits(false, 1, limit));
        assert_eq!(one_gate, [480, 1_000, 5_000, 50_000, 50_000]);
        assert_eq!(default_that_fits(false, 2, 20_000), 2_500);
    }

    #[test]
    fn connections_leave_a_directory_its_descriptors() {
        let one_gate = [1_024, 20_000, 65_536, 524_288].map(|limit| default_that_fits(true, 1, limit));
        assert_eq!(one_gate, [96, 2_468, 16_384, 50_000]);
    }
}

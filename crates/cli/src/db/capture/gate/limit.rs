//! How many connections a gate relays at a time. Each takes two descriptors.

use crate::db::capture::arguments::Arguments;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors that connections leave to each database that is named.
const DATABASE_DESCRIPTORS: u64 = 64;
/// The range of the default. The upper end limits the memory that clients can take.
const DEFAULT_MIN: u64 = 1_000;
const DEFAULT_MAX: u64 = 50_000;

/// Raises the limit on descriptors as far as the gates need, and returns how many connections fit for each. The program
/// inherits that limit, and needs a descriptor for each connection too.
pub(super) fn connections_max(arguments: &Arguments) -> usize {
    let reserved = DATABASE_DESCRIPTORS * (1 + arguments.also.len() as u64);
    let per_connection = 2 * arguments.gate.len() as u64;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let hard_limit = maximum.unwrap_or(u64::MAX);
    let wanted = arguments.gate_connections.map_or_else(|| default(hard_limit, per_connection), u64::from);
    let needed = reserved + per_connection * wanted;

    // What the process had stays available to a directory's databases.
    let mut limit = current.unwrap_or(u64::MAX);
    let raise_to = |raised| setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok();
    // macOS refuses more than a system-wide limit, whatever the hard limit says.
    let candidates = [limit.saturating_add(needed), reserved + per_connection * DEFAULT_MIN];
    for raised in candidates.map(|candidate| candidate.min(hard_limit)) {
        if raised <= limit {
            break;
        }
        if raise_to(raised) {
            limit = raised;
            break;
        }
    }

    let fitting = (limit.min(needed).saturating_sub(reserved) / per_connection).max(1);
    if limit < needed {
        eprintln!("highwater: the limit of {limit} open files allows the gate only {fitting} connections");
    }
    fitting as usize
}

/// Connections take at most half of the descriptors, so that they cannot keep a directory from opening its databases.
fn default(hard_limit: u64, per_connection: u64) -> u64 {
    (hard_limit / 2 / per_connection).clamp(DEFAULT_MIN, DEFAULT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_follows_the_hard_limit() {
        let one_gate = [1_024, 20_000, 524_288, u64::MAX].map(|hard_limit| default(hard_limit, 2));
        assert_eq!(one_gate, [1_000, 5_000, 50_000, 50_000]);
        assert_eq!(default(20_000, 4), 2_500);
    }
}

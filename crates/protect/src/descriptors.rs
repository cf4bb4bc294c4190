//! The open files that a directory's databases need.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::Once;

/// For each database of a directory, with room for its logs and for a comparison.
pub(crate) const PER_DATABASE: u64 = 20;
/// Enough for the most databases, and for the gate.
const WANTED: u64 = 65_536;

/// Raises the soft limit, as far as the hard one allows.
pub(crate) fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(WANTED, |maximum| maximum.min(WANTED));
    if current.is_some_and(|current| current < wanted) {
        // A limit that stays too low gets a warning once the databases need more.
        _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
    }
}

/// Warns once, well before this many databases run out of descriptors.
pub(crate) fn warn_if_scarce(databases: usize) {
    static WARNING: Once = Once::new();
    let needed = databases as u64 * PER_DATABASE;
    let Some(limit) = getrlimit(Resource::Nofile).current.filter(|limit| *limit < needed) else { return };
    WARNING.call_once(|| {
        log!(
            "warning: {databases} databases can need {needed} open files, but the limit is {limit}. Raise it to {WANTED} \
             (LimitNOFILE, --ulimit nofile or ulimit -n), because running out of them stops the program"
        );
    });
}

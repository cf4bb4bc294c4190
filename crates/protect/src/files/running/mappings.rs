//! Keeps a file pending for as long as a process can write it through a shared mapping.

use super::host::OsHost;
use super::shared::Shared;
use crate::files::cut::{Cutter, Host as _, Lag};
use crate::files::local::mappings::{Mapping, scan};
use crate::files::name::Name;
use highwater_base::Lock as _;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

/// The time between two scans is this multiple of their duration, within the limits.
const REST_FACTOR: u32 = 300;
const REST_MIN: Duration = Duration::from_secs(1);
const REST_MAX: Duration = Duration::from_secs(15);

/// Scans until the run closes.
pub(super) fn run(shared: &Shared) {
    let mut rest = REST_MIN / 2;
    while !shared.is_closing.load(SeqCst) {
        std::thread::sleep(rest);
        let began = Instant::now();
        let found = scan();
        *shared.mappings.locked() = Some(found);
        // One scan that had to wait for a processor must not delay the next for long.
        rest = (began.elapsed() * REST_FACTOR).min(2 * rest).clamp(REST_MIN, REST_MAX);
    }
}

/// Gives the cuts the result of a scan.
pub(super) fn follow(cutter: &mut Cutter<OsHost>, found: &BTreeSet<Mapping>) {
    let mut mapped = BTreeSet::new();
    for Mapping { inode, path } in found {
        let is_it = |name: &&Name| name.path().file_name() == path.file_name();
        mapped.extend(cutter.known.names_of(*inode).filter(is_it).cloned());
    }
    // The user has accepted that these lag.
    mapped.retain(|name| cutter.host.lag(name) != Lag::Everything);
    cutter.set_mapped(mapped);
}

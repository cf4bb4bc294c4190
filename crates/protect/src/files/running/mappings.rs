//! Keeps a file pending for as long as a process can write it through a shared mapping, and finds the open files.

use super::host::OsHost;
use super::shared::{Shared, Writers};
use crate::files::cut::{Cutter, Host as _, Lag};
use crate::files::local::descriptors;
use crate::files::local::mappings::{Mapping, holds_data, scan};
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
        let open = descriptors::processes().flat_map(|process| descriptors::writable(&process));
        let found = Writers { open_inodes: open.map(|file| file.inode).collect(), mappings: scan() };
        *shared.writers.locked() = Some(found);
        // One scan that had to wait for a processor must not delay the next for long.
        rest = (began.elapsed() * REST_FACTOR).min(2 * rest).clamp(REST_MIN, REST_MAX);
    }
}

/// Precedes a cut, so that no state with a write through a new mapping counts as whole.
pub(super) fn take_scans(cutter: &mut Cutter<OsHost>) {
    let shared = cutter.host.shared.clone();
    let writers = shared.writers.locked().take();
    if let Some(Writers { mappings, open_inodes }) = writers {
        follow(cutter, &mappings);
        // A database's writes cause no event for its other names, even if its connections are brief.
        let databases = Vec::from_iter(cutter.host.members.all().iter().filter_map(|it| it.capture.inode()));
        let names = open_inodes.into_iter().chain(databases).flat_map(|inode| cutter.known.names_of(inode));
        let awaited = names.filter(|name| holds_data(name.path()) && !cutter.pending.mapped.contains(name));
        let found = awaited.map(|name| (name.clone(), cutter.known.paths()[name].stamp)).collect();
        // The stamps are compared once more before a file is dropped.
        shared.barrier.inbox(|_| shared.barrier.silent_writes.locked().open_files.note_scan(found));
    }
    let wants_scan = std::mem::take(&mut shared.barrier.silent_writes.locked().open_files.wants_scan);
    if wants_scan {
        follow(cutter, &scan());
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

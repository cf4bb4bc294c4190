//! Finds the files that a process can write through a shared mapping. No event shows such a write.

use super::host::OsHost;
use super::shared::Shared;
use crate::files::cut::{Cutter, Host as _, Lag};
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

/// The inode and the name of each such file. Its path and its device can differ in another container.
pub(super) fn scan() -> BTreeSet<(u64, String)> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    let mut found = BTreeSet::new();
    for maps in processes.filter_map(|process| std::fs::read(process.path().join("maps")).ok()) {
        found.extend(String::from_utf8_lossy(&maps).lines().filter_map(writable_file));
    }
    found
}

fn writable_file(line: &str) -> Option<(u64, String)> {
    let mut fields = line.split(' ');
    let [_, b'w', _, b's'] = fields.nth(1)?.as_bytes() else { return None };
    let (inode, (_, name)) = (fields.nth(2)?.parse().ok()?, line.rsplit_once('/')?);
    // Processes coordinate through these, and rebuild them after a crash.
    let is_lock = name.split(['.', '-', '_']).any(|word| word.eq_ignore_ascii_case("lock") || word == "lck");
    (!is_lock && !name.ends_with("-shm")).then(|| (inode, name.to_owned()))
}

/// Gives the cuts the result of a scan.
pub(super) fn follow(cutter: &mut Cutter<OsHost>, found: &BTreeSet<(u64, String)>) {
    let mut mapped = BTreeSet::new();
    for (inode, file_name) in found {
        let is_it = |name: &&Name| name.path().file_name().is_some_and(|it| it.to_string_lossy() == **file_name);
        mapped.extend(cutter.known.names_of(*inode).filter(is_it).cloned());
    }
    // The user has accepted that these lag.
    mapped.retain(|name| cutter.host.lag(name) != Lag::Everything);
    cutter.set_mapped(mapped);
}

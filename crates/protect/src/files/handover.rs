//! Lets a healthy old machine finish its uploads before a new one fences it.

use super::catalog::Change;
use super::name::Name;
use super::store::reader::Replay;
use crate::error::Result;
use crate::tree::names;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How often a writer repeats the marks of the uploads that it is sending.
pub(super) const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(3);
/// After this time without news of them, the old machine is gone or cannot finish them.
const SILENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// Waits once for each upload that is under way now, so that later ones cannot keep a deploy from ending.
pub(super) fn await_uploads(loaded: &Replay) -> Result<()> {
    let mut replay = loaded.store.cuts_from(loaded.offset);
    replay.catalog.pending.clone_from(&loaded.catalog.pending);
    replay.catch_up()?;
    let mut awaited = replay.catalog.pending.clone();
    let (mut heard_at, mut reported_at) = (Instant::now(), None::<Instant>);
    while !awaited.is_empty() && heard_at.elapsed() < SILENCE {
        if reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            reported_at = Some(Instant::now());
            let files = names(&Vec::from_iter(awaited.iter().map(Name::to_string)));
            log!("waiting in case another machine is still uploading {files}");
        }
        std::thread::sleep(POLL);
        while let Some(cut) = replay.next_cut()? {
            for change in &cut.changes {
                let is_news = follow(&mut awaited, change);
                if is_news {
                    heard_at = Instant::now();
                }
            }
        }
    }
    Ok(())
}

/// Returns whether the change is about an awaited upload.
fn follow(awaited: &mut BTreeSet<Name>, change: &Change) -> bool {
    match change {
        Change::Put(name, _) | Change::Remove(name) => awaited.remove(name),
        Change::Pending(name) => awaited.contains(name),
        _ => false,
    }
}

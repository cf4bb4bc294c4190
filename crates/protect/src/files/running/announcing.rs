//! Repeats the marks of uploads that make progress, so that a new machine waits for them.
//!
//! It has its own thread, because one cut on a slow link can take longer than that machine waits for news.

use super::host::OsHost;
use super::shared::Shared;
use crate::error::Result;
use crate::files::catalog::{Catalog, Change, Cut};
use crate::files::cut::Cutter;
use crate::files::handover::ANNOUNCE_INTERVAL;
use crate::files::name::Name;
use crate::files::store::writer::{Lease, Writer};
use crate::files::system::now_ms;
use highwater_base::Lock as _;
use highwater_sqlite::capture::FileGuard as _;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const NAMES_MAX: usize = 16;
/// Uploads that store nothing for this long no longer keep a new machine waiting.
const STALL: Duration = Duration::from_secs(120);

/// What the thread repeats. It is locked during every append, so no repetition follows the cut that ends its mark.
#[derive(Default)]
pub(super) struct Announcement {
    /// The stored catalog has a mark for each.
    uploads: Vec<Name>,
    /// Any pending path with a mark, which is repeated once the run is stopping.
    held: Option<Name>,
    chosen_at: Option<Instant>,
    /// The instant of the last cut. A repetition has the same, because it shows no later state.
    time_ms: u64,
    batches: Transfers,
    cut: Transfers,
    /// The repetitions that the cutter's catalog has not counted.
    uncounted: u64,
}

#[derive(Default)]
struct Transfers {
    leases: Vec<Weak<Lease>>,
    /// What the unfinished ones have stored, and since when.
    progress: Option<(u64, Instant)>,
}

impl Transfers {
    fn is_stalled(&mut self) -> bool {
        let leases = self.leases.iter().filter_map(Weak::upgrade);
        let sizes = leases.map(|lease| (lease.bytes.load(SeqCst), lease.begun_bytes.load(SeqCst)));
        let done = sizes.filter(|(done, begun)| done < begun).map(|(done, _)| done).reduce(u64::saturating_add);
        if self.progress.map(|(before, _)| before) != done {
            self.progress = done.map(|done| (done, Instant::now()));
        }
        self.progress.is_some_and(|(_, since)| since.elapsed() >= STALL)
    }
}

impl Announcement {
    /// Counts the repetitions in the cutter's catalog, and chooses the next ones.
    pub fn update(&mut self, cutter: &mut Cutter<OsHost>, batches: &[Arc<Lease>]) {
        self.count_in(&mut cutter.catalog);
        let Cutter { catalog, pending, host, .. } = cutter;
        self.time_ms = catalog.time_ms;
        self.batches.leases = batches.iter().map(Arc::downgrade).collect();
        self.cut = Transfers { leases: vec![Arc::downgrade(&host.reader.lease)], progress: None };
        self.held = pending.first_awaited().filter(|name| catalog.pending.contains(name)).cloned();
        // A first upload has many pending files, which are not sorted for each cut.
        if self.uploads.is_empty() || self.chosen_at.is_none_or(|at| at.elapsed() >= ANNOUNCE_INTERVAL) {
            self.uploads = pending.oldest_uploads(NAMES_MAX);
            self.uploads.retain(|name| catalog.pending.contains(name));
            self.chosen_at = Some(Instant::now());
        }
    }

    pub fn count_in(&mut self, catalog: &mut Catalog) {
        catalog.cuts += std::mem::take(&mut self.uncounted);
    }

    /// Must precede the append of `cut`, under the same lock.
    pub fn precede(&mut self, cut: &Cut) {
        self.time_ms = cut.time_ms;
        for change in &cut.changes {
            if let Change::Put(ended, _) | Change::Remove(ended) = change {
                self.uploads.retain(|name| name != ended);
                self.held.take_if(|name| name == ended);
            }
        }
    }

    pub fn end(&mut self) {
        *self = Self::default();
    }

    fn next_cut(&mut self, is_stopping: bool) -> Option<Cut> {
        let is_stalled = [self.batches.is_stalled(), self.cut.is_stalled()].contains(&true);
        let names = self.uploads.iter().chain(self.held.iter().filter(|_| is_stopping));
        let marks = Vec::from_iter(names.cloned().map(Change::Pending));
        (!is_stalled && !marks.is_empty()).then(|| Cut { stored_ms: now_ms(), ..Cut::at(self.time_ms, marks) })
    }
}

/// Runs until the files are no longer stored. The next cut meets the same error.
pub(super) fn run(shared: &Shared, writer: &Writer) -> Result<()> {
    while !shared.barrier.has_ended() {
        std::thread::sleep(ANNOUNCE_INTERVAL);
        let mut announcement = shared.announcement.locked();
        let is_stopping = shared.has_successor.load(SeqCst) || shared.is_closing.load(SeqCst);
        let Some(cut) = announcement.next_cut(is_stopping) else { continue };
        let offset = writer.end();
        shared.folder.locked().begin_cut(&cut, offset);
        writer.repeat_marks(&cut)?;
        announcement.uncounted += 1;
    }
    Ok(())
}

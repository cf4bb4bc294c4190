//! Lets a healthy old machine store its pending files before a new one fences it.
//!
//! The new machine first waits for the uploads under way, while the old one still serves. If files are pending after
//! that, it asks the old machine to stop. Nothing is claimed until that ordinary stop has sent everything.

use super::catalog::{Catalog, Change, HandoverId, Obstacle};
use super::name::Name;
use super::store::reader::{Replay, is_damage};
use crate::error::Result;
use crate::tree::names;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How often a writer repeats the marks of the uploads that it is sending.
pub(super) const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(3);
/// After this time without news, the old machine is gone or cannot finish. An outage of this machine's reads does not count.
pub(crate) const SILENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) struct Handover {
    /// It follows only the marks.
    replay: Replay,
    reported_at: Option<Instant>,
}

impl Handover {
    /// Waits once for each upload that is under way now, so that later ones cannot keep a deploy from ending. `None` if
    /// the old machine is gone.
    pub(super) fn await_uploads(loaded: &Replay) -> Result<Option<Self>> {
        let mut handover = Self { replay: loaded.store.cuts_from(loaded.offset), reported_at: None };
        let Catalog { claim, cuts, time_ms, .. } = loaded.catalog;
        handover.replay.catalog =
            Catalog { claim, cuts, time_ms, whole: loaded.catalog.whole.clone(), ..Catalog::default() };
        loaded.catalog.marks().for_each(|mark| handover.replay.catalog.change(mark));
        handover.read()?;
        let mut awaited = handover.pending(&[Obstacle::Upload]);
        let (mut silence, mut is_alive) = (Duration::ZERO, awaited.is_empty());
        while !awaited.is_empty() && silence < SILENCE {
            silence += POLL;
            for change in handover.poll(&awaited)? {
                is_alive = true;
                let is_news = match &change {
                    Change::Put(name, _) | Change::Remove(name) | Change::Waits(name, _) => awaited.remove(name),
                    Change::Pending(name) => awaited.contains(name),
                    _ => false,
                };
                if is_news {
                    silence = Duration::ZERO;
                }
            }
        }
        Ok(is_alive.then_some(handover))
    }

    /// `ask_to_stop` is called only if files are pending, and returns whether it has succeeded.
    pub fn await_last_cut(mut self, ask_to_stop: impl FnOnce(HandoverId) -> bool) -> Result<()> {
        const AWAITED: &[Obstacle] = &[Obstacle::Upload, Obstacle::Program];
        self.read()?;
        let mut awaited = self.pending(AWAITED);
        let is_stopping = !awaited.is_empty() && ask_to_stop(self.replay.catalog.handover_id());
        let mut silence = Duration::ZERO;
        while is_stopping && !awaited.is_empty() && silence < SILENCE {
            silence += POLL;
            let changes = self.poll(&awaited)?;
            if !changes.is_empty() {
                silence = Duration::ZERO;
            }
            awaited = self.pending(AWAITED);
        }
        Ok(())
    }

    fn pending(&self, obstacles: &[Obstacle]) -> BTreeSet<Name> {
        let catalog = &self.replay.catalog;
        catalog.pending.iter().filter(|name| obstacles.contains(&catalog.obstacle(name))).cloned().collect()
    }

    fn poll(&mut self, awaited: &BTreeSet<Name>) -> Result<Vec<Change>> {
        if self.reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            self.reported_at = Some(Instant::now());
            let files = names(&Vec::from_iter(awaited.iter().map(Name::to_string)));
            log!("waiting in case another machine is still uploading {files}");
        }
        std::thread::sleep(POLL);
        self.read()
    }

    /// The changes since the last call.
    fn read(&mut self) -> Result<Vec<Change>> {
        let mut changes = Vec::new();
        loop {
            match self.replay.next_cut() {
                Ok(Some(cut)) => {
                    self.replay.apply(&cut);
                    changes.extend(cut.changes);
                }
                Ok(None) => return Ok(changes),
                // The old machine may have collected those cuts during this one's download.
                Err(error) if is_damage(&error) => {
                    self.replay = self.replay.store.load()?;
                    return Ok(changes);
                }
                Err(error) => return Err(error),
            }
        }
    }
}

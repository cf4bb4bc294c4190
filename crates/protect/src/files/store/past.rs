//! Finds the catalog's state at an earlier time.

use super::reader::{Replay, Store, is_damage};
use crate::error::{Error, Result};
use crate::files::catalog::{Catalog, Change, Cut};
use crate::files::format::{Image, Manifest};
use crate::files::system::now_ms;
use highwater_client::code::Code;
use highwater_sqlite::capture::{Condition, key_flag, quoted};

/// A cut whose time is this far ahead is dated wrongly. A database's reader refuses to stop at such a commit.
const CLOCK_SKEW_MS_MAX: u64 = 600_000;

/// The catalog at a time.
pub(crate) struct Past {
    pub catalog: Catalog,
    /// The databases must be restored to this time. A later commit may name a file of the next cut.
    pub time_ms: u64,
    /// The writer's clock has gone back across that time, so a database may stop at another moment than the files.
    pub is_ambiguous: bool,
}

impl Manifest {
    fn image_before(&self, time_ms: u64) -> &Image {
        if self.latest.time_ms <= time_ms { &self.latest } else { &self.oldest }
    }
}

impl Store {
    /// The last whole state of `catalog`, if that has this time.
    pub fn whole_state_at(&self, catalog: &Catalog, time_ms: u64) -> Option<Past> {
        let catalog = catalog.last_whole_state().filter(|whole| whole.time_ms == time_ms)?;
        // That state needs no history, so a failure to read that must not cost it.
        let step = self.manifest().and_then(|it| self.find_step_back(it.image_before(time_ms).offset, time_ms));
        Some(Past { catalog, time_ms, is_ambiguous: step.is_ok_and(|step| step.is_some()) })
    }

    /// `None` if the directory's files were not protected yet.
    pub fn load_at(&self, time_ms: u64) -> Result<Option<Past>> {
        self.with_manifest(|manifest| {
            if time_ms >= manifest.oldest.time_ms {
                return self.replay(manifest.image_before(time_ms))?.stop_at(time_ms);
            }
            let whole = self.whole_state_at(&self.replay(&manifest.oldest)?.catalog, time_ms);
            whole.map(Some).ok_or_else(|| self.expired())
        })
    }

    fn expired(&self) -> Error {
        let url = self.url();
        let text = format!(
            "{url} no longer has the files of that time; `highwater db history {}{}` shows what it has",
            quoted(url),
            key_flag(url)
        );
        Error::Capture(Condition::coded(Code::Retained, text))
    }

    /// The end of the first cut from `offset` on that is not later than this time, although one before it is.
    fn find_step_back(&self, offset: u64, time_ms: u64) -> Result<Option<u64>> {
        // Damage after that time does not touch it, and is neither reported nor passed.
        let mut cuts = Self::new(self.remote.clone(), self.incarnation).cuts_from(offset);
        let mut has_passed = false;
        while let Some(cut) = cuts.next_intact_cut()? {
            if has_passed && cut.time_ms <= time_ms {
                return Ok(Some(cuts.decoded));
            }
            has_passed |= cut.time_ms > time_ms;
        }
        Ok(None)
    }
}

impl Replay {
    /// Stops before the first cut that is later than this time, as a database's reader does.
    fn stop_at(mut self, time_ms: u64) -> Result<Option<Past>> {
        let (mut equal_until_ms, mut is_ambiguous) = (time_ms, false);
        // The cuts up to this offset precede that time, whatever their dates.
        let mut misdated_until = 0;
        loop {
            let cut = match self.next_cut() {
                Ok(Some(cut)) => cut,
                Ok(None) => break,
                // The state at a cut's own time needs nothing that follows.
                Err(error) if is_damage(&error) && self.catalog.time_ms == time_ms => break,
                Err(error) => return Err(error),
            };
            if cut.time_ms > time_ms && self.decoded > misdated_until {
                let step = self.store.find_step_back(self.offset, time_ms)?;
                let is_misdated = cut.time_ms > now_ms() + CLOCK_SKEW_MS_MAX;
                let Some(end) = step.filter(|_| is_misdated) else {
                    is_ambiguous = step.is_some() || is_misdated;
                    equal_until_ms = self.equal_until(cut)?.min(time_ms);
                    break;
                };
                misdated_until = end;
            }
            self.apply(&cut);
        }
        Ok((self.catalog.cuts > 0).then_some(Past { catalog: self.catalog, time_ms: equal_until_ms, is_ambiguous }))
    }

    /// Until when the directory had this catalog. Its last cuts stay provisional even if their commits were stored in the
    /// end, because those may have later times.
    fn equal_until(&mut self, next: Cut) -> Result<u64> {
        let since_ms = next.since_ms;
        // A cut that undoes others says that the directory has never had them.
        Ok(self.find_confirmation(next)?.map_or(since_ms, |decision| since_ms.min(decision.since_ms)))
    }

    /// The cut from `next` on after which none of this catalog's is provisional. It applies none of them.
    fn find_confirmation(&mut self, next: Cut) -> Result<Option<Cut>> {
        let (mut next, mut later) = (Some(next), 0);
        while let Some(cut) = next.filter(|_| !self.catalog.provisional.is_empty()) {
            if cut.changes.iter().any(|change| matches!(change, Change::Confirm(left) if *left <= later)) {
                return Ok(Some(cut));
            }
            later += u32::from(cut.is_provisional());
            next = self.next_intact_cut()?;
        }
        Ok(None)
    }

    /// Takes damage for the end.
    fn next_intact_cut(&mut self) -> Result<Option<Cut>> {
        self.next_cut().or_else(|error| if is_damage(&error) { Ok(None) } else { Err(error) })
    }
}

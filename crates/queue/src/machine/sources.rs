//! Retires idle outbox sources.
//!
//! Each bind or restore of a database is a new source, so most are soon idle for good. A retired source's watermark
//! moves from the queue's own state to a page that is written once. It still drops that source's duplicates, and the
//! source becomes active again with its next new message.

use super::{Machine, RETIRED_PAGE};
use crate::dedup::{KEYS_PER_PAGE, RetiredSource};
use crate::format::Version;
use crate::hashing::hash;
use crate::limits::{RETIRED_SOURCES_MAX, SOURCES_MAX};
use crate::message::Origin;
use crate::queue::{Queue, Watermark};

/// A source retires after this long without a new message.
const IDLE_MS: u64 = 3_600_000;

/// Pages that one record may drop or rewrite. It adds at most `SOURCES_MAX / KEYS_PER_PAGE`.
const TRIMMED_PAGES_MAX: usize = 128;

impl Machine {
    /// Records a stored message as its source's latest.
    pub(super) fn raise_watermark(&mut self, number: u64, origin: &Origin) {
        let retires = self.version >= Version::Four;
        let used_at = if retires { self.meta.time } else { 0 };
        let stored = &mut self.edit(number).stored;
        if stored.watermarks.is_empty() && retires {
            stored.retire_at = used_at + IDLE_MS;
        }
        let watermark = Watermark { sequence: origin.sequence, used_at };
        match stored.watermarks.get_mut(&origin.source) {
            Some(known) => *known = watermark,
            None => drop(stored.watermarks.insert(origin.source.clone(), watermark)),
        }
        if retires && stored.watermarks.len() >= SOURCES_MAX {
            self.retire_sources(number, SOURCES_MAX / 2);
        }
    }

    pub(super) fn is_retirement_due(&self, queue: &Queue) -> bool {
        self.write_version() >= Version::Four
            && !queue.stored.watermarks.is_empty()
            && queue.stored.retire_at <= self.now
    }

    pub(super) fn retire_idle_sources(&mut self, number: u64) {
        let now = self.meta.time;
        let stored = &self.queues[&number].stored;
        if self.version < Version::Four || stored.watermarks.is_empty() || stored.retire_at > now {
            return;
        }
        let idle = stored.watermarks.values().filter(|watermark| watermark.used_at + IDLE_MS <= now).count();
        self.retire_sources(number, idle);
        self.edit(number).stored.retire_at = now + IDLE_MS;
    }

    /// Retires the `count` sources that have been idle longest.
    fn retire_sources(&mut self, number: u64, count: usize) {
        let watermarks = &mut self.edit(number).stored.watermarks;
        let mut by_age = Vec::from_iter(std::mem::take(watermarks));
        by_age.sort_by_key(|(_, watermark)| watermark.used_at);
        watermarks.extend(by_age.split_off(count));
        for (source, watermark) in by_age {
            self.add_retired(number, RetiredSource { source: hash(source.as_bytes()), sequence: watermark.sequence });
        }
        self.trim_retired(number);
    }

    pub(super) fn add_retired(&mut self, number: u64, source: RetiredSource) {
        let object = match self.queues[&number].retired.open_page() {
            Some(object) => object,
            None => RETIRED_PAGE + self.next_number(),
        };
        self.changed.insert(object, number);
        self.volatile(number).0.retired.push(object, source);
    }

    /// Forgets the oldest sources beyond the limit. A source that retires again leaves its earlier entry behind, so old
    /// pages are rewritten once half of all entries are such leftovers.
    fn trim_retired(&mut self, number: u64) {
        for _ in 0..TRIMMED_PAGES_MAX {
            let retired = &mut self.volatile(number).0.retired;
            let is_over_limit = retired.len() > RETIRED_SOURCES_MAX;
            let is_sparse = retired.pages.len() > 2 * (retired.len() / KEYS_PER_PAGE + 1);
            let Some(&oldest) = retired.pages.keys().next().filter(|_| is_over_limit || is_sparse) else { return };
            let current = retired.remove_page(oldest);
            self.changed.insert(oldest, number);
            if !is_over_limit {
                for source in current {
                    self.add_retired(number, source);
                }
            }
        }
    }
}

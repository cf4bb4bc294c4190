//! Keeps a stream's last head for a moment. Each step of a start asks for it, which would take two requests each time.

use crate::format::Root;
use std::time::{Duration, Instant};

/// A claim notices an outdated head. This only makes that rare, because the start must then catch up and claim again.
const AGE_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct RecentHead {
    /// When its first request began, the root, and the end.
    head: Option<(Instant, Root, u64)>,
    /// When this process last began or ended a write, whatever came of it.
    written_at: Option<Instant>,
}

impl RecentHead {
    pub fn record(&mut self, began: Instant, root: Root, end: u64) {
        self.head = Some((began, root, end));
    }

    pub fn record_write(&mut self, now: Instant) {
        self.written_at = Some(now);
    }

    pub fn get(&self, now: Instant) -> Option<(Root, u64)> {
        let (began, root, end) = self.head.as_ref()?;
        (self.written_at < Some(*began) && now < *began + AGE_MAX).then(|| (root.clone(), *end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::Incarnation;
    use highwater_base::random::SplitMix;

    #[test]
    fn head_is_forgotten_with_age_and_if_a_write_overlaps_it() {
        let origin = Instant::now();
        let at = |ms| origin + Duration::from_millis(ms);
        let root = Root::new(Incarnation::issue(&mut SplitMix::new(1)), "test", 0);
        let mut recent = RecentHead::default();
        recent.record_write(at(20));
        recent.record(at(10), root.clone(), 7);
        assert_eq!(recent.get(at(30)), None);
        recent.record(at(30), root.clone(), 7);
        assert_eq!([recent.get(at(529)), recent.get(at(530))], [Some((root, 7)), None]);
    }
}

//! Tests that outbox sources retire, and that a retired source's duplicates are still dropped.

use super::moves::World;
use super::*;
use crate::dedup::KEYS_PER_PAGE;
use crate::limits::SOURCES_MAX;
use std::ops::Range;

impl Spool {
    /// Sends one row from each source, and returns how many were stored.
    fn relay(&mut self, sources: Range<usize>, row: u64) -> usize {
        let message = |source: &usize| {
            let origin = Origin { source: format!("{source:032x}"), sequence: (2, row) };
            with(Content { origin: Some(Box::new(origin)), ..Content::default() })
        };
        let mut stored = 0;
        for batch in Vec::from_iter(sources).chunks(100) {
            let sent = self.send(&Vec::from_iter(batch.iter().map(message)));
            let Ok(Response::Sent(sent)) = sent else { panic!("{sent:?}") };
            stored += sent.iter().filter(|(_, is_duplicate)| !is_duplicate).count();
        }
        stored
    }

    fn retired_pages(&self) -> usize {
        self.objects.range(RETIRED_PAGE..).count()
    }
}

#[test]
fn any_number_of_sources_can_send_and_their_retries_store_nothing() {
    let mut spool = Spool::in_version(Version::Four, Settings::default());
    let count = SOURCES_MAX + 300;
    assert_eq!(spool.relay(0..count, 1), count);
    spool.manage("q", Manage::Purge { clear_dedup: true }).expect("purged");
    spool.fail_over();
    assert_eq!(spool.describe("q").sources, (SOURCES_MAX / 2 + 300) as u64);
    assert_eq!(spool.relay(0..count, 1), 0);
    assert_eq!([spool.relay(0..10, 2), spool.relay(0..10, 2)], [10, 0], "a retired source can return");
    spool.manage("q", Manage::Delete).expect("deleted");
    spool.fail_over();
    assert_eq!(spool.retired_pages(), 0);
}

#[test]
fn sources_that_retire_again_and_again_take_no_more_space() {
    let mut spool = Spool::in_version(Version::Four, Settings::default());
    spool.relay(1_000..1_001, 1);
    for day in 1..30 {
        assert_eq!(spool.relay(0..KEYS_PER_PAGE, day), KEYS_PER_PAGE);
        spool.advance_and_commit(86_400);
        assert_eq!(spool.describe("q").sources, 0);
    }
    spool.fail_over();
    assert!(spool.retired_pages() <= 4, "{} pages", spool.retired_pages());
    assert_eq!(spool.relay(0..KEYS_PER_PAGE, 29) + spool.relay(1_000..1_001, 1), 0);
}

#[test]
fn sources_of_version_3_retire_and_move_with_their_queue() {
    let mut world = World::new(0, false);
    world.source = Spool::in_version(Version::Three, Settings::default());
    world.source.relay(0..300, 1);
    for spool in [&mut world.source, &mut world.target] {
        spool.version = Version::Four;
        spool.fail_over();
    }
    world.source.advance_and_commit(1);
    assert_eq!(world.source.describe("q").sources, 0);
    world.start();
    world.finish();
    world.target.fail_over();
    assert_eq!(world.target.relay(0..301, 1), 1);
}

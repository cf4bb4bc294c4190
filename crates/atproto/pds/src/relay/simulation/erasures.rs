//! Tests the erasures that a relay has missed.

use super::*;
use crate::account::{Account, StoredKey};
use crate::time::Micros;
use highwater_repo::key::Curve;

const NOTICE: &str = "erased accounts";
const ERASED: RangeInclusive<u64> = 10..=29;

/// A new relay that has the `ERASED` accounts with even IDs as active, and lacks the others.
fn with_missed_erasures(seed: u64) -> (World, SplitMix) {
    let (mut world, random) = with_new_relay(seed, Condition::Up);
    for id in ERASED {
        let key = StoredKey { curve: Curve::K256, public: "z".into(), sealed: false, secret: bytes::Bytes::new() };
        let (did, handle) = (format!("did:web:a{id}.pds.example"), format!("a{id}.pds.example"));
        let mut row = Account::new((AccountId(id), did.parse().unwrap(), handle.parse().unwrap()), key, Micros(1));
        row.standing.activated = true;
        row.standing.erased = true;
        world.state.accounts.insert(row.id, row);
    }
    world.relay.revs.extend(ERASED.step_by(2).map(|id| (id, rev(0))));
    (world, random)
}

fn repeated(world: &World) -> Vec<u64> {
    let mut accounts = Vec::from_iter(world.events.iter().map(|event| event.0).filter(|id| ERASED.contains(id)));
    accounts.sort_unstable();
    accounts
}

/// Regression: the announcement waited for every lookup, and three failures skipped the rest without a notice.
#[test]
fn missed_erasures_are_repeated_despite_failures_strangers_and_restarts() {
    for seed in 0..30 {
        let (mut world, mut random) = with_missed_erasures(seed);
        world.relay.failing.extend(ERASED);
        world.request_crawl();
        world.run(30, &mut random);
        assert_eq!(world.relay.identities.len() as u64, ACCOUNTS, "seed {seed}: the announcement waits for no lookup");
        for _ in 0..3 {
            world.run(70, &mut random);
            assert!(world.has_notice(NOTICE), "seed {seed}");
            world.relay.failing.retain(|id| id == ERASED.start() || random.below(2) == 0);
            world.disturb(&mut random);
        }
        world.relay.failing.clear();
        world.request_crawl();
        world.run(200, &mut random);
        assert_eq!(repeated(&world), Vec::from_iter(ERASED.step_by(2)), "seed {seed}");
        world.restart();
        assert_eq!((world.health.fault(), world.health.notice()), (None, None), "seed {seed}");
    }
}

#[test]
fn failing_account_holds_up_no_other_and_matches_the_golden_file() {
    let (mut world, mut random) = with_missed_erasures(0);
    world.relay.failing.insert(*ERASED.start());
    world.request_crawl();
    world.run(200, &mut random);
    assert_eq!(repeated(&world), Vec::from_iter(ERASED.step_by(2).skip(1)));
    assert_eq!(world.stored_line("once.relay-erasures."), include_str!("../../../golden/relay-erasures-1.txt"));
    world.restart();
    world.requests = 0;
    world.run(200, &mut random);
    assert_eq!((world.has_notice(NOTICE), world.requests), (true, 0), "a startup dials no relay");
}

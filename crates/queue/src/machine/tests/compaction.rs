//! A few surviving messages do not keep their neighbours' bytes.

use super::moves::World;
use super::*;

/// Sends 300 messages of 1 kB, and acks all but each twentieth.
fn leave_dead_letters(spool: &mut Spool) {
    for number in 0..300 {
        spool.send(&[with(Content { body: format!("{number:1000}").into(), ..Content::default() })]).expect("sent");
        let message = spool.receive("q", 1).remove(0);
        assert!(spool.settle(&message, if number % 20 == 0 { Settle::DeadLetter(None) } else { Settle::Ack }));
    }
    spool.advance_and_commit(6);
}

fn contents(spool: &Spool) -> Vec<(u64, Content)> {
    let messages = ["q", "dead"].into_iter().flat_map(|queue| spool.browse(queue, None));
    messages.map(|message| (message.id, message.content)).collect()
}

#[test]
fn survivors_of_an_earlier_version_are_compacted() {
    let mut spool = Spool::in_version(Version::Four, Settings::default());
    leave_dead_letters(&mut spool);
    let before = contents(&spool);
    assert!(!spool.primary.is_compaction_due() && spool.payload_bytes() > 300_000);
    spool.version = Version::Five;
    spool.fail_over();
    spool.compact();
    spool.fail_over();
    assert!(spool.payload_bytes() < 16_000 + 40_000, "only the open chunk keeps acked messages");
    assert_eq!(contents(&spool), before);
}

#[test]
fn late_and_repeated_compactions_change_no_message() {
    let mut spool = Spool::in_version(Version::Five, Settings::default());
    leave_dead_letters(&mut spool);
    let early = spool.plan_compaction().expect("due");
    spool.manage("q", Manage::DeleteMessage(21)).expect("deleted");
    spool.advance_and_commit(20);
    let late = spool.plan_compaction().expect("due again");
    let before = contents(&spool);
    for request in [&early, &late, &early, &late] {
        spool.run("", request.clone()).expect("logged");
        assert_eq!(contents(&spool), before);
    }
    spool.fail_over();
    assert!(spool.run("", late).is_err());
}

#[test]
fn compaction_waits_for_a_move() {
    let mut world = World::new(1, true);
    world.source.primary.set_cluster_version(Version::Five);
    leave_dead_letters(&mut world.source);
    let before = contents(&world.source);
    let planned = world.source.plan_compaction().expect("due");
    world.start();
    world.source.run("", planned).expect("logged");
    assert!(world.source.payload_bytes() > 300_000);
    world.finish();
    world.target.advance_and_commit(6);
    world.target.compact();
    assert!(world.target.payload_bytes() < 16_000);
    assert_eq!(contents(&world.target), before);
}

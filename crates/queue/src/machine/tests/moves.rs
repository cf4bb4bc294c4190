//! Tests moving queues to another spool while they are in use, under traffic and faults.
//!
//! The production [`Mover`] coordinates two spools. A `Listing` stands in for the control group's record of where the
//! queues are. The *switch* is the source's log record that hands the queues over to the target.

use super::random::{Workload, check_counts_and_drain, settings};
use super::*;
use crate::format::Version7;
use crate::transfer::{Listing, Mover, Step};
use highwater_base::{Random as _, wire};

const SOURCE: u32 = 1;

pub(super) struct World {
    pub source: Spool,
    pub target: Spool,
    listing: Listing,
    mover: Option<Mover>,
    /// Requests whose mover gave up on them. The network may still deliver them.
    delayed: Vec<Step>,
    /// What the source held when it logged the switch.
    at_switch: Option<Contents>,
}

/// What a move must carry.
#[derive(Debug, Default)]
struct Contents {
    /// Each with its queue, its ID, its reason, and whether it is dead.
    messages: Vec<(&'static str, u64, Content, Option<String>, bool)>,
    counters: Vec<[u64; 4]>,
    keys: BTreeSet<(&'static str, [u8; 16])>,
}

fn contents(spool: &Spool) -> Contents {
    let mut contents = Contents::default();
    for name in ["q", "dead"] {
        let queue = &spool.primary.queues[&spool.primary.names[name]];
        for message in spool.browse(name, None) {
            contents.messages.push((name, message.id, message.content, message.reason, message.state == State::Dead));
        }
        for key in queue.keys.pages.values().flatten() {
            if queue.recent_key(&key.key, spool.primary.now).is_some() {
                contents.keys.insert((name, key.key));
            }
        }
        let stored = &queue.stored;
        contents.counters.push([stored.sent, stored.acked, stored.expired, stored.bytes]);
    }
    contents
}

impl World {
    pub fn new(seed: u64, target_in_use: bool) -> Self {
        let source = Spool::new(Settings { dead_letter: Some("dead".into()), ..settings(seed) });
        // Its log time is hours away from the source's.
        let mut target = Spool { seed: 1, ..Spool::empty(Version::Two) };
        target.wall += 7 * HOUR_MS;
        target.fail_over();
        if target_in_use {
            target.create("other", Settings::default());
            target.run("other", Request::Send(Batch::new(vec![Message::default()]).expect("valid"))).expect("sent");
        }
        let listing = Listing { target_exists: true, at_source: vec!["dead".into(), "q".into()] };
        Self { source, target, listing, mover: None, delayed: Vec::new(), at_switch: None }
    }

    pub fn start(&mut self) {
        let link = Manage::Patch(vec![Setting::DeadLetter(Some("dead".into()))]);
        self.source.manage("q", link).expect("linked");
        self.source
            .manage("q", Manage::Start(TaskKind::LiveMove { to: 2, linked: true }, Caller::default()))
            .expect("started");
    }

    fn task(&self) -> Task {
        self.source.primary.tasks().filter(|task| task.target_spool().is_some()).last().expect("started").clone()
    }

    /// `earlier` are the source's uncommitted records. A logged step commits after them.
    fn perform(&mut self, step: Step, earlier: &mut Vec<Handled>) -> Result<Response, Error> {
        let result = match step {
            Step::Source(request) => {
                let handled = self.source.propose("", request)?;
                if matches!(handled, Handled::Propose(_)) {
                    for record in earlier.drain(..) {
                        drop(self.source.commit(record));
                    }
                }
                self.source.commit(handled)
            }
            Step::Target(request) => {
                let Version7(forwarded) = wire::decode(&wire::encode(&[], &Version7(request))).expect("its own");
                self.target.run("", forwarded)
            }
            Step::Bind(queue) => {
                self.listing.at_source.retain(|listed| *listed != queue);
                Ok(Response::Done)
            }
        };
        if self.task().state == TaskState::Switching && self.at_switch.is_none() {
            self.at_switch = Some(contents(&self.source));
        }
        result
    }

    fn next_step(&mut self) -> Option<Step> {
        let task = self.task();
        if self.mover.is_none() && task.has_work_left() {
            self.mover = Some(Mover::new(SOURCE, task));
        }
        let step = self.mover.as_mut()?.step(&self.listing);
        if step.is_none() {
            self.mover = None;
        }
        step
    }

    pub fn step(&mut self, earlier: &mut Vec<Handled>) {
        let Some(step) = self.next_step() else { return };
        let result = self.perform(step, earlier);
        if let Some(mut mover) = self.mover.take() {
            match mover.advance(result) {
                Ok(()) => self.mover = Some(mover),
                Err(error) => drop(self.source.run("", mover.give_up(error.to_string()))),
            }
        }
    }

    fn step_until(&mut self, done: impl Fn(&Self) -> bool) {
        for _ in 0..100 {
            if done(self) {
                return;
            }
            self.step(&mut Vec::new());
        }
        panic!("the move is stuck: {:?}", self.mover);
    }

    pub fn finish(&mut self) {
        self.step_until(|world| !world.task().has_work_left());
    }

    /// Lets as much time pass at the target as has passed at the source.
    fn advance_target_clock(&mut self) {
        self.target.wall = self.source.wall + 7 * HOUR_MS;
        self.target.primary.set_time(0, Millis(self.target.wall));
    }

    fn is_frozen(&self) -> bool {
        self.source.primary.available("q") == Err(Error::Switching)
    }
}

#[test]
fn move_carries_delays_keys_and_leases() {
    let mut world = World::new(1, true);
    let delayed = Message { delay_ms: Some(100_000), ..Message::default() };
    world.source.send(&[keyed("k", "leased"), delayed]).expect("sent");
    for _ in 0..400 {
        world.source.fill(100);
    }
    world.source.advance_and_commit(40);
    let leased = world.source.receive("q", 1);
    world.start();
    world.finish();

    let target = &mut world.target;
    assert_eq!((target.counts("q"), target.describe("q").oldest_ready_seconds), ([40_000, 1, 1, 0], 40));
    assert!(target.settle(&leased[0], Settle::Ack) && target.settle(&leased[0], Settle::Ack));
    assert_eq!(target.send(&[keyed("k", "leased")]), Ok(Response::Sent(vec![(1, true)])));
    assert_eq!(target.receive("q", 1)[0].id, 3);
    assert_eq!(target.manage("q", Manage::DeleteMessage(4)), Ok(Response::Done));
    target.advance_and_commit(59);
    assert_eq!(target.describe("q").delayed, 1);
    target.advance_and_commit(1);
    assert_eq!(target.describe("q").delayed, 0);
    assert!(world.source.primary.queues.is_empty() && world.source.payloads.is_empty());
}

#[test]
fn page_without_a_response_is_repeated_in_the_same_attempt() {
    for has_arrived in [false, true] {
        let mut world = World::new(1, true);
        world.source.fill(100);
        world.start();
        for _ in 0..3 {
            world.step(&mut Vec::new());
        }
        let page = world.next_step().expect("the first page");
        if has_arrived {
            world.perform(page, &mut Vec::new()).expect("stored");
        }
        assert!(world.mover.as_mut().expect("running").may_repeat());
        world.finish();
        assert_eq!((world.source.primary.attempts_started, world.target.counts("q")), (1, [100, 0, 0, 0]));
    }
}

#[test]
fn move_ends_although_workers_keep_changing_every_chunk() {
    let mut world = World::new(1, true);
    for batch in 0..300 {
        let content = Content { group: Some((batch / 10).to_string()), ..Content::default() };
        world.source.send(&vec![Message { content, ..Message::default() }; 100]).expect("sent");
    }
    world.start();
    for _ in 0..30 {
        if world.is_frozen() {
            return world.finish();
        }
        for message in world.source.receive("q", 30) {
            assert!(world.source.settle(&message, Settle::Ack));
        }
        world.step(&mut Vec::new());
    }
    panic!("the copy does not catch up");
}

#[test]
fn target_stores_pages_in_the_version_of_their_source() {
    for version in [Version::Two, Version::Four, Version::Five] {
        let mut world = World::new(1, true);
        world.source.primary.set_cluster_version(version);
        world.source.fill(3);
        world.start();
        world.finish();
        assert_eq!((world.target.copy.version, world.target.counts("q")), (version, [3, 0, 0, 0]));
        world.target.fail_over();
    }
}

#[test]
fn messages_keep_their_ids_through_several_moves() {
    let mut world = World::new(1, true);
    let mut ids = Vec::new();
    for _ in 0..60 {
        let Ok(Response::Sent(sent)) = world.source.send(&[Message::default()]) else { panic!("not sent") };
        ids.push(sent[0].0);
        world.start();
        world.finish();
        std::mem::swap(&mut world.source, &mut world.target);
        world.listing.at_source = vec!["dead".into(), "q".into()];
        world.mover = None;
        assert_eq!(ids_of(&world.source.browse("q", None)), ids);
    }
    assert!(ids.is_sorted() && ids[59] < 60 << 30, "IDs grow by a constant with each move");
    for id in ids {
        assert_eq!(world.source.manage("q", Manage::DeleteMessage(id)), Ok(Response::Done));
        assert_eq!(world.source.run("q", Request::Peek(id)), Err(Error::MessageNotFound));
    }
}

#[test]
fn linked_queues_move_only_together_and_within_prefixes() {
    let mut source = World::new(1, false).source;
    let start = |linked, prefixes| Manage::Start(TaskKind::LiveMove { to: 2, linked }, Caller { key: None, prefixes });
    assert_eq!(source.manage("q", start(false, vec![])), Err(Error::Linked));
    assert_eq!(source.manage("q", start(true, vec!["q".into()])), Err(Error::NotCovered));
}

#[test]
fn silent_mover_does_not_keep_the_queue_frozen() {
    let mut world = World::new(1, false);
    world.start();
    world.step_until(World::is_frozen);
    world.source.advance_and_commit(6);
    world.source.fill(1);
    world.finish();
    assert_eq!(world.target.counts("q"), [1, 0, 0, 0]);
}

#[test]
fn source_keeps_the_queue_if_the_move_cannot_finish() {
    let cancel = |world: &mut World| drop(world.source.manage("", Manage::Cancel(world.task().id)));
    let delete_target = |world: &mut World| {
        world.step_until(|world| world.at_switch.is_some());
        world.listing.target_exists = false;
        world.target = Spool::empty(Version::Two);
    };
    let restore_target = |world: &mut World| {
        world.step_until(|world| world.at_switch.is_some());
        world.target = Spool::empty(Version::Two);
    };
    for fault in [cancel, delete_target, restore_target] as [fn(&mut World); 3] {
        let mut world = World::new(1, false);
        world.source.fill(5);
        world.start();
        world.step_until(World::is_frozen);
        fault(&mut world);
        world.finish();
        assert_eq!((world.task().state, world.source.ids("q").len()), (TaskState::Cancelled, 5));
        assert!(
            world.listing.at_source.len() == 2
                && world.target.primary.queues.is_empty()
                && world.target.payloads.is_empty()
        );
    }
}

#[test]
fn target_equals_source_after_any_faults() {
    for seed in 0..200 {
        let mut world = World::new(seed, seed % 3 == 0);
        if seed >= 150 {
            world.source.version = Version::Five;
            world.source.fail_over();
        }
        let mut workload = Workload::new(seed);
        for _ in 0..100 {
            workload.step(&mut world.source);
        }
        workload.commit_pending(&mut world.source);
        world.advance_target_clock();
        world.start();
        for _ in 0..600 {
            match workload.random.below(40) {
                0 => world.target.fail_over(),
                // The mover crashes, with a request on its way.
                1 => {
                    let step = world.next_step();
                    world.delayed.extend(step);
                    world.mover = None;
                }
                2 if !world.delayed.is_empty() => {
                    let step = world.delayed.swap_remove(workload.random.below(world.delayed.len() as u64) as usize);
                    drop(world.perform(step, &mut workload.pending));
                }
                3..16 => world.step(&mut workload.pending),
                _ if world.at_switch.is_none() => {
                    let epoch = world.source.epoch;
                    workload.step(&mut world.source);
                    if world.source.epoch != epoch {
                        workload.pending.clear();
                    }
                    world.advance_target_clock();
                }
                16 => world.source.fail_over(),
                _ => {}
            }
        }
        workload.commit_pending(&mut world.source);
        world.finish();
        assert_eq!((world.task().state, world.listing.at_source.len()), (TaskState::Done, 0), "seed {seed}");
        let (source, target) = (world.at_switch.take().expect("switched"), contents(&world.target));
        assert_eq!((target.messages, target.counters), (source.messages, source.counters), "seed {seed}");
        // The time that the first request takes to reach the target is added to every window and delay.
        assert!(target.keys.is_superset(&source.keys), "seed {seed}");
        world.target.advance_and_commit(31);
        while world.target.describe("q").delayed + world.target.describe("dead").delayed > 0 {
            world.target.advance_and_commit(10);
        }
        check_counts_and_drain(&mut world.target, seed);
    }
}

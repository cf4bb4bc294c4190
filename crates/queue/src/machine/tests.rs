use super::*;
use crate::api::{Delivery, Description, Manage, Receive, Settle, State, TaskKind, TaskState};
use crate::{Batch, Content, ItemError, Message, Setting, Settings};
use highwater_base::Random as _;
use highwater_base::random::SplitMix;

const HOUR_MS: u64 = 3_600_000;
const NACK: Settle = Settle::Nack { delay_seconds: None, reason: None };

/// A primary, and a copy that is reloaded from its checkpoints.
#[derive(Default)]
struct Spool {
    primary: Machine,
    copy: Machine,
    objects: BTreeMap<u64, Bytes>,
    log: Vec<Vec<u8>>,
    monotonic: u64,
    wall: u64,
    epoch: u8,
}

fn with(content: Content) -> Message {
    Message { content, ..Message::default() }
}

fn keyed(key: &str, body: &'static str) -> Message {
    with(Content { key: Some(key.to_owned()), body: body.into(), ..Content::default() })
}

fn settle(message: &Delivery, how: Settle) -> Request {
    Request::Settle(vec![(message.lease.clone().expect("leased").0, how)])
}

impl Spool {
    /// With the queues `q` and `dead`.
    fn new(settings: Settings) -> Self {
        let mut spool = Self { wall: 100 * HOUR_MS, ..Self::default() };
        spool.fail_over();
        for (name, settings) in [("dead", Settings::default()), ("q", settings)] {
            spool.manage(name, Manage::Put { settings, unlisted: true }).expect("created");
        }
        spool
    }

    fn fail_over(&mut self) {
        let (meta, changed) = self.copy.checkpoint();
        for (object, state) in changed {
            self.objects.remove(&object);
            self.objects.extend(state.map(|state| (object, state)));
        }
        for machine in [&mut self.primary, &mut self.copy] {
            let before = std::mem::replace(machine, Machine::load(&meta).expect("its own")).fingerprint();
            self.objects.iter().for_each(|(object, state)| machine.load_object(*object, state).expect("its own"));
            assert_eq!(machine.fingerprint(), before);
        }
        self.epoch += 1;
        self.primary.lead([self.epoch; 32], self.monotonic, Millis(self.wall));
    }

    fn propose(&mut self, queue: &str, request: Request) -> Result<Handled, Error> {
        self.primary.request(queue, request).inspect(|handled| {
            if let Handled::Propose(record) = handled {
                self.primary.proposed(record)
            }
        })
    }

    fn commit(&mut self, handled: Handled) -> Result<Response, Error> {
        let record = match handled {
            Handled::Propose(record) => record,
            Handled::Respond(response) => return Ok(response),
        };
        let bytes = record.encode_behind(&[]);
        self.log.push(bytes.clone());
        let (result, other) =
            (self.primary.apply(record), self.copy.apply(Record::decode(bytes.into()).expect("its own")));
        assert!(
            result.as_ref().err() == other.as_ref().err() && self.primary.take_effects().eq(self.copy.take_effects())
        );
        result
    }

    fn run(&mut self, queue: &str, request: Request) -> Result<Response, Error> {
        self.propose(queue, request).and_then(|handled| self.commit(handled))
    }

    fn manage(&mut self, queue: &str, manage: Manage) -> Result<Response, Error> {
        self.run(queue, Request::Manage(manage))
    }

    fn send(&mut self, messages: &[Message]) -> Result<Response, Error> {
        self.run("q", Request::Send(Batch::new(messages.to_vec())?))
    }

    fn fill(&mut self, count: usize) {
        self.send(&vec![Message::default(); count]).expect("sent");
    }

    fn receive(&mut self, queue: &str, max: usize) -> Vec<Delivery> {
        self.primary.receive(self.primary.names[queue], &Receive { max, ..Receive::default() }).expect("a queue")
    }

    fn ids(&mut self, queue: &str) -> Vec<u64> {
        self.receive(queue, 100).iter().map(|message| message.id).collect()
    }

    fn settle(&mut self, message: &Delivery, how: Settle) -> bool {
        self.run("q", settle(message, how)) == Ok(Response::Settled(vec![true]))
    }

    fn advance(&mut self, seconds: u64) -> Vec<Handled> {
        (self.monotonic, self.wall) = (self.monotonic + seconds * 1_000, self.wall + seconds * 1_000);
        self.primary.set_time(self.monotonic, Millis(self.wall));
        self.primary.tick();
        self.primary
            .upkeep()
            .into_iter()
            .inspect(|record| self.primary.proposed(record))
            .map(Handled::Propose)
            .collect()
    }

    fn pass(&mut self, seconds: u64) {
        self.advance(seconds).into_iter().for_each(|record| drop(self.commit(record)));
    }

    /// Ready, delayed, leased, dead.
    fn counts(&self, queue: &str) -> [u64; 4] {
        let Description { ready, delayed, leased, dead, .. } = self.primary.describe(self.primary.names[queue]);
        [ready, delayed, leased, dead]
    }
}

#[test]
fn a_failover_ends_every_lease_and_a_late_ack_touches_nothing() {
    let mut spool = Spool::new(Settings::default());
    spool.fill(3);
    let old = spool.receive("q", 3);
    assert!(spool.settle(&old[0], Settle::Ack) && spool.settle(&old[0], Settle::Ack), "an ack can be repeated");
    spool.fail_over();
    assert_eq!(Vec::from_iter(spool.receive("q", 3).iter().map(|one| (one.id, one.attempts))), [(2, 1), (3, 1)]);
    assert!(old.iter().all(|message| !spool.settle(message, Settle::Ack)));
    assert_eq!(spool.counts("q"), [0, 0, 2, 0]);
}

#[test]
fn a_token_outlives_its_lease_until_the_message_is_delivered_again() {
    let mut spool = Spool::new(Settings::default());
    spool.fill(4);
    let old = spool.receive("q", 4);
    assert!(spool.settle(&old[2], Settle::Extend(60)) && spool.settle(&old[3], Settle::Release));
    spool.pass(31);
    assert!(spool.settle(&old[0], Settle::Ack));
    let new = spool.receive("q", 4);
    assert_eq!(Vec::from_iter(new.iter().map(|one| (one.id, one.attempts))), [(2, 2), (4, 1)]);
    assert!(spool.settle(&new[0], Settle::Ack) && !spool.settle(&old[1], Settle::Ack));
}

#[test]
fn a_purge_is_one_cut_that_covers_leased_messages_and_spares_later_sends() {
    let mut spool = Spool::new(Settings::default());
    (0..30).for_each(|_| spool.fill(100));
    let leased = spool.receive("q", 2);
    assert!(matches!(spool.manage("q", Manage::Purge { clear_dedup: false }), Ok(Response::Purged(3_000, _))));
    spool.fill(5);
    assert!(!spool.settle(&leased[0], Settle::Release) && !spool.settle(&leased[1], Settle::Ack));
    spool.pass(60);
    assert_eq!((spool.ids("q").len(), spool.primary.chunks.0.len()), (5, 1));
}

#[test]
fn a_key_is_stored_with_its_message_and_outlives_it_for_the_window() {
    let mut spool = Spool::new(Settings { dedup_window_seconds: 60, ..Settings::default() });
    let send = |spool: &mut Spool| spool.send(&[keyed("k", "a")]);
    spool
        .propose("q", Request::Send(Batch::new(vec![keyed("k", "a")]).expect("valid")))
        .expect("proposed, and then lost");
    assert_eq!(send(&mut spool), Ok(Response::Sent(vec![(1, false)])));
    let leased = spool.receive("q", 1);
    assert!(spool.settle(&leased[0], Settle::Ack));
    spool.fail_over();
    assert_eq!(send(&mut spool), Ok(Response::Sent(vec![(1, true)])));
    assert_eq!(spool.send(&[keyed("other", "a"), keyed("k", "b")]), Err(Error::Item(1, ItemError::DedupKeyMismatch)));
    assert_eq!(spool.counts("q"), [0; 4], "a batch is atomic");
    spool.pass(60);
    assert!(spool.primary.queues.values().all(|queue| queue.keys.is_empty()));
    assert_eq!(send(&mut spool), Ok(Response::Sent(vec![(2, false)])));
}

#[test]
fn delays_and_leases_survive_failovers_and_steps_of_the_wall_clock() {
    let mut spool = Spool::new(Settings::default());
    spool.send(&[Message { delay_ms: Some(20_000), ..Message::default() }]).expect("sent");
    spool.wall -= 5 * HOUR_MS;
    spool.fail_over();
    spool.pass(19);
    assert_eq!((spool.ids("q"), spool.counts("q")), (vec![], [0, 1, 0, 0]));
    spool.pass(1);
    assert_eq!(spool.ids("q"), [1]);
    spool.wall += 10 * HOUR_MS;
    spool.pass(29);
    assert_eq!(spool.counts("q"), [0, 0, 1, 0]);
}

#[test]
fn a_message_that_kills_its_worker_dies_and_can_be_redriven() {
    for (dead_letter, holder, counts) in [(None, "q", [0, 0, 0, 1]), (Some("dead".to_owned()), "dead", [1, 0, 0, 0])] {
        let mut spool = Spool::new(Settings { max_attempts: 2, ordered: true, dead_letter, ..Settings::default() });
        spool.fill(2);
        for _ in 0..2 {
            assert_eq!(spool.ids("q"), [1]);
            spool.pass(30);
            spool.fail_over();
        }
        let next = spool.receive("q", 2);
        assert!(next[0].id == 2 && spool.settle(&next[0], Settle::Ack));
        assert_eq!(spool.counts(holder), counts);
        spool.manage(holder, Manage::Start(TaskKind::Redrive { to: None, max: None, rate: Some(1) })).expect("started");
        spool.pass(1);
        assert_eq!(Vec::from_iter(spool.primary.tasks().map(|task| (task.state, task.moved))), [(TaskState::Done, 1)]);
        assert_eq!(spool.receive("q", 1)[0].attempts, 1);
    }
}

#[test]
fn priority_retry_delay_time_to_live_and_retention_decide_what_comes_next() {
    let mut spool = Spool::new(Settings { retention_seconds: 60, retry_delay: Some((2, 3)), ..Settings::default() });
    let (urgent, brief) =
        (with(Content { priority: 5, ..Content::default() }), Message { ttl_seconds: Some(1), ..Message::default() });
    spool.send(&[Message::default(), brief, urgent]).expect("sent");
    for delay in [2, 3] {
        let first = spool.receive("q", 1);
        assert!(first[0].id == 3 && spool.settle(&first[0], NACK));
        spool.pass(delay - 1);
        assert_eq!(spool.counts("q"), [1, 1, 0, 0]);
        spool.pass(1);
    }
    spool.pass(56);
    assert_eq!(spool.counts("q"), [0; 4]);
}

#[test]
fn one_old_message_keeps_one_chunk() {
    let mut spool = Spool::new(Settings::default());
    spool.fill(1);
    spool.receive("q", 1);
    for _ in 0..10 {
        spool.send(&vec![with(Content { body: vec![0; 8_000].into(), ..Content::default() }); 100]).expect("sent");
        assert!(spool.receive("q", 100).iter().all(|message| spool.settle(message, Settle::Ack)));
    }
    assert_eq!(spool.primary.chunks.0.len(), 2, "its own, and the open one");
}

/// Random requests, whose records commit some steps later.
fn random_run(seed: u64, steps: usize) -> Spool {
    let settings =
        Settings { max_attempts: 3, dedup_window_seconds: 50, retention_seconds: 300, ..Settings::default() };
    let mut spool = Spool::new(Settings { ordered: seed.is_multiple_of(2), ..settings });
    let (mut random, mut pending, mut leased) = (SplitMix::new(seed), Vec::new(), Vec::<(&str, Delivery)>::new());
    for _ in 0..steps {
        let (mut queue, number) = (["q", "q", "dead"][random.below(3) as usize], random.below(30));
        let (kind, mut sometimes) = (random.below(40), || (random.below(4) == 0).then_some(number + 1));
        let request = match kind {
            0..10 => {
                let (key, group) = (sometimes().map(|n| n.to_string()), sometimes().map(|n| (n % 3).to_string()));
                let content =
                    Content { key, group, priority: sometimes().map_or(0, |n| n as u8 % 3), ..Content::default() };
                Request::Send(
                    Batch::new(vec![Message {
                        content,
                        delay_ms: sometimes().map(|n| n * 1_000),
                        ttl_seconds: sometimes(),
                    }])
                    .expect("valid"),
                )
            }
            10..20 if !leased.is_empty() => {
                let (from, message) = &leased[leased.len().saturating_sub(number as usize / 5 + 1)];
                queue = from;
                settle(
                    message,
                    [Settle::Ack, NACK, Settle::DeadLetter(None), Settle::Release, Settle::Extend(9)]
                        [number as usize % 5]
                        .clone(),
                )
            }
            20 if number < 5 => Request::Manage(Manage::Purge { clear_dedup: number < 2 }),
            20 => Request::Manage(Manage::DeleteMessage(number)),
            21 => Request::Manage(Manage::Start(TaskKind::Redrive { to: None, max: None, rate: sometimes() })),
            22 => Request::Manage(Manage::Patch(vec![
                Setting::MaxAttempts(number % 3 + 1),
                Setting::DeadLetter((number < 15).then(|| "dead".into())),
            ])),
            kind => {
                match kind {
                    23 => spool.fail_over(),
                    24..28 => pending.extend(spool.advance(number)),
                    28..34 => pending.drain(..).for_each(|handled| drop(spool.commit(handled))),
                    _ => leased.extend(spool.receive(queue, 3).into_iter().map(|message| (queue, message))),
                }
                continue;
            }
        };
        pending.extend(spool.propose(queue, request));
    }
    pending.into_iter().for_each(|handled| drop(spool.commit(handled)));
    spool
}

#[test]
fn after_any_history_the_counts_are_true_and_every_live_message_is_delivered_once() {
    for seed in 0..200 {
        let mut spool = random_run(seed, 300);
        spool.pass(31);
        for queue in ["q", "dead"] {
            let listed = [State::Ready, State::Delayed, State::Leased, State::Dead].map(|state| {
                let Response::Messages(page, None) =
                    spool.primary.browse(spool.primary.names[queue], Some(state), 0, 999)
                else {
                    panic!()
                };
                page.len() as u64
            });
            assert_eq!(spool.counts(queue), listed, "seed {seed}");
            for _ in 0..listed[0] {
                let message =
                    spool.receive(queue, 1).pop().unwrap_or_else(|| panic!("seed {seed}: a message is stuck"));
                assert_eq!(spool.run(queue, settle(&message, Settle::Ack)), Ok(Response::Settled(vec![true])));
            }
            assert_eq!(spool.counts(queue), [0, 0, 0, listed[3]], "seed {seed}");
        }
        spool.fail_over();
    }
}

#[test]
fn records_and_checkpoints_of_version_1_keep_their_bytes() {
    let mut spool = random_run(1, 400);
    spool.fail_over();
    let objects = Vec::from_iter(spool.objects.iter().map(|(object, state)| (*object, state.to_vec())));
    let bytes = wire::encode(&[], &(spool.log, spool.copy.checkpoint().0.to_vec(), objects));
    assert!(bytes == include_bytes!("../../golden/spool-1.bin"));
}

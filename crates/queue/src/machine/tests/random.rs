//! Runs random queue operations and failovers, then checks that the counts are right and that no message is stuck.
//!
//! Records commit some steps after they are proposed, as they do with replication.

use super::*;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;

pub(super) struct Workload {
    pub random: SplitMix,
    pub pending: Vec<Handled>,
    leased: Vec<(&'static str, Delivery)>,
    sent: u64,
}

pub(super) fn settings(seed: u64) -> Settings {
    let ordered = seed.is_multiple_of(2);
    Settings { ordered, max_attempts: 3, dedup_window_seconds: 50, retention_seconds: 300, ..Settings::default() }
}

impl Workload {
    pub fn new(seed: u64) -> Self {
        Self { random: SplitMix::new(seed), pending: Vec::new(), leased: Vec::new(), sent: 0 }
    }

    fn sometimes(&mut self, below: u64) -> Option<u64> {
        (self.random.below(4) == 0).then(|| self.random.below(below) + 1)
    }

    fn message(&mut self) -> Message {
        self.sent += 1;
        let key = self.sometimes(30).map(|key| key.to_string());
        let content = Content {
            body: key.clone().unwrap_or_else(|| format!("message {}", self.sent)).into(),
            key,
            group: self.sometimes(3).map(|group| group.to_string()),
            priority: self.sometimes(2).unwrap_or(0) as u8,
            ..Content::default()
        };
        Message {
            content,
            delay_ms: self.sometimes(30).map(|seconds| seconds * 1_000),
            ttl_seconds: self.sometimes(30),
        }
    }

    pub fn commit_pending(&mut self, spool: &mut Spool) {
        for handled in self.pending.drain(..) {
            drop(spool.commit(handled));
        }
    }

    pub fn step(&mut self, spool: &mut Spool) {
        let mut queue = ["q", "q", "dead"][self.random.below(3) as usize];
        let number = self.random.below(30);
        let is_new = spool.version >= Version::Two;
        let is_version_4 = spool.version >= Version::Four;
        let is_version_5 = spool.version >= Version::Five;
        let request = match self.random.below(42) {
            0..3 if is_version_5 => {
                let mut message = self.message();
                message.content.unique_key = Some((number % 5).to_string());
                // Large enough to close chunks, which can then be compacted.
                message.content.attributes.insert("padding".into(), "x".repeat(number as usize * 2_000));
                let mut batch = Batch::new(vec![message]).expect("valid");
                if spool.version >= Version::Six {
                    batch.request_follow_up(0);
                }
                Request::Send(batch)
            }
            10 if is_version_5 && !self.leased.is_empty() => {
                let (from, message) = &self.leased[self.leased.len() - 1];
                queue = from;
                settle(message, Settle::Snooze(number + 1))
            }
            23 if is_version_5 && number >= 10 => {
                self.commit_pending(spool);
                return if number < 25 { spool.hand_over() } else { spool.begin_epoch() };
            }
            37 if is_version_5 && number < 10 => Request::Manage(Manage::Patch(vec![
                Setting::MaxInFlight(self.sometimes(5)),
                Setting::MaxInFlightPerGroup(self.sometimes(2)),
            ])),
            37 if is_version_5 => spool.plan_compaction().unwrap_or(Request::Describe),
            0..10 => Request::Send(Batch::new(vec![self.message()]).expect("valid")),
            10..20 if !self.leased.is_empty() => {
                let (from, message) = &self.leased[self.leased.len().saturating_sub(number as usize / 5 + 1)];
                queue = from;
                let lapse = if is_version_4 { Settle::SetVisibility(number % 2) } else { Settle::Lapse };
                let choices = [Settle::Ack, NACK, Settle::DeadLetter(None), Settle::Release, Settle::Extend(9), lapse];
                settle(message, choices[self.random.below(6) as usize].clone())
            }
            20 if number < 5 => Request::Manage(Manage::Purge { clear_dedup: number < 2 }),
            20 => Request::Manage(Manage::DeleteMessage(number)),
            21 if is_version_4 && number < 15 => {
                Request::Manage(message_move((number < 8).then_some("q"), self.sometimes(30)))
            }
            21 => Request::Manage(redrive(self.sometimes(30))),
            22 => {
                let dead_letter = (number < 15).then(|| "dead".into());
                Request::Manage(Manage::Patch(vec![
                    Setting::MaxAttempts(number % 3 + 1),
                    Setting::DeadLetter(dead_letter),
                ]))
            }
            23 if number < 20 => return spool.fail_over(),
            24..28 => return self.pending.extend(spool.advance(number)),
            28..34 => return self.commit_pending(spool),
            34 => Request::AckById { epoch: spool.epoch.into(), id: number },
            35 => Request::Manage(Manage::Patch(vec![Setting::DeadLetterExpired(number < 15)])),
            36 if is_version_4 => {
                Request::Receive(Receive { max: 2, groups: vec!["1".into(), "2".into()], ..Receive::default() })
            }
            _ => Request::Receive(Receive { max: 3, sqs: is_new && number < 10, ..Receive::default() }),
        };
        match spool.propose(queue, request) {
            Ok(Handled::Respond(Response::Messages(messages, _))) => {
                self.leased.extend(messages.into_iter().map(|message| (queue, message)));
            }
            Ok(handled) => self.pending.push(handled),
            Err(_) => {}
        }
    }
}

/// Half of the seeds begin in format version 1.
pub(super) fn random_run(seed: u64, steps: usize) -> Spool {
    let first_version = if seed % 4 < 2 { Version::One } else { Version::Two };
    let mut spool = Spool::in_version(first_version, settings(seed));
    let mut workload = Workload::new(seed);
    for step in 0..steps {
        if step == steps / 2 {
            spool.version = Version::Two;
            spool.primary.set_cluster_version(Version::Two);
        }
        workload.step(&mut spool);
    }
    workload.commit_pending(&mut spool);
    spool
}

/// Checks the counts, and then that every ready message can be received and acked.
pub(super) fn check_counts_and_drain(spool: &mut Spool, seed: u64) {
    spool.advance_and_commit(31);
    spool.advance_and_commit(0);
    for queue in ["q", "dead"] {
        let states = [State::Ready, State::Delayed, State::Leased, State::Dead];
        let listed = states.map(|state| spool.browse(queue, Some(state)).len() as u64);
        assert_eq!(spool.counts(queue), listed, "seed {seed}");
        for _ in 0..listed[0] {
            let message = spool.receive(queue, 1).pop().unwrap_or_else(|| panic!("seed {seed}: a message is stuck"));
            assert_eq!(spool.run(queue, settle(&message, Settle::Ack)), Ok(Response::Settled(vec![true])));
        }
        assert_eq!((spool.counts(queue), spool.describe(queue).blocked), ([0, 0, 0, listed[3]], 0), "seed {seed}");
    }
    spool.fail_over();
}

#[test]
fn counts_are_true_and_no_message_is_stuck() {
    for seed in 0..200 {
        check_counts_and_drain(&mut random_run(seed, 300), seed);
    }
}

#[test]
fn counts_are_true_and_no_message_is_stuck_in_later_versions() {
    for seed in 0..500 {
        let version = [Version::Four, Version::Five, Version::Six, Version::Seven, Version::Eight][seed as usize / 100];
        let mut spool = Spool::in_version(version, settings(seed));
        let mut workload = Workload::new(seed);
        for _ in 0..300 {
            workload.step(&mut spool);
        }
        workload.commit_pending(&mut spool);
        for task in spool.primary.tasks() {
            assert!(task.moved + task.details.skipped <= task.details.total, "seed {seed}: {task:?}");
        }
        check_counts_and_drain(&mut spool, seed);
    }
}

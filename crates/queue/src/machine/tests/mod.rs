//! Test fixture for the queue state machine: a spool (a set of queues that share one log) with a primary and a replica,
//! `copy`, that apply the same records.

mod backlogs;
mod compaction;
mod crashes;
mod dropped;
mod expiry;
mod fairness;
mod follow_ups;
mod formats;
mod jobs;
mod leases;
mod moves;
mod outages;
mod ownership;
mod random;
mod redrives;
mod restores;
mod schedules;
mod sources;
mod sqs;
mod withholding;

use super::*;
use crate::api::{Caller, Delivery, Description, Manage, Receive, Settle, State, TaskKind, TaskState};
use crate::message::Origin;
use crate::{Batch, Content, ItemError, Message, Setting, UndoneCommits};

const HOUR_MS: u64 = 3_600_000;
/// Overwrites the bytes that the store would free.
const RELEASED: u8 = 0xff;
const NACK: Settle = Settle::Nack { delay_seconds: None, reason: None };

#[derive(Default)]
struct Spool {
    primary: Machine,
    copy: Machine,
    /// The replica's checkpoint.
    objects: BTreeMap<u64, Bytes>,
    /// The message data that the store would hold, by object.
    payloads: BTreeMap<u64, Vec<u8>>,
    log: Vec<Vec<u8>>,
    version: Version,
    monotonic: u64,
    wall: u64,
    epoch: u8,
    /// Makes the lease tokens of two spools differ.
    seed: u8,
}

fn with(content: Content) -> Message {
    Message { content, ..Message::default() }
}

fn keyed(key: &str, body: &'static str) -> Message {
    with(Content { key: Some(key.to_owned()), body: body.into(), ..Content::default() })
}

fn grouped(group: &str) -> Message {
    with(Content { group: Some(group.to_owned()), ..Content::default() })
}

fn unique(key: &str) -> Message {
    with(Content { unique_key: Some(key.to_owned()), ..Content::default() })
}

/// The job of a commit of a database.
fn committed(source: &str, commit: u64, mut message: Message) -> Message {
    message.content.origin = Some(Box::new(Origin { source: source.to_owned(), sequence: (commit, commit) }));
    message
}

fn tomorrow(message: Message) -> Message {
    Message { delay_ms: Some(24 * HOUR_MS), ..message }
}

fn urgent(mut message: Message) -> Message {
    message.content.priority = 9;
    message
}

fn sent(results: &[(u64, bool)]) -> Result<Response, Error> {
    Ok(Response::Sent(results.to_vec()))
}

fn settle(message: &Delivery, how: Settle) -> Request {
    Request::Settle(vec![(message.lease.clone().expect("leased").0, how)])
}

fn redrive(rate: Option<u64>) -> Manage {
    Manage::Start(TaskKind::Redrive { to: None, max: None, rate, ids: Vec::new() }, Caller::default())
}

fn message_move(to: Option<&str>, rate: Option<u64>) -> Manage {
    Manage::StartMessageMove { to: to.map(str::to_owned), rate, caller: Caller::default() }
}

fn ids_of(messages: &[Delivery]) -> Vec<u64> {
    messages.iter().map(|message| message.id).collect()
}

impl Spool {
    fn empty(version: Version) -> Self {
        let mut spool = Self { wall: 100 * HOUR_MS, version, ..Self::default() };
        spool.fail_over();
        spool
    }

    /// With the queues `q` and `dead`.
    fn new(settings: Settings) -> Self {
        Self::in_version(Version::Two, settings)
    }

    fn in_version(version: Version, settings: Settings) -> Self {
        let mut spool = Self::empty(version);
        spool.create("dead", Settings::default());
        spool.create("q", settings);
        spool
    }

    fn create(&mut self, name: &str, settings: Settings) {
        self.manage(name, Manage::Put { settings, unlisted: true }).expect("created");
    }

    /// Reloads both machines from the replica's checkpoint, which must give the same state.
    fn fail_over(&mut self) {
        for (object, state) in self.copy.take_deferred_states() {
            self.objects.insert(object, state.encode());
        }
        let (meta, changed) = self.copy.checkpoint();
        for (object, state) in changed {
            match state {
                Some(state) => self.objects.insert(object, state),
                None => self.objects.remove(&object),
            };
        }
        for machine in [&mut self.primary, &mut self.copy] {
            assert_eq!(machine.check_invariants(), Ok(()));
            let before = machine.fingerprint();
            *machine = Machine::load(&meta).expect("its own");
            for (object, state) in &self.objects {
                machine.load_object(*object, state).expect("its own");
            }
            assert_eq!(machine.fingerprint(), before);
            assert_eq!(machine.check_invariants(), Ok(()));
        }
        self.begin_epoch();
    }

    /// Makes the replica the primary. Both keep what they have in memory.
    fn hand_over(&mut self) {
        std::mem::swap(&mut self.primary, &mut self.copy);
        self.begin_epoch();
    }

    fn begin_epoch(&mut self) {
        self.epoch = self.epoch.checked_add(1).expect("few failovers");
        let key = *blake3::hash(&[self.seed, self.epoch]).as_bytes();
        self.primary.lead(self.epoch.into(), key, self.monotonic, Millis(self.wall));
        self.primary.set_cluster_version(self.version);
    }

    fn propose(&mut self, queue: &str, request: Request) -> Result<Handled, Error> {
        let mut handled = self.primary.request(queue, request)?;
        match &mut handled {
            Handled::Propose(record) => self.primary.proposed(record),
            Handled::Respond(response) => self.fill_response(response),
        }
        Ok(handled)
    }

    fn fill_response(&self, response: &mut Response) {
        let read = |(object, range): (u64, std::ops::Range<u64>)| {
            Bytes::copy_from_slice(&self.payloads[&object][range.start as usize..range.end as usize])
        };
        let ranges = response.stored_ranges().into_iter().map(read).collect();
        response.fill(ranges).expect("valid contents");
    }

    fn commit(&mut self, handled: Handled) -> Result<Response, Error> {
        match handled {
            Handled::Propose(record) => self.apply(record.encode_after(&[])),
            Handled::Respond(response) => Ok(response),
        }
    }

    fn apply(&mut self, bytes: Vec<u8>) -> Result<Response, Error> {
        let record = Record::decode(bytes.clone().into()).expect("its own");
        let result = self.primary.apply(record.clone());
        assert_eq!(result.as_ref().err(), self.copy.apply(record).as_ref().err());
        let effects = Vec::from_iter(self.primary.take_effects());
        assert_eq!(effects, Vec::from_iter(self.copy.take_effects()));
        for effect in effects {
            match effect {
                Effect::Append { object, start, from_end, length } => {
                    let payload = self.payloads.entry(object).or_default();
                    assert_eq!(payload.len() as u64, start);
                    payload.extend_from_slice(&bytes[bytes.len() - from_end as usize..][..length as usize]);
                }
                Effect::ReleasePrefix(object, start) => {
                    self.payloads.get_mut(&object).expect("stored")[..start as usize].fill(RELEASED)
                }
                Effect::Remove(object) => assert!(self.payloads.remove(&object).is_some()),
            }
        }
        self.log.push(bytes);
        result
    }

    fn run(&mut self, queue: &str, request: Request) -> Result<Response, Error> {
        let handled = self.propose(queue, request)?;
        self.commit(handled)
    }

    fn manage(&mut self, queue: &str, manage: Manage) -> Result<Response, Error> {
        self.run(queue, Request::Manage(manage))
    }

    fn send(&mut self, messages: &[Message]) -> Result<Response, Error> {
        self.run("q", Request::Send(Batch::new(messages.to_vec())?))
    }

    /// Sends from the source `shop`, after a rollback of these commits.
    fn send_after_rollback(
        &mut self,
        undone: std::ops::RangeInclusive<u64>,
        message: Message,
    ) -> Result<Response, Error> {
        let mut batch = Batch::new(vec![message])?;
        batch.set_undone(&[UndoneCommits::new("shop", undone)]);
        self.run("q", Request::Send(batch))
    }

    fn fill(&mut self, count: usize) {
        self.send(&vec![Message::default(); count]).expect("sent");
    }

    fn receive_with(&mut self, queue: &str, receive: Receive) -> Vec<Delivery> {
        match self.run(queue, Request::Receive(receive)) {
            Ok(Response::Messages(messages, _)) => messages,
            other => panic!("{other:?}"),
        }
    }

    fn receive(&mut self, queue: &str, max: usize) -> Vec<Delivery> {
        self.receive_with(queue, Receive { max, ..Receive::default() })
    }

    fn ids(&mut self, queue: &str) -> Vec<u64> {
        ids_of(&self.receive(queue, 100))
    }

    fn settle(&mut self, message: &Delivery, how: Settle) -> bool {
        self.run("q", settle(message, how)) == Ok(Response::Settled(vec![true]))
    }

    fn browse(&self, queue: &str, state: Option<State>) -> Vec<Delivery> {
        let mut all = Vec::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let mut page = self.primary.browse(self.primary.names[queue], state, from, 100);
            self.fill_response(&mut page);
            let Response::Messages(messages, next) = page else { panic!("not a page") };
            all.extend(messages);
            cursor = next;
        }
        all
    }

    /// Lets time pass, and proposes the primary's own records.
    fn advance(&mut self, seconds: u64) -> Vec<Handled> {
        self.monotonic += seconds * 1_000;
        self.wall += seconds * 1_000;
        self.primary.set_time(self.monotonic, Millis(self.wall));
        self.primary.tick();
        self.copy.tick();
        let records = self.primary.upkeep();
        for record in &records {
            self.primary.proposed(record);
        }
        records.into_iter().map(Handled::Propose).collect()
    }

    fn advance_and_commit(&mut self, seconds: u64) {
        for record in self.advance(seconds) {
            drop(self.commit(record));
        }
    }

    fn plan_compaction(&mut self) -> Option<Request> {
        match self.run("", Request::PlanCompaction) {
            Ok(Response::Compaction(compaction)) => Some(Request::Compact(compaction)),
            _ => None,
        }
    }

    fn compact(&mut self) {
        while let Some(request) = self.plan_compaction() {
            self.run("", request).expect("compacted");
        }
    }

    fn payload_bytes(&self) -> usize {
        self.payloads.values().flatten().filter(|byte| **byte != RELEASED).count()
    }

    fn set(&mut self, setting: Setting) {
        self.manage("q", Manage::Patch(vec![setting])).expect("changed");
    }

    fn describe(&self, queue: &str) -> Description {
        self.primary.describe(self.primary.names[queue])
    }

    /// Ready, delayed, leased, dead.
    fn counts(&self, queue: &str) -> [u64; 4] {
        let Description { ready, delayed, leased, dead, .. } = self.describe(queue);
        [ready, delayed, leased, dead]
    }

    /// Starts a task, and returns it after one step.
    fn run_task(&mut self, queue: &str, start: Manage) -> Task {
        let Ok(Response::Task(task)) = self.manage(queue, start) else { panic!("not started") };
        self.advance_and_commit(1);
        self.primary.describe_task(task.id).expect("remembered")
    }
}

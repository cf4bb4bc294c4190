//! One process with one open database: the production engine and replicator, and the application's transactions.

use super::ledger::{Ledger, Version};
use super::link::{Link, Reply, Task};
use super::relay::Relay;
use super::requests;
use crate::cluster::world::Cluster;
use crate::database::{FILE, create_directory, lineage, start_of};
use crate::detection::assert_state;
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::{Digest, Offset, Random as _};
use highwater_client::{Answer, HeadAnswer, TokenId};
use highwater_disk::{Disk, SimDisk};
use highwater_sqlite::batch::encode_claim;
use highwater_sqlite::bind::{BindOptions, bind_as};
use highwater_sqlite::engine::{CommitShape, Engine, InFlightBatch, OpenOptions, StopCode};
use highwater_sqlite::outbox::machine::Machine as RelayMachine;
use highwater_sqlite::outbox::schema::{Row, Stamp};
use highwater_sqlite::replicator::batch_bytes;
use highwater_sqlite::replicator::machine::{
    self, Action, Environment, Event, Machine, PreparedBatch, Request, WaiterId,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

const PAGE_BYTES: usize = 512;
const PAGES: u32 = 40;
/// Where page 1 holds the number of the version.
const VERSION_AT: usize = 200;
pub(super) const SOUND: &str = "the application's disk works";

/// The parts of the world that a step uses.
pub(super) struct Context<'a> {
    pub cluster: &'a mut Cluster,
    pub ledger: &'a mut Ledger,
    /// The application's clock, which can jump ahead of the cluster's.
    pub now_ms: u64,
}

/// What a caller of `synced()` has read or written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observation {
    version: usize,
    /// The commits that were acknowledged before the read. A standby may lag, so it has 0.
    commits_before: u64,
    depositions: u64,
    /// The job to ack afterwards.
    pub job: Option<u64>,
}

pub(super) struct Process {
    pub engine: Arc<Engine>,
    pub link: Link,
    pub replicator: Machine,
    pub relay: Relay,
    /// The version that a transaction sees.
    pub version: usize,
    pub waiters: BTreeMap<WaiterId, Observation>,
    /// When it last became the writer.
    pub took_over_at: u64,
    /// Since when its attempts at a takeover have failed, as the status would show.
    pub failing_since: Option<u64>,
    /// The replicator's request, with the size and digest of its body.
    sent: Option<(Request, u64, Digest)>,
}

/// A disk with a new database that is bound to the ledger's stream.
pub(super) fn bind(cluster: &mut Cluster, ledger: &Ledger) -> SimDisk {
    let disk = SimDisk::new(cluster.random.next_u64());
    let handle: Arc<dyn Disk> = Arc::new(disk.clone());
    create_directory(&disk).expect(SOUND);
    let options = BindOptions { page_size: PAGE_BYTES as u32, auto_vacuum: 0 };
    bind_as(&handle, Path::new(FILE), options, &ledger.stream, lineage(&mut cluster.random), &mut |_, _| {})
        .expect(SOUND);
    disk
}

impl Process {
    /// `relay` is what an earlier process saved.
    pub fn start(disk: &SimDisk, relay: RelayMachine, cx: &mut Context<'_>) -> Checked<Self> {
        let options = OpenOptions { sync_close_ms: 0, timer: false, segment_bytes: 64 << 10, ..OpenOptions::default() };
        let engine = Engine::open(Arc::new(disk.clone()), Path::new(FILE), options);
        let engine = engine.map_err(|error| Invariant::ConfirmedSurvives.violation(error.to_string()))?;
        let replicator = Machine::new(start_of(&engine)).without_idle_claims();
        let mut process = Self {
            engine,
            link: Link::default(),
            replicator,
            relay: Relay::new(relay),
            version: 0,
            waiters: BTreeMap::new(),
            took_over_at: 0,
            failing_since: None,
            sent: None,
        };
        process.reload(cx)?;
        if process.engine.pending_bytes() > 0 {
            process.step(Event::Wanted, cx)?;
        }
        Ok(process)
    }

    fn first_page(&self) -> Vec<u8> {
        let mut page = vec![0; PAGE_BYTES];
        self.engine.read_current_page(1, &mut page).expect(SOUND);
        page
    }

    /// Reads the version from the file.
    pub fn reload(&mut self, cx: &mut Context<'_>) -> Checked {
        self.version = u64::from_le_bytes(*self.first_page()[VERSION_AT..].first_chunk().expect("it fits")) as usize;
        let progress = self.engine.progress();
        let commit = cx.ledger.versions[self.version].commit;
        hold(Invariant::RestoreEqualsDatabase, commit == progress.last_lsn, || {
            format!("{progress:?} shows commit {commit}")
        })?;
        cx.ledger.acknowledged(self.version, progress.acknowledged_lsn)
    }

    pub fn begin(&self, ledger: &Ledger) -> Version {
        let current = &ledger.versions[self.version];
        Version { parent: self.version, commit: current.commit + 1, outbox: current.outbox.clone(), marker: None }
    }

    /// Inserts a row with the ID that SQLite would choose.
    pub fn enqueue(&self, transaction: &mut Version, queue: &str, ledger: &mut Ledger) {
        ledger.jobs.last += 1;
        let id = transaction.outbox.keys().next_back().map_or(1, |id| id + 1);
        let stamp = Stamp { source: Stamp::source_of(self.engine.binding().lineage), commit: transaction.commit };
        transaction.outbox.insert(id, (Row { id, queue: queue.to_owned(), stamp, created_at: 0 }, ledger.jobs.last));
    }

    pub fn commit(&mut self, transaction: Version, cx: &mut Context<'_>) -> Checked {
        self.version = cx.ledger.versions.len();
        cx.ledger.versions.push(transaction);
        let mut first = self.first_page();
        first[VERSION_AT..][..8].copy_from_slice(&(self.version as u64).to_le_bytes());
        let pages = Vec::from_iter(1..=if cx.cluster.chance(2) { PAGES } else { 1 });
        let mut read_page = |index: usize, page: &mut [u8]| {
            match index {
                0 => page.copy_from_slice(&first),
                _ => page
                    .chunks_mut(8)
                    .for_each(|word| word.copy_from_slice(&cx.cluster.random.next_u64().to_le_bytes())),
            }
            Ok(())
        };
        let shape = CommitShape { page_size: PAGE_BYTES as u32, pages_after: PAGES, pages: &pages };
        self.engine.append_commit(shape, &mut read_page).expect(SOUND);
        self.engine.confirm();
        self.step(Event::Wanted, cx)
    }

    /// Makes the replicator send what is pending.
    pub fn push(&mut self, cx: &mut Context<'_>) -> Checked {
        self.step(Event::Wanted, cx)
    }

    pub fn observe(&self, ledger: &Ledger) -> Observation {
        let commits_before = if self.engine.is_standby() { 0 } else { ledger.history.len() as u64 };
        Observation { version: self.version, commits_before, depositions: self.engine.depositions(), job: None }
    }

    pub fn synced(&mut self, seen: Observation, cx: &mut Context<'_>) -> Checked {
        if self.engine.is_standby() {
            return self.resolve(seen, cx);
        }
        let id = WaiterId(cx.cluster.next_token());
        self.waiters.insert(id, seen);
        self.step(Event::Synced { id, target_lsn: self.engine.progress().last_lsn }, cx)
    }

    fn resolve(&self, seen: Observation, cx: &mut Context<'_>) -> Checked {
        if seen.depositions != self.engine.depositions() {
            cx.cluster.trace.count("synced() failed on a deposed writer");
            return Ok(());
        }
        cx.cluster.trace.count("synced() confirmed");
        let commit = cx.ledger.versions[seen.version].commit;
        let is_serial = cx.ledger.is_in_history(seen.version) && commit >= seen.commits_before;
        hold(Invariant::SyncedIsSerial, is_serial, || format!("commit {commit} was confirmed: {seen:?}"))?;
        seen.job.map_or(Ok(()), |job| ack(job, cx.ledger))
    }

    /// Ends the calls that began before the owner stepped down.
    pub fn resolve_all(&mut self, cx: &mut Context<'_>) -> Checked {
        std::mem::take(&mut self.waiters).into_values().try_for_each(|seen| self.resolve(seen, cx))
    }

    /// Starts the replicator again, after a change of writer.
    pub fn reset_replicator(&mut self) {
        self.link.abandon(Task::Replicator);
        self.replicator = Machine::new(start_of(&self.engine)).without_idle_claims();
        if !self.engine.is_standby() {
            self.replicator.resume(start_of(&self.engine), Some(1));
        }
    }

    /// Lets the replicator and the relay take a step.
    pub fn run(&mut self, cx: &mut Context<'_>) -> Checked {
        let reply = self.link.take(Task::Replicator, cx.cluster.now());
        let event = match reply.zip(self.sent.clone()) {
            Some((reply, sent)) => {
                Event::Answered { token: TokenId::default(), reply: Box::new(for_replicator(reply, sent)) }
            }
            None => Event::Timer,
        };
        self.step(event, cx)?;
        self.run_relay(cx)
    }

    pub fn run_relay(&mut self, cx: &mut Context<'_>) -> Checked {
        self.relay.run(&self.engine, self.version, &mut self.link, cx.cluster, cx.ledger, cx.now_ms)
    }

    fn step(&mut self, event: Event, cx: &mut Context<'_>) -> Checked {
        let mut actions = Vec::new();
        let mut environment = Environment { now_ms: cx.now_ms, log: &*self.engine, random: &mut cx.cluster.random };
        self.replicator.step(event, &mut environment, &mut actions);
        assert_state(self.replicator.check_invariants())?;
        for action in actions {
            match action {
                Action::Send(request) => self.send(request, cx),
                Action::SaveClaim(claim) => self.engine.save_epoch(claim).expect(SOUND),
                Action::SaveAcknowledged(acknowledged) => self.engine.save_acknowledged(acknowledged).expect(SOUND),
                Action::Resolve { id, result: Ok(()) } => {
                    self.waiters.remove(&id).map_or(Ok(()), |seen| self.resolve(seen, cx))?;
                }
                Action::Stop(reason) if reason.code == StopCode::Fenced && self.engine.step_down() => {
                    self.reset_replicator();
                    self.resolve_all(cx)?;
                    // The application reads again at once, as the error of `synced()` advises.
                    return self.resolve(self.observe(cx.ledger), cx);
                }
                Action::Stop(reason) => self.engine.stop(reason),
                Action::Resolve { .. } | Action::RereadToken => {}
            }
            cx.ledger.acknowledged(self.version, self.engine.progress().acknowledged_lsn)?;
        }
        Ok(())
    }

    fn send(&mut self, request: Request, cx: &mut Context<'_>) {
        let stream = &cx.ledger.stream;
        let mut body = Vec::new();
        let routed = match &request {
            Request::Head => requests::head(stream),
            Request::Opening => requests::read(stream, Offset(0), 4 << 10),
            Request::Tail { at, bytes_max } => requests::read(stream, *at, *bytes_max),
            Request::Claim(claim) => {
                body = encode_claim(claim);
                requests::append(stream, claim.epoch, 0, body.clone())
            }
            Request::Append(batch) => {
                let PreparedBatch { epoch, seq, from, to, stream_offset, .. } = *batch;
                let digest;
                (body, digest) =
                    batch_bytes(batch, &*self.engine, |from, length, into| self.engine.read_log(from, length, into))
                        .expect(SOUND);
                let incarnation = stream.incarnation;
                self.engine
                    .save_in_flight(InFlightBatch { incarnation, epoch, seq, from, to, digest, stream_offset })
                    .expect(SOUND);
                requests::append(stream, epoch, seq, body.clone())
            }
        };
        self.link.send(cx.cluster, Task::Replicator, routed, body.len());
        self.sent = Some((request, body.len() as u64, Digest::of(&body)));
    }
}

pub(super) fn ack(job: u64, ledger: &mut Ledger) -> Checked {
    ledger.jobs.acked.insert(job);
    hold(Invariant::AckFollowsMarker, ledger.jobs.marked.contains(&job), || format!("job {job}"))
}

fn for_replicator(reply: Reply, (request, body_bytes, digest): (Request, u64, Digest)) -> machine::Reply {
    let written = |answer| machine::Reply::Written { answer, body_bytes, digest, took_ms: 0 };
    let why = "no response".to_owned();
    match (reply, request) {
        (Reply::Head(head), _) => machine::Reply::Head(head),
        (Reply::Read(read), _) => machine::Reply::Read(read),
        (Reply::Written(answer), _) => written(answer),
        (_, Request::Head) => machine::Reply::Head(HeadAnswer { identity: None, answer: Answer::none(why) }),
        (_, Request::Opening | Request::Tail { .. }) => machine::Reply::Read(Answer::none(why)),
        (_, Request::Claim(_) | Request::Append(_)) => written(Answer::none(why)),
    }
}

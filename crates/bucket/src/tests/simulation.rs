//! Runs three writers, their upkeep and a reader in a random order, with pauses, lost responses and late requests.
//!
//! `HIGHWATER_SEEDS=N` runs N times as many seeds.

use super::provider::{Conditions, Provider, finish, pause};
use crate::error::{Error, Result};
use crate::protocol::{KeepLimits, Log, Manifest, Memory, PackLimits};
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use highwater_base::planted::{Bug, plant};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Mutex;
use std::task::{Context, Waker};

const SEEDS: u64 = 300;
/// A planted bug must show within this many.
const SEARCHED_SEEDS: u64 = 3_000;
const STEPS_MAX: u64 = 200_000;
/// The root is lost after this many steps, however little was written.
const WAIT_STEPS_MAX: usize = 2_000;
const WRITERS: usize = 3;
const LIMITS: PackLimits = PackLimits { slots: 3, bytes: 1 << 10, packs: 2, extended_bytes: 24, keep: KEEP };
const KEEP: KeepLimits = KeepLimits { slot_bytes: 12, run_bytes: 30 };

/// A record is its length, its kind, its epoch, a number, and padding.
const CLAIM: u8 = b'C';
const DATA: u8 = b'D';

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Violation {
    /// Two writers or readers saw different bytes at one offset.
    TwoHistories,
    /// The stream ends before a write that was confirmed.
    LostWrite,
    /// A write that began after a later claim was confirmed.
    ConfirmedAfterTakeover,
    EpochFell,
    FencedItself,
    /// A read found the end before a write that had been confirmed.
    StaleRead,
    RootWentBack,
    /// An object that the stream needs is gone.
    Unreadable,
    NoProgress,
}

type Process = Rc<Mutex<Memory>>;

struct World {
    provider: Provider,
    /// Some runs keep the whole history, so that all of it can be checked.
    has_retention: bool,
    /// Some runs resume a writer's memory image beside it. The two share an epoch.
    has_twins: bool,
    /// The share of records that are large enough for their slots to be kept.
    large_percent: u64,
    history: RefCell<BTreeMap<u64, u8>>,
    /// Of the confirmed records.
    starts: RefCell<BTreeSet<u64>>,
    confirmed_end: Cell<u64>,
    confirmed_epoch: Cell<u64>,
    records: Cell<u16>,
    violations: RefCell<BTreeSet<Violation>>,
    spawned: RefCell<Vec<LocalBoxFuture<'static, ()>>>,
}

impl World {
    fn require(&self, holds: bool, violation: Violation) {
        if !holds {
            self.violations.borrow_mut().insert(violation);
        }
    }

    fn chance(&self, percent: u64) -> bool {
        self.provider.below(100) < percent
    }

    fn record(&self, kind: u8, epoch: u64) -> Vec<u8> {
        let [low, high] = self.records.replace(self.records.get() + 1).to_le_bytes();
        let mut record = vec![0, kind, epoch as u8, low, high];
        let padding = if kind == DATA && self.chance(self.large_percent) { 15 } else { 0 };
        record.resize(record.len() + padding + self.provider.below(2) as usize, 0);
        record[0] = record.len() as u8;
        record
    }

    fn observe(&self, start: u64, bytes: &[u8]) {
        for (offset, byte) in (start..).zip(bytes) {
            let earlier = self.history.borrow_mut().insert(offset, *byte);
            self.require(earlier.is_none_or(|earlier| earlier == *byte), Violation::TwoHistories);
        }
    }

    /// Returns the write's end.
    fn confirm(&self, epoch: u64, start: u64, bytes: &[u8]) -> u64 {
        self.observe(start, bytes);
        self.starts.borrow_mut().insert(start);
        let end = start + bytes.len() as u64;
        self.confirmed_end.set(self.confirmed_end.get().max(end));
        self.confirmed_epoch.set(self.confirmed_epoch.get().max(epoch));
        end
    }

    /// Repeats an operation while it fails temporarily, as the replicator does.
    async fn retry<T>(&self, process: &Process, operation: impl AsyncFn(&Log<'_>) -> Result<T>) -> Result<T> {
        loop {
            let error = match self.provider.run(process, &operation).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            self.require(error != Error::WentBack, Violation::RootWentBack);
            self.require(!error.is_damage() && !matches!(error, Error::BeyondEnd(_)), Violation::Unreadable);
            if !error.is_temporary() || error == Error::WentBack {
                return Err(error);
            }
        }
    }

    fn spawn(&self, task: impl Future<Output = Result<()>> + 'static) {
        self.spawned.borrow_mut().push(task.map(drop).boxed_local());
    }

    /// A process that claims the stream and writes until it is done or fenced.
    async fn start(self: Rc<Self>) -> Result<()> {
        let process = Process::default();
        let epoch = self.retry(&process, async |log| log.head().await).await?.0.epoch + 1;
        let claim = self.record(CLAIM, epoch);
        let claimed = self.retry(&process, async |log| log.claim(epoch, &claim).await).await?;
        let end = self.confirm(epoch, claimed.start, &claim);
        self.write(process, epoch, end).await
    }

    fn write(self: Rc<Self>, process: Process, epoch: u64, mut end: u64) -> LocalBoxFuture<'static, Result<()>> {
        async move {
            for _ in 0..=self.provider.below(10) {
                if self.has_twins && self.chance(4) {
                    let twin = Rc::new(Mutex::new(process.lock().unwrap().clone()));
                    self.spawn(self.clone().write(twin, epoch, end));
                }
                let (data, was_replaced) = (self.record(DATA, epoch), self.confirmed_epoch.get() > epoch);
                let appended = self.retry(&process, async |log| log.append(epoch, end, &data).await).await;
                let is_fenced_by_own_epoch = appended.as_ref().err() == Some(&Error::Fenced(epoch));
                self.require(self.has_twins || !is_fenced_by_own_epoch, Violation::FencedItself);
                self.require(!process.lock().unwrap().needs_repair(), Violation::Unreadable);
                appended?;
                self.require(!was_replaced, Violation::ConfirmedAfterTakeover);
                end = self.confirm(epoch, end, &data);
                if self.chance(40) {
                    let (world, process) = (self.clone(), process.clone());
                    self.spawn(async move { world.retry(&process, async |log| log.pack(epoch, LIMITS).await).await });
                }
                if self.chance(25) {
                    self.take_snapshot(&process, epoch, end).await?;
                }
                let written = process.lock().unwrap().unrecorded_end();
                if let Some(written) = written.filter(|_| self.chance(10)) {
                    self.retry(&process, async |log| log.audit(written).await).await?;
                    self.retry(&process, async |log| log.record_end(written).await).await?;
                }
            }
            Ok(())
        }
        .boxed_local()
    }

    /// Lists two of three possible chunks, so that chunks are deleted and needed again.
    async fn take_snapshot(&self, process: &Process, epoch: u64, offset: u64) -> Result<()> {
        let left_out = self.provider.below(3) as u8;
        let chunks = Vec::from_iter((0..3).filter(|number| *number != left_out).map(|number| [number; 16]));
        let replaces = self.retry(process, async |log| log.head().await).await?.0.snapshot_digest();
        let stored = self.retry(process, async |log| log.chunk_ids().await).await?;
        for id in chunks.iter().filter(|id| !stored.contains(id)) {
            self.retry(process, async |log| log.put_chunk(epoch, *id, id).await).await?;
        }
        let bytes = [&[left_out], &self.record(DATA, epoch)[..]].concat();
        let manifest = Manifest { offset, replaces, chunks: &chunks, bytes: &bytes };
        self.retry(process, async |log| log.publish(epoch, &manifest).await).await?;
        if self.has_retention && self.chance(50) {
            // An earlier record can be in the middle of a pack, or of a run of kept slots.
            let earlier = self.starts.borrow().range(..offset).nth_back(self.provider.below(6) as usize).copied();
            let offset = earlier.filter(|_| self.chance(60)).unwrap_or(offset);
            self.retry(process, async |log| log.retain(epoch, offset).await).await?;
        }
        Ok(())
    }

    /// Returns the offset that follows, and whether that is the end.
    async fn read(&self, process: &Process, at: u64, bytes_max: u64) -> Result<(u64, bool)> {
        let confirmed_before = self.confirmed_end.get();
        let piece = match self.retry(process, async |log| log.read(at, bytes_max).await).await {
            Err(Error::Retained(retained)) => return Ok((retained, false)),
            piece => piece?,
        };
        self.observe(at, &piece.bytes);
        let next = at + piece.bytes.len() as u64;
        self.require(!piece.is_at_end || next >= confirmed_before, Violation::StaleRead);
        Ok((next, piece.is_at_end))
    }

    async fn follow(self: Rc<Self>) -> Result<()> {
        let (process, mut at) = (Process::default(), 0);
        for _ in 0..40 {
            at = self.read(&process, at, if self.chance(30) { 7 } else { 1_000 }).await?.0;
            // A restore reads old bytes, with what its process remembers of them.
            if self.chance(30) {
                let earlier = if self.chance(30) { 0 } else { self.provider.below(at + 1) };
                self.read(&process, earlier, if self.chance(50) { 25 } else { 4 << 10 }).await?;
            }
        }
        Ok(())
    }

    /// With no more faults, a new process reads everything, and can take over.
    async fn check(self: Rc<Self>) -> Result<()> {
        let process = Process::default();
        let (root, end) = self.retry(&process, async |log| log.head().await).await?;
        self.require(end >= self.confirmed_end.get(), Violation::LostWrite);
        let mut at = root.retained;
        while let (next, false) = self.read(&process, at, 1_000).await? {
            at = next;
        }
        self.check_epochs(root.retained, end);
        if root.snapshot.is_some() {
            let left_out = self.retry(&process, async |log| log.manifest().await).await?.1[0];
            for id in (0..3).filter(|number| *number != left_out).map(|number| [number; 16]) {
                let chunk = self.retry(&process, async |log| log.chunk(id).await).await;
                self.require(chunk.is_ok_and(|chunk| chunk == id), Violation::Unreadable);
            }
        }
        let claim = self.record(CLAIM, root.epoch + 1);
        let claimed = self.retry(&process, async |log| log.claim(root.epoch + 1, &claim).await).await;
        self.require(claimed.is_ok_and(|claimed| claimed.start == end), Violation::NoProgress);
        Ok(())
    }

    /// Each claim raises the epoch, and data has that of the claim before it.
    fn check_epochs(&self, mut at: u64, end: u64) {
        let mut current = None;
        while at < end {
            let byte = |index| self.history.borrow().get(&(at + index)).copied().unwrap_or(0);
            let (length, kind, epoch) = (byte(0), byte(1), Some(byte(2)));
            let is_in_order = if kind == CLAIM { epoch > current } else { current.is_none() || epoch == current };
            self.require(is_in_order && length > 0, Violation::EpochFell);
            current = epoch;
            at += u64::from(length.max(1));
        }
    }

    fn run_faults(&self) {
        self.run_tasks();
        while self.provider.store.apply_late_write() {}
        self.provider.store.set_fault_percent(0);
    }

    /// Polls the tasks in a random order. Now and then, one is paused for long.
    fn run_tasks(&self) {
        let mut tasks: Vec<(u64, LocalBoxFuture<'static, ()>)> = Vec::new();
        let mut now = 0;
        for _ in 0..STEPS_MAX {
            for task in self.spawned.take() {
                tasks.push((now + [0, 0, 40, 200][self.provider.below(4) as usize], task));
            }
            let Some(earliest) = tasks.iter().map(|(ready_at, _)| *ready_at).min() else { return };
            now = earliest.max(now + 1);
            let ready = Vec::from_iter((0..tasks.len()).filter(|index| tasks[*index].0 <= now));
            let index = ready[self.provider.below(ready.len() as u64) as usize];
            if tasks[index].1.poll_unpin(&mut Context::from_waker(Waker::noop())).is_ready() {
                drop(tasks.swap_remove(index));
            } else if self.chance(2) {
                tasks[index].0 = now + [30, 150, 500][self.provider.below(3) as usize];
            }
            if self.provider.below(200) == 0 {
                self.provider.store.apply_late_write();
            }
        }
        self.require(false, Violation::NoProgress);
    }
}

/// Returns the violations, and the number of requests.
fn simulate(seed: u64, conditions: Conditions) -> (BTreeSet<Violation>, u64) {
    let world = begin(seed, conditions);
    world.run_faults();
    let checked = finish(world.clone().check());
    world.require(checked.is_ok(), Violation::Unreadable);
    (world.violations.take(), world.provider.store.take_requests())
}

fn begin(seed: u64, conditions: Conditions) -> Rc<World> {
    let provider = Provider::new(seed, conditions);
    let (has_retention, has_twins) = (provider.below(3) == 0, provider.below(3) == 0);
    let large_percent = [0, 30, 70][provider.below(3) as usize];
    let (history, confirmed_end, confirmed_epoch, records, violations, spawned) = Default::default();
    let world = Rc::new(World {
        provider,
        has_retention,
        has_twins,
        large_percent,
        history,
        starts: RefCell::default(),
        confirmed_end,
        confirmed_epoch,
        records,
        violations,
        spawned,
    });
    finish(world.retry(&Process::default(), async |log| log.create("test").await)).unwrap();
    world.provider.store.set_fault_percent(2);
    for _ in 0..WRITERS {
        let machine = world.clone();
        world.spawn(async move {
            for _ in 0..3 {
                drop(machine.clone().start().await);
                pause().await;
            }
            Ok(())
        });
    }
    world.spawn(world.clone().follow());
    world
}

#[test]
fn a_root_that_is_put_back_loses_no_confirmed_write() {
    // A claim whose epoch is lost with the root fails. Its slot can still stop the writer, and the next claim can repeat
    // that epoch, which a restore accepts.
    let of_failed_claim = BTreeSet::from([Violation::RootWentBack, Violation::FencedItself, Violation::EpochFell]);
    let mut repaired = 0;
    for seed in 0..SEEDS {
        let world = begin(seed, Conditions::Enforced);
        let (fault, after_bytes) = (world.clone(), world.provider.below(60));
        world.spawn(async move {
            for _ in (0..WAIT_STEPS_MAX).take_while(|_| fault.confirmed_end.get() <= after_bytes) {
                pause().await;
            }
            fault.provider.store.contents().remove("app/root");
            Ok(())
        });
        world.run_faults();
        match finish(world.clone().check()) {
            Ok(()) => repaired += 1,
            Err(error) => assert_eq!(error, Error::RootMissing, "seed {seed}"),
        }
        assert_eq!(&world.violations.take() - &of_failed_claim, BTreeSet::new(), "seed {seed}");
    }
    assert!(repaired > SEEDS / 2, "{repaired}");
}

#[test]
fn random_schedules_lose_no_confirmed_write() {
    let factor: u64 = std::env::var("HIGHWATER_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
    for seed in 0..SEEDS * factor {
        assert_eq!(simulate(seed, Conditions::Enforced).0, BTreeSet::new(), "seed {seed}");
    }
    assert_eq!(simulate(1, Conditions::Enforced), simulate(1, Conditions::Enforced));
}

#[test]
fn removing_an_invariant_of_the_bucket_protocol_is_noticed() {
    for (bug, violation) in [
        (Bug::BucketOverwritesSlot, Violation::TwoHistories),
        (Bug::BucketSkipsWriteCheck, Violation::TwoHistories),
        (Bug::BucketSkipsReadCheck, Violation::StaleRead),
        (Bug::BucketClaimsLate, Violation::EpochFell),
        (Bug::BucketTrustsRejection, Violation::FencedItself),
        (Bug::BucketOverwritesRoot, Violation::RootWentBack),
        (Bug::BucketDeletesFirst, Violation::Unreadable),
        (Bug::BucketReusesChunkNames, Violation::Unreadable),
    ] {
        plant(Some(bug));
        let seed = (0..SEARCHED_SEEDS).find(|seed| simulate(*seed, Conditions::Enforced).0.contains(&violation));
        plant(None);
        assert!(seed.is_some(), "{bug:?} never caused {violation:?}");
    }
}

/// This is why there is a probe.
#[test]
fn provider_that_ignores_conditions_loses_writes() {
    assert!((0..SEEDS).any(|seed| simulate(seed, Conditions::IgnoresAbsent).0.contains(&Violation::TwoHistories)));
}

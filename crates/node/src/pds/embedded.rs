//! A node embedded in the caller, which runs only the PDS's Raft group, on its own WAL. It starts no threads: syncs,
//! timers and checkpoints run on the calling thread.

use super::stopped::recovery;
use crate::api::Unavailable;
use crate::api::config::Config;
use crate::open::{renew_pds_run, shard_options};
use crate::shard::{Answer, Input, ShardCore};
use crate::threadless::ThreadlessNode;
use highwater_base::{Lock as _, Millis, Random};
use highwater_disk::Disk;
use highwater_wal::{Log, Metrics, Recovered};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const TICK_MS: u64 = 100;
/// The most missed ticks that one call of [`Embedded::maintain`] runs. This covers the retry delay after a failed
/// checkpoint.
const TICKS_MAX: u64 = 11;

pub(super) struct Embedded(Mutex<Option<Running>>);

struct Running {
    node: ThreadlessNode<u64>,
    answers: BTreeMap<u64, Answer>,
    next_token: u64,
    /// The caller's monotonic time at the last tick.
    ticked_ms: Option<u64>,
    /// Whether a thread runs a checkpoint outside the lock.
    is_checkpointing: bool,
}

impl Running {
    /// Passes an input to the state machine (`ShardCore`), and runs the resulting disk I/O, except for checkpoints.
    fn feed(&mut self, input: Input<u64>) {
        self.node.turn([input]);
        self.run_pending_io();
    }

    fn run_pending_io(&mut self) {
        self.node.sync();
        while let Some(done) = self.node.run_job(&mut |_, _| Err(io::ErrorKind::NotConnected.into())) {
            self.node.turn([done]);
            self.node.sync();
        }
        self.answers.extend(self.node.answers());
    }
}

impl Embedded {
    /// `config.data` is the PDS directory.
    pub fn open(
        config: &Config,
        disk: &Arc<dyn Disk>,
        (log, recovered): (Log, Recovered),
        random: &mut dyn Random,
    ) -> Self {
        let recovery = recovery(disk, &config.data, &recovered, config.store.clone());
        let (core, _) = ShardCore::recover(shard_options(config), &recovery, &log.reader(), random);
        renew_pds_run(&core, &recovery.opener(&log.reader()).stores, random);
        let node = ThreadlessNode::start(core, log, (Arc::clone(disk), config.data.clone()), Millis(0), Vec::new());
        let mut running =
            Running { node, answers: BTreeMap::new(), next_token: 0, ticked_ms: None, is_checkpointing: false };
        running.run_pending_io();
        Self(Mutex::new(Some(running)))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Running>> {
        self.0.locked()
    }

    pub fn inspect<R>(&self, visit: impl FnOnce(&ShardCore<u64>) -> R) -> Option<R> {
        self.lock().as_ref().map(|running| visit(running.node.core()))
    }

    pub fn metrics(&self) -> Metrics {
        self.lock().as_ref().map(|running| running.node.log().metrics()).unwrap_or_default()
    }

    pub fn post(&self, input: Input<u64>) {
        if let Some(running) = self.lock().as_mut() {
            running.feed(input);
        }
    }

    /// Submits a request and blocks for its response. Runs checkpoints meanwhile, since the response may depend on one.
    pub fn call(&self, input: impl FnOnce(u64) -> Input<u64>) -> Result<Answer, Unavailable> {
        let token = {
            let mut guard = self.lock();
            let running = guard.as_mut().ok_or(Unavailable::GroupRestarting)?;
            running.next_token += 1;
            // Preallocate a WAL segment and update the free space, so that a write that does not fit is rejected before
            // it is proposed.
            running.node.make_spare();
            running.feed(input(running.next_token));
            running.next_token
        };
        let mut idle_ticks = 0;
        loop {
            let mut guard = self.lock();
            let running = guard.as_mut().ok_or(Unavailable::OutcomeUnknown { leadership_lost: false })?;
            if let Some(answer) = running.answers.remove(&token) {
                return Ok(answer);
            }
            let must_wait = running.is_checkpointing;
            drop(guard);
            if must_wait {
                std::thread::sleep(Duration::from_millis(1));
            } else if !self.checkpoint() {
                if idle_ticks == TICKS_MAX {
                    return Err(Unavailable::OutcomeUnknown { leadership_lost: false });
                }
                idle_ticks += 1;
                self.tick(1);
            }
        }
    }

    fn tick(&self, ticks: u64) {
        if let Some(running) = self.lock().as_mut() {
            running.node.pass(ticks * TICK_MS);
            running.run_pending_io();
        }
    }

    /// Runs a checkpoint if one is due, without blocking reads and writes. Returns whether it ran one.
    fn checkpoint(&self) -> bool {
        let mut guard = self.lock();
        let Some(running) = guard.as_mut() else { return false };
        let Some((group, checkpoint)) = running.node.take_checkpoint() else { return false };
        let log = running.node.log().reader();
        running.is_checkpointing = true;
        drop(guard);
        let result = checkpoint.run(&log);
        if let Some(running) = self.lock().as_mut() {
            running.is_checkpointing = false;
            running.feed(Input::Checkpointed { group, result });
        }
        true
    }

    /// Advances the timers to `monotonic` (in milliseconds), and runs a checkpoint if one is due.
    pub fn maintain(&self, monotonic: u64) {
        let mut guard = self.lock();
        let Some(running) = guard.as_mut() else { return };
        let ticks = monotonic.saturating_sub(*running.ticked_ms.get_or_insert(monotonic)) / TICK_MS;
        if ticks > 0 {
            running.ticked_ms = Some(monotonic);
            running.node.make_spare();
        }
        drop(guard);
        self.tick(ticks.min(TICKS_MAX));
        self.checkpoint();
    }

    /// Releases the directory. With `clean`, the WAL records a clean shutdown.
    pub fn close(&self, clean: bool) -> Result<(), String> {
        let running = self.lock().take();
        running.filter(|_| clean).map_or(Ok(()), |running| running.node.close())
    }
}

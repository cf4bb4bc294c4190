//! One run of a node's process.

use super::uplink::Uplink;
use highwater_node::shard::{Answer, Input};
use highwater_node::threadless::ThreadlessNode;
use std::collections::VecDeque;

/// It also takes a microsecond for each unit of work in a queue.
const STEP_BYTES_PER_QUEUE_UNIT: usize = 500;

/// An event inside one node's process.
#[derive(Debug)]
pub(super) enum Local {
    Tick,
    Sync,
    /// The node's link takes more bytes.
    Transmit,
    /// A long step has ended.
    Continue,
    Input(Box<Input<u64>>),
    /// Inputs that the shard takes in one turn.
    Batch(Vec<Input<u64>>),
    /// Ends the wait of the PDS thread that has this token, with a response or without.
    Resume(u64, Option<Box<Answer>>),
}

pub(super) struct Process {
    pub threadless: ThreadlessNode<u64>,
    pub id: u64,
    pub paused_until: u64,
    pub uplink: Uplink,
    /// During a long step: the events that wait for it.
    pub(super) backlog: Option<VecDeque<Local>>,
    pub(super) step_bytes: usize,
    pub(super) syncing: bool,
    /// Its clock rate, in milliseconds per true second, and its last reading.
    pub(super) clock: (u64, u64),
    pub(super) answers: Vec<(u64, Answer)>,
}

impl Process {
    /// Brings the node's clocks up to the true time `now`.
    pub(super) fn advance_to(&mut self, now: u64) {
        let reading = now * self.clock.0 / 1_000;
        self.threadless.advance(reading - std::mem::replace(&mut self.clock.1, reading));
    }

    /// Runs work of the shard thread, and charges it to the current step.
    pub(super) fn on_shard<R>(&mut self, work: impl FnOnce(&mut ThreadlessNode<u64>) -> R) {
        let before = highwater_queue::cost::units();
        work(&mut self.threadless);
        self.step_bytes += (highwater_queue::cost::units() - before) as usize * STEP_BYTES_PER_QUEUE_UNIT;
    }
}

//! Models one connection from the relay to a PDS: its socket reader, pings and workers.

use super::accounts::{Accounts, Next};
use super::limits::Limits;
use super::workers::Workers;
use super::{Output, Verdict};
use crate::frame::{Frame, Position};
use bytes::Bytes;
use highwater_repo::syntax::Did;
use std::collections::VecDeque;

/// The ping interval.
const PING_MS: u64 = 30_000;
/// The read deadline after a pong.
const DEADLINE_MS: u64 = 60_000;

/// Something that the relay has received on the socket.
#[derive(Debug)]
pub(super) enum Incoming {
    Message(Bytes),
    Pong,
    End,
}

/// An open connection.
#[derive(Debug)]
pub(super) struct Connection {
    /// Received but unread items.
    inbox: VecDeque<Incoming>,
    /// The frame that the reader holds while all workers are busy. It reads nothing meanwhile, not even pongs.
    blocked: Option<Frame>,
    /// The read deadline, which is first set by a pong.
    deadline: Option<u64>,
    ping_at: u64,
    /// The number of the last event that was read.
    last: u64,
    workers: Workers,
    /// Whether reading has ended. The socket closes once the workers are done.
    has_ended: bool,
    /// Whether the host sent `FutureCursor`.
    cancelled: bool,
}

impl Connection {
    pub fn new(now: u64) -> Self {
        Self {
            inbox: VecDeque::new(),
            blocked: None,
            deadline: None,
            ping_at: now + PING_MS,
            last: 0,
            workers: Workers::new(),
            has_ended: false,
            cancelled: false,
        }
    }

    pub fn push(&mut self, incoming: Incoming) {
        self.inbox.push_back(incoming);
    }

    pub fn reads(&self) -> bool {
        !self.has_ended && self.blocked.is_none()
    }

    pub fn is_cancelled(&self) -> bool {
        self.cancelled
    }

    pub fn processed(&self) -> u64 {
        self.workers.last()
    }

    /// The time of the next action.
    pub fn due(&self, now: u64) -> u64 {
        let reader = match self.deadline {
            _ if !self.reads() => u64::MAX,
            _ if !self.inbox.is_empty() => now,
            deadline => deadline.unwrap_or(u64::MAX),
        };
        let end = if self.has_ended && self.workers.is_idle() { now } else { u64::MAX };
        self.workers.due().unwrap_or(u64::MAX).min(reader).min(end).min(self.ping_at)
    }

    /// Performs the actions that are due, and returns whether the connection ended.
    pub fn advance(&mut self, now: u64, limits: &mut Limits, accounts: &mut Accounts, out: &mut Vec<Output>) -> bool {
        if self.ping_at <= now {
            self.ping_at = now + PING_MS;
            out.push(Output::Ping);
        }
        while let Some(slot) = self.workers.passed(now, limits) {
            self.process(now, slot, None, accounts, out);
        }
        if self.reads() && (!self.inbox.is_empty() || self.deadline.is_some_and(|deadline| deadline <= now)) {
            self.read(now);
        }
        self.has_ended && self.workers.is_idle()
    }

    fn read(&mut self, now: u64) {
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.has_ended = true;
            return;
        }
        match self.inbox.pop_front() {
            Some(Incoming::Message(message)) => match Frame::decode(message) {
                Ok(frame) => self.take(now, frame),
                Err(_) => self.has_ended = true,
            },
            Some(Incoming::Pong) => self.deadline = Some(now + DEADLINE_MS),
            Some(Incoming::End) => self.has_ended = true,
            None => {}
        }
    }

    fn take(&mut self, now: u64, frame: Frame) {
        if let Some(sequence) = frame.sequence() {
            if sequence <= self.last {
                return;
            }
            self.last = sequence;
        }
        self.blocked = self.workers.add(frame, now);
    }

    fn process(
        &mut self,
        now: u64,
        slot: usize,
        status_response: Option<Option<Position>>,
        accounts: &mut Accounts,
        out: &mut Vec<Output>,
    ) {
        let Some(frame) = self.workers.work(slot) else { return };
        match accounts.process(now, frame, status_response) {
            Next::QueryStatus(did) => return out.push(Output::GetRepoStatus { did }),
            Next::Done(verdict) => {
                if let (Some(sequence), Some(did)) = (frame.sequence(), frame.did().cloned()) {
                    out.push(Output::Processed { sequence, did, verdict });
                }
                if verdict == Verdict::Cancelled {
                    self.cancelled = true;
                    self.has_ended = true;
                }
            }
        }
        self.workers.finish(slot, now);
        self.blocked = self.blocked.take().and_then(|frame| self.workers.feed(frame, now));
    }

    pub fn receive_status(
        &mut self,
        now: u64,
        did: &Did,
        position: Option<Position>,
        accounts: &mut Accounts,
        out: &mut Vec<Output>,
    ) {
        if let Some(slot) = self.workers.awaiting_status(did) {
            self.process(now, slot, Some(position), accounts, out);
        }
    }
}

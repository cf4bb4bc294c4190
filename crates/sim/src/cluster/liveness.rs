//! Two checks that run in every scenario, from each recovery until the next fault: no election begins, and no small
//! write takes a second.

use super::fault_free::FaultFree;
use super::world::Cluster;
use crate::invariants::{Checked, Invariant, hold};
use highwater_consensus::Message;
use highwater_node::shard::Input;
use highwater_node::shard::request::Request;

const SMALL_WRITE_BYTES: usize = 4 << 10;
const SMALL_WRITE_MS_MAX: u64 = 1_000;

impl Cluster {
    /// Notices the faults that scenarios inject without a note.
    fn fault_free(&mut self) -> Option<&mut FaultFree> {
        let has_fault = self.fault_percent > 0
            || !self.blocked_links.is_empty()
            || !self.impairments.stalled.is_empty()
            || self.impairments.slow.is_some()
            || self.impairments.misses_control.is_some()
            || self.up.len() < self.disks.len()
            || self.up.values().any(|process| process.paused_until > self.now());
        if has_fault {
            self.fault_free = None;
        }
        self.fault_free.as_mut()
    }

    pub(super) fn watch_request(&mut self, input: &Input<u64>) {
        let sent_at = self.now();
        let (Some(period), Input::Request { token, request }) = (self.fault_free(), input) else { return };
        let bytes = match request {
            Request::Write { proposal } => proposal.record.len(),
            Request::Queue { request, .. } if request.is_write() => request.stored_bytes().unwrap_or(0) as usize,
            _ => return,
        };
        if bytes > SMALL_WRITE_BYTES {
            period.large.insert(*token);
        } else {
            period.small.insert(*token, sent_at);
        }
    }

    pub(super) fn watch_response(&mut self, token: u64) -> Checked {
        let Some(period) = self.fault_free() else { return Ok(()) };
        period.large.remove(&token);
        let Some(sent_at) = period.small.remove(&token) else { return Ok(()) };
        if !period.large.is_empty() {
            self.trace.count("small write passed a large one");
        }
        let took_ms = self.now() - sent_at;
        hold(Invariant::SmallWritesPass, took_ms < SMALL_WRITE_MS_MAX, || format!("write {token} took {took_ms} ms"))
    }

    pub(super) fn watch_message(&mut self, group: u32, message: &Message) -> Checked {
        hold(Invariant::LeadershipIsStable, !message.is_pre_vote() || self.fault_free().is_none(), || {
            format!("g{group}: replica {:?} began an election without a fault", message.from())
        })
    }

    /// A spool's primary is deposed once its node counts as down.
    pub(super) fn watch_peers(&mut self, node: u64) -> Checked {
        let Some(process) = self.fault_free().is_some().then(|| self.up.get(&node)).flatten() else { return Ok(()) };
        let core = process.threadless.core();
        let is_silent = |other: &&u64| self.up.contains_key(other) && !core.peers().is_up(**other);
        let silent = core.routes().addresses.keys().find(is_silent);
        hold(Invariant::LeadershipIsStable, silent.is_none(), || format!("node {node} counts {silent:?} as down"))
    }
}

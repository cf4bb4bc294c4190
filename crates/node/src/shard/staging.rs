//! Chooses the writes whose payloads go to the followers first, and proposes them afterwards.

use super::{Now, Output, ShardCore, Token};
use crate::api::Unavailable;
use crate::replication::LARGE_ENTRY_BYTES;
use crate::replication::staging::{PAYLOAD_BYTES_MIN, Quorum, StagingMessage};
use crate::runtime::input::Envelope;
use crate::runtime::request::Request;
use highwater_cluster::version::V8;

/// Ticks after which an unanswered message is repeated.
const REPEAT_TICKS: u64 = 5;

/// A transfer outlasts a shorter silence, such as a lossy link causes.
const SILENCE_MS_MAX: u64 = 5_000;

/// A write that waits for its payload to arrive. That counts as uncommitted meanwhile.
pub(super) struct Write<T> {
    number: u32,
    token: T,
    request: Request,
}

impl<T> AsRef<[u8]> for Write<T> {
    fn as_ref(&self) -> &[u8] {
        self.request.payload()
    }
}

impl<T: Token> ShardCore<T> {
    /// The partition's number among peers and the followers to wait for, if this request should be staged.
    pub(super) fn staging_quorum(&self, number: u32, request: &Request) -> Option<(u32, Quorum)> {
        if request.payload().len() < PAYLOAD_BYTES_MIN {
            return None;
        }
        let voters = self.running(number)?.replication.report().voters;
        let needed = self.spool_of(number).map_or(voters.len() / 2, |spool| spool.sync);
        let peers = self.peers();
        let live = voters.into_iter().filter(|id| peers.live(*id, number).is_some()).map(|id| id.node());
        let nodes = Vec::from_iter(live.filter(|node| *node != self.own_node() && peers.supports(*node, V8)));
        (1..=nodes.len()).contains(&needed).then_some((self.wire_number(number)?, Quorum { nodes, needed }))
    }

    pub(super) fn stage(&mut self, number: u32, token: T, request: Request, (wire_number, quorum): (u32, Quorum)) {
        if request.payload().len() >= LARGE_ENTRY_BYTES {
            self.large_entries.note_moving(self.ticks);
        }
        self.uncommitted_bytes += request.payload().len() as u64;
        self.staged.add(wire_number, Write { number, token, request }, quorum);
    }

    /// Proposes the writes whose payloads have arrived.
    pub(super) fn propose_staged(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        if self.staged.is_empty() {
            return;
        }
        let rejected = self.staged.writes().filter_map(|write| Some((write.number, self.rejection(write.number)?)));
        for (number, why) in Vec::from_iter(rejected) {
            self.reject_staged(number, &why, out);
        }
        for (id, Write { number, token, request }) in self.staged.take_due(now.monotonic) {
            let with_payload = self.uncommitted_bytes;
            self.uncommitted_bytes -= request.payload().len() as u64;
            self.refresh_aggregates();
            // The WAL may have filled meanwhile.
            let rejection = self.pressure(request.payload().len() as u64, false);
            let rejection = rejection.filter(|why| *why != Unavailable::RaftUncommittedBackpressure);
            self.give_to_service(number, token, request, rejection, now, out);
            if self.uncommitted_bytes < with_payload {
                self.staged.discard(id);
            }
        }
    }

    pub(super) fn reject_staged(&mut self, number: u32, why: &Unavailable, out: &mut Vec<Output<T>>) {
        for Write { token, request, .. } in self.staged.cancel(|write| write.number == number) {
            self.uncommitted_bytes -= request.payload().len() as u64;
            out.push(Output::Answer(token, request.failure()(why.clone())));
        }
    }

    /// Returns the replication message that an envelope holds or completes. `sender` is a node and its process.
    pub(super) fn unstage(&mut self, sender: (u64, u64), envelope: Envelope, now: Now) -> Option<Envelope> {
        if !StagingMessage::is_in(&envelope) {
            return Some(envelope);
        }
        let (message, rest) = StagingMessage::decode(&envelope.message)?;
        self.staged.receive(sender.0, message, now.monotonic);
        let (partition, message) = self.stored_payloads.receive(sender, message, rest, &mut self.cluster.outbox)?;
        Some(Envelope { partition, message, ..envelope })
    }

    pub(super) fn tick_staging(&mut self, now: Now) {
        if !self.ticks.is_multiple_of(REPEAT_TICKS) {
            return;
        }
        let peers = &self.cluster.peers;
        let is_gone = |node| peers.get(node).is_none_or(|peer| now.monotonic > peer.heard_at + SILENCE_MS_MAX);
        self.staged.forget_nodes(is_gone);
        self.stored_payloads.forget_nodes(is_gone);
        self.staged.repeat(now.monotonic, &mut self.cluster.outbox);
        self.stored_payloads.repeat(&mut self.cluster.outbox);
    }
}

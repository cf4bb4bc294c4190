//! Carries a request between a client and the single server: sending, loss, execution, reply and timeout.
//!
//! A *call* is a request as its sender sees it. The network may deliver it twice; each delivery is an *execution*,
//! whose *token* matches the server's reply to it. The oracle (the model of the expected state) checks the replies.

use super::network::{ReplyDelivery, TIMEOUT_MS};
use super::server::{self, NODE};
use super::workload::{Call, Event, Execution, Located, SingleServer};
use crate::cluster::world::Cluster;
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::{ClientRequest, Party, Reply, WriteId};
use crate::swarm::chance;
use crate::trace::Trace;
use crate::wire;
use highwater_base::Random;
use highwater_client::WriteKind;
use highwater_node::shard::{Answer, Input, Proposal, request};
use highwater_node::{Unavailable, WriteAnswer};
use highwater_store::ReadError;
use highwater_stream::{Operation, Outcome, StreamRejection};

/// The node's reply to a precheck, which tries to decide a write with a producer key from its headers alone.
type PrecheckReply = Result<Option<WriteAnswer>, Unavailable>;

impl SingleServer {
    /// Sends a request.
    pub(super) fn send(&mut self, cluster: &mut Cluster, from: Party, request: ClientRequest) {
        let now_ms = cluster.now();
        let call = cluster.next_token();
        let copies = self.network.request(&request, from, now_ms, &self.swarm, &mut cluster.random);
        for copy in copies {
            self.after(cluster, copy.delay_ms, Event::Arrive(call, copy.returns));
        }
        self.after(cluster, TIMEOUT_MS, Event::GiveUp(call));
        // A database's snapshots run beside its replicator, which does not wait for them.
        if !matches!(from, Party::Database(_)) || !request.has_text_reply() {
            self.outstanding.insert(from, call);
        }
        self.calls.insert(call, Call { from, request });
    }

    pub(super) fn deliver_request(&mut self, cluster: &mut Cluster, call: u64, returns: ReplyDelivery) {
        let now_ms = cluster.now();
        let Some(Call { from, request }) = self.calls.get(&call) else { return };
        if !server::is_up(cluster) {
            // A closed port rejects the connection at once.
            let reply = request.unanswered("the server is down");
            self.after(cluster, 1, Event::Answer(call, Box::new(reply)));
            return;
        }
        let limit = self.swarm.request_bytes_max;
        if matches!(from, Party::Database(_)) && request.body_bytes() > limit {
            cluster.trace.cover("a request was too large");
            let reply = Reply::Written(wire::too_large(request.kind(), limit));
            let plain = returns == ReplyDelivery::Plain;
            let (party, delivered) = (*from, if plain { reply } else { request.unanswered("a layer timed out") });
            if let Some(delay_ms) = self.network.answer(party, now_ms, &self.swarm, &mut cluster.random) {
                self.after(cluster, delay_ms, Event::Answer(call, Box::new(delivered)));
            }
            return;
        }
        let token = cluster.next_token();
        let (party, request) = (*from, request.clone());
        let write = match &request {
            ClientRequest::Commit { write, .. } => {
                self.request_snapshot(token, &request);
                Some(*write)
            }
            ClientRequest::Snapshot { .. } => {
                self.request_snapshot(token, &request);
                None
            }
            ClientRequest::Control { operation, order } => {
                self.oracle.control.arrived(*order);
                self.inbox.push(Input::request(token, Proposal::control(server::wall(cluster), operation.clone())));
                None
            }
            ClientRequest::Write { path, operation, write } => {
                let is_prechecked = cluster.random.below(8) == 0 && self.precheck_write(token, path, operation);
                if !is_prechecked {
                    self.submit_write(cluster, token, *write, path.clone(), operation.clone());
                }
                Some(*write)
            }
            ClientRequest::Head { path } => {
                self.inbox.push(Input::request(token, request::Head { path: path.clone(), at: server::wall(cluster) }));
                None
            }
            ClientRequest::Read(request) => {
                self.inbox.push(Input::request(token, request::Read { request: request.clone() }));
                None
            }
        };
        let located = None;
        self.executions.insert(token, Execution { call, party, request, write, returns, located });
        self.schedule_server_turn(cluster);
    }

    /// Queues a write for the server's next turn.
    pub(super) fn submit_write(
        &mut self,
        cluster: &Cluster,
        token: u64,
        write: WriteId,
        path: String,
        operation: Operation,
    ) {
        let wall = server::wall(cluster);
        self.oracle.arrived(write, wall);
        self.inbox.push(Input::request(token, Proposal::new(wall, path, operation)));
    }

    /// Queues a precheck, in which the node tries to decide an append from its headers, before the body is read.
    /// Returns `false` and queues nothing unless the write has a producer key and an incarnation ID.
    fn precheck_write(&mut self, token: u64, path: &str, operation: &Operation) -> bool {
        let Operation::Append(append) = operation.inner() else { return false };
        let (Some(incarnation), Some(key)) = (append.incarnation, append.producer.clone()) else { return false };
        self.inbox.push(Input::request(token, request::Early { path: path.to_owned(), incarnation, key }));
        true
    }

    /// Requests that arrive close together share a turn.
    pub(super) fn schedule_server_turn(&mut self, cluster: &mut Cluster) {
        if !self.turn_due {
            self.turn_due = true;
            let delay_ms = cluster.random.below(3);
            self.after(cluster, delay_ms, Event::ServerTurn);
        }
    }

    /// Checks the server's replies against the oracle, and sends them to the clients.
    pub(super) fn handle_server_replies(&mut self, cluster: &mut Cluster, answers: Vec<(u64, Answer)>) -> Checked {
        self.observe_replies(cluster, &answers)?;
        // Inspect the streams before the replies are sent: what they acknowledge must already be there.
        self.oracle.observe(&mut server::probe(cluster))?;
        if self.oracle.take_expired() {
            cluster.trace.cover("a stream expired");
        }
        // The probes are turns of the node, and can reach a scheduled crash.
        cluster.crash_if_failed(NODE);
        if !server::is_up(cluster) {
            return self.notice_crash(cluster);
        }
        for (token, answer) in answers {
            let Some(execution) = self.executions.get_mut(&token) else { continue };
            let reply = match answer {
                Answer::Write(answer) => {
                    if let (Some(write), Ok(WriteAnswer { result: Ok(outcome), .. })) = (execution.write, &answer) {
                        self.oracle.acknowledged(write, outcome)?;
                    }
                    if execution.request.has_text_reply() {
                        let request = execution.request.clone();
                        self.describe_write(&request, &answer)?
                    } else {
                        Reply::Written(wire::written(execution.request.kind(), &answer))
                    }
                }
                Answer::Control(answer) => {
                    let request = execution.request.clone();
                    self.handle_control_reply(cluster, &request, &answer)?
                }
                Answer::Snapshot(answer) => match self.handle_snapshot_reply(cluster, token, answer)? {
                    Some(reply) => reply,
                    None => continue,
                },
                Answer::Head(answer) => {
                    let limit = self.swarm.request_bytes_max;
                    Reply::Head(wire::head(&self.cluster_id, limit, answer))
                }
                Answer::Read(Ok(Ok(located))) => {
                    execution.located = Some(Located::Read(located));
                    // A slow fetch lets a checkpoint relocate the bytes first.
                    let delay_ms_max = if cluster.random.below(4) == 0 { 400 } else { 10 };
                    let delay_ms = cluster.random.below(delay_ms_max);
                    self.after(cluster, delay_ms, Event::ServerFetch(token));
                    continue;
                }
                Answer::Read(Ok(Err(rejection))) => Reply::Read(wire::read_response(Ok(Err(rejection)))),
                Answer::Read(Err(unavailable)) => Reply::Read(wire::read_response(Err(unavailable))),
                Answer::Early(answer) => match self.handle_precheck_reply(cluster, token, answer)? {
                    Some(reply) => reply,
                    None => continue,
                },
                // No client pins a checkpoint, and only the oracle locates parts.
                _ => continue,
            };
            self.send_reply(cluster, token, reply);
        }
        self.oracle.check_usage(&server::probe(cluster))
    }

    /// Returns the client's reply if the precheck decided the write. Otherwise submits the write and returns `None`.
    fn handle_precheck_reply(
        &mut self,
        cluster: &mut Cluster,
        token: u64,
        answer: PrecheckReply,
    ) -> Checked<Option<Reply>> {
        let Some(Execution { request: ClientRequest::Write { path, operation, write }, .. }) =
            self.executions.get(&token)
        else {
            return Ok(None);
        };
        let (write, kind) = (*write, WriteKind::Keyed);
        match answer {
            Ok(None) => {
                self.submit_write(cluster, token, write, path.clone(), operation.clone());
                self.schedule_server_turn(cluster);
                Ok(None)
            }
            Ok(Some(earlier)) => {
                cluster.trace.cover("a write was answered early");
                if let Ok(outcome) = &earlier.result {
                    let was_applied = self.oracle.register.get(write).is_some_and(|record| record.place.is_some());
                    hold(Invariant::RepeatHasTheReceipt, was_applied, || {
                        format!("write {} got {outcome:?} from its precheck, but was never applied", write.0)
                    })?;
                    self.oracle.acknowledged(write, outcome)?;
                }
                Ok(Some(Reply::Written(wire::written(kind, &Ok(earlier)))))
            }
            Err(unavailable) => Ok(Some(Reply::Written(wire::written(kind, &Err(unavailable))))),
        }
    }

    /// Loads the bytes that a read or a snapshot request has located, and continues that request.
    pub(super) fn fetch(&mut self, cluster: &mut Cluster, token: u64) -> Checked {
        let Some(execution) = self.executions.get_mut(&token) else { return Ok(()) };
        let (request, located) = match (execution.request.clone(), execution.located.take()) {
            (ClientRequest::Read(request), Some(Located::Read(located))) => (request, located),
            (request, Some(Located::Snapshot(located))) => {
                if let Some(reply) = self.fetch_objects(cluster, token, request, located)? {
                    self.send_reply(cluster, token, reply);
                }
                return Ok(());
            }
            _ => return Ok(()),
        };
        // A crash ends every execution, so the server is up.
        match cluster.up[&NODE].threadless.fetch(located) {
            Ok(answer) => {
                self.oracle.read(&request.path, &answer)?;
                self.send_reply(cluster, token, Reply::Read(wire::read_response(Ok(Ok(answer)))));
            }
            Err(ReadError::Moved) => {
                cluster.trace.cover("a read's bytes had moved");
                self.inbox.push(Input::request(token, request::Read { request }));
                self.schedule_server_turn(cluster);
            }
            Err(error @ ReadError::Damaged { .. }) => {
                return violated(Invariant::AcknowledgedIsThere, error.to_string());
            }
            Err(error) => {
                self.send_reply(
                    cluster,
                    token,
                    Reply::Read(wire::read_response(Err(Unavailable::Internal(error.to_string())))),
                );
            }
        }
        Ok(())
    }

    /// Sends a reply from the server.
    fn send_reply(&mut self, cluster: &mut Cluster, token: u64, reply: Reply) {
        let now_ms = cluster.now();
        let Some(Execution { call, party, request, returns, .. }) = self.executions.remove(&token) else { return };
        cluster.trace.note(now_ms, format_args!("{party:?} call {call} is answered: {}", reply.describe()));
        let reply = match returns {
            // Unlike a lost response, this is retried at once, while the faults still go on.
            ReplyDelivery::Plain if !self.healed && chance(&mut cluster.random, self.swarm.reset) => {
                request.unanswered("the connection broke")
            }
            ReplyDelivery::Plain => reply,
            ReplyDelivery::Never => return,
            ReplyDelivery::SuccessOnly if reply.succeeded() => reply,
            ReplyDelivery::SuccessOnly => request.unanswered("a layer timed out"),
        };
        if let Some(delay_ms) = self.network.answer(party, now_ms, &self.swarm, &mut cluster.random) {
            self.after(cluster, delay_ms, Event::Answer(call, Box::new(reply)));
        }
    }

    pub(super) fn time_out_request(&mut self, cluster: &mut Cluster, call: u64) -> Checked {
        let Some(Call { from, request }) = self.calls.get(&call) else { return Ok(()) };
        let is_outstanding = self.outstanding.get(from) == Some(&call);
        if !is_outstanding {
            // Already completed or abandoned. Late duplicates may still arrive for a while.
            self.calls.remove(&call);
            return Ok(());
        }
        let reply = request.unanswered("no answer in time");
        self.deliver_reply(cluster, call, &reply)?;
        self.after(cluster, 3 * TIMEOUT_MS, Event::GiveUp(call));
        Ok(())
    }

    pub(super) fn deliver_reply(&mut self, cluster: &mut Cluster, call: u64, reply: &Reply) -> Checked {
        let Some(Call { from, .. }) = self.calls.get(&call) else { return Ok(()) };
        let from = *from;
        if self.outstanding.get(&from) != Some(&call) {
            return Ok(());
        }
        self.outstanding.remove(&from);
        match from {
            Party::Client(index) => self.clients[index].answered(reply),
            Party::Database(index) => {
                self.with_database(cluster, index, |database, context| {
                    database.answered(reply.clone(), context);
                    Ok(())
                })?;
            }
        }
        Ok(())
    }
}

/// Counts the coverage events in a reply.
pub(super) fn count_coverage(trace: &mut Trace, answer: &Result<WriteAnswer, Unavailable>) {
    let what = match answer {
        Ok(WriteAnswer { result: Ok(outcome), .. }) => match outcome {
            Outcome::Repeated(_) => "a write was repeated",
            Outcome::Deleted => "a raw stream was deleted",
            Outcome::Appended { closed: true, .. } => "a raw stream was closed",
            Outcome::Applied(receipt) if receipt.closed_epoch.is_some() => "a claim closed an epoch",
            Outcome::PartStaged { .. } => "a part was staged",
            Outcome::PartsDiscarded { .. } => "parts were discarded",
            Outcome::Published { .. } => "a snapshot was published",
            Outcome::Retained { .. } => "retention removed a stream's start",
            _ => return,
        },
        Ok(WriteAnswer { result: Err(rejection), .. }) => match rejection {
            StreamRejection::EpochClosedByClaim { .. } | StreamRejection::EpochStale { .. } => {
                "a raw producer was fenced"
            }
            StreamRejection::NotOwner => "a fenced database tried to take a snapshot",
            StreamRejection::ProducerExpired { .. } => "a raw producer was forgotten",
            StreamRejection::SnapshotDigestMismatch => "a snapshot had another digest",
            StreamRejection::UnknownPart { .. } => "a part was gone when a snapshot was made of it",
            _ => return,
        },
        Err(Unavailable::WalDiskPressure) => "the server's log had no space",
        Err(_) => return,
    };
    trace.cover(what);
}

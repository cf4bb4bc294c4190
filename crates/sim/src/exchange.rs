//! Carries a request through the single-server simulation: sending, loss, execution, reply and timeout.
//!
//! A *call* is a request as its sender sees it. The network may deliver it twice; each delivery is an *execution*,
//! whose *token* matches the server's reply to it. The oracle (the model of the expected state) checks the replies.

use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::{ClientRequest, Party, Reply};
use crate::network::{ReplyDelivery, TIMEOUT_MS};
use crate::swarm::chance;
use crate::trace::Trace;
use crate::wire;
use crate::world::{Call, Event, Execution, World};
use highwater_base::Random;
use highwater_client::WriteKind;
use highwater_node::shard::Answer;
use highwater_node::{Unavailable, WriteAnswer};
use highwater_store::ReadError;
use highwater_stream::{Outcome, StreamRejection};

/// The node's reply to a precheck, which tries to decide a write with a producer key from its headers alone.
type PrecheckReply = Result<Option<WriteAnswer>, Unavailable>;

impl World {
    /// Sends a request.
    pub(crate) fn send(&mut self, from: Party, request: ClientRequest) {
        let now_ms = self.schedule.now_ms();
        self.last_id += 1;
        let call = self.last_id;
        let copies = self.network.request(&request, from, now_ms, &self.swarm, &mut self.random);
        for copy in copies {
            self.schedule.after(copy.delay_ms, Event::Arrive(call, copy.returns));
        }
        self.schedule.after(TIMEOUT_MS, Event::GiveUp(call));
        // A database's snapshots run beside its replicator, which does not wait for them.
        if !matches!(from, Party::Database(_)) || !request.has_text_reply() {
            self.outstanding.insert(from, call);
        }
        self.calls.insert(call, Call { from, request });
    }

    pub(crate) fn deliver_request(&mut self, call: u64, returns: ReplyDelivery) {
        let now_ms = self.schedule.now_ms();
        let Some(Call { from, request }) = self.calls.get(&call) else { return };
        if !self.server.is_up() {
            // A closed port rejects the connection at once.
            self.schedule.after(1, Event::Answer(call, Box::new(request.unanswered("the server is down"))));
            return;
        }
        let limit = self.swarm.request_bytes_max;
        if matches!(from, Party::Database(_)) && request.body_bytes() > limit {
            self.trace.cover("a request was too large");
            let reply = Reply::Written(wire::too_large(request.kind(), limit));
            let plain = returns == ReplyDelivery::Plain;
            let (party, delivered) = (*from, if plain { reply } else { request.unanswered("a layer timed out") });
            if let Some(delay_ms) = self.network.answer(party, now_ms, &self.swarm, &mut self.random) {
                self.schedule.after(delay_ms, Event::Answer(call, Box::new(delivered)));
            }
            return;
        }
        self.last_id += 1;
        let token = self.last_id;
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
                self.server.control(token, operation.clone(), now_ms);
                None
            }
            ClientRequest::Write { path, operation, write } => {
                let is_prechecked = self.random.below(8) == 0 && self.server.precheck_write(token, path, operation);
                if !is_prechecked {
                    self.oracle.arrived(*write, self.server.wall(now_ms));
                    self.server.write(token, path.clone(), operation.clone(), now_ms);
                }
                Some(*write)
            }
            ClientRequest::Head { path } => {
                self.server.head(token, path.clone(), now_ms);
                None
            }
            ClientRequest::Read(request) => {
                self.server.read(token, request.clone());
                None
            }
        };
        let located = None;
        self.executions.insert(token, Execution { call, party, request, write, returns, located });
        self.schedule_server_turn();
    }

    pub(crate) fn schedule_server_turn(&mut self) {
        if !self.turn_due {
            self.turn_due = true;
            self.schedule.after(self.random.below(3), Event::ServerTurn);
        }
    }

    /// Checks the server's replies against the oracle, and sends them to the clients.
    pub(crate) fn handle_server_replies(&mut self, answers: Vec<(u64, Answer)>) -> Checked {
        let now_ms = self.schedule.now_ms();
        self.observe_replies(&answers)?;
        // Inspect the streams before the replies are sent: what they acknowledge must already be there.
        self.oracle.observe(&mut self.server, now_ms)?;
        if self.oracle.take_expired() {
            self.trace.cover("a stream expired");
        }
        if let Some(crash_kind) = self.server.pending_crash() {
            return self.handle_server_crash(crash_kind, "its disk or its log failed");
        }
        for (token, answer) in answers {
            let Some(execution) = self.executions.get(&token) else { continue };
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
                    self.handle_control_reply(&request, &answer)?
                }
                Answer::Snapshot(answer) => match self.handle_snapshot_reply(token, answer)? {
                    Some(reply) => reply,
                    None => continue,
                },
                Answer::Head(answer) => {
                    let limit = self.swarm.request_bytes_max;
                    Reply::Head(wire::head(self.server.cluster_id(), limit, answer))
                }
                Answer::Read(Ok(Ok(located))) => {
                    if let ClientRequest::Read(request) = &execution.request {
                        self.server.defer_fetch(token, request.clone(), located);
                        // A slow fetch lets a checkpoint relocate the bytes first.
                        let delay_ms_max = if self.random.below(4) == 0 { 400 } else { 10 };
                        self.schedule.after(self.random.below(delay_ms_max), Event::ServerFetch(token));
                    }
                    continue;
                }
                Answer::Read(Ok(Err(rejection))) => Reply::Read(wire::read_response(Ok(Err(rejection)))),
                Answer::Read(Err(unavailable)) => Reply::Read(wire::read_response(Err(unavailable))),
                Answer::Early(answer) => match self.handle_precheck_reply(token, answer)? {
                    Some(reply) => reply,
                    None => continue,
                },
                // No client pins a checkpoint, and only the oracle locates parts.
                _ => continue,
            };
            self.send_reply(token, reply);
        }
        self.oracle.check_usage(&self.server)
    }

    /// Returns the client's reply if the precheck decided the write. Otherwise submits the write and returns `None`.
    fn handle_precheck_reply(&mut self, token: u64, answer: PrecheckReply) -> Checked<Option<Reply>> {
        let now_ms = self.schedule.now_ms();
        let Some(Execution { request: ClientRequest::Write { path, operation, write }, .. }) =
            self.executions.get(&token)
        else {
            return Ok(None);
        };
        let (write, kind) = (*write, WriteKind::Keyed);
        match answer {
            Ok(None) => {
                self.oracle.arrived(write, self.server.wall(now_ms));
                self.server.write(token, path.clone(), operation.clone(), now_ms);
                self.schedule_server_turn();
                Ok(None)
            }
            Ok(Some(earlier)) => {
                self.trace.cover("a write was answered early");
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
    pub(crate) fn fetch(&mut self, token: u64) -> Checked {
        let request = match self.executions.get(&token).map(|execution| &execution.request) {
            Some(ClientRequest::Read(request)) => request.clone(),
            Some(ClientRequest::Commit { .. } | ClientRequest::Snapshot { .. }) => {
                if let Some(reply) = self.fetch_objects(token)? {
                    self.send_reply(token, reply);
                }
                return Ok(());
            }
            _ => return Ok(()),
        };
        match self.server.fetch(token) {
            None => {}
            Some(Ok(answer)) => {
                self.oracle.read(&request.path, &answer)?;
                self.send_reply(token, Reply::Read(wire::read_response(Ok(Ok(answer)))));
            }
            Some(Err(ReadError::Moved)) => {
                self.trace.cover("a read's bytes had moved");
                self.schedule_server_turn();
            }
            Some(Err(error @ ReadError::Damaged { .. })) => {
                return violated(Invariant::AcknowledgedIsThere, error.to_string());
            }
            Some(Err(error)) => {
                self.send_reply(token, Reply::Read(wire::read_response(Err(Unavailable::Internal(error.to_string())))));
            }
        }
        Ok(())
    }

    /// Sends a reply from the server.
    fn send_reply(&mut self, token: u64, reply: Reply) {
        let now_ms = self.schedule.now_ms();
        let Some(Execution { call, party, request, returns, .. }) = self.executions.remove(&token) else { return };
        self.trace.note(now_ms, format_args!("{party:?} call {call} is answered: {}", reply.describe()));
        let reply = match returns {
            // Unlike a lost response, this is retried at once, while the faults still go on.
            ReplyDelivery::Plain if !self.healed && chance(&mut self.random, self.swarm.reset) => {
                request.unanswered("the connection broke")
            }
            ReplyDelivery::Plain => reply,
            ReplyDelivery::Never => return,
            ReplyDelivery::SuccessOnly if reply.succeeded() => reply,
            ReplyDelivery::SuccessOnly => request.unanswered("a layer timed out"),
        };
        if let Some(delay_ms) = self.network.answer(party, now_ms, &self.swarm, &mut self.random) {
            self.schedule.after(delay_ms, Event::Answer(call, Box::new(reply)));
        }
    }

    pub(crate) fn time_out_request(&mut self, call: u64) -> Checked {
        let Some(Call { from, request }) = self.calls.get(&call) else { return Ok(()) };
        let is_outstanding = self.outstanding.get(from) == Some(&call);
        if !is_outstanding {
            // Already completed or abandoned. Late duplicates may still arrive for a while.
            self.calls.remove(&call);
            return Ok(());
        }
        let reply = request.unanswered("no answer in time");
        self.deliver_reply(call, &reply)?;
        self.schedule.after(3 * TIMEOUT_MS, Event::GiveUp(call));
        Ok(())
    }

    pub(crate) fn deliver_reply(&mut self, call: u64, reply: &Reply) -> Checked {
        let Some(Call { from, .. }) = self.calls.get(&call) else { return Ok(()) };
        let from = *from;
        if self.outstanding.get(&from) != Some(&call) {
            return Ok(());
        }
        self.outstanding.remove(&from);
        match from {
            Party::Client(index) => self.clients[index].answered(reply),
            Party::Database(index) => {
                self.with_database(index, |database, context| {
                    database.answered(reply.clone(), context);
                    Ok(())
                })?;
            }
        }
        Ok(())
    }
}

/// Counts the coverage events in a reply.
pub(crate) fn count_coverage(trace: &mut Trace, answer: &Result<WriteAnswer, Unavailable>) {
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

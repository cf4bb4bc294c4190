//! Executes snapshot requests and control plane changes on the simulated server, and passes the results to the oracle
//! (the model of the expected state).
//!
//! A snapshot is stored as one or more *parts*, each an object in the server's store. A *token* identifies a request in
//! progress on the server.

use crate::database::check_sent_by_owner;
use crate::exchange::count_coverage;
use crate::invariants::{Checked, Invariant, violated};
use crate::message::{ClientRequest, Reply};
use crate::world::{Event, Execution, World};
use highwater_base::Random;
use highwater_node::shard::{SnapshotAnswer, SnapshotQuery, SnapshotQueryKind};
use highwater_node::{ControlAnswer, SnapshotHasher, Unavailable, WriteAnswer};
use highwater_store::ReadError;
use highwater_stream::{Operation, PublishSnapshot, SnapshotPart, StreamRejection};

/// The result of fetching snapshot parts.
enum Fetched {
    Bytes(Vec<u8>),
    /// One of the parts no longer exists.
    Gone,
    /// The server or its disk is unavailable.
    Unknown,
}

impl World {
    /// Passes a snapshot or parts query to the server.
    pub(crate) fn request_snapshot(&mut self, token: u64, request: &ClientRequest) {
        let query = match request {
            ClientRequest::Commit { path, publish, parts, .. } => SnapshotQuery {
                path: path.clone(),
                incarnation: publish.incarnation,
                about: SnapshotQueryKind::Parts(parts.clone()),
            },
            ClientRequest::Snapshot { path, incarnation, offset } => SnapshotQuery {
                path: path.clone(),
                incarnation: *incarnation,
                about: SnapshotQueryKind::Latest(*offset),
            },
            _ => return,
        };
        self.server.snapshot(token, query);
    }

    /// Takes the reply to a snapshot query. Returns `None` if the parts must be read first.
    pub(crate) fn handle_snapshot_reply(
        &mut self,
        token: u64,
        answer: Result<Result<SnapshotAnswer, StreamRejection>, Unavailable>,
    ) -> Checked<Option<Reply>> {
        let Some(execution) = self.executions.get_mut(&token) else { return Ok(None) };
        Ok(match answer {
            Ok(Ok(located)) => {
                execution.located = Some(located);
                // Reading takes a while, and the parts may be gone before it is over.
                let delay_ms = self.random.below(40);
                self.schedule.after(delay_ms, Event::ServerFetch(token));
                None
            }
            Ok(Err(rejection)) => {
                if let ClientRequest::Commit { path, parts, .. } = &execution.request {
                    self.oracle.check_part_rejection(path, parts, &rejection)?;
                }
                if matches!(rejection, StreamRejection::UnknownPart { .. }) {
                    self.trace.cover("a part was gone when a snapshot was made of it");
                }
                Some(text_reply(false, rejection))
            }
            Err(unavailable) => Some(text_reply(false, unavailable)),
        })
    }

    /// Reads a snapshot's parts, to return them or to verify their digest before publishing.
    pub(crate) fn fetch_objects(&mut self, token: u64) -> Checked<Option<Reply>> {
        let Some(Execution { request, located, .. }) = self.executions.get(&token) else { return Ok(None) };
        match (request.clone(), located.clone()) {
            (ClientRequest::Snapshot { path, .. }, Some(SnapshotAnswer::Latest(scope))) => {
                self.trace.cover("a snapshot was read");
                match self.fetch_parts(&path, &scope.parts)? {
                    Fetched::Unknown => Ok(Some(text_reply(false, "the bytes could not be read"))),
                    Fetched::Gone => {
                        self.oracle.snapshot_read(&path, &scope, None)?;
                        Ok(Some(text_reply(false, "cut off")))
                    }
                    Fetched::Bytes(bytes) => {
                        self.oracle.snapshot_read(&path, &scope, Some(&bytes))?;
                        Ok(Some(text_reply(true, "the snapshot")))
                    }
                }
            }
            (ClientRequest::Commit { path, publish, write, .. }, Some(SnapshotAnswer::Parts(parts))) => {
                let digest_matches = match self.fetch_parts(&path, &parts)? {
                    Fetched::Unknown => return Ok(Some(text_reply(false, "the bytes could not be read"))),
                    Fetched::Gone => false,
                    Fetched::Bytes(bytes) => {
                        let mut hasher = SnapshotHasher::new(&publish.content_type);
                        hasher.update(&bytes);
                        hasher.finish() == publish.digest
                    }
                };
                let operation = Operation::PublishSnapshot(PublishSnapshot { digest_matches, ..publish });
                let now_ms = self.schedule.now_ms();
                self.oracle.arrived(write, self.server.wall(now_ms));
                self.server.write(token, path, operation, now_ms);
                self.schedule_server_turn();
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    fn fetch_parts(&mut self, path: &str, parts: &[SnapshotPart]) -> Checked<Fetched> {
        let mut bytes = Vec::new();
        for part in parts.iter().filter(|part| part.length > 0) {
            match self.server.probe_object(path, part.object, part.length) {
                Some(Ok(Some(chunk))) => bytes.extend_from_slice(&chunk),
                Some(Ok(None)) => return Ok(Fetched::Gone),
                Some(Err(error @ ReadError::Damaged { .. })) => {
                    return violated(Invariant::SnapshotIsWhole, error.to_string());
                }
                Some(Err(_)) | None => return Ok(Fetched::Unknown),
            }
        }
        Ok(Fetched::Bytes(bytes))
    }

    /// The text reply to a write that the SQLite extension's client never sends.
    pub(crate) fn describe_write(
        &mut self,
        request: &ClientRequest,
        answer: &Result<WriteAnswer, Unavailable>,
    ) -> Checked<Reply> {
        if let (ClientRequest::Commit { path, parts, .. }, Ok(WriteAnswer { result: Err(rejection), .. })) =
            (request, answer)
        {
            self.oracle.check_part_rejection(path, parts, rejection)?;
        }
        Ok(match answer {
            Ok(WriteAnswer { result: Ok(outcome), .. }) => text_reply(true, format_args!("{outcome:?}")),
            Ok(WriteAnswer { result: Err(rejection), .. }) => text_reply(false, rejection),
            Err(unavailable) => text_reply(false, unavailable),
        })
    }

    /// Checks the result of a control plane change, and builds the reply.
    pub(crate) fn handle_control_reply(
        &mut self,
        request: &ClientRequest,
        answer: &Result<ControlAnswer, Unavailable>,
    ) -> Checked<Reply> {
        if let (ClientRequest::Control { order, operation }, Ok(ControlAnswer { result: Ok(_), .. })) =
            (request, answer)
        {
            if matches!(operation, highwater_control::Operation::RevokeKey { .. }) {
                self.trace.cover("a key was revoked");
            }
            self.oracle.control.acknowledged(*order)?;
        }
        Ok(match answer {
            Ok(ControlAnswer { result: Ok(_), .. }) => text_reply(true, "done"),
            Ok(ControlAnswer { result: Err(rejection), .. }) => text_reply(false, rejection),
            Err(unavailable) => text_reply(false, unavailable),
        })
    }

    /// Counts the coverage events in one step's replies and passes the replies to the oracle, before it inspects the
    /// streams.
    pub(crate) fn observe_replies(&mut self, answers: &[(u64, highwater_node::shard::Answer)]) -> Checked {
        use highwater_node::shard::Answer;
        for (token, answer) in answers {
            let Some(Execution { write, request, .. }) = self.executions.get(token) else { continue };
            match (answer, request) {
                (Answer::Write(answer), _) => {
                    let Some(write) = *write else { continue };
                    count_coverage(&mut self.trace, answer);
                    if let Ok(WriteAnswer { result: Ok(_), .. }) = answer {
                        check_sent_by_owner(request, &self.oracle)?;
                    }
                    self.oracle.answered(write, answer)?;
                }
                (Answer::Control(answer), ClientRequest::Control { order, .. }) => {
                    self.oracle.control.answered(*order, answer)
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn text_reply(done: bool, words: impl ToString) -> Reply {
    Reply::Told { done, words: words.to_string() }
}

//! Executes snapshot requests and control plane changes on the simulated server, and passes the results to the oracle
//! (the model of the expected state).
//!
//! A snapshot is stored as one or more *parts*, each an object in the server's store. A *token* identifies a request in
//! progress on the server.

use super::exchange::count_coverage;
use super::server;
use super::workload::{Event, Execution, Located, SingleServer};
use crate::cluster::world::Cluster;
use crate::database::check_sent_by_owner;
use crate::invariants::{Checked, Invariant, violated};
use crate::message::{ClientRequest, Reply};
use highwater_base::Random;
use highwater_node::shard::{Answer, Input, SnapshotAnswer, SnapshotQuery, SnapshotQueryKind, request};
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

impl SingleServer {
    /// Passes a snapshot or parts query to the server.
    pub(super) fn request_snapshot(&mut self, token: u64, request: &ClientRequest) {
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
        self.inbox.push(Input::request(token, request::Snapshot { query }));
    }

    /// Takes the reply to a snapshot query. Returns `None` if the parts must be read first.
    pub(super) fn handle_snapshot_reply(
        &mut self,
        cluster: &mut Cluster,
        token: u64,
        answer: Result<Result<SnapshotAnswer, StreamRejection>, Unavailable>,
    ) -> Checked<Option<Reply>> {
        let Some(execution) = self.executions.get_mut(&token) else { return Ok(None) };
        Ok(match answer {
            Ok(Ok(located)) => {
                execution.located = Some(Located::Snapshot(located));
                // Reading takes a while, and the parts may be gone before it is over.
                let delay_ms = cluster.random.below(40);
                self.after(cluster, delay_ms, Event::ServerFetch(token));
                None
            }
            Ok(Err(rejection)) => {
                if let ClientRequest::Commit { path, parts, .. } = &execution.request {
                    self.oracle.check_part_rejection(path, parts, &rejection)?;
                }
                if matches!(rejection, StreamRejection::UnknownPart { .. }) {
                    cluster.trace.cover("a part was gone when a snapshot was made of it");
                }
                Some(text_reply(false, rejection))
            }
            Err(unavailable) => Some(text_reply(false, unavailable)),
        })
    }

    /// Reads a snapshot's parts, to return them or to verify their digest before publishing.
    pub(super) fn fetch_objects(
        &mut self,
        cluster: &mut Cluster,
        token: u64,
        request: ClientRequest,
        located: SnapshotAnswer,
    ) -> Checked<Option<Reply>> {
        match (request, located) {
            (ClientRequest::Snapshot { path, .. }, SnapshotAnswer::Latest(scope)) => {
                cluster.trace.cover("a snapshot was read");
                match fetch_parts(cluster, &path, &scope.parts)? {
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
            (ClientRequest::Commit { path, publish, write, .. }, SnapshotAnswer::Parts(parts)) => {
                let digest_matches = match fetch_parts(cluster, &path, &parts)? {
                    Fetched::Unknown => return Ok(Some(text_reply(false, "the bytes could not be read"))),
                    Fetched::Gone => false,
                    Fetched::Bytes(bytes) => {
                        let mut hasher = SnapshotHasher::new(&publish.content_type);
                        hasher.update(&bytes);
                        hasher.finish() == publish.digest
                    }
                };
                let operation = Operation::PublishSnapshot(PublishSnapshot { digest_matches, ..publish });
                self.submit_write(cluster, token, write, path, operation);
                self.schedule_server_turn(cluster);
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// The text reply to a write that the SQLite extension's client never sends.
    pub(super) fn describe_write(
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
    pub(super) fn handle_control_reply(
        &mut self,
        cluster: &mut Cluster,
        request: &ClientRequest,
        answer: &Result<ControlAnswer, Unavailable>,
    ) -> Checked<Reply> {
        if let (ClientRequest::Control { order, operation }, Ok(ControlAnswer { result: Ok(_), .. })) =
            (request, answer)
        {
            if matches!(operation, highwater_control::Operation::RevokeKey { .. }) {
                cluster.trace.cover("a key was revoked");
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
    pub(super) fn observe_replies(&mut self, cluster: &mut Cluster, answers: &[(u64, Answer)]) -> Checked {
        for (token, answer) in answers {
            let Some(Execution { write, request, .. }) = self.executions.get(token) else { continue };
            match (answer, request) {
                (Answer::Write(answer), _) => {
                    let Some(write) = *write else { continue };
                    count_coverage(&mut cluster.trace, answer);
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

fn fetch_parts(cluster: &mut Cluster, path: &str, parts: &[SnapshotPart]) -> Checked<Fetched> {
    let mut bytes = Vec::new();
    for part in parts.iter().filter(|part| part.length > 0) {
        match server::probe(cluster).probe_object(path, part.object, part.length) {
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

fn text_reply(done: bool, words: impl ToString) -> Reply {
    Reply::Told { done, words: words.to_string() }
}

//! The cluster simulation's workload for forks: streams that share a prefix with a source stream.
//!
//! Creating a fork takes several writes, one of which places a *hold* on the source so that it keeps the shared bytes.
//! The workload delays, drops and repeats such steps, on top of the cluster's faults.
//!
//! At the end every surviving fork must read back intact, with every chunk of its snapshot, and deleting all streams
//! must leave no record.

use super::manifests::Manifests;
use super::streams::read;
use super::world::{Cluster, STREAM_GROUPS, Workload};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, Violation, hold};
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Millis, Offset, Random as _};
use highwater_node::api::route::group_of;
use highwater_node::shard::{Answer, Input, Proposal, SnapshotAnswer, SnapshotQuery, SnapshotQueryKind, request};
use highwater_stream::chunk::chunk_id;
use highwater_stream::fork::{ForkId, Grant, Layer, Progress, Request, Step};
use highwater_stream::{Create, ForkError, Operation, Outcome, StreamRejection};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Few enough that paths are reused while their cleanup is in flight.
const PATHS: u64 = 64;

/// A stream that a client tried to create. Its own bytes are the eight of its object key.
#[derive(Clone)]
struct PlannedStream {
    path: String,
    source: Option<u64>,
    bytes: Vec<u8>,
}

/// The fork workload.
#[derive(Default)]
pub struct Forks {
    planned: BTreeMap<u64, PlannedStream>,
    /// Acknowledged, and no delete was sent.
    alive: BTreeSet<u64>,
    /// Writes to send: when, and for which stream's creation.
    outbox: Vec<(u64, Option<u64>, String, Operation)>,
    in_flight: BTreeMap<u64, u64>,
    stopped: bool,
    /// If set, streams take snapshots, and forks inherit them.
    manifests: Option<Manifests>,
    /// Forks that will inherit a snapshot: those that are pending, and the grants of those that have a hold.
    begun: BTreeSet<u64>,
    grants: BTreeMap<u64, Grant>,
}

/// The fork workload with snapshots.
pub struct Branches(Forks);

impl Default for Branches {
    fn default() -> Self {
        Self(Forks { manifests: Some(Manifests::default()), ..Forks::default() })
    }
}

fn write(token: u64, path: &str, operation: Operation) -> Input<u64> {
    Input::request(token, Proposal::new(Millis(0), path.to_owned(), operation))
}

fn own_bytes(object: u64) -> Bytes {
    object.to_le_bytes().to_vec().into()
}

impl Forks {
    fn post(&mut self, cluster: &mut Cluster, stream: Option<u64>, path: &str, operation: Operation) {
        let delays: &[u64] = match cluster.random.below(20) {
            _ if self.stopped => &[0],
            0 | 1 => &[],
            2 => &[30_000],
            3 if stream.is_none() => &[0, 3_000],
            _ => &[0],
        };
        self.outbox
            .extend(delays.iter().map(|delay| (cluster.now() + delay, stream, path.to_owned(), operation.clone())));
    }

    fn request(&self, source: u64) -> Request {
        Request { source: self.planned[&source].path.clone(), ..Request::default() }
    }

    fn start(&mut self, cluster: &mut Cluster) {
        let chosen = cluster.pick(Vec::from_iter(self.alive.iter().copied())).filter(|_| cluster.chance(90));
        let (path, incarnation) =
            (format!("b/{}", cluster.random.below(PATHS)), Incarnation::issue(&mut cluster.random));
        let (object, mut bytes) = (incarnation.get(), Vec::new());
        let operation = match chosen {
            Some(victim) if self.alive.len() > 5 && cluster.chance(40) => {
                self.alive.remove(&victim);
                let delete = Operation::Delete { incarnation: Incarnation::new(victim) };
                return self.outbox.push((0, None, self.planned[&victim].path.clone(), delete));
            }
            Some(source) => {
                bytes = self.planned[&source].bytes.clone();
                bytes.truncate(bytes.len().saturating_sub(cluster.random.below(12) as usize));
                Step::Begin(incarnation, self.request(source)).into()
            }
            None => Operation::Create(Create::plain("text/plain", incarnation, own_bytes(object))),
        };
        bytes.extend(own_bytes(object));
        self.post(cluster, Some(object), &path, operation);
        self.planned.insert(object, PlannedStream { path, source: chosen, bytes });
    }

    fn start_snapshot(&mut self, cluster: &mut Cluster) {
        let Some(manifests) = &mut self.manifests else { return };
        let Some(stream) = cluster.pick(Vec::from_iter(self.alive.iter().copied())) else { return };
        let operation = manifests.begin(stream, &mut cluster.random);
        self.post(cluster, Some(stream), &self.planned[&stream].path.clone(), operation);
    }

    /// Takes the next step of a snapshot, or of a fork that inherits one. Returns whether the result was of such a step.
    fn continue_snapshot(
        &mut self,
        cluster: &mut Cluster,
        object: u64,
        result: &Result<Outcome, StreamRejection>,
    ) -> bool {
        let Some(manifests) = &mut self.manifests else { return false };
        let PlannedStream { path, source, bytes } = self.planned[&object].clone();
        match (result, source) {
            (Ok(Outcome::PartStaged { .. }), _) => {
                let publish = manifests.publish(object, &mut cluster.random);
                self.post(cluster, Some(object), &path, publish);
            }
            (Ok(Outcome::Published { snapshot, .. }), _) => {
                cluster.trace.count(if snapshot.offset == Offset(0) { "manifest published" } else { "whole snapshot" });
                manifests.latest.insert(object, snapshot.digest);
            }
            (Err(StreamRejection::SnapshotConflict { latest, incarnation }), _) => {
                cluster.trace.count("stale snapshot rejected");
                manifests.latest.extend(latest.map(|latest| (incarnation.get(), latest.digest)));
            }
            // The first such result is that of Begin, and the second that of Stage.
            (Ok(Outcome::Fork(Progress::Pending(_))), Some(source)) if self.begun.insert(object) => {
                let snapshot = manifests.latest.get(&source).copied();
                manifests.latest.insert(object, snapshot.unwrap_or(Digest::of(b"none")));
                let offset = Offset(bytes.len() as u64 - 8);
                let incarnation = Incarnation::new(source).expect("it was issued");
                let step = Step::HoldChunks { fork: ForkId { path, object }, offset, incarnation, snapshot };
                self.post(cluster, Some(object), &self.request(source).source, step.into());
            }
            (Ok(Outcome::Fork(Progress::Held(grant))), _) => {
                self.grants.insert(object, grant.clone());
                let step = Box::new(Step::Stage(object, Incarnation::issue(&mut cluster.random)));
                self.post(cluster, Some(object), &path, Operation::Fork { step, body: own_bytes(object) });
            }
            (Ok(Outcome::Fork(Progress::Pending(_))), Some(source)) => {
                let head = (Offset(0), manifests.latest[&object]);
                let step =
                    Box::new(Step::CommitStaged(object, self.request(source), self.grants[&object].clone(), head));
                self.post(cluster, Some(object), &path, Operation::Fork { step, body: own_bytes(object) });
            }
            _ => return false,
        }
        true
    }

    fn query(
        &mut self,
        cluster: &mut Cluster,
        path: &str,
        about: SnapshotQueryKind,
    ) -> Result<Option<SnapshotAnswer>, Violation> {
        let question = SnapshotQuery { path: path.to_owned(), incarnation: None, about };
        cluster.call(
            self,
            group_of(path, STREAM_GROUPS).0,
            |token| Input::request(token, request::Snapshot { query: question.clone() }),
            |_, answer| match answer {
                Answer::Snapshot(found) => found.ok().map(Result::ok),
                _ => None,
            },
        )
    }

    fn read_object(
        &mut self,
        cluster: &mut Cluster,
        path: &str,
        object: u64,
        range: Range<u64>,
    ) -> Result<Vec<u8>, Violation> {
        cluster.call(
            self,
            group_of(path, STREAM_GROUPS).0,
            |token| Input::request(token, request::Locate { path: path.to_owned(), object, range: range.clone() }),
            |threadless, answer| match answer {
                Answer::Located(Ok(located)) => threadless.fetch_object(&located).ok().map(Vec::from),
                _ => None,
            },
        )
    }

    /// Reads each chunk of a stream's manifest, from the stream or through the holds of its ancestors.
    fn verify_chunks(&mut self, cluster: &mut Cluster, path: &str) -> Checked {
        let Some(SnapshotAnswer::Latest(scope)) = self.query(cluster, path, SnapshotQueryKind::Latest(Offset(0)))?
        else {
            return Ok(());
        };
        let chunks = self.manifests.as_ref().map(|manifests| manifests.chunks(Some(scope.head.digest)));
        for chunk in chunks.unwrap_or_default() {
            let lost = || Invariant::AcknowledgedIsThere.violation(format!("{path} lost the chunk {chunk:?}"));
            let mut holder = path.to_owned();
            let mut fork = None;
            let part = loop {
                match self.query(cluster, &holder, SnapshotQueryKind::Chunk(chunk_id(&chunk), fork))? {
                    Some(SnapshotAnswer::Chunk(Some(part), _)) => break part,
                    Some(SnapshotAnswer::Chunk(None, Layer { object, origin: Some(origin) })) => {
                        cluster.trace.count("inherited chunk read");
                        fork = Some(ForkId { path: holder, object });
                        holder = origin.source;
                    }
                    _ => return Err(lost()),
                }
            };
            if self.read_object(cluster, &holder, part.object, 0..part.length)? != chunk {
                return Err(lost());
            }
        }
        Ok(())
    }

    /// The first `end` bytes of a stream, through the holds of its ancestors.
    fn fetch(
        &mut self,
        cluster: &mut Cluster,
        path: &str,
        Layer { object, origin }: Layer,
        end: u64,
    ) -> Result<Vec<u8>, Violation> {
        let mut bytes = Vec::new();
        if let Some(origin) = origin {
            let about = SnapshotQueryKind::SourceOf(ForkId { path: path.to_owned(), object });
            let Some(SnapshotAnswer::SourceOf(layer)) = self.query(cluster, &origin.source, about)? else {
                return Err(Invariant::AcknowledgedIsThere.violation(format!("{path} lost its source")));
            };
            bytes = self.fetch(cluster, &origin.source, layer, end.min(origin.offset.0))?;
            cluster.trace.count("inherited bytes read");
        }
        let from = bytes.len() as u64;
        bytes.extend(self.read_object(cluster, path, object, from..end)?);
        Ok(bytes)
    }

    fn verify_and_delete(&mut self, cluster: &mut Cluster, path: &str) -> Checked {
        let group = group_of(path, STREAM_GROUPS).0;
        let found = cluster.call(
            self,
            group,
            |token| read(token, path, 0, true),
            |_, answer| match answer {
                Answer::Read(found) => found.ok(),
                _ => None,
            },
        )?;
        let (object, origin, end) = match found {
            Ok(located) => (located.incarnation.get(), None, located.next),
            Err(StreamRejection::Inherited(found)) => (found.0.object, Some(found.1), found.0.next),
            Err(_) => return Ok(()),
        };
        let bytes = self.fetch(cluster, path, Layer { object, origin }, end.0)?;
        hold(Invariant::AcknowledgedIsThere, bytes == self.planned[&object].bytes, || {
            format!("{path} reads {bytes:?}")
        })?;
        if self.manifests.is_some() {
            self.verify_chunks(cluster, path)?;
        }
        self.alive.remove(&object);
        let delete = |token| write(token, path, Operation::Delete { incarnation: None });
        cluster.call(self, group, delete, |_, answer| matches!(answer, Answer::Write(Ok(_))).then_some(()))
    }
}

impl Workload for Forks {
    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        for (path, step) in Vec::from_iter(cluster.up.values_mut().flat_map(|process| process.threadless.cleanups())) {
            cluster.trace.count("cleanup by the sweep");
            self.post(cluster, None, &path, step.into());
        }
        if !self.stopped && cluster.chance(25) {
            self.start(cluster);
        }
        if !self.stopped && self.manifests.is_some() && cluster.chance(50) {
            self.start_snapshot(cluster);
        }
        let now = cluster.now();
        for (_, stream, path, operation) in self.outbox.extract_if(.., |(at, ..)| *at <= now || self.stopped) {
            if let Some(node) = cluster.leader(group_of(&path, STREAM_GROUPS).0) {
                let token = cluster.request(node, |token| write(token, &path, operation));
                self.in_flight.extend(stream.map(|stream| (token, stream)));
            }
        }
        Ok(())
    }

    fn response(&mut self, cluster: &mut Cluster, _: u64, token: u64, answer: Answer) -> Checked {
        let stream = self.in_flight.remove(&token).map(|object| (object, self.planned[&object].clone()));
        let Answer::Write(Ok(written)) = answer else { return Ok(()) };
        if stream.as_ref().is_some_and(|(object, _)| self.continue_snapshot(cluster, *object, &written.result)) {
            return Ok(());
        }
        match (written.result, stream) {
            (Ok(Outcome::Fork(Progress::Cleanup(steps))), _) => {
                steps.into_iter().for_each(|(path, step)| self.post(cluster, None, &path, step.into()))
            }
            (
                Ok(Outcome::Fork(Progress::Pending(_))),
                Some((object, PlannedStream { path, source: Some(source), bytes })),
            ) => {
                let (offset, incarnation) = (Some(Offset(bytes.len() as u64 - 8)), Incarnation::new(source));
                let step = Step::Hold { fork: ForkId { path, object }, offset, incarnation, content_type: None };
                self.post(cluster, Some(object), &self.request(source).source, step.into());
            }
            (
                Ok(Outcome::Fork(Progress::Held(grant))),
                Some((object, PlannedStream { path, source: Some(source), .. })),
            ) => {
                let step = Box::new(Step::Commit(object, self.request(source), grant));
                self.post(cluster, Some(object), &path, Operation::Fork { step, body: own_bytes(object) });
            }
            (Ok(Outcome::Created(_)), Some((object, _))) => _ = self.alive.insert(object),
            (Err(StreamRejection::Fork(ForkError::Aborted)), _) => cluster.trace.count("late commit rejected"),
            (Err(StreamRejection::Fork(ForkError::PathReserved)), _) => cluster.trace.count("deleted source kept"),
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        // Long enough for pending forks to time out and for deleted sources to audit their holds.
        cluster.run_for(32_000, self)?;
        self.stopped = true;
        cluster.run_for(2_000, self)?;
        (0..PATHS).try_for_each(|number| self.verify_and_delete(cluster, &format!("b/{number}")))?;
        hold(Invariant::AcknowledgedIsThere, self.alive.is_empty(), || format!("missing: {:?}", self.alive))?;
        for _ in 0..600 {
            let mut cores = cluster.up.values().map(|process| process.threadless.core());
            if cores.all(|core| core.stored_bytes("b") == 0 && core.status().iter().all(|group| group.streams == 0)) {
                return Ok(());
            }
            cluster.run_for(1_000, self)?;
        }
        Err(Invariant::Heals.violation("records of deleted forks or sources remain".to_owned()))
    }
}

impl Workload for Branches {
    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        self.0.act(cluster)
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        self.0.response(cluster, node, token, answer)
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        self.0.finish(cluster)
    }
}

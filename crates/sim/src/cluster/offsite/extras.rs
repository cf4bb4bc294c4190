//! The forks and the PDS that some scenarios have besides orders and jobs.

use crate::cluster::pds_workload::Pds;
use crate::cluster::recovery::NoClients;
use crate::cluster::streams::read;
use crate::cluster::world::{Cluster, STREAM_GROUPS};
use crate::invariants::{Checked, Invariant};
use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{Clock, Incarnation, Millis};
use highwater_disk::SimDisk;
use highwater_host::{Dependencies, Verified};
use highwater_node::api::route::group_of;
use highwater_node::shard::{Answer, Input, Proposal, SnapshotAnswer, SnapshotQuery, SnapshotQueryKind, request};
use highwater_stream::fork::{ForkId, Progress, Request, Step};
use highwater_stream::{Outcome, StreamRejection};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Extras {
    pub pds: Pds,
    /// The paths of all forks that were begun.
    pub forks: Vec<String>,
    pub acknowledged_forks: BTreeSet<String>,
    /// By token.
    pending: BTreeMap<u64, (ForkId, Request)>,
}

impl Extras {
    pub fn begin_fork(&mut self, cluster: &mut Cluster, source: &str) {
        let path = format!("f/{}", self.forks.len());
        let request = Request { source: source.to_owned(), ..Request::default() };
        let step = Step::Begin(Incarnation::issue(&mut cluster.random), request.clone());
        self.forks.push(path.clone());
        self.send(cluster, path.clone(), step, (ForkId { path, object: 0 }, request));
    }

    fn send(&mut self, cluster: &mut Cluster, path: String, step: Step, fork: (ForkId, Request)) {
        if let Some(node) = cluster.leader(group_of(&path, STREAM_GROUPS).0) {
            let input = |token| Input::request(token, Proposal::new(Millis(0), path, step.into()));
            self.pending.insert(cluster.request(node, input), fork);
        }
    }

    pub fn continue_fork(&mut self, cluster: &mut Cluster, token: u64, answer: &Answer) {
        let (Some((mut fork, request)), Answer::Write(Ok(written))) = (self.pending.remove(&token), answer) else {
            return;
        };
        match &written.result {
            Ok(Outcome::Fork(Progress::Pending(object))) => {
                fork.object = *object;
                let step = Step::Hold { fork: fork.clone(), offset: None, incarnation: None, content_type: None };
                self.send(cluster, request.source.clone(), step, (fork, request));
            }
            Ok(Outcome::Fork(Progress::Held(grant))) => {
                let step = Step::Commit(fork.object, request.clone(), grant.clone());
                self.send(cluster, fork.path.clone(), step, (fork, request));
            }
            Ok(Outcome::Created(_)) => drop(self.acknowledged_forks.insert(fork.path)),
            _ => {}
        }
    }

    /// The newest firehose event that is acknowledged.
    pub fn firehose_seq(&self) -> u64 {
        self.pds.clients.serving().map_or(0, |host| host.state(|state| state.sequence.ceiling()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Content {
    Absent,
    Unreadable,
    Bytes(Bytes),
}

/// Reads a stream, or a fork that has no bytes of its own.
pub(super) fn read_stream(cluster: &mut Cluster, path: &str) -> Checked<Content> {
    let own = cluster.call(
        &mut NoClients,
        group_of(path, STREAM_GROUPS).0,
        |token| read(token, path, 0, true),
        |node, answer| match answer {
            Answer::Read(Ok(found)) => Some(found.map(|located| node.fetch(located))),
            _ => None,
        },
    )?;
    let (scope, origin) = match own {
        Ok(fetched) => return Ok(fetched.map_or(Content::Unreadable, |read| Content::Bytes(read.body))),
        Err(StreamRejection::Inherited(found)) => *found,
        Err(_) => return Ok(Content::Absent),
    };
    let group = group_of(&origin.source, STREAM_GROUPS).0;
    let about = SnapshotQueryKind::SourceOf(ForkId { path: path.to_owned(), object: scope.object });
    let query = |token| {
        Input::request(
            token,
            request::Snapshot {
                query: SnapshotQuery { path: origin.source.clone(), incarnation: None, about: about.clone() },
            },
        )
    };
    let source = cluster.call(&mut NoClients, group, query, |_, answer| match answer {
        Answer::Snapshot(found) => found.ok(),
        _ => None,
    })?;
    let Ok(SnapshotAnswer::SourceOf(layer)) = source else { return Ok(Content::Unreadable) };
    let locate = |token| {
        Input::request(
            token,
            request::Locate { path: origin.source.clone(), object: layer.object, range: 0..origin.offset.0 },
        )
    };
    cluster.call(&mut NoClients, group, locate, |node, answer| match answer {
        Answer::Located(Ok(located)) => Some(node.fetch_object(&located).map_or(Content::Unreadable, Content::Bytes)),
        _ => None,
    })
}

struct StoppedClock(Millis);

impl Clock for StoppedClock {
    fn wall(&self) -> Millis {
        self.0
    }

    fn monotonic(&self) -> u64 {
        0
    }
}

/// Checks every record, signature, event and blob of the PDS that was restored from `original` onto `disk`.
pub(super) fn verify_pds(original: &Cluster, disk: &SimDisk) -> Checked<Verified> {
    let clock = Arc::new(StoppedClock(original.pds_time()));
    let dependencies =
        Dependencies { disk: Arc::new(disk.clone()), clock, random: Box::new(SplitMix::new(1)), sealer: None };
    let options = original.pds.options.clone().expect("the run has a PDS");
    highwater_host::verify(options, dependencies)
        .map_err(|error| Invariant::BackupRestores.violation(error.to_string()))
}

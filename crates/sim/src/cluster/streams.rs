//! The cluster simulation's stream workload: appends and reads through any leader, and checks the responses against one
//! history per stream. A *token* is a request's unique ID.

use super::world::{Cluster, EPOCH, STREAM_GROUPS, Workload};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::{Incarnation, Millis, Offset, Random as _};
use highwater_node::api::route::group_of;
use highwater_node::shard::{Answer, Input, Proposal, request};
use highwater_node::{ReadAnswer, ReadRequest, Unavailable};
use highwater_stream::{Append, Create, Expiry, Operation, Outcome, ReadFrom};
use std::collections::{BTreeMap, BTreeSet};

const PATHS: [&str; 4] = ["b/a", "b/b", "b/c", "b/d"];
const CONTENT_TYPE: &str = "application/octet-stream";

/// The stream workload. Each append is the eight bytes of its request's token.
#[derive(Default)]
pub struct Streams {
    /// For each created stream, the token that was acknowledged or read at each offset.
    known: BTreeMap<&'static str, BTreeMap<u64, u64>>,
    seen: BTreeSet<u64>,
    rejected: BTreeSet<u64>,
    /// Requests in flight: the stream, and where a linearizable read must at least end.
    pending: BTreeMap<u64, (&'static str, u64)>,
    stopped: bool,
}

pub(super) fn read(token: u64, path: &str, from: u64, leader: bool) -> Input<u64> {
    let (path, from) = (path.to_owned(), ReadFrom::At(Offset(from)));
    Input::request(
        token,
        request::Read {
            request: ReadRequest { path, incarnation: None, from, length_max: u64::MAX, leader, wait_ms: None },
        },
    )
}

impl Streams {
    fn end(&self, path: &str) -> Option<u64> {
        Some(self.known.get(path)?.keys().last().map_or(0, |offset| offset + 8))
    }

    fn observe_record(&mut self, path: &'static str, offset: u64, token: u64) -> Checked {
        let what = || format!("{path} has append {token} at {offset}");
        match self.known.entry(path).or_default().insert(offset, token) {
            Some(before) => hold(Invariant::AcknowledgedIsThere, before == token, what),
            None => hold(Invariant::NothingUnwritten, self.seen.insert(token) && !self.rejected.contains(&token), what),
        }
    }

    fn observe_read(&mut self, path: &'static str, read: &ReadAnswer) -> Checked {
        let mut records = (read.start.0..).step_by(8).zip(read.body.as_chunks().0);
        records.try_for_each(|(offset, token)| self.observe_record(path, offset, u64::from_le_bytes(*token)))
    }
}

impl Workload for Streams {
    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        let path = PATHS[cluster.random.below(4) as usize];
        let Some(node) = cluster.leader(group_of(path, STREAM_GROUPS).0).filter(|_| !self.stopped) else {
            return Ok(());
        };
        let (end, kind, incarnation) =
            (self.end(path), cluster.random.below(5), Incarnation::issue(&mut cluster.random));
        let write = |token, operation| Input::request(token, Proposal::new(Millis(0), path.to_owned(), operation));
        // No run lasts a quarter of an hour, so only a wrong clock can end the stream.
        let create = Create {
            expiry: Some(Expiry::At(EPOCH.plus(15 * 60_000))),
            ..Create::plain(CONTENT_TYPE, incarnation, Bytes::new())
        };
        let token = cluster.request(node, |token| match (end, kind) {
            (None, _) => write(token, Operation::Create(create)),
            (Some(end), 0) => read(token, path, end.saturating_sub(64), true),
            (Some(end), 1) => read(token, path, end, false),
            _ => write(token, Operation::Append(Append::plain(CONTENT_TYPE, token.to_le_bytes().to_vec().into()))),
        });
        self.pending.insert(token, (path, end.unwrap_or(0)));
        Ok(())
    }

    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked {
        let Some((path, end)) = self.pending.remove(&token) else { return Ok(()) };
        match answer {
            Answer::Write(Ok(written)) => match written.result {
                Ok(Outcome::Appended { start, .. }) => {
                    cluster.trace.count("append acknowledged");
                    self.observe_record(path, start.0, token)?;
                }
                Ok(_) => _ = self.known.entry(path).or_default(),
                Err(rejection) => return Err(Invariant::AcknowledgedIsThere.violation(format!("{path}: {rejection}"))),
            },
            Answer::Write(Err(Unavailable::OutcomeUnknown { .. })) => cluster.trace.count("outcome unknown"),
            Answer::Write(Err(_)) => _ = self.rejected.insert(token),
            Answer::Read(Ok(located)) => {
                let current = located.as_ref().is_ok_and(|located| located.next.0 >= end);
                hold(Invariant::ReadsAreCurrent, current, || {
                    format!("node {node}: {path} had reached {end}: {located:?}")
                })?;
                if let Some(read) = located.ok().and_then(|located| cluster.up[&node].threadless.fetch(located).ok()) {
                    self.observe_read(path, &read)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.stopped = true;
        cluster.run_for(2_000, self)?;
        let mut bytes = [0; STREAM_GROUPS as usize];
        for path in PATHS {
            let group = group_of(path, STREAM_GROUPS).0;
            let whole = cluster.call(
                self,
                group,
                |token| read(token, path, 0, true),
                |threadless, answer| match answer {
                    Answer::Read(Ok(Ok(located))) => threadless.fetch(located).ok(),
                    _ => None,
                },
            )?;
            self.observe_read(path, &whole)?;
            hold(Invariant::AcknowledgedIsThere, Some(whole.next.0) == self.end(path), || {
                format!("{path} ends at {:?}", whole.next)
            })?;
            bytes[group as usize] += whole.next.0;
        }
        cluster.up.iter().try_for_each(|(node, process)| {
            let core = process.threadless.core();
            let expected: u64 = (0..STREAM_GROUPS)
                .filter(|group| core.placement(*group).contains(*node))
                .map(|group| bytes[group as usize])
                .sum();
            let agrees = core.stored_bytes("b") == expected && process.threadless.scrub().faults.is_empty();
            hold(Invariant::ReplicasAgree, agrees, || {
                format!("node {node} holds {} of {expected} bytes", core.stored_bytes("b"))
            })
        })
    }
}

//! An application behind capture's gate, whose machine is wiped now and then while the cluster fails.
//!
//! Capture's state machine, its judgment of evidence, its lock protocol and the gate's decision are production code, and
//! `host` performs their outputs on a model of the files. The mirror is a list of row IDs, which is appended to a stream;
//! the database simulation covers the real engine and replicator.

mod host;
#[doc(hidden)]
pub mod wal;

pub use wal::check_capture_locks;

use super::streams::read;
use super::world::{Cluster, STREAM_GROUPS, Workload};
use crate::detection::begin_final_check;
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::{Incarnation, Millis, Random as _};
use highwater_node::api::route::group_of;
use highwater_node::shard::{Answer, Input, Proposal};
use highwater_sqlite::capture::hold::{Decision, Hold, Progress};
use highwater_stream::{Append, Create, Operation, Outcome};
use host::Host;
use std::collections::BTreeSet;

const PATH: &str = "b/captured";
const CONTENT_TYPE: &str = "application/octet-stream";
const GATE_TIMEOUT_MS: u64 = 1_000;
const REQUEST_TIMEOUT_MS: u64 = 1_500;
/// Unsent rows at which the mirror takes no more.
const BACKLOG_MAX: usize = 12;

/// The capture workload.
#[derive(Default)]
pub struct Captured {
    site: Site,
    last_row: u64,
    /// Rows that a client has seen.
    confirmed: BTreeSet<u64>,
    is_created: bool,
    is_finishing: bool,
}

/// What a wipe loses.
#[derive(Default)]
struct Site {
    host: Host,
    /// Each with the number of the host's rows that it shows.
    responses: Vec<(Hold, usize)>,
    acknowledged_lsn: u64,
    in_flight: Option<Request>,
}

struct Request {
    id: u64,
    lsn: u64,
    sent_ms: u64,
}

fn group() -> u32 {
    group_of(PATH, STREAM_GROUPS).0
}

impl Captured {
    fn has_room(&self) -> bool {
        self.site.host.mirror.len() - (self.site.acknowledged_lsn as usize) < BACKLOG_MAX
    }

    fn run_application(&mut self, cluster: &mut Cluster) -> Checked {
        match cluster.random.below(400) {
            0 | 1 => {
                if !self.site.responses.is_empty() {
                    cluster.trace.count("wiped with held responses");
                }
                self.site = Site { host: Host::new(cluster.now()), ..Site::default() };
            }
            2 => self.restart(cluster),
            3 | 4 => self.site.host.finish(cluster),
            _ => {}
        }
        self.site.host.run_application(cluster, &mut self.last_row)?;
        if cluster.chance(30) { self.respond(cluster) } else { Ok(()) }
    }

    /// Capture starts again on the same files.
    fn restart(&mut self, cluster: &Cluster) {
        self.site.responses.clear();
        self.site.host.restart(cluster.now());
    }

    fn respond(&mut self, cluster: &mut Cluster) -> Checked {
        let ticket = self.site.host.ticket(cluster, self.has_room())?;
        self.site.responses.push((Hold::new(ticket, GATE_TIMEOUT_MS), self.site.host.rows.len()));
        Ok(())
    }

    fn run_gate(&mut self, cluster: &mut Cluster) -> Checked {
        let Site { host, responses, acknowledged_lsn, .. } = &mut self.site;
        let acknowledged_lsn = *acknowledged_lsn;
        let progress = Progress { acknowledged_lsn, acknowledged_bytes: 8 * acknowledged_lsn, ..host.progress() };
        for (mut held, shown) in std::mem::take(responses) {
            match held.step(cluster.now(), progress) {
                Decision::Release => {
                    cluster.trace.count("response released");
                    // Checked at once, because a wipe at this very moment is rare.
                    hold(Invariant::ConfirmedSurvives, shown as u64 <= acknowledged_lsn, || {
                        format!("a response shows {shown} rows, of which the stream has {acknowledged_lsn}")
                    })?;
                    self.confirmed.extend(&host.rows[..shown]);
                }
                Decision::Reset => cluster.trace.count("connection reset"),
                Decision::AwaitLog | Decision::AwaitStream(_) => responses.push((held, shown)),
            }
        }
        Ok(())
    }

    fn replicate(&mut self, cluster: &mut Cluster) {
        let Site { host, acknowledged_lsn, in_flight, .. } = &mut self.site;
        in_flight.take_if(|request| cluster.now() > request.sent_ms + REQUEST_TIMEOUT_MS);
        let unsent = &host.mirror[*acknowledged_lsn as usize..];
        let Some(node) = cluster.leader(group()).filter(|_| in_flight.is_none() && !unsent.is_empty()) else { return };
        let operation = if self.is_created {
            Operation::Append(Append::plain(CONTENT_TYPE, unsent.iter().flat_map(|row| row.to_le_bytes()).collect()))
        } else {
            Operation::Create(Create::plain(CONTENT_TYPE, Incarnation::issue(&mut cluster.random), Bytes::new()))
        };
        let id = cluster.request(node, |id| Input::request(id, Proposal::new(Millis(0), PATH.to_owned(), operation)));
        *in_flight = Some(Request { id, lsn: host.mirror.len() as u64, sent_ms: cluster.now() });
    }
}

impl Workload for Captured {
    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        if self.is_finishing {
            self.respond(cluster)?;
        } else {
            self.run_application(cluster)?;
        }
        self.site.host.run_worker(cluster, self.has_room(), !self.is_finishing)?;
        if self.site.host.progress().is_stopped {
            self.restart(cluster);
        }
        self.replicate(cluster);
        self.run_gate(cluster)
    }

    fn response(&mut self, _cluster: &mut Cluster, _node: u64, id: u64, answer: Answer) -> Checked {
        let Some(request) = self.site.in_flight.take_if(|request| request.id == id) else { return Ok(()) };
        let Answer::Write(Ok(written)) = answer else { return Ok(()) };
        match written.result {
            Ok(Outcome::Appended { .. }) => self.site.acknowledged_lsn = request.lsn,
            Ok(_) => self.is_created = true,
            Err(rejection) => return Err(Invariant::AcknowledgedIsThere.violation(format!("{PATH}: {rejection}"))),
        }
        Ok(())
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.is_finishing = true;
        // Only a change that nothing explains needs an operator.
        if self.site.host.needs_restart() {
            self.restart(cluster);
        }
        self.site.host.write_last_row(&mut self.last_row)?;
        cluster.run_for(6_000, self)?;
        hold(Invariant::Heals, self.confirmed.contains(&self.last_row), || {
            "the gate still holds responses".to_owned()
        })?;
        let stream = cluster.call(
            self,
            group(),
            |id| read(id, PATH, 0, true),
            |threadless, answer| match answer {
                Answer::Read(Ok(Ok(located))) => threadless.fetch(located).ok(),
                _ => None,
            },
        )?;
        let stored = BTreeSet::from_iter(stream.body.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let lost = Vec::from_iter(self.confirmed.difference(&stored));
        hold(Invariant::ConfirmedSurvives, lost.is_empty(), || format!("clients saw rows {lost:?}, which are lost"))
    }
}

//! An application behind capture's gate, whose machine is wiped now and then while the cluster fails.
//!
//! The lock protocol and the gate's decision are production code. The mirror is a list of row IDs, which is appended to
//! a stream; the database simulation covers the real engine and replicator.

mod wal;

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
use std::collections::BTreeSet;
use wal::{STEPS, Step, Wal};

const PATH: &str = "b/captured";
const CONTENT_TYPE: &str = "application/octet-stream";
const GATE_TIMEOUT_MS: u64 = 1_000;
const REQUEST_TIMEOUT_MS: u64 = 1_500;
const STEPS_PER_TURN: u32 = 12;

/// The capture workload.
#[derive(Default)]
pub struct Captured {
    machine: Machine,
    last_row: u64,
    /// Rows that a client has seen.
    confirmed: BTreeSet<u64>,
    is_created: bool,
    is_finishing: bool,
}

/// What a wipe loses.
#[derive(Default)]
struct Machine {
    wal: Wal,
    /// The row of each frame in the `-wal`.
    frames: Vec<u64>,
    /// Committed rows that no response has shown yet.
    unreported: Vec<u64>,
    /// Every row that was copied. Their number is the ticket, and those up to `logged_lsn` are the mirror.
    copied: Vec<u64>,
    progress: Progress,
    responses: Vec<(Hold, Vec<u64>)>,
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
    fn step(&mut self, cluster: &mut Cluster, step: Step) -> Checked {
        let machine = &mut self.machine;
        let before = machine.wal;
        machine.wal.step(step).map_err(|why| Invariant::RestoreEqualsDatabase.violation(why))?;
        if step == Step::Commit {
            self.last_row += 1;
            machine.frames.push(self.last_row);
            machine.unreported.push(self.last_row);
        } else if machine.wal.frames < before.frames {
            cluster.trace.count("captured WAL reset");
            machine.frames.clear();
        } else {
            machine.copied.extend(&machine.frames[before.copied as usize..machine.wal.copied as usize]);
        }
        Ok(())
    }

    fn run_application(&mut self, cluster: &mut Cluster) -> Checked {
        if cluster.random.below(100) == 0 {
            if !self.machine.responses.is_empty() {
                cluster.trace.count("wiped with held responses");
            }
            self.machine = Machine::default();
        }
        for _ in 0..STEPS_PER_TURN {
            let step = STEPS[cluster.random.below(STEPS.len() as u64) as usize];
            // These two keep a reset from happening, so they must be rarer than the steps that lead to one.
            if !matches!(step, Step::Commit | Step::Recover) || cluster.chance(20) {
                self.step(cluster, step)?;
            }
        }
        if cluster.chance(30) { self.respond(cluster) } else { Ok(()) }
    }

    fn respond(&mut self, cluster: &mut Cluster) -> Checked {
        self.step(cluster, Step::Read)?;
        let Machine { copied, unreported, responses, .. } = &mut self.machine;
        responses.push((Hold::new(copied.len() as u64, GATE_TIMEOUT_MS), std::mem::take(unreported)));
        Ok(())
    }

    fn run_gate(&mut self, cluster: &mut Cluster) {
        for (mut held, rows) in std::mem::take(&mut self.machine.responses) {
            match held.step(cluster.now(), self.machine.progress) {
                Decision::Release => {
                    cluster.trace.count("response released");
                    self.confirmed.extend(rows);
                }
                Decision::Reset => {
                    cluster.trace.count("connection reset");
                    // A later read shows them.
                    self.machine.unreported.extend(rows);
                }
                Decision::AwaitLog | Decision::AwaitStream(_) => self.machine.responses.push((held, rows)),
            }
        }
    }

    fn replicate(&mut self, cluster: &mut Cluster) {
        let Machine { copied, progress, in_flight, .. } = &mut self.machine;
        if cluster.chance(60) {
            progress.logged_ticket = copied.len() as u64;
            progress.logged_lsn = progress.logged_ticket;
        }
        in_flight.take_if(|request| cluster.now() > request.sent_ms + REQUEST_TIMEOUT_MS);
        let unsent = &copied[progress.acknowledged_lsn as usize..progress.logged_lsn as usize];
        let Some(node) = cluster.leader(group()).filter(|_| in_flight.is_none() && !unsent.is_empty()) else { return };
        let operation = if self.is_created {
            Operation::Append(Append::plain(CONTENT_TYPE, unsent.iter().flat_map(|row| row.to_le_bytes()).collect()))
        } else {
            Operation::Create(Create::plain(CONTENT_TYPE, Incarnation::issue(&mut cluster.random), Bytes::new()))
        };
        let id = cluster.request(node, |id| Input::request(id, Proposal::new(Millis(0), PATH.to_owned(), operation)));
        *in_flight = Some(Request { id, lsn: progress.logged_lsn, sent_ms: cluster.now() });
    }
}

impl Workload for Captured {
    fn act(&mut self, cluster: &mut Cluster) -> Checked {
        if self.is_finishing {
            self.respond(cluster)?;
        } else {
            self.run_application(cluster)?;
        }
        self.replicate(cluster);
        self.run_gate(cluster);
        Ok(())
    }

    fn response(&mut self, _cluster: &mut Cluster, _node: u64, id: u64, answer: Answer) -> Checked {
        let Some(request) = self.machine.in_flight.take_if(|request| request.id == id) else { return Ok(()) };
        let Answer::Write(Ok(written)) = answer else { return Ok(()) };
        match written.result {
            Ok(Outcome::Appended { .. }) => {
                self.machine.progress.acknowledged_lsn = request.lsn;
                self.machine.progress.acknowledged_bytes = 8 * request.lsn;
            }
            Ok(_) => self.is_created = true,
            Err(rejection) => return Err(Invariant::AcknowledgedIsThere.violation(format!("{PATH}: {rejection}"))),
        }
        Ok(())
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Checked {
        begin_final_check();
        self.is_finishing = true;
        self.step(cluster, Step::Commit)?;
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

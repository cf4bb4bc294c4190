//! The application's machine: a model of its files, on which the outputs of capture's state machine are performed.
//!
//! Each commit adds one row, and is one frame. Jobs last several turns and can fail, so that commits, checkpoints and
//! responses fall between their start and their end.

use super::wal::{Step, Wal};
use crate::cluster::world::Cluster;
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Random as _;
use highwater_sqlite::capture::evidence::Evidence;
use highwater_sqlite::capture::hold::Progress;
use highwater_sqlite::capture::machine::{Input, Job, Machine, Outcome, Output};
use std::ops::Range;

const STEPS_PER_TURN: u32 = 12;
const APPLICATION_STEPS: [Step; 7] = [
    Step::Commit,
    Step::Reset,
    Step::BeginCheckpoint,
    Step::BeginPartialCheckpoint,
    Step::EndCheckpoint,
    Step::KillCheckpoint,
    Step::Recover,
];
/// The last two exceed what a connection of the gate logs, and what is copied.
const FRAME_BYTES: [u64; 6] = [4_120, 4_120, 4_120, 4_120, 7 << 20, 9 << 20];

/// A writer that ignores the wal-index.
#[derive(Clone, Copy)]
struct UnlockedWriter {
    has_ended: bool,
}

struct Running {
    job: Job,
    /// The rows that it logs. A comparison has none until it gets the locks.
    rows: Option<Range<usize>>,
}

pub(super) struct Host {
    machine: Machine,
    started_ms: u64,
    wal: Wal,
    /// Every row that the application can show.
    pub rows: Vec<u64>,
    /// The last of them, if an unlocked writer has committed them.
    unpublished: usize,
    unlocked_writer: Option<UnlockedWriter>,
    /// The database file was written outside a checkpoint.
    is_touched: bool,
    /// That has changed the last row, and the application writes no more.
    is_altered: bool,
    /// The rows of the frames that wait for a job.
    queued: Range<usize>,
    running: Option<Running>,
    pub mirror: Vec<u64>,
}

impl Default for Host {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Host {
    /// A machine without a database.
    pub fn new(now_ms: u64) -> Self {
        let mut wal = Wal::default();
        wal.detach();
        Self {
            machine: Machine::unopened(),
            started_ms: now_ms,
            wal,
            rows: Vec::new(),
            unpublished: 0,
            unlocked_writer: None,
            is_touched: false,
            is_altered: false,
            queued: 0..0,
            running: None,
            mirror: Vec::new(),
        }
    }

    /// Continues after a start that has kept the file.
    pub fn restart(&mut self, now_ms: u64) {
        let rows = std::mem::take(&mut self.rows);
        *self = Self {
            machine: Machine::following(rows.len() as u64),
            wal: Wal::default(),
            queued: rows.len()..rows.len(),
            mirror: rows.clone(),
            rows,
            ..Self::new(now_ms)
        };
    }

    pub fn needs_restart(&self) -> bool {
        self.is_altered || self.machine.is_finishing()
    }

    pub fn progress(&self) -> Progress {
        self.machine.progress()
    }

    pub fn finish(&mut self, cluster: &Cluster) {
        if let Some(writer) = &mut self.unlocked_writer {
            writer.has_ended = true;
        }
        self.step(cluster, Input::Finish);
    }

    fn step(&mut self, cluster: &Cluster, input: Input) -> Option<Output> {
        let output = self.machine.step(cluster.now() - self.started_ms, input);
        match output {
            Some(Output::Detach) => self.wal.detach(),
            Some(Output::Run(job)) => {
                let rows = (job == Job::Log).then(|| self.queued.clone());
                self.queued.start = rows.as_ref().map_or(self.queued.start, |rows| rows.end);
                self.running = Some(Running { job, rows });
            }
            _ => {}
        }
        output
    }

    fn step_wal(&mut self, step: Step) -> Checked {
        self.wal.step(step).map_err(|why| Invariant::RestoreEqualsDatabase.violation(why))
    }

    fn add_row(&mut self, last_row: &mut u64) {
        *last_row += 1;
        self.rows.push(*last_row);
    }

    /// Commits a row as the last writer would, which then ends.
    pub fn write_last_row(&mut self, last_row: &mut u64) -> Checked {
        self.add_row(last_row);
        let Some(writer) = &mut self.unlocked_writer else {
            self.step_wal(Step::EndCheckpoint)?;
            return self.step_wal(Step::Commit);
        };
        writer.has_ended = true;
        self.unpublished += 1;
        Ok(())
    }

    pub fn run_application(&mut self, cluster: &mut Cluster, last_row: &mut u64) -> Checked {
        if self.machine.is_finishing() || self.is_altered {
            return self.step_wal(Step::EndCheckpoint);
        }
        if let Some(writer) = self.unlocked_writer {
            self.run_unlocked_writer(cluster, writer, last_row);
            return self.run_lock_thread(cluster);
        }
        for _ in 0..STEPS_PER_TURN {
            let step = APPLICATION_STEPS[cluster.random.below(APPLICATION_STEPS.len() as u64) as usize];
            // These two keep a reset from happening, so they must be rarer than the steps that lead to one.
            if matches!(step, Step::Commit | Step::Recover) && !cluster.chance(10) {
                self.run_lock_thread(cluster)?;
                continue;
            }
            let frames = self.wal.frames;
            self.step_wal(step)?;
            if step == Step::Commit {
                self.add_row(last_row);
            } else if self.wal.frames < frames {
                cluster.trace.count("captured WAL reset");
            }
            if cluster.chance(50) {
                self.run_lock_thread(cluster)?;
            }
        }
        self.interfere(cluster, last_row)
    }

    fn interfere(&mut self, cluster: &mut Cluster, last_row: &mut u64) -> Checked {
        match cluster.random.below(200) {
            0..3 => {
                self.unlocked_writer = Some(UnlockedWriter { has_ended: false });
                self.step_wal(Step::EndCheckpoint)?;
            }
            3 | 4 => self.is_touched = true,
            5 => {
                self.add_row(last_row);
                self.is_touched = true;
                self.is_altered = true;
            }
            _ => {}
        }
        Ok(())
    }

    fn run_unlocked_writer(&mut self, cluster: &mut Cluster, writer: UnlockedWriter, last_row: &mut u64) {
        if writer.has_ended && self.unpublished == 0 {
            self.unlocked_writer = None;
        } else if !writer.has_ended && cluster.chance(30) {
            self.add_row(last_row);
            self.unpublished += 1;
            self.unlocked_writer = Some(UnlockedWriter { has_ended: cluster.chance(40) });
        }
    }

    /// Queues the published frames. Returns `false` if capture does not follow them.
    fn poll(&mut self, cluster: &mut Cluster) -> Checked<bool> {
        if self.machine.is_following() && self.is_touched {
            self.step(cluster, Input::Interrupted(Evidence::DatabaseChanged));
        }
        if !self.machine.is_following() {
            return Ok(false);
        }
        let published = self.rows.len() - self.unpublished;
        if published > self.queued.end {
            let bytes = FRAME_BYTES[cluster.random.below(FRAME_BYTES.len() as u64) as usize];
            self.queued.end = published;
            self.step(cluster, Input::Queued { bytes, is_copied: self.machine.may_copy(bytes) });
        }
        if self.machine.is_copied() {
            self.step_wal(Step::Read)?;
        }
        Ok(true)
    }

    fn run_lock_thread(&mut self, cluster: &mut Cluster) -> Checked {
        match cluster.random.below(8) {
            0 => self.step_wal(Step::FailToLock),
            1..4 => self.step_wal(Step::Perform),
            choice => {
                let is_following = self.poll(cluster)?;
                let step = if choice == 4 { Step::PollDuringWrite } else { Step::PollWithoutCopy };
                if is_following { self.step_wal(step) } else { Ok(()) }
            }
        }
    }

    fn evidence(&mut self, cluster: &mut Cluster) -> Checked<Evidence> {
        let is_following = self.poll(cluster)?;
        Ok(if is_following && self.unpublished == 0 { Evidence::Explained } else { Evidence::DatabaseChanged })
    }

    pub fn ticket(&mut self, cluster: &mut Cluster, has_room: bool) -> Checked<u64> {
        let evidence = self.evidence(cluster)?;
        let Some(Output::Ticket(ticket)) = self.step(cluster, Input::Response(evidence)) else {
            return Err(Invariant::Heals.violation("a response got no ticket".to_owned()));
        };
        if ticket > self.progress().logged_ticket {
            self.step(cluster, Input::Offer { has_room });
        }
        Ok(ticket)
    }

    pub fn run_worker(&mut self, cluster: &mut Cluster, has_room: bool, has_faults: bool) -> Checked {
        for _ in 0..3 {
            if self.machine.deadline_ms() <= cluster.now() - self.started_ms {
                let evidence = self.evidence(cluster)?;
                self.step(cluster, Input::Ready { evidence, has_room });
            }
            let Some(mut running) = self.running.take() else { break };
            if matches!(running.job, Job::Compare(_)) && running.rows.is_none() {
                running.rows = self.take_image(cluster);
            }
            let is_waiting = matches!(running.job, Job::Compare(_)) && running.rows.is_none();
            if is_waiting || cluster.chance(40) {
                self.running = Some(running);
                break;
            }
            let fails = has_faults && cluster.chance(2);
            let outcome = if fails { None } else { self.perform(cluster, running)? };
            if outcome.is_none() {
                cluster.trace.count("capture paused");
            }
            self.step(cluster, Input::Done(outcome.unwrap_or(Outcome::Failed { is_temporary: true })));
        }
        Ok(())
    }

    /// Takes both locks, and returns the rows that a new reader would see beyond the mirror's.
    fn take_image(&mut self, cluster: &mut Cluster) -> Option<Range<usize>> {
        if !self.wal.attach() {
            return None;
        }
        if std::mem::take(&mut self.unpublished) > 0 {
            cluster.trace.count("comparison after an unlocked writer");
        }
        self.is_touched = false;
        Some(self.mirror.len()..self.rows.len())
    }

    /// `None` if the job fails.
    fn perform(&mut self, cluster: &mut Cluster, Running { job, rows }: Running) -> Checked<Option<Outcome>> {
        let rows = rows.unwrap_or_default();
        Ok(Some(match job {
            Job::Open { .. } if self.rows.is_empty() => Outcome::NoDatabase,
            Job::Open { .. } => Outcome::Succeeded,
            Job::Log => {
                hold(Invariant::RestoreEqualsDatabase, rows.start == self.mirror.len(), || {
                    format!("the frames {rows:?} follow commit {}", self.mirror.len())
                })?;
                self.mirror.extend(&self.rows[rows]);
                Outcome::Logged { lsn: self.mirror.len() as u64, needs_checkpoint: cluster.chance(5) }
            }
            Job::Compare(_) if self.is_altered && rows.end == self.rows.len() => {
                cluster.trace.count("unexplained change");
                Outcome::Unexplained
            }
            Job::Compare(_) => {
                self.queued = rows.end..rows.end;
                self.mirror.extend(&self.rows[rows]);
                Outcome::Logged { lsn: self.mirror.len() as u64, needs_checkpoint: false }
            }
            Job::Maintain => Outcome::Maintained { epoch: 1, acknowledged_lsn: 0 },
            Job::End => {
                cluster.trace.count("orderly end of capture");
                hold(Invariant::RestoreEqualsDatabase, self.mirror == self.rows, || {
                    format!("capture ended with {} of {} rows", self.mirror.len(), self.rows.len())
                })?;
                Outcome::Succeeded
            }
            _ => return Ok(None),
        }))
    }
}

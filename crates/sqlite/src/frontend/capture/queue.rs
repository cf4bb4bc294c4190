//! What the lock thread, the worker and the gate share: the state machine, and the frames that wait for the mirror.

use super::evidence::Evidence;
use super::frames::Span;
use super::handling::Signs;
use super::locks::Observation;
use super::machine::{Input, Job, Machine, Outcome, Output};
use super::marks::Marks;
use super::mirror::Mirror;
use super::source::Source;
use super::tail::{Polled, Tail};
use super::watching::Watched;
use crate::local::engine::AppendFailed;
use crate::sys::guard::lock;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Instant;

pub(super) struct Shared {
    pub queue: Mutex<Queue>,
    /// Wakes the worker.
    pub work: Condvar,
    /// Wakes the gate.
    pub logged: Condvar,
    pub mirror: OnceLock<Mirror>,
    source: Mutex<Option<Arc<Source>>>,
    /// It counts while there is no source.
    pub watched: OnceLock<Watched>,
    pub signs: Mutex<Signs>,
    pub gate_open_since: Mutex<Option<highwater_base::Millis>>,
}

pub(super) struct Queue {
    pub machine: Machine,
    /// `None` while no reader lock is held.
    pub tail: Option<Tail>,
    /// In its place for a watched file: those of the last comparison.
    pub marks: Option<Marks>,
    /// Counts the lock threads, so that an earlier one ends.
    pub generation: u64,
    /// When the gate first relayed a response.
    pub responded_at: Option<Instant>,
    /// Why capture has paused or stopped, or a warning.
    pub condition: Option<super::health::Condition>,
    /// The deadline that the worker sleeps for, or 0 while it is awake.
    pub worker_wakes_at_ms: u64,
    /// How many maintenance jobs in a row have found nothing to do or to wait for.
    pub idle_rounds: u32,
    /// The worker and the lock thread have ended, or must end, until the capture is woken.
    pub is_asleep: bool,
    /// The worker has failed, and has dealt with the `-wal`.
    pub has_closed_source: bool,
    started: Instant,
}

/// The frames of a [`Job::Log`].
pub(super) struct Taken {
    source: Arc<Source>,
    spans: VecDeque<Span>,
}

impl Shared {
    pub fn new(machine: Machine) -> Self {
        let queue = Queue {
            machine,
            tail: None,
            marks: None,
            generation: 0,
            responded_at: None,
            condition: None,
            worker_wakes_at_ms: 0,
            idle_rounds: 0,
            is_asleep: false,
            has_closed_source: false,
            started: Instant::now(),
        };
        Self {
            queue: Mutex::new(queue),
            work: Condvar::new(),
            logged: Condvar::new(),
            mirror: OnceLock::new(),
            source: Mutex::default(),
            watched: OnceLock::new(),
            gate_open_since: Mutex::default(),
            signs: Mutex::default(),
        }
    }

    /// `None` unless the file is followed.
    pub fn source(&self) -> Option<Arc<Source>> {
        lock(&self.source).clone()
    }

    pub fn set_source(&self, source: Option<Arc<Source>>) {
        *lock(&self.source) = source;
    }

    /// Wakes the worker if steps have moved its deadline forward.
    pub fn wake_worker(&self, queue: &mut Queue) {
        let deadline_ms = queue.machine.deadline_ms();
        if deadline_ms < queue.worker_wakes_at_ms {
            queue.worker_wakes_at_ms = deadline_ms;
            self.work.notify_one();
        }
    }
}

impl Queue {
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Steps the machine, and performs [`Output::Detach`].
    pub fn step(&mut self, input: Input) -> Option<Output> {
        let output = self.machine.step(self.now_ms(), input);
        if output == Some(Output::Detach) {
            self.tail = None;
            self.marks = None;
        }
        output
    }

    /// A ticket for every commit so far.
    pub fn ticket(&mut self) -> u64 {
        let evidence = self.evidence();
        let Some(Output::Ticket(ticket)) = self.step(Input::Response(evidence)) else {
            unreachable!("every response gets a ticket")
        };
        ticket
    }

    /// Steps the machine, and returns the job that this starts, with its frames.
    pub fn start_job(&mut self, input: Input) -> Option<(Job, Option<Taken>)> {
        let Some(Output::Run(job)) = self.step(input) else { return None };
        if job != Job::Log {
            return Some((job, None));
        }
        let tail = self.tail.as_mut().expect("frames are logged only while the locks are held");
        Some((job, Some(Taken { source: tail.source.clone(), spans: std::mem::take(&mut tail.spans) })))
    }

    pub fn fail(&mut self, error: io::Error) {
        if let Some(tail) = &mut self.tail {
            tail.error.get_or_insert(error);
        }
        self.step(Input::Interrupted(Evidence::Failed));
    }

    /// Queues every published frame. `None` if that needs a comparison.
    pub fn poll(&mut self) -> Option<Observation> {
        let Self { machine, tail, .. } = self;
        let tail = tail.as_mut().filter(|_| machine.is_following())?;
        let before = tail.spans.len();
        let polled = tail.poll(|bytes| machine.may_copy(bytes));
        if let Some(span) = tail.spans.get(before) {
            let queued = Input::Queued { bytes: span.bytes(), is_copied: span.is_copied() };
            self.step(queued);
        }
        let index = match polled {
            Ok(Polled::Read(index)) => index,
            Ok(Polled::Interrupted(evidence)) => {
                self.step(Input::Interrupted(evidence));
                return None;
            }
            Err(error) => {
                self.fail(error);
                return None;
            }
        };
        Some(Observation {
            frames: index.frames(),
            backfilled: index.backfilled,
            attempted: index.attempted,
            is_copied: self.machine.is_copied(),
            is_first_write: false,
        })
    }

    /// Queues every published frame, and looks for any other change.
    pub fn evidence(&mut self) -> Evidence {
        if let Some(marks) = &self.marks {
            return if marks.is_current() { Evidence::Explained } else { Evidence::DatabaseChanged };
        }
        let Some(before) = self.poll() else { return Evidence::Failed };
        let Some(tail) = &mut self.tail else { return Evidence::Failed };
        // After the poll, so that no frame and no ticket belongs to another file.
        if tail.source.replaced().is_some() {
            return Evidence::Failed;
        }
        // The poll may have come just before the close.
        if tail.source.was_closed() {
            self.poll();
            return Evidence::DatabaseChanged;
        }
        let spans = tail.spans.len();
        let evidence = match tail.unpublished() {
            Ok(Some(unpublished)) => unpublished.evidence(),
            // Unless the poll below finds those commits.
            Ok(None) => Evidence::Failed,
            Err(error) => {
                self.fail(error);
                return Evidence::Failed;
            }
        };
        if evidence == Evidence::Explained {
            return evidence;
        }
        // A writer may have published those commits, or reset the `-wal`, since the first poll.
        let Some(after) = self.poll() else { return Evidence::Failed };
        let has_moved =
            after.frames != before.frames || self.tail.as_ref().is_some_and(|tail| tail.spans.len() > spans);
        if has_moved { Evidence::Explained } else { evidence }
    }

    /// Whether every commit is logged, and no other can appear without a further write to the application's files.
    pub fn is_complete(&mut self) -> bool {
        self.has_logged_everything() && self.machine.is_at_rest()
    }

    /// The same, even during a job.
    pub fn has_logged_everything(&mut self) -> bool {
        if let Some(marks) = &self.marks {
            return marks.is_current() && self.machine.has_logged_everything();
        }
        // A running transaction may have written its commit already, and publishes it without a write. Tested before
        // the evidence, which then sees what a writer published before it unlocked.
        let is_quiet = self.tail.as_ref().is_some_and(|tail| tail.source.is_busy().is_ok_and(|is_busy| !is_busy));
        // A commit that its writer has abandoned comes to count when the last connection closes.
        let has_no_leftover = |tail: &mut Tail| matches!(tail.unpublished(), Ok(Some(found)) if found.commits == 0);
        is_quiet
            && self.evidence() == Evidence::Explained
            && self.tail.as_mut().is_some_and(has_no_leftover)
            && self.machine.has_logged_everything()
    }
}

impl Taken {
    /// Logs each transaction as one commit.
    pub fn log(self, mirror: &Mirror) -> Result<Outcome, AppendFailed> {
        if !self.spans.is_empty() {
            // Otherwise a power loss could leave the source behind its stream.
            self.source.wal.sync_data()?;
        }
        for mut span in self.spans {
            mirror.log_span(&mut span, &*self.source.wal)?;
        }
        Ok(Outcome::Logged { lsn: mirror.engine.last_lsn(), needs_checkpoint: mirror.needs_checkpoint() })
    }
}

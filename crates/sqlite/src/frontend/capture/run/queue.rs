//! What the follower, the worker and the gate share: the state machine, and the frames that wait for the mirror.

use crate::frontend::capture::context::Context;
use crate::frontend::capture::decide::evidence::Evidence;
use crate::frontend::capture::decide::machine::{Input, Job, Machine, Outcome, Output};
use crate::frontend::capture::end::End;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::platform::os::Identity;
use crate::frontend::capture::source::{Changes, Connections, Depth, Mark, Source, Span};
use crate::local::engine::AppendFailed;
use crate::sys::guard::lock;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Instant;

pub(crate) struct Shared {
    pub queue: Mutex<Queue>,
    /// Wakes the worker.
    pub work: Condvar,
    /// Wakes the gate.
    pub logged: Condvar,
    pub mirror: OnceLock<Mirror>,
    /// Set once its database has left its name.
    pub end: OnceLock<Arc<End>>,
    /// The capture directory that this capture has locked.
    pub folder: Option<Identity>,
    pub gate_open_since: Mutex<Option<highwater_base::Millis>>,
}

pub(crate) struct Queue {
    pub machine: Machine,
    /// `None` until the file has been a database.
    pub source: Option<Arc<Source>>,
    /// The mirror's. Frames of another size are compared instead.
    pub page_size: u32,
    spans: Vec<Span>,
    /// The source at the last poll that explained everything, and the ticket of its commits so far.
    pub last_seen: Option<(Mark, u64)>,
    /// Counts the followers, so that an earlier one ends.
    pub generation: u64,
    /// When the gate first relayed a response, or when a program without a gate is assumed to be up.
    pub responded_at: Option<Instant>,
    /// When the end stops waiting for an outage.
    pub finish_by: Option<Instant>,
    /// A response, or a change of the files beside it, has waited for its commits.
    pub has_issued_ticket: bool,
    /// Why capture has paused or stopped, or a warning.
    pub condition: Option<crate::frontend::capture::health::Condition>,
    /// The deadline that the worker sleeps for, or 0 while it is awake.
    pub worker_wakes_at_ms: u64,
    /// How many maintenance jobs in a row have found nothing to do or to wait for.
    pub idle_rounds: u32,
    /// The worker and the follower have ended, or must end, until the capture is woken.
    pub is_asleep: bool,
    /// Capture has stopped because the program has deleted or written files in the capture directory.
    pub has_lost_folder: bool,
    /// The worker has read a file that replaces a database, and will log it even if it is replaced too.
    pub keeps_turn: bool,
    started: Instant,
}

/// The frames of a [`Job::Log`].
pub(crate) struct Taken {
    source: Arc<Source>,
    spans: Vec<Span>,
}

impl Shared {
    pub fn new(context: &Context, machine: Machine) -> Self {
        let queue = Queue {
            machine,
            source: None,
            page_size: 0,
            spans: Vec::new(),
            last_seen: None,
            generation: 0,
            responded_at: None,
            finish_by: None,
            has_issued_ticket: false,
            condition: None,
            worker_wakes_at_ms: 0,
            idle_rounds: 0,
            is_asleep: false,
            has_lost_folder: false,
            keeps_turn: false,
            started: Instant::now(),
        };
        Self {
            queue: Mutex::new(queue),
            work: Condvar::new(),
            logged: Condvar::new(),
            mirror: OnceLock::new(),
            end: OnceLock::new(),
            folder: Identity::at(&context.folder),
            gate_open_since: Mutex::default(),
        }
    }

    pub fn source(&self) -> Option<Arc<Source>> {
        lock(&self.queue).source.clone()
    }

    /// Stops the mirror if another directory has taken the name of its own. That may be another database's.
    pub fn check_folder(&self, context: &Context) {
        let is_displaced = || Identity::at(&context.folder).is_some_and(|found| Some(found) != self.folder);
        if let Some(mirror) = self.mirror.get()
            && context.root().is_some()
            && is_displaced()
        {
            mirror.give_up();
        }
    }

    /// Whether capture has stopped because of its own files.
    pub fn has_lost_mirror(&self) -> bool {
        lock(&self.queue).has_lost_folder || self.mirror.get().is_some_and(Mirror::is_lost)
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
        if output == Some(Output::Detach)
            && let Some(source) = &self.source
        {
            let spans = std::mem::take(&mut self.spans);
            // An orderly end has nothing to give back, and leaves the source current.
            if !spans.is_empty() || !self.machine.is_stopped() {
                source.give_back(&spans);
            }
        }
        output
    }

    /// A ticket for every commit so far.
    pub fn ticket(&mut self) -> u64 {
        let evidence = self.poll(Depth::Thorough);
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
        let source = self.source.clone().expect("frames come from a source");
        Some((job, Some(Taken { source, spans: std::mem::take(&mut self.spans) })))
    }

    /// Queues the transactions since the last call, unless a comparison must come first.
    pub fn poll(&mut self, depth: Depth) -> Evidence {
        let Some(source) = self.source.clone() else { return Evidence::Failed };
        let mut reader = source.reader();
        reader.copy_bytes_max = self.machine.copy_bytes_left();
        // The comparison that follows a failure reports it.
        drop(reader.poll(depth));
        self.machine.note_hidden_log(self.now_ms(), reader.connections == Connections::WithoutLog);
        if reader.state.ending().is_some() {
            self.machine.step(self.now_ms(), Input::Check);
        }
        if !self.machine.is_following() {
            return Evidence::DatabaseChanged;
        }
        if reader.state.spans().iter().any(|span| span.end.page_size != self.page_size) {
            reader.state.change(&Changes::default());
        }
        let (spans, mark) = (reader.take_spans(), reader.mark());
        drop(reader);
        let Some(spans) = spans else {
            self.step(Input::Interrupted(Evidence::DatabaseChanged));
            return Evidence::DatabaseChanged;
        };
        for span in spans {
            let is_copied = span.is_copied() && self.machine.may_copy(span.bytes());
            self.step(Input::Queued { bytes: span.bytes(), is_copied });
            self.spans.push(span);
        }
        self.last_seen = Some((mark, self.machine.queued_ticket()));
        Evidence::Explained
    }

    /// For a source that has ended. The frames are the caller's to log.
    pub fn take_queued(&mut self) -> Vec<Span> {
        std::mem::take(&mut self.spans)
    }

    /// Every page that the program may have written since the last job.
    pub fn written_pages(&self, source: &Source) -> Changes {
        let mut changes = source.written_pages();
        changes.add(&Changes::of_spans(&self.spans));
        changes
    }

    /// Whether every commit is logged, and no other can appear without a further write to the application's files.
    pub fn is_complete(&mut self) -> bool {
        // A running transaction may have written its commit already, and publishes it without a write. So the poll
        // between the two tests sees what a writer published before it unlocked.
        self.poll(Depth::Quick);
        let was_quiet = self.is_quiet();
        self.is_unchanged() && was_quiet
    }

    /// The same, except that it can miss a transaction which ends during the call.
    pub fn is_unchanged(&mut self) -> bool {
        self.poll(Depth::Thorough) == Evidence::Explained && self.is_quiet() && self.machine.is_at_rest()
    }

    fn is_quiet(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.reader().is_busy().is_ok_and(|is_busy| !is_busy))
    }
}

impl Taken {
    pub fn new(source: Arc<Source>, spans: Vec<Span>) -> Self {
        Self { source, spans }
    }

    /// Logs each transaction as one commit.
    pub fn log(mut self, mirror: &Mirror) -> Result<Outcome, AppendFailed> {
        if !self.spans.is_empty() {
            self.source.sync_frames()?;
        }
        for span in &self.spans {
            match mirror.log_span(span) {
                // A reset is no fault. The next comparison reads those pages.
                Err(_) if !span.is_intact() => return Ok(Outcome::Failed { is_temporary: true }),
                logged => logged?,
            }
        }
        self.spans.clear();
        Ok(Outcome::Logged { lsn: mirror.engine.last_lsn(), needs_checkpoint: mirror.needs_checkpoint() })
    }
}

impl Drop for Taken {
    /// However the job has failed, the next comparison must know of its pages.
    fn drop(&mut self) {
        if !self.spans.is_empty() {
            self.source.give_back(&self.spans);
        }
    }
}

//! Decides what a running capture does next, and which tickets that completes. It does no I/O.
//!
//! The follower, the worker and the gate's connections step it under one lock, and so does the simulator.
//!
//! A *ticket* stands for every commit that the application had made when it was issued. It is *covered* once those
//! commits are known to be queued or logged, and *logged* once the mirror has them. Only [`Evidence::Explained`] covers
//! a ticket, so no response passes on the strength of silence.

mod messages;

pub use messages::{Comparison, Input, Job, Obstacle, Outcome, Output};

use super::evidence::Evidence;
use super::hold::Progress;

/// Memory for copied frames. Further ones are read from the `-wal` when they are logged.
const COPIED_BYTES_MAX: u64 = 32 << 20;
/// The most that is copied at once, since the gate waits meanwhile.
const SPAN_BYTES_MAX: u64 = 8 << 20;
/// The most that a connection of the gate logs itself.
const DIRECT_BYTES_MAX: u64 = 256 << 10;
/// How long frames wait for others to share their sync of the `-wal`, unless a response waits for them.
const LINGER_MS: u64 = 20;
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;
/// How often a database that does not exist yet is looked for.
const CREATION_POLL_MS: u64 = 100;
/// After a failure, the pause is this many times as long as the attempt, which may read the whole database.
const RETRY_FACTOR: u64 = 4;
const RETRY_MS_MIN: u64 = 100;
const RETRY_MS_MAX: u64 = 10_000;
/// A log that seems hidden is usually about to appear, so the pause between two looks is a part of the time so far.
const HIDDEN_LOG_PAUSE_DIVISOR: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// There is no database or no mirror yet.
    Unopened,
    /// The queue was dropped. Only a comparison finds the commits since.
    Detached,
    /// Frames are queued as they are published.
    Following,
    /// The queued frames are sound, but no further one is queued.
    Interrupted,
    /// The file has a change that must not be replicated, and later commits depend on it. Only a start decides.
    Blocked,
    Stopped,
}

/// The steps of an orderly end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Logging,
    Syncing,
}

#[derive(Debug, Clone, Copy, Default)]
struct Frames {
    copied_bytes: u64,
    has_uncopied: bool,
}

impl Frames {
    fn is_empty(self) -> bool {
        self.copied_bytes == 0 && !self.has_uncopied
    }
}

#[derive(Debug, Clone, Copy)]
struct Running {
    job: Job,
    started_ms: u64,
    /// What a [`Job::Log`] has taken, and the ticket that this completes.
    frames: Frames,
    ticket: u64,
    /// The last ticket that a comparison completes.
    visible_ticket: u64,
    /// It started after the application's end, and so finds the last commit.
    is_last: bool,
}

/// The capture of one database.
#[derive(Debug)]
pub struct Machine {
    phase: Phase,
    running: Option<Running>,
    queued: Frames,
    /// When the oldest frame that no job has taken was queued.
    queued_at_ms: u64,

    issued_ticket: u64,
    /// The ticket of the last frames that were queued.
    queued_ticket: u64,
    /// The last ticket that a response got.
    awaited_ticket: u64,
    covered_ticket: u64,
    logged_ticket: u64,
    logged_lsn: u64,
    epoch: u64,
    acknowledged_lsn: u64,

    /// Since when a connection may have had commits in a log that capture cannot find.
    hidden_since_ms: Option<u64>,
    open_at_ms: u64,
    retry_at_ms: u64,
    /// When the file may be compared again, unless a response waits for that.
    compare_at_ms: u64,
    maintain_at_ms: u64,

    ending: Option<Ending>,
    has_failed_at_end: bool,
}

impl Machine {
    /// For a database that the application has yet to create.
    #[must_use]
    pub fn unopened() -> Self {
        Self {
            phase: Phase::Unopened,
            running: None,
            queued: Frames::default(),
            queued_at_ms: 0,
            issued_ticket: 0,
            queued_ticket: 0,
            awaited_ticket: 0,
            covered_ticket: 0,
            logged_ticket: 0,
            logged_lsn: 0,
            epoch: 0,
            acknowledged_lsn: 0,
            hidden_since_ms: None,
            open_at_ms: 0,
            retry_at_ms: 0,
            compare_at_ms: 0,
            maintain_at_ms: MAINTENANCE_INTERVAL_MS,
            ending: None,
            has_failed_at_end: false,
        }
    }

    /// For a database that equals its mirror at this commit.
    #[must_use]
    pub fn following(lsn: u64) -> Self {
        Self { phase: Phase::Following, logged_lsn: lsn, ..Self::unopened() }
    }

    /// Like [`Self::following`], while a first [`Job::Maintain`] checks that the two are equal. Frames are queued, but
    /// none is logged until that is done.
    pub(crate) fn checking(lsn: u64) -> Self {
        let mut machine = Self::following(lsn);
        machine.run(0, Job::Maintain);
        machine
    }

    /// Takes one input. The clock is monotonic, and starts at 0.
    /// # Panics
    /// If the input breaks the protocol, or a position goes back.
    pub fn step(&mut self, now_ms: u64, input: Input) -> Option<Output> {
        let output = match input {
            Input::Queued { bytes, is_copied } => {
                self.queue(now_ms, bytes, is_copied);
                None
            }
            Input::Interrupted(evidence) => {
                assert_ne!(evidence, Evidence::Explained, "an interruption has a cause");
                self.observe(evidence);
                None
            }
            Input::Response(evidence) => Some(Output::Ticket(self.issue(now_ms, evidence))),
            Input::Offer { has_room } => {
                let is_small = !self.queued.has_uncopied && self.queued.copied_bytes <= DIRECT_BYTES_MAX;
                let is_idle = self.running.is_none() && self.ending.is_none();
                (has_room && is_small && is_idle && self.is_following()).then(|| self.run(now_ms, Job::Log))
            }
            Input::Ready { evidence, has_room } => self.ready(now_ms, evidence, has_room),
            Input::Done(outcome) => self.done(now_ms, outcome),
            Input::Check => {
                self.maintain_at_ms = now_ms;
                None
            }
            Input::Finish => {
                self.ending.get_or_insert(Ending::Logging);
                None
            }
            Input::Stop => Some(self.detach(Phase::Stopped)),
        };
        assert!(
            self.logged_ticket <= self.covered_ticket && self.covered_ticket <= self.issued_ticket,
            "a ticket is issued, then covered, then logged: {self:?}"
        );
        output
    }

    /// When the worker must next report [`Input::Ready`]. Any step can change that.
    #[must_use]
    pub fn deadline_ms(&self) -> u64 {
        if self.running.is_some() || self.is_stopped() {
            u64::MAX
        } else if self.ending.is_some() {
            0
        } else {
            self.work_at_ms().min(self.maintain_at_ms)
        }
    }

    /// Whether published frames are to be queued.
    #[must_use]
    pub fn is_following(&self) -> bool {
        self.phase == Phase::Following
    }

    /// Whether capture has ended, in order or not.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    /// Whether the application has ended.
    #[must_use]
    pub fn is_finishing(&self) -> bool {
        self.ending.is_some()
    }

    /// Whether every commit that was seen is logged, and no job but maintenance is running or due.
    pub(crate) fn is_at_rest(&self) -> bool {
        let has_logged_everything = self.is_following() && self.logged_ticket == self.issued_ticket;
        has_logged_everything && self.ending.is_none() && self.running.is_none()
    }

    /// The job that has just failed spent its time waiting for the application, so it needs no long pause.
    pub(crate) fn retry_soon(&mut self, now_ms: u64) {
        self.retry_at_ms = now_ms + RETRY_MS_MIN;
    }

    /// Precedes the evidence of the same poll. While a log is hidden, that covers no ticket.
    pub(crate) fn note_hidden_log(&mut self, now_ms: u64, is_hidden: bool) {
        self.hidden_since_ms = is_hidden.then(|| self.hidden_since_ms.unwrap_or(now_ms));
    }

    pub(crate) fn queued_ticket(&self) -> u64 {
        self.queued_ticket
    }

    pub(crate) fn copy_bytes_left(&self) -> u64 {
        COPIED_BYTES_MAX - self.queued.copied_bytes - self.taken().copied_bytes
    }

    /// Whether frames of this size may be copied into memory.
    #[must_use]
    pub fn may_copy(&self, bytes: u64) -> bool {
        bytes <= SPAN_BYTES_MAX.min(self.copy_bytes_left())
    }

    /// Whether no queued frame needs to stay in the `-wal`.
    #[must_use]
    pub fn is_copied(&self) -> bool {
        !self.queued.has_uncopied && !self.taken().has_uncopied
    }

    /// What a held response needs to know, without the acknowledgements, which are the mirror's.
    #[must_use]
    pub fn progress(&self) -> Progress {
        Progress {
            logged_ticket: self.logged_ticket,
            logged_lsn: self.logged_lsn,
            // Opening may wait for the server, and that is no local work.
            is_working: self.running.is_some() && self.phase != Phase::Unopened,
            is_stopped: self.is_stopped(),
            ..Progress::default()
        }
    }

    fn taken(&self) -> Frames {
        self.running.map(|running| running.frames).unwrap_or_default()
    }

    fn is_awaited(&self) -> bool {
        self.awaited_ticket > self.logged_ticket
    }

    fn queue(&mut self, now_ms: u64, bytes: u64, is_copied: bool) {
        assert!(self.is_following(), "queued frames continue the mirror");
        if self.queued.is_empty() {
            self.queued_at_ms = now_ms;
        }
        if is_copied {
            assert!(bytes > 0 && self.may_copy(bytes), "copied frames stay within their memory");
            self.queued.copied_bytes += bytes;
        } else {
            self.queued.has_uncopied = true;
        }
        self.issued_ticket += 1;
        self.queued_ticket = self.issued_ticket;
    }

    /// The last ticket whose commits a read of the source would find now.
    fn visible_ticket(&self) -> u64 {
        if self.hidden_since_ms.is_some() { self.covered_ticket } else { self.issued_ticket }
    }

    fn observe(&mut self, evidence: Evidence) {
        match evidence {
            _ if !self.is_following() => {}
            Evidence::Explained => self.covered_ticket = self.visible_ticket(),
            _ => self.phase = Phase::Interrupted,
        }
    }

    fn issue(&mut self, now_ms: u64, evidence: Evidence) -> u64 {
        self.observe(evidence);
        if !self.is_following() || self.hidden_since_ms.is_some() {
            // The last ticket may be covered already, and must not stand for commits that were not seen.
            self.issued_ticket += 1;
            self.open_at_ms = now_ms;
        }
        self.awaited_ticket = self.issued_ticket;
        self.issued_ticket
    }

    fn work_at_ms(&self) -> u64 {
        let due_ms = match self.phase {
            Phase::Unopened => self.open_at_ms,
            Phase::Interrupted if !self.is_awaited() && self.queued.is_empty() => self.compare_at_ms,
            Phase::Detached | Phase::Interrupted => 0,
            Phase::Following if self.is_awaited() || self.queued.has_uncopied => 0,
            Phase::Following if self.issued_ticket > self.logged_ticket => self.queued_at_ms + LINGER_MS,
            Phase::Following | Phase::Blocked | Phase::Stopped => u64::MAX,
        };
        due_ms.max(self.retry_at_ms)
    }

    fn ready(&mut self, now_ms: u64, evidence: Evidence, has_room: bool) -> Option<Output> {
        self.observe(evidence);
        if self.running.is_some() || self.is_stopped() {
            return None;
        }
        let job = match self.ending {
            // The end ignores the backlog limit and every pause.
            Some(Ending::Logging) => self.next_job(),
            Some(Ending::Syncing) => Job::End,
            None if now_ms >= self.maintain_at_ms => Job::Maintain,
            None if now_ms < self.work_at_ms() => return None,
            None if self.awaits_hidden_log() => {
                let waited_ms = now_ms - self.hidden_since_ms.unwrap_or(now_ms);
                self.retry_at_ms = now_ms + (waited_ms / HIDDEN_LOG_PAUSE_DIVISOR).clamp(1, RETRY_MS_MIN);
                return None;
            }
            None if has_room => self.next_job(),
            // Frames in memory can wait without holding the application back.
            None if self.is_following() && self.is_copied() => {
                self.retry_at_ms = now_ms + LINGER_MS;
                return None;
            }
            None => Job::Report(Obstacle::BacklogFull),
        };
        Some(self.run(now_ms, job))
    }

    /// Whether no job would complete a ticket.
    fn awaits_hidden_log(&self) -> bool {
        let has_logged_all = self.queued.is_empty() && self.logged_ticket == self.covered_ticket;
        self.hidden_since_ms.is_some() && self.is_following() && has_logged_all
    }

    fn next_job(&self) -> Job {
        match self.phase {
            Phase::Unopened => Job::Open { is_awaited: self.is_awaited() || self.is_finishing() },
            Phase::Detached => Job::Compare(Comparison::Resume),
            Phase::Following => Job::Log,
            // These frames were queued before the interruption, so they are sound.
            Phase::Interrupted if !self.queued.is_empty() => Job::Log,
            Phase::Interrupted => Job::Compare(Comparison::Verify),
            Phase::Blocked | Phase::Stopped => Job::Report(Obstacle::Seen(Evidence::DatabaseChanged)),
        }
    }

    fn run(&mut self, now_ms: u64, job: Job) -> Output {
        assert!(self.running.is_none(), "only one thread writes the mirror");
        let frames = if job == Job::Log { std::mem::take(&mut self.queued) } else { Frames::default() };
        if let Job::Compare(_) = job {
            assert!(
                self.queued.is_empty() && !self.is_following(),
                "queued frames would be logged after a later state"
            );
        }
        self.running = Some(Running {
            job,
            started_ms: now_ms,
            frames,
            ticket: self.covered_ticket,
            visible_ticket: self.visible_ticket(),
            is_last: self.is_finishing(),
        });
        Output::Run(job)
    }

    fn done(&mut self, now_ms: u64, outcome: Outcome) -> Option<Output> {
        let running = self.running.take().expect("a job was running");
        match (running.job, outcome) {
            (_, Outcome::Failed { is_temporary }) => return Some(self.fail(now_ms, running, is_temporary)),
            (Job::Compare(_), Outcome::Unexplained) => return Some(self.detach(Phase::Blocked)),
            (Job::End, Outcome::Succeeded) => return Some(self.detach(Phase::Stopped)),
            (Job::Open { is_awaited: true }, Outcome::NoDatabase) if self.is_finishing() => {
                self.ending = Some(Ending::Syncing);
            }
            (Job::Open { .. }, Outcome::NoDatabase) => self.open_at_ms = now_ms + CREATION_POLL_MS,
            (Job::Open { .. }, Outcome::Succeeded) => self.phase = Phase::Detached,
            (Job::Compare(_), Outcome::Succeeded) => {
                self.phase = Phase::Following;
                // The comparison may have logged a commit, which the next response must wait for.
                self.issued_ticket += 1;
            }
            (Job::Compare(_), Outcome::Logged { lsn, needs_checkpoint }) => {
                self.phase = Phase::Following;
                // Later tickets may stand for commits that the comparison has missed.
                self.covered_ticket = running.visible_ticket;
                self.logged(now_ms, Running { ticket: running.visible_ticket, ..running }, lsn, needs_checkpoint);
                self.compare_at_ms = now_ms + ((now_ms - running.started_ms) * RETRY_FACTOR).max(RETRY_MS_MIN);
            }
            (Job::Log, Outcome::Logged { lsn, needs_checkpoint }) => {
                self.logged(now_ms, running, lsn, needs_checkpoint)
            }
            (Job::Maintain, Outcome::Maintained { epoch, acknowledged_lsn }) => {
                assert!(epoch >= self.epoch, "the mirror's epoch went back from {} to {epoch}", self.epoch);
                assert!(
                    acknowledged_lsn >= self.acknowledged_lsn,
                    "commit {acknowledged_lsn} is not the last acknowledged"
                );
                self.epoch = epoch;
                self.acknowledged_lsn = acknowledged_lsn;
                self.maintain_at_ms = now_ms + MAINTENANCE_INTERVAL_MS;
            }
            (job, outcome) => panic!("{job:?} cannot end with {outcome:?}"),
        }
        None
    }

    fn logged(&mut self, now_ms: u64, Running { ticket, is_last, .. }: Running, lsn: u64, needs_checkpoint: bool) {
        assert!(ticket >= self.logged_ticket, "ticket {ticket} was logged after {}", self.logged_ticket);
        assert!(lsn >= self.logged_lsn, "the mirror went back from commit {} to {lsn}", self.logged_lsn);
        self.logged_ticket = ticket;
        self.logged_lsn = lsn;
        if needs_checkpoint {
            self.maintain_at_ms = now_ms;
        }
        // After an interruption, the frames were not all of it.
        if is_last && self.is_following() {
            self.ending = Some(Ending::Syncing);
        }
    }

    /// A failed job may have lost frames that it took, so only a comparison can continue.
    fn fail(&mut self, now_ms: u64, running: Running, is_temporary: bool) -> Output {
        let may_retry = if self.is_finishing() { !self.has_failed_at_end } else { is_temporary };
        self.has_failed_at_end = self.is_finishing();
        self.retry_at_ms = now_ms + ((now_ms - running.started_ms) * RETRY_FACTOR).clamp(RETRY_MS_MIN, RETRY_MS_MAX);
        if running.job == Job::Maintain {
            self.maintain_at_ms = now_ms + MAINTENANCE_INTERVAL_MS;
        }
        let phase = match self.phase {
            _ if !may_retry || running.job == Job::End => Phase::Stopped,
            Phase::Following | Phase::Interrupted => Phase::Detached,
            unchanged => unchanged,
        };
        self.detach(phase)
    }

    fn detach(&mut self, phase: Phase) -> Output {
        self.phase = phase;
        self.queued = Frames::default();
        Output::Detach
    }
}

#[cfg(test)]
mod tests;

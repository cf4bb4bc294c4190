//! `highwater queue work`: runs a command for each message.

use super::arguments::Work;
use super::slots::{Slot, Slots};
use crate::exit::{self, Status};
use crate::guard::Guarded;
use crate::response;
use anyhow::{Context as _, Result};
use highwater_api::queues::Queue;
use highwater_base::{Backoff, Lock as _};
use highwater_client::queue::{Message, QueueError, Queues, Receive, Settle, path};
use highwater_queue::limits::RETENTION_SECONDS_MAX;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// Take no further message.
static STOP: AtomicBool = AtomicBool::new(false);
/// Kill the running commands.
static KILL: AtomicBool = AtomicBool::new(false);

/// Bounds how long an idle worker takes to stop.
const POLL_SECONDS: u64 = 2;

/// Between the receives of `--until-empty` while a limit withholds messages.
const WITHHELD_PAUSE: Duration = Duration::from_millis(100);

const RETRY_PAUSE: Duration = Duration::from_secs(1);

const SETTINGS_AGE_MAX: Duration = Duration::from_secs(10);

/// If the server does not say for how long a job runs alone, it does so for one lease, within these bounds.
const ALONE_SECONDS_MIN: u64 = 5;
const ALONE_SECONDS_MAX: u64 = 60;

const BACKOFF_SECONDS_MAX: u64 = 600;

/// `EX_TEMPFAIL` of sysexits.h.
const SNOOZE_STATUS: i32 = 75;

/// How a job ends.
enum Outcome {
    Settle(Settle),
    Snooze(u64),
}

const RELEASE: Outcome = Outcome::Settle(Settle::Release);

/// A message whose command runs.
struct Job<'a> {
    message: &'a Message,
    /// The token of its current lease.
    lease: Mutex<String>,
    begun: Instant,
    /// When the lease ends, in milliseconds after `begun`.
    leased_until_ms: AtomicU64,
    /// When the lease was last extended or retaken, on the same clock.
    renewed_ms: AtomicU64,
}

impl Job<'_> {
    fn elapsed_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }

    fn has_lost_lease(&self) -> bool {
        self.elapsed_ms() >= self.leased_until_ms.load(Relaxed)
    }
}

struct Worker<'a> {
    work: &'a Work,
    queues: &'a Queues,
    lease_seconds: u64,
    slots: Slots,
    /// The queue's setting, and when it was read.
    retake_seconds: Mutex<(Option<u64>, Instant)>,
}

pub fn run(work: &Work, queues: &Queues) -> Result<()> {
    if work.timeout_seconds == Some(0) {
        return Err(exit::with(
            Status::Wrong,
            "--timeout-seconds must be at least 1; omit it for no timeout".to_owned(),
        ));
    }
    if work.snooze_seconds.is_some_and(|seconds| !(1..=RETENTION_SECONDS_MAX).contains(&seconds)) {
        return Err(exit::with(
            Status::Wrong,
            format!("--snooze-seconds must be between 1 and {RETENTION_SECONDS_MAX}"),
        ));
    }
    let default = settings(queues, &work.name)?.lease_seconds;
    let lease_seconds = work.lease.lease_seconds.unwrap_or(default);
    let retake_seconds = Mutex::new((read_retake_seconds(queues, &work.name)?, Instant::now()));
    let worker = Worker {
        work,
        queues: &queues.for_worker(lease_seconds),
        lease_seconds,
        slots: Slots::default(),
        retake_seconds,
    };
    watch_signals()?;
    thread::scope(|scope| {
        let run = || {
            let result = worker.run();
            if result.is_err() {
                STOP.store(true, Relaxed);
            }
            result
        };
        let mut threads = Vec::new();
        for _ in 0..work.concurrency {
            threads.push(scope.spawn(run));
        }
        threads.into_iter().try_for_each(|thread| thread.join().ok().context("a worker panicked")?)
    })
}

fn settings(queues: &Queues, name: &str) -> Result<Queue> {
    response::parse(&queues.get(&path(name, ""))?)
}

fn read_retake_seconds(queues: &Queues, name: &str) -> Result<Option<u64>> {
    Ok(queues.get(&path(name, ""))?["retakeSeconds"].as_u64())
}

fn watch_signals() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listen = |kind| runtime.block_on(async { signal(kind) });
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    thread::spawn(move || {
        for (flag, note) in
            [(&STOP, "finishing the running commands; press Ctrl-C again to kill them"), (&KILL, "killing them")]
        {
            runtime.block_on(async {
                tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            });
            flag.store(true, Relaxed);
            eprintln!("highwater: {note}");
        }
    });
    Ok(())
}

impl Worker<'_> {
    fn run(&self) -> Result<()> {
        let Work { name, until_empty, lease, .. } = self.work;
        let wait_seconds = if *until_empty { 0 } else { POLL_SECONDS };
        let receive =
            Receive { max: None, wait_seconds, lease_seconds: Some(self.lease_seconds), groups: lease.group.clone() };
        let mut reserved = None;
        loop {
            if !STOP.load(Relaxed) {
                self.refresh_retake_seconds();
            }
            let mut slot = reserved.take().unwrap_or_else(|| self.slots.take());
            if STOP.load(Relaxed) {
                break;
            }
            match self.queues.poll(name, &receive) {
                Ok(polled) if !polled.messages.is_empty() => {
                    let default_seconds = self.lease_seconds.clamp(ALONE_SECONDS_MIN, ALONE_SECONDS_MAX);
                    let limit = Duration::from_secs(polled.alone_seconds.unwrap_or(default_seconds));
                    self.handle(&polled.messages[0], (!polled.run_alone.is_empty()).then_some(limit), &mut slot)?;
                    // The other jobs of the same crash probably come next.
                    if slot.has_reserved() {
                        reserved = Some(slot);
                    }
                }
                Ok(_) if !*until_empty => {}
                Ok(polled) if polled.is_withheld || self.is_rate_limited() => thread::sleep(WITHHELD_PAUSE),
                Ok(_) => break,
                Err(error) if error.is_transient() => {
                    eprintln!("highwater: cannot receive: {error}; retrying");
                    thread::sleep(RETRY_PAUSE);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Whether ready messages wait only for the queue's delivery rate, for a server that does not say what it withholds.
    fn is_rate_limited(&self) -> bool {
        let is_limited = |queue: Queue| {
            queue.max_deliveries_per_second.is_some() && !queue.paused && queue.stats.ready > queue.stats.blocked
        };
        self.work.lease.group.is_empty() && settings(self.queues, &self.work.name).is_ok_and(is_limited)
    }

    /// A message that runs alone waits `alone_for` the other jobs, and then holds up new ones for as long. Both waits
    /// end, because jobs may wait for each other.
    fn handle(&self, message: &Message, alone_for: Option<Duration>, slot: &mut Slot<'_>) -> Result<()> {
        let job = &Job {
            message,
            lease: Mutex::new(message.lease.clone()),
            begun: Instant::now(),
            leased_until_ms: AtomicU64::new(self.lease_seconds * 1_000),
            renewed_ms: AtomicU64::new(0),
        };
        thread::scope(|scope| {
            let (running, finished) = mpsc::channel();
            scope.spawn(move || self.extend(job, &finished));
            let is_admitted = slot.admit(alone_for.is_some());
            let (running_alone, finished_alone) = mpsc::channel::<()>();
            if let Some(limit) = alone_for.filter(|_| slot.has_reserved()) {
                let id = &message.id;
                eprintln!("highwater: message {id} may have crashed a worker; pausing receives to run it alone");
                if !slot.wait_for_others(limit) {
                    eprintln!("highwater: message {id} starts beside jobs that are still running");
                }
                scope.spawn(move || {
                    if finished_alone.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                        eprintln!("highwater: message {id} is still running; resuming receives");
                        slot.admit(false);
                    }
                });
            }
            let may_run = is_admitted && !STOP.load(Relaxed) && !job.has_lost_lease();
            let outcome = if may_run { self.execute(job) } else { Ok(RELEASE) };
            drop((running, running_alone));
            let why = match self.settle_within_lease(job, outcome.as_ref().unwrap_or(&RELEASE)) {
                Ok(is_settled) => (!is_settled).then(|| "its lease has ended".to_owned()),
                Err(error) => Some(error.to_string()),
            };
            if let Some(why) = why {
                eprintln!("highwater: message {} may be delivered again: {why}", message.id);
            }
            outcome.map(drop)
        })
    }

    /// A finished job outlasts an outage for as long as a running one does, unless the worker is stopping.
    fn settle_within_lease(&self, job: &Job, outcome: &Outcome) -> Result<bool, QueueError> {
        loop {
            match self.settle(job, outcome) {
                Err(error) if error.is_transient() && !job.has_lost_lease() && !STOP.load(Relaxed) => {
                    eprintln!("highwater: cannot settle message {}: {error}; retrying", job.message.id);
                    thread::sleep(RETRY_PAUSE);
                }
                result => return result,
            }
        }
    }

    /// Returns whether the lease was still valid, or could be retaken.
    fn settle(&self, job: &Job, outcome: &Outcome) -> Result<bool, QueueError> {
        let name = &self.work.name;
        let send = |lease: &str| match outcome {
            Outcome::Settle(how) => self.queues.settle(name, &[lease], how),
            Outcome::Snooze(seconds) => self.queues.snooze(name, &[lease], *seconds),
        };
        let lease = job.lease.locked().clone();
        if send(&lease)? == [true] {
            return Ok(true);
        }
        let Some(retake_seconds) = self.retake_seconds().filter(|_| !job.has_lost_lease()) else { return Ok(false) };
        // A new primary holds retakes until a hung one is fenced, and delivers nothing for this long.
        job.leased_until_ms.fetch_max(job.renewed_ms.load(Relaxed) + retake_seconds * 1_000, Relaxed);
        let Some(lease) = self.queues.retake(name, job.message, &lease, self.lease_seconds)? else { return Ok(false) };
        job.lease.locked().clone_from(&lease);
        self.note_renewal(job, job.elapsed_ms());
        Ok(send(&lease)? == [true])
    }

    fn note_renewal(&self, job: &Job, at_ms: u64) {
        let renewed_ms = job.renewed_ms.fetch_max(at_ms, Relaxed).max(at_ms);
        job.leased_until_ms.store(renewed_ms + self.lease_seconds * 1_000, Relaxed);
    }

    fn retake_seconds(&self) -> Option<u64> {
        self.retake_seconds.locked().0
    }

    /// Keeps the earlier value after an error, which the next receive reports.
    fn refresh_retake_seconds(&self) {
        let (_, read_at) = *self.retake_seconds.locked();
        if read_at.elapsed() >= SETTINGS_AGE_MAX
            && let Ok(seconds) = read_retake_seconds(self.queues, &self.work.name)
        {
            *self.retake_seconds.locked() = (seconds, Instant::now());
        }
    }

    fn extend(&self, job: &Job, finished: &Receiver<()>) {
        let extend = Outcome::Settle(Settle::Extend { lease_seconds: self.lease_seconds });
        // Only an extension shows that the primary has changed.
        let interval = Duration::from_secs(self.lease_seconds.min(self.retake_seconds().unwrap_or(u64::MAX))) / 3;
        let mut pause = interval;
        while finished.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let requested_ms = job.elapsed_ms();
            match self.settle(job, &extend) {
                Ok(true) => {
                    self.note_renewal(job, requested_ms);
                    pause = interval;
                }
                Ok(false) => return job.leased_until_ms.store(0, Relaxed),
                Err(error) => {
                    eprintln!("highwater: cannot extend the lease of message {}: {error}", job.message.id);
                    pause = interval.min(RETRY_PAUSE);
                }
            }
        }
    }

    fn execute(&self, job: &Job) -> Result<Outcome> {
        let program = &self.work.command[0];
        let body = job.message.body.to_bytes().context("unexpected response")?;
        match self.supervise(job, body) {
            Err(error) if error.kind() == ErrorKind::ArgumentListTooLong => {
                Ok(self.fail(job.message, "its attributes are too large for the environment".to_owned()))
            }
            Err(error) if error.kind() == ErrorKind::NotFound && std::path::Path::new(program).is_file() => {
                anyhow::bail!(
                    "cannot run {}: check its path, its #! line, and that it has no CRLF line endings",
                    program.display()
                );
            }
            other => other.with_context(|| format!("cannot run {}", program.display())),
        }
    }

    fn supervise(&self, job: &Job, body: Vec<u8>) -> io::Result<Outcome> {
        let message = job.message;
        let environment = [
            ("HIGHWATER_MESSAGE_ID", message.id.clone()),
            ("HIGHWATER_ATTEMPTS", message.attempts.to_string()),
            ("HIGHWATER_ATTRIBUTES", serde_json::to_string(&message.attributes)?),
        ];
        let mut command = Guarded::spawn(&self.work.command, &environment, body)?;
        let started = Instant::now();
        let mut interruption = None;
        let status = loop {
            if let Some(status) = command.poll()? {
                break status;
            }
            if KILL.load(Relaxed) {
                command.kill();
            } else if interruption.is_none()
                && let Some(reason) = self.reason_to_interrupt(job, started)
            {
                command.terminate();
                interruption = Some(reason);
            }
        };
        Ok(match interruption {
            // An interrupted command may exit with 0 without having done its work.
            Some(reason) => self.fail(message, reason),
            None if status.success() => Outcome::Settle(Settle::Ack),
            None if KILL.load(Relaxed) => RELEASE,
            None => match self.work.snooze_seconds {
                Some(seconds) if status.code() == Some(SNOOZE_STATUS) => Outcome::Snooze(seconds),
                _ => self.fail(message, status.to_string()),
            },
        })
    }

    fn reason_to_interrupt(&self, job: &Job, started: Instant) -> Option<String> {
        if job.has_lost_lease() {
            return Some("the lease was lost".to_owned());
        }
        let exceeded = self.work.timeout_seconds.filter(|seconds| started.elapsed().as_secs() >= *seconds);
        exceeded.map(|seconds| format!("timed out after {seconds} s"))
    }

    fn fail(&self, message: &Message, reason: String) -> Outcome {
        eprintln!("highwater: message {} failed on attempt {}: {reason}", message.id, message.attempts);
        // Read each time, because the setting can change while the worker runs.
        let settings = settings(self.queues, &self.work.name);
        let has_retry_delay = settings.is_ok_and(|settings| settings.retry_delay.is_some());
        let random = RandomState::new().hash_one(&message.lease);
        let delay_seconds = (!has_retry_delay).then(|| backoff_seconds(message.attempts, random));
        Outcome::Settle(Settle::Nack { delay_seconds, reason: Some(reason) })
    }
}

/// Between half and all of a limit that doubles with each attempt.
fn backoff_seconds(attempts: u64, random: u64) -> u64 {
    let limit = Backoff { min: 2, max: BACKOFF_SECONDS_MAX }.delay(attempts.saturating_sub(1));
    limit / 2 + random % (limit / 2 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_spreads_ten_attempts_over_minutes() {
        let range = |attempts| {
            let delays = Vec::from_iter((0..1_000).map(|random| backoff_seconds(attempts, random)));
            (delays.iter().min().copied(), delays.iter().max().copied())
        };
        assert_eq!(range(1), (Some(1), Some(2)));
        assert_eq!(range(1_000_000), (Some(300), Some(600)));
        assert_eq!((1..10).filter_map(|attempts| range(attempts).0).sum::<u64>(), 511);
    }
}

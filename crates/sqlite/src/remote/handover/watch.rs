//! Decides when an idle owner checks that its stream is still its own, and when a file without a role reports its state.
//!
//! The databases of a process take turns, so that the cost does not grow with their number.

use super::copies;
use super::standby::Standby;
use crate::local::engine::{Engine, Role, wall};
use crate::local::shared::Word;
use crate::remote::replicator::StreamError;
use crate::sys::guard::lock;
use crate::sys::spawn::spawn;
use highwater_api::copies::{Intent, Report};
use highwater_base::Offset;
use highwater_client::Options;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::{Duration, Instant};

const INTERVAL_MIN: Duration = Duration::from_millis(copies::INTERVAL_MS);

/// A process that ends sooner sends no report, unless it is a capture that has claimed its stream.
const FIRST_REPORT: Duration = Duration::from_secs(2);
/// A server that hangs must not keep a process from ending.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A capture repeats a check that has failed after this time. One failure may be a change of leader.
const RECHECK: Duration = Duration::from_secs(3);
const LASTING_FAILURES: u32 = 2;
/// In this time, a request to a bucket has been repeated on a new connection.
const LASTING_SILENCE: Duration = Duration::from_secs(4);

static DATABASES: AtomicU32 = AtomicU32::new(0);
/// This process's ID while it runs a check.
static RUNNING: AtomicU32 = AtomicU32::new(0);

pub(crate) struct OwnerWatch<C> {
    /// Held during a report, so that none follows the last.
    is_closed: Arc<Mutex<bool>>,
    engine: Arc<Engine>,
    client: C,
    /// The stream's end, and when that last changed or was checked.
    last: Mutex<(Offset, Instant)>,
    next_report: Mutex<NextReport>,
    /// What keeps the writer from replicating, besides the replicator's own trouble.
    condition: Mutex<Option<String>>,
    /// Its directory reports it together with others, once the start has ended.
    is_in_directory: bool,
    /// Set by the first such report.
    joint_identity: OnceLock<Report>,
    failures: Arc<Mutex<Failures>>,
}

/// The checks that have failed since the last contact with the stream.
#[derive(Default)]
struct Failures {
    count: u32,
    last: Option<Arc<StreamError>>,
    /// The next check is due after [`RECHECK`].
    is_suspect: bool,
    /// When the first request began that has had no success since.
    asked_at: Option<Instant>,
}

impl Failures {
    fn record(&mut self, check: Result<bool, StreamError>) {
        *self = match check {
            Ok(_) => Self::default(),
            Err(error) => Self {
                count: self.count.saturating_add(1),
                last: Some(error.into()),
                is_suspect: true,
                asked_at: self.asked_at,
            },
        };
    }
}

struct NextReport {
    at: Instant,
    /// The epoch of the last report, or else that of the start.
    epoch: u64,
}

impl NextReport {
    fn is_due(&self, now: Instant, epoch: u64, is_capture: bool) -> bool {
        // The server misses a capture only once that has reported its epoch.
        now >= self.at || (is_capture && epoch > self.epoch)
    }
}

impl<C: Fn() -> Options + Clone + Send + Sync + 'static> OwnerWatch<C> {
    pub fn new(engine: Arc<Engine>, client: C) -> Self {
        DATABASES.fetch_add(1, SeqCst);
        let last = Mutex::new((engine.progress().stream_end, Instant::now()));
        let next_report = Mutex::new(NextReport { at: Instant::now() + FIRST_REPORT, epoch: engine.progress().epoch });
        let (condition, joint_identity) = (Mutex::default(), OnceLock::new());
        Self {
            is_closed: Arc::default(),
            engine,
            client,
            last,
            next_report,
            condition,
            is_in_directory: false,
            joint_identity,
            failures: Arc::default(),
        }
    }

    pub fn join_directory(&mut self) {
        self.is_in_directory = true;
    }

    pub fn check_soon(&self) {
        lock(&self.failures).is_suspect = true;
    }

    /// Another request to the same store has waited since then.
    pub fn note_silence(&self, asked_at: Instant) {
        lock(&self.failures).asked_at.get_or_insert(asked_at);
        self.check_soon();
    }

    /// Whether a bucket has left a check without a response. A server may take that long to change its leader.
    pub fn is_silent(&self) -> bool {
        !self.engine.remote.transport.has_server
            && lock(&self.failures).asked_at.is_some_and(|at| at.elapsed() >= LASTING_SILENCE)
    }

    /// Why a commit could not be replicated now, although none is waiting.
    pub fn lasting_failure(&self) -> Option<Arc<StreamError>> {
        let failures = lock(&self.failures);
        if failures.count >= LASTING_FAILURES { failures.last.clone() } else { None }
    }

    pub fn set_condition(&self, condition: Option<&str>) {
        *lock(&self.condition) = condition.map(str::to_owned);
    }

    /// A report for a caller that sends those of many databases together, at the shortest interval. It must send none
    /// after [`Self::close`].
    pub fn joint_report(&self) -> Report {
        if self.joint_identity.get().is_none() {
            // This stands for its own first report, which costs each of many sleeping databases a connection.
            let epoch = self.engine.progress().epoch;
            *lock(&self.next_report) = NextReport { at: Instant::now() + self.interval(), epoch };
        }
        let identity = self.joint_identity.get_or_init(|| copies::identify(&self.engine));
        let identity =
            Report { interval_ms: copies::INTERVAL_MS, error: lock(&self.condition).clone(), ..identity.clone() };
        copies::report(&self.engine, &identity)
    }

    /// Tells the server that the writer has ended in order.
    pub fn close(&self) {
        let identity = Report { intent: Intent::Close, ..copies::identify(&self.engine) };
        let checker = Standby::new(self.engine.clone(), Box::new(self.client.clone()));
        let is_closed = self.is_closed.clone();
        let (done, ended) = mpsc::channel::<()>();
        let report = move || {
            *lock(&is_closed) = true;
            checker.announce(&identity);
            drop(done);
        };
        if spawn("highwater-owner", report).is_ok() {
            _ = ended.recv_timeout(CLOSE_TIMEOUT);
        }
    }

    /// The time between two checks, which grows with the number of databases in this process.
    fn interval(&self) -> Duration {
        INTERVAL_MIN.max(self.engine.remote.transport.idle_check_share * DATABASES.load(SeqCst))
    }

    /// Starts a check in the background if one is due.
    pub fn poll(&self) {
        let progress = self.engine.progress();
        let stream_end = progress.stream_end;
        let mut last = lock(&self.last);
        let is_watched = self.engine.role() != Role::Single
            && wall().0.abs_diff(self.engine.shared.get(Word::ContactAt)) < copies::INTERVAL_MS;
        if last.0 != stream_end || is_watched || self.engine.is_standby() {
            *last = (stream_end, Instant::now());
            *lock(&self.failures) = Failures::default();
        }
        let interval = self.interval();
        let mut next_report = lock(&self.next_report);
        let is_capture = self.engine.copy_id_suffix.get().is_some_and(|suffix| !suffix.is_empty());
        let is_suspect = is_capture && lock(&self.failures).is_suspect;
        let checks = last.1.elapsed() >= if is_suspect { RECHECK } else { interval };
        let reports =
            self.engine.role() == Role::Single && next_report.is_due(Instant::now(), progress.epoch, is_capture);
        if !(checks || reports) || RUNNING.swap(std::process::id(), SeqCst) == std::process::id() {
            return;
        }
        if checks {
            last.1 = Instant::now();
        }
        let identity = reports.then(|| {
            // This report may arrive after the directory's first, and must not make the server wait longer than that.
            let expected = if self.is_in_directory { INTERVAL_MIN } else { interval };
            let pause = if self.joint_identity.get().is_some() { interval } else { expected };
            *next_report = NextReport { at: Instant::now() + pause, epoch: progress.epoch };
            let error = lock(&self.condition).clone();
            Report { interval_ms: expected.as_millis() as u64, error, ..copies::identify(&self.engine) }
        });
        // The checker's connection is closed afterwards, so that an idle database holds no socket.
        let checker = Standby::new(self.engine.clone(), Box::new(self.client.clone()));
        let is_closed = self.is_closed.clone();
        let failures = self.failures.clone();
        let check = move || {
            drop(catch_unwind(AssertUnwindSafe(|| {
                if let Some(identity) = &identity {
                    let is_closed = lock(&is_closed);
                    if !*is_closed {
                        checker.announce(identity);
                    }
                }
                if checks {
                    lock(&failures).asked_at.get_or_insert_with(Instant::now);
                    let check = checker.try_check_ownership();
                    lock(&failures).record(check);
                }
            })));
            RUNNING.store(0, SeqCst);
        };
        if spawn("highwater-owner", check).is_err() {
            RUNNING.store(0, SeqCst);
        }
    }
}

impl<C> Drop for OwnerWatch<C> {
    fn drop(&mut self) {
        DATABASES.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_capture_that_has_claimed_reports_early() {
        let start = Instant::now();
        let next = NextReport { at: start + FIRST_REPORT, epoch: 4 };
        let (capture, extension) = (true, false);
        assert!(next.is_due(start, 5, capture));
        assert!(!next.is_due(start, 4, capture));
        assert!(!next.is_due(start, 5, extension));
        assert!(next.is_due(start + FIRST_REPORT, 4, extension));
    }
}

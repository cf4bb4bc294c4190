//! Decides when rounds and cleanup run, and keeps the status.

use super::bucket::{Bucket, POINTS};
use super::cleanup::Cleanup;
use super::error::Error;
use super::line;
use super::ownership::Occasion;
use super::packer::Sizes;
use super::place;
use super::point::Point;
use super::retention::{DAY_MS, HOUR_MS};
use super::round::{FAULT_GRACE_MS, Rounds};
use super::scrub::Scrub;
use super::source::Source;
use crate::api::offsite::OffsiteStatus;
use crate::data_dir::cluster_file::ClusterFile;
use std::sync::atomic::Ordering;

/// The time between two looks for new writes, and so the precision of the lag.
pub(super) const POLL_MS: u64 = 1_000;
const RETRY_MS_MIN: u64 = 250;
const RETRY_MS_MAX: u64 = 10_000;
/// Failures are reported once they have lasted this long, so that an election raises no problem.
const QUIET_MS: u64 = 5_000;
/// The time before a run's first cleanup.
const CLEANUP_DELAY_MS: u64 = 600_000;
const CLEANUP_RETRY_MS: u64 = 60_000;
/// Cleanup steps between two rounds even if the next is due. A small round causes three.
const CLEANUP_STEPS_MIN: u32 = 8;

/// The settings of the off-site backup.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The time between the starts of two rounds.
    pub interval_ms: u64,
    /// How long restore points stay.
    pub keep_ms: u64,
    /// How the data is divided.
    pub sizes: Sizes,
}

/// The state of one term as the uploader.
struct Session {
    rounds: Rounds,
    scrub: Scrub,
    cleanup: Cleanup,
    cleanup_due: u64,
}

/// Backs a cluster up while its node leads the control group. All of its times are monotonic.
pub struct Uploader {
    bucket: Bucket,
    cluster: ClusterFile,
    options: Options,
    session: Option<Session>,
    /// The newest point that this process wrote. It outlasts the term, which ends early if other members stop first.
    last_written: Option<Point>,
    /// The bucket has every write acknowledged before this time, less `inherited_lag_ms`.
    covered_at: u64,
    inherited_lag_ms: u64,
    is_pending: bool,
    round_due: u64,
    failing_since: Option<u64>,
    /// Whether a round has found the cluster to be a copy. Only a takeover changes that.
    is_copy: bool,
    /// Set during [`Self::run_takeover_round`].
    takes_over: bool,
    status: OffsiteStatus,
}

impl Uploader {
    /// An uploader whose first round is due.
    #[must_use]
    pub fn new(bucket: Bucket, cluster: ClusterFile, options: Options, now: u64) -> Self {
        let status = OffsiteStatus {
            url: bucket.url(),
            encrypted: bucket.cipher.0.is_some(),
            node: cluster.node.0,
            interval_ms: options.interval_ms,
            ..OffsiteStatus::default()
        };
        Self {
            bucket,
            cluster,
            options,
            session: None,
            last_written: None,
            covered_at: now,
            inherited_lag_ms: 0,
            is_pending: true,
            round_due: now,
            failing_since: None,
            is_copy: false,
            takes_over: false,
            status,
        }
    }

    /// Its status at the time `now`.
    #[must_use]
    pub fn status(&self, now: u64) -> OffsiteStatus {
        let counters = &self.bucket.counters;
        let rounds = self.session.as_ref().map(|session| &session.rounds);
        OffsiteStatus {
            lag_ms: if self.is_pending { (now - self.covered_at + self.inherited_lag_ms).max(1) } else { 0 },
            last_point_ms: rounds.and_then(|rounds| rounds.point).map(|point| point.time.0),
            shared: rounds.is_some_and(|rounds| rounds.is_shared),
            is_left_out: rounds.is_some_and(|rounds| rounds.is_left_out),
            uploads: counters.uploads.load(Ordering::Relaxed),
            uploaded_bytes: counters.uploaded_bytes.load(Ordering::Relaxed),
            requests: counters.requests.load(Ordering::Relaxed),
            ..self.status.clone()
        }
    }

    /// Notes the lag of the node that uploads, so that it goes on growing if this one takes over.
    pub(super) fn follow(&mut self, lag_ms: u64, now: u64) {
        self.covered_at = now;
        self.inherited_lag_ms = lag_ms;
    }

    /// Runs a round now if there are new writes. Returns whether the bucket then has all that were acknowledged before
    /// the call, or `None` if this node does not upload or a partition is between leaders.
    pub(super) fn flush(&mut self, source: &mut dyn Source) -> Option<bool> {
        self.round_due = 0;
        match self.upload_if_due(source)? {
            Ok(()) => Some(self.status.error.is_none()),
            Err(Error::Partition { .. } | Error::Deposed) => None,
            Err(_) => Some(false),
        }
    }

    /// The call that records the shutdown after this node's last point. It does not hold the node, which must not stay
    /// open for a bucket that hangs.
    #[doc(hidden)]
    pub fn stop_recorder(&self, source: &dyn Source) -> Option<impl FnOnce() + use<>> {
        let marker = line::stop_marker(&self.last_written?, place::path(source)?);
        let bucket = self.bucket.clone();
        Some(move || {
            // No write is lost, and the next start treats this like a crash.
            if let Err(error) = bucket.put_markers(POINTS, [marker]) {
                tracing::debug!(event = "offsite_round_failed", %error, "cannot record the shutdown");
            }
        })
    }

    /// Records this server as the owner, whose data a restore returns, and runs a round. The last point of every other is kept.
    /// # Errors
    /// That of the round, or `Deposed` if another node uploads.
    pub fn take_over(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        self.end_run(source)?;
        self.run_takeover_round(source)
    }

    /// The first half of a takeover.
    pub(super) fn end_run(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        if let Some(session) = &mut self.session {
            // Only the run that ends here can prove that a clone began beside it.
            session.rounds.audit_points(source)?;
        }
        self.session = None;
        self.is_copy = false;
        Ok(())
    }

    /// Whether a run has begun. After [`Self::run_takeover_round`], that means that the takeover is recorded.
    pub(super) fn has_run(&self) -> bool {
        self.session.is_some()
    }

    /// The second half. Repeating it continues the run that it began, so a partition that stays down is left out.
    pub(super) fn run_takeover_round(&mut self, source: &mut dyn Source) -> Result<(), Error> {
        self.round_due = 0;
        self.takes_over = true;
        let result = self.upload_if_due(source);
        self.takes_over = false;
        result.unwrap_or(Err(Error::Deposed))
    }

    /// `None` if another node uploads.
    fn upload_if_due(&mut self, source: &mut dyn Source) -> Option<Result<(), Error>> {
        let term = source.term();
        let has_ended = |session: &Session| Some(session.rounds.term) != term || session.rounds.began_unmounted;
        if self.session.as_ref().is_some_and(has_ended) {
            self.session = None;
            self.is_pending = true;
            self.failing_since = None;
            self.status.error = None;
        }
        let term = term?;
        let began = source.monotonic();
        let is_due = began >= self.round_due;
        // A round begins with an audit, and writes nothing if nothing is wrong.
        let needs_audit = self.session.as_ref().is_some_and(|session| session.rounds.is_audit_overdue(began));
        if !self.is_pending || is_due {
            if let Some(session) = &mut self.session {
                session.rounds.watch_mount();
            }
            let is_current = self.session.as_mut().is_some_and(|session| session.rounds.is_current(source));
            self.is_pending = !is_current || (needs_audit && self.failing_since.is_some());
            if !self.is_pending {
                self.note_covered(began);
            }
        }
        let mut result = Ok(());
        if (self.is_pending && is_due) || (needs_audit && self.failing_since.is_none()) {
            self.is_pending = true;
            source.report(self.status(source.monotonic()));
            match self.round(term, source) {
                Ok(defects) => self.round_ended(began, &defects, source),
                Err(error) => {
                    self.round_failed(began, &error, source.monotonic());
                    result = Err(error);
                }
            }
        }
        source.report(self.status(source.monotonic()));
        Some(result)
    }

    /// Does what is due. Returns the milliseconds until the next call, or `None` if another node uploads.
    pub fn step(&mut self, source: &mut dyn Source) -> Option<u64> {
        // The status has the error.
        drop(self.upload_if_due(source)?);
        if self.failing_since.is_none() {
            self.clean(source);
        }
        if !self.is_pending
            && let Some(session) = &mut self.session
        {
            session.rounds.watch_line(source);
        }
        let is_cleaning =
            self.failing_since.is_none() && self.session.as_ref().is_some_and(|session| session.cleanup.is_running());
        let pause_ms = match self.round_due.saturating_sub(source.monotonic()) {
            _ if is_cleaning => 0,
            0 if !self.is_pending => self.options.interval_ms,
            until_due_ms => until_due_ms,
        };
        Some(pause_ms.min(POLL_MS))
    }

    fn note_covered(&mut self, at: u64) {
        self.follow(0, at);
        self.failing_since = None;
        self.status.error = None;
    }

    /// Returns what the new point lacks.
    fn round(&mut self, term: u64, source: &mut dyn Source) -> Result<Vec<String>, Error> {
        if self.is_copy {
            return Err(Error::CopiedCluster(self.bucket.url()));
        }
        let Options { keep_ms, sizes, .. } = self.options;
        let now = source.monotonic();
        let occasion = match self.failing_since {
            _ if self.takes_over => Occasion::Takeover,
            Some(since) if now >= since + FAULT_GRACE_MS => Occasion::Overdue,
            _ => Occasion::Term,
        };
        let session = match &mut self.session {
            Some(session) => session,
            empty => {
                let rounds = Rounds::begin(&self.bucket, &self.cluster, sizes, keep_ms, term, occasion, source)?;
                let cleanup = Cleanup::new(self.bucket.clone(), rounds.run.history, now);
                let scrub = Scrub::new(rounds.run.id, now);
                empty.insert(Session { rounds, scrub, cleanup, cleanup_due: now + CLEANUP_DELAY_MS.min(keep_ms) })
            }
        };
        let before = session.rounds.point;
        session.rounds.run(source)?;
        if session.rounds.point != before {
            self.last_written = session.rounds.point;
            session.cleanup_due = session.cleanup_due.min(now + HOUR_MS.min(keep_ms));
        }
        Ok(session.rounds.manifest.defects())
    }

    fn round_ended(&mut self, began: u64, defects: &[String], source: &mut dyn Source) {
        self.round_due = began + self.options.interval_ms;
        if defects.is_empty() {
            self.note_covered(began);
            self.is_pending = !self.session.as_mut().is_some_and(|session| session.rounds.is_current(source));
        } else {
            self.failing_since = None;
            self.status.error = Some(defects.join("; "));
        }
    }

    fn round_failed(&mut self, began: u64, error: &Error, now: u64) {
        tracing::debug!(event = "offsite_round_failed", %error, "an off-site round failed and will be repeated");
        self.is_copy |= matches!(error, Error::CopiedCluster(_));
        let failing_ms = now - *self.failing_since.get_or_insert(began);
        let has_never_worked = self.session.is_none() && !matches!(error, Error::Partition { .. });
        if failing_ms >= QUIET_MS || has_never_worked {
            self.status.error = Some(error.to_string());
        }
        self.status.rounds_failed += 1;
        // An election ends soon, and waiting for it sends little to the bucket.
        let retry_ms_max =
            if matches!(error, Error::Partition { .. }) && self.session.is_some() { POLL_MS } else { RETRY_MS_MAX };
        self.round_due = now + (failing_ms / 2).clamp(RETRY_MS_MIN, retry_ms_max).min(self.options.interval_ms);
    }

    fn clean(&mut self, source: &mut dyn Source) {
        let Some(session) = &mut self.session else { return };
        let now = source.monotonic();
        if !session.cleanup.is_running() && now < session.cleanup_due {
            return;
        }
        let until = if self.is_pending { self.round_due.min(now + POLL_MS) } else { now + POLL_MS };
        match session.clean(self.options.keep_ms, until, source) {
            Ok(()) if session.cleanup.is_running() => {}
            Ok(()) => self.status.cleanup_error = None,
            Err(error) => {
                let is_outage = matches!(error, Error::Bucket { .. });
                session.cleanup_due = now + if is_outage { CLEANUP_RETRY_MS } else { HOUR_MS };
                self.status.cleanup_error = Some(error.to_string());
            }
        }
    }
}

impl Session {
    fn clean(&mut self, keep_ms: u64, until: u64, source: &mut dyn Source) -> Result<(), Error> {
        if !self.cleanup.is_running() {
            // A round brings it forward.
            self.cleanup_due = source.monotonic() + DAY_MS;
            self.rounds.audit(source)?;
            self.rounds.verify_manifest()?;
            let in_use = self.rounds.packs_in_use();
            self.scrub.begin(&in_use, source.monotonic());
            self.cleanup.begin(&self.rounds.run, &in_use, keep_ms, source)?;
        }
        let mut steps = 0;
        while self.cleanup.is_running() && (steps < CLEANUP_STEPS_MIN || source.monotonic() < until) {
            // The scrub comes first, because the cleanup stops at a corrupt manifest.
            if let Some(pack) = self.scrub.next_pack() {
                match self.rounds.verify_pack(pack) {
                    Ok(bytes) => self.scrub.advance(bytes),
                    Err(error) => {
                        self.scrub.fail();
                        return Err(error);
                    }
                }
                // Its reads are large, so only one may delay a round.
                steps = CLEANUP_STEPS_MIN;
                continue;
            }
            self.cleanup.step(source)?;
            steps += 1;
        }
        Ok(())
    }
}

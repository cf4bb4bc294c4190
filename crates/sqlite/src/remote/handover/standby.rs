//! A standby: an open database that applies another machine's commits until its own first write takes the stream over.
//!
//! An idle former owner finds out here that it was replaced. It then becomes a standby or is stale, depending on its role.

use super::fetch::{self, Download, Round};
use super::machine::first_commit::{NOT_CLAIMED, OWNER_UNKNOWN, Stale};
use super::partial;
use super::policy::ROUND_BYTES;
use super::stale::{self, Staleness};
use crate::formats::batch::StreamReader;
use crate::local::bind::BindError;
use crate::local::engine::{Engine, Role, StopCode, StopReason, wall};
use crate::local::shared::{Lock, Word};
use crate::remote::replicator::connect::{RemoteStream, StreamInfo};
use crate::remote::replicator::machine::Condition;
use crate::remote::replicator::machine::gap::Gap;
use crate::remote::replicator::report::Report;
use crate::remote::replicator::{ConnectOptions, StreamError};
use crate::remote::restore::source::READ_BYTES;
use crate::sys::guard::lock;
use highwater_base::{Backoff, Offset};
use highwater_client::{From as ReadFrom, Head, Options, Read, ReadResponse};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Time without progress after which a request fails.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the server holds a read at the end of the stream. It must be well below [`REQUEST_TIMEOUT`].
const LONG_POLL_MS: u64 = 1_000;
/// How long the stream must be idle before its owner is assumed to be gone.
const OWNER_IDLE_MS: u64 = 30_000;
/// Milliseconds between attempts after the local disk has failed, as when it is full.
const DISK_BACKOFF: Backoff = Backoff { min: 250, max: 10_000 };

type Client = Box<dyn Fn() -> Options + Send + Sync>;

pub(crate) struct Standby {
    pub(super) engine: Arc<Engine>,
    client: Client,
    remote: Mutex<Option<RemoteStream>>,
    /// The last request failed, so transactions do not wait for another one.
    failing: AtomicBool,
    /// The last download, until it is applied.
    unapplied: Mutex<Option<Download>>,
    /// The reader of the last round, if that ended inside a commit.
    unfinished: Mutex<Option<StreamReader>>,
    /// Consecutive failures of the local disk, and when to try again.
    disk_failures: Mutex<(u32, Instant)>,
    /// The rejection that ended the last takeover. A read that succeeds may have removed it from the status.
    pub(super) takeover_rejection: Mutex<Option<String>>,
}

/// Why the stream was not read.
pub(super) enum NotFollowing {
    /// The request may succeed later.
    Failed(StreamError),
    Stale(Staleness),
}

impl From<StreamError> for NotFollowing {
    fn from(error: StreamError) -> Self {
        Self::Failed(error)
    }
}

impl Standby {
    pub fn new(engine: Arc<Engine>, client: Client) -> Self {
        Self {
            engine,
            client,
            remote: Mutex::new(None),
            failing: AtomicBool::new(false),
            unapplied: Mutex::default(),
            unfinished: Mutex::default(),
            disk_failures: Mutex::new((0, Instant::now())),
            takeover_rejection: Mutex::default(),
        }
    }

    /// How long background work must wait, because the server has requested that or the local disk has failed.
    pub fn pause(&self) -> Duration {
        let requested = lock(&self.remote).as_ref().map(RemoteStream::requested_pause).unwrap_or_default();
        requested.max(lock(&self.disk_failures).1.saturating_duration_since(Instant::now()))
    }

    /// The standby's connection, and a text that is equal for the databases that can share one.
    pub fn connection(&self) -> Option<(String, RemoteStream)> {
        let remote = self.remote(Duration::ZERO).ok()?;
        let binding = self.engine.binding();
        let options =
            ConnectOptions::from((self.client)()).or_remembered(self.engine.disk(), self.engine.layout()).ok()?;
        let server = crate::remote::branch::split_url(&binding.url).0;
        Some((format!("{server} {} {options:?} {:?}", binding.cluster_id, remote.stream.client().token()), remote))
    }

    pub fn share_connection(&self, shared: &RemoteStream) {
        if let Some(own) = &mut *lock(&self.remote) {
            *own = own.through(shared);
        }
    }

    pub fn is_failing(&self) -> bool {
        self.failing.load(Relaxed)
    }

    /// Whether a part of a commit has been downloaded.
    pub fn has_partial_commit(&self) -> bool {
        !partial::range(&self.engine).is_empty()
    }

    /// The end of what this machine has of the stream.
    pub fn downloaded_end(&self) -> Offset {
        self.engine.progress().stream_end.max(partial::range(&self.engine).end)
    }

    fn unapplied(&self) -> Option<Download> {
        let end = self.downloaded_end();
        let mut unapplied = lock(&self.unapplied);
        unapplied.take_if(|download| download.end() <= end);
        unapplied.clone()
    }

    /// Checks whether the stream has commits to apply.
    pub fn is_behind(&self) -> bool {
        if self.unapplied().is_some() {
            return true;
        }
        let head = self.remote(Duration::ZERO).and_then(|remote| self.head(&remote));
        self.record(head).is_some_and(|head| self.has_unread_commits(&head))
    }

    /// Reads what follows the file's last commit, and waits for it briefly if `waits`. `None` if the request failed.
    pub fn download(&self, waits: bool) -> Option<Download> {
        if let Some(download) = self.unapplied() {
            return Some(download);
        }
        let start = self.downloaded_end();
        let waits = waits && start == self.engine.progress().stream_end;
        let download = match self.read(ReadFrom::At(start), READ_BYTES, waits) {
            Ok(chunk) => Ok(Download { start, bytes: chunk.body, is_complete: chunk.up_to_date }),
            // Catching up finds the same, and stops the database.
            Err(NotFollowing::Failed(StreamError::Retained { .. })) => {
                Ok(Download { start, bytes: bytes::Bytes::new(), is_complete: false })
            }
            Err(error) => Err(error),
        };
        let download = self.record(download)?;
        self.note_contact(!download.bytes.is_empty());
        *lock(&self.unapplied) = Some(download.clone());
        Some(download)
    }

    /// For an idle owner: waits briefly for the stream to grow. Returns whether it is known not to have.
    pub fn stays_at(&self, end: Offset) -> bool {
        self.read(ReadFrom::At(end), 1, true).is_ok_and(|chunk| chunk.body.is_empty())
    }

    /// The end of the stream, as its leader confirms it. `None` if the request failed.
    pub fn confirmed_end(&self) -> Option<Offset> {
        let known_end = self.engine.progress().stream_end;
        let end = match self.read(ReadFrom::Now, 1, false) {
            Ok(chunk) if chunk.next < known_end => Err(NotFollowing::Stale(Staleness::RolledBack)),
            chunk => chunk.map(|chunk| chunk.next),
        };
        // A read that succeeds says nothing about an owner's trouble with sending.
        if end.is_ok() && !self.engine.is_standby() { end.ok() } else { self.record(end) }
    }

    fn read(&self, from: ReadFrom, bytes_max: u64, waits: bool) -> Result<ReadResponse, NotFollowing> {
        let remote = self.remote(Duration::ZERO)?;
        let incarnation = Some(self.engine.meta().binding.incarnation);
        let wait_ms = waits.then_some(LONG_POLL_MS);
        // The leader confirms every long poll, and rejects one that asks for it.
        let request = Read { from, bytes_max: Some(bytes_max), leader: !waits, incarnation, wait_ms };
        let error = match remote.request(|| remote.stream.read(&request).1) {
            Ok(chunk) if Some(chunk.incarnation) == incarnation => return Ok(chunk),
            Ok(_) => StreamError::Replaced { url: remote.url() },
            Err(error @ StreamError::Unreachable { .. }) => return Err(error.into()),
            Err(error) => error,
        };
        // The head may explain the rejection.
        self.continued_head(&remote)?;
        Err(error.into())
    }

    /// For an owner with nothing to send, which would otherwise not hear of a change to its stream: reports in the
    /// status if the file has become stale. A failed request is no news, because nothing waits for it.
    ///
    /// Returns whether the stream was seen to have no other writer.
    pub fn check_ownership(&self) -> bool {
        self.try_check_ownership().unwrap_or(false)
    }

    /// Like [`Self::check_ownership`], with the error that would keep a commit from the stream.
    pub(super) fn try_check_ownership(&self) -> Result<bool, StreamError> {
        let before = self.engine.progress();
        let is_idle = || {
            let now = self.engine.progress();
            now.acknowledged == now.confirmed_end && now.in_flight.is_none() && now.stream_end == before.stream_end
        };
        if !is_idle() {
            return Ok(false);
        }
        Ok(match self.remote(Duration::ZERO).and_then(|remote| self.find_other_writer(&remote)) {
            Err(NotFollowing::Failed(error)) => return Err(error),
            // What followed may have been a commit of this database.
            _ if !is_idle() => false,
            Err(NotFollowing::Stale(Staleness::Overtaken)) if self.engine.role() == Role::Failover => {
                // A replicator that holds the lock finds the same.
                if let Some(_only_sender) = self.engine.shared.try_lock(Lock::Replicator)
                    && is_idle()
                {
                    self.engine.step_down();
                }
                false
            }
            result => {
                // An earlier check may have reported what has since been repaired.
                self.failing.store(Report::load(&self.engine.shared).staleness().is_some(), Relaxed);
                self.record(result).is_some()
            }
        })
    }

    fn find_other_writer(&self, remote: &RemoteStream) -> Result<(), NotFollowing> {
        let mut gap = Gap::after(&self.engine.meta());
        let head = self.continued_head(remote)?;
        if head.next <= gap.next() {
            let is_moved_capture = head.closed && self.engine.copy_id_suffix.get().is_some();
            return if is_moved_capture { Err(StreamError::Closed { url: remote.url() }.into()) } else { Ok(()) };
        }
        if head.retained > gap.next() {
            return Err(NotFollowing::Stale(Staleness::Overtaken));
        }
        // Nothing is pending, so only claims can be this database's own.
        let chunk = remote.read(gap.next(), READ_BYTES, head.incarnation)?;
        match gap.push(&chunk.body, &|_, _| Ok(false)).map_err(|error| StreamError::from(BindError::Io(error)))? {
            Some(_) => Err(NotFollowing::Stale(Staleness::Overtaken)),
            None => Ok(()),
        }
    }

    /// Applies new commits. The caller holds the write lock. Returns whether this changed the database and reached the head.
    pub fn catch_up(&self, download: Option<&Download>) -> bool {
        if download.is_none() && (self.is_failing() || !self.pause().is_zero()) {
            return false;
        }
        let before = self.engine.progress();
        // An interrupted round may have applied commits that are newer than the download.
        let usable = download.filter(|download| {
            (download.is_complete || !download.bytes.is_empty()) && before.last_lsn == before.acknowledged_lsn
        });
        let result = self.remote(Duration::ZERO).and_then(|remote| match usable {
            Some(download) if self.set_aside(download)? => Ok(false),
            Some(download) => self.apply_up_to(&remote, download.end(), usable, ROUND_BYTES),
            None => self.apply_up_to(&remote, self.head(&remote)?.next, download, ROUND_BYTES),
        });
        let mut disk_failures = lock(&self.disk_failures);
        *disk_failures = match (&result, disk_failures.0) {
            (Err(NotFollowing::Failed(StreamError::Files(_))), count) => {
                (count.saturating_add(1), Instant::now() + Duration::from_millis(DISK_BACKOFF.delay(count)))
            }
            _ => (0, Instant::now()),
        };
        drop(disk_failures);
        // This frees a download that was applied.
        self.unapplied();
        self.record(result) == Some(true) && self.engine.progress().last_lsn > before.last_lsn
    }

    pub(super) fn set_aside(&self, download: &Download) -> Result<bool, StreamError> {
        Ok(fetch::set_aside(&self.engine, &mut lock(&self.unfinished), download).map_err(BindError::Io)?)
    }

    /// Runs one round. Returns whether it reached `end`.
    pub(super) fn apply_up_to(
        &self,
        remote: &RemoteStream,
        end: Offset,
        download: Option<&Download>,
        bytes_max: u64,
    ) -> Result<bool, NotFollowing> {
        if end <= self.engine.progress().stream_end {
            return Ok(true);
        }
        let round =
            fetch::round(&self.engine, remote, end, download, bytes_max, &mut |_| (), &mut lock(&self.unfinished))
                .map_err(|error| match error {
                    // An open database cannot be restored, so it waits for the server's repair.
                    StreamError::Damaged { .. } => StreamError::unavailable(remote.url(), &error.to_string()),
                    other => other,
                });
        self.engine.shared.notify();
        if let Ok(Round::Diverged(why)) = &round {
            self.stop_until_restart(why);
        }
        Ok(round? == Round::Complete)
    }

    fn stop_until_restart(&self, why: &str) {
        let text =
            format!("{why}; restart the application with `highwater db exec`, or a package's `open`, to catch up");
        self.engine.stop(StopReason::new(StopCode::Fenced, text));
    }

    /// The stream's head. Notes whether an owner is writing.
    pub(super) fn head(&self, remote: &RemoteStream) -> Result<Head, NotFollowing> {
        let head = self.continued_head(remote)?;
        self.note_contact(self.has_unread_commits(&head));
        Ok(head)
    }

    pub(super) fn note_contact(&self, has_grown: bool) {
        let shared = &self.engine.shared;
        let now = wall().0;
        shared.set(Word::ContactAt, now);
        if has_grown {
            shared.set(Word::OwnerSeenAt, now);
        } else if now.abs_diff(shared.get(Word::OwnerSeenAt)) > OWNER_IDLE_MS {
            shared.set(Word::OwnerSeenAt, 0);
        }
    }

    fn continued_head(&self, remote: &RemoteStream) -> Result<Head, NotFollowing> {
        // Read first, because another process may apply commits during the request.
        let stream_end = self.engine.progress().stream_end;
        let identified = remote.identify();
        let binding = self.engine.binding();
        let found = match identified {
            // A deleted stream that has branches.
            Err(StreamError::NotFound { .. }) => None,
            Err(error) => return Err(error.into()),
            Ok((identity, head)) if identity.cluster_id != binding.cluster_id => {
                return Err(NotFollowing::Stale(Staleness::WrongCluster { has_stream: head.is_some() }));
            }
            Ok((identity, head)) => head.map(|head| StreamInfo { identity, head }),
        };
        if self.engine.role() != Role::Single
            && found.as_ref().is_some_and(|found| stale::is_superseded(found, &binding))
        {
            self.stop_until_restart("the stream was restored, and another machine has written to it");
        }
        stale::continued(found, &binding, stream_end).map_err(NotFollowing::Stale)
    }

    fn has_unread_commits(&self, head: &Head) -> bool {
        head.next > self.engine.progress().stream_end
    }

    /// Shows in the status that a request on behalf of this database has failed.
    pub fn note_failure(&self, error: &StreamError) {
        if self.engine.is_standby()
            && !self.failing.swap(true, Relaxed)
            && Report::store_failure(&self.engine.shared, error)
        {
            self.engine.status_changed();
        }
    }

    /// The error of a commit that could not take the stream over. It names the cause if that does not end by itself.
    pub fn explain(&self, stale: Stale) -> String {
        let rejection = lock(&self.takeover_rejection).take().or_else(|| Report::load(&self.engine.shared).rejection());
        match rejection {
            Some(cause) if [NOT_CLAIMED, OWNER_UNKNOWN].contains(&stale) => {
                format!("stale: the transaction was rolled back, because of {cause}")
            }
            _ => stale.0.to_owned(),
        }
    }

    /// The server has confirmed that the file is at the end of its stream.
    pub fn note_current(&self) {
        self.record(Ok(()));
    }

    /// Sends one report, and stores the response for the status. A failure is no news, because nothing waits for it.
    pub fn announce(&self, identity: &highwater_api::copies::Report) {
        if let Ok(remote) = self.remote(Duration::ZERO) {
            let view = super::copies::send(&remote, super::copies::report(&self.engine, identity), 0);
            super::copies::store(&self.engine, view.ok().flatten().as_ref());
        }
    }

    /// Takes over a failure that another process has reported, or forgets one that it has seen end.
    pub fn reload_failure(&self) {
        self.failing.store(!Report::load(&self.engine.shared).trouble().is_empty(), Relaxed);
    }

    /// Shows a failure in the status.
    pub(super) fn record<T>(&self, result: Result<T, NotFollowing>) -> Option<T> {
        let was_failing = self.failing.swap(result.is_err(), Relaxed);
        let shared = &self.engine.shared;
        let is_news = match &result {
            Ok(_) => was_failing && Report::clear_following(shared),
            Err(NotFollowing::Failed(error)) => self.engine.is_standby() && Report::store_failure(shared, error),
            Err(NotFollowing::Stale(why)) => {
                let condition = matches!(why, Staleness::WrongCluster { .. }).then_some(Condition::WrongCluster);
                Report::store_stale(shared, condition, why)
            }
        };
        if is_news {
            self.engine.status_changed();
        }
        result.ok()
    }

    /// A connection to the stream's current address that retries for `timeout`.
    pub(super) fn remote(&self, timeout: Duration) -> Result<RemoteStream, NotFollowing> {
        let url = self.engine.binding().url;
        let mut cached = lock(&self.remote);
        let remote = match cached.take().filter(|remote| remote.url() == url) {
            Some(remote) => remote,
            None => {
                let options = (self.client)();
                let request_timeout =
                    if self.engine.remote.transport.is_prompt { REQUEST_TIMEOUT } else { options.patience };
                let client = ConnectOptions::from(Options { patience: request_timeout, ..options });
                RemoteStream::new(&url, client.or_remembered(self.engine.disk(), self.engine.layout())?)?
            }
        };
        *cached = Some(remote.clone());
        Ok(remote.until(Some(Instant::now() + timeout)))
    }
}

//! A standby: an open database that applies another machine's commits until its own first write takes the stream over.
//!
//! To take over, it appends a claim with a higher producer epoch, which fences the previous owner. An idle former owner
//! finds out here that it was replaced. It then becomes a standby or is stale, depending on its role.

use super::fetch::{self, Download, Round};
use super::stale::{self, Staleness};
use crate::batch::{CONTENT_TYPE, Claim, ClaimNote, PRODUCER_ID, encode_claim};
use crate::bind::BindError;
use crate::engine::{ClaimWon, Engine, Role, StopCode, StopReason, wall};
use crate::guard::lock;
use crate::replicator::connect::Remote;
use crate::replicator::machine::gap::Gap;
use crate::replicator::report::Report;
use crate::replicator::{ConnectOptions, StreamError};
use crate::restore::source::READ_BYTES;
use crate::settings;
use crate::shared::{Lock, Word};
use highwater_base::Offset;
use highwater_client::{
    Append, From as ReadFrom, Head, Key, Options, Outcome, ProducerRejection, Read, ReadResponse, Written,
};
use highwater_disk::SystemRandom;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Time without progress after which a request fails.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the server holds a read at the end of the stream. It must be well below [`REQUEST_TIMEOUT`].
const LONG_POLL_MS: u64 = 1_000;
/// How long the first write retries, which covers a change of leader.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Stream bytes that one round applies, so that the `-wal` can be checkpointed between rounds.
const ROUND_BYTES: u64 = 16 << 20;
/// How long the stream must be idle before its owner is assumed to be gone.
const OWNER_IDLE_MS: u64 = 30_000;
/// Claims per takeover. The first one usually only learns the current epoch.
const CLAIMS_MAX: u32 = 4;

type Client = Box<dyn Fn() -> Options + Send + Sync>;

pub(crate) struct Standby {
    engine: Arc<Engine>,
    client: Client,
    remote: Mutex<Option<Remote>>,
    /// The last request failed, so transactions do not wait for another one.
    failing: AtomicBool,
}

/// Why the stream was not read.
enum NotFollowing {
    /// The request may succeed later.
    Failed(StreamError),
    Stale(Staleness),
}

impl From<StreamError> for NotFollowing {
    fn from(error: StreamError) -> Self {
        Self::Failed(error)
    }
}

/// Why the running transaction must not commit: the stream has, or probably has, commits that it did not see.
pub(crate) struct Stale(pub &'static str);

const MISSED_COMMIT: Stale =
    Stale("stale: another machine committed during this transaction, which was rolled back; run it again");
const OWNER_UNKNOWN: Stale = Stale(
    "stale: the server does not respond, and another machine was writing just before; the transaction was rolled back",
);

const NOT_CLAIMED: Stale =
    Stale("stale: this machine could not take the stream over, so the transaction was rolled back; see its status");

impl Standby {
    pub fn new(engine: Arc<Engine>, client: Client) -> Self {
        Self { engine, client, remote: Mutex::new(None), failing: AtomicBool::new(false) }
    }

    /// Checks whether the stream has commits to apply.
    pub fn is_behind(&self) -> bool {
        let head = self.remote(Duration::ZERO).and_then(|remote| self.head(&remote));
        self.record(head).is_some_and(|head| self.has_unread_commits(&head))
    }

    /// Reads what follows the file's last commit, and waits for it briefly if `waits`. `None` if the request failed.
    pub fn download(&self, waits: bool) -> Option<Download> {
        let start = self.engine.progress().stream_end;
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

    /// Whether another machine has written to the stream recently.
    pub fn has_seen_owner(&self) -> bool {
        self.engine.shared.get(Word::OwnerSeenAt) != 0
    }

    /// For an owner with nothing to send, which would otherwise not hear of a change to its stream: reports in the
    /// status if the file has become stale. A failed request is no news, because nothing waits for it.
    ///
    /// Returns whether the stream was seen to have no other writer.
    pub fn check_ownership(&self) -> bool {
        let before = self.engine.progress();
        let is_idle = || {
            let now = self.engine.progress();
            now.acknowledged == now.confirmed_end && now.in_flight.is_none() && now.stream_end == before.stream_end
        };
        if !is_idle() {
            return false;
        }
        match self.remote(Duration::ZERO).and_then(|remote| self.find_other_writer(&remote)) {
            Err(NotFollowing::Failed(_)) => false,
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
        }
    }

    fn find_other_writer(&self, remote: &Remote) -> Result<(), NotFollowing> {
        let mut gap = Gap::after(&self.engine.meta());
        let head = self.continued_head(remote)?;
        if head.next <= gap.next() {
            return Ok(());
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
        if self.failing.load(Relaxed) {
            return false;
        }
        let before = self.engine.progress();
        // An interrupted round may have applied commits that are newer than the download.
        let complete = download.filter(|download| download.is_complete && before.last_lsn == before.acknowledged_lsn);
        let round = self.remote(Duration::ZERO).and_then(|remote| {
            let end = match complete {
                Some(download) => download.end(),
                None => self.head(&remote)?.next,
            };
            if end <= before.stream_end {
                return Ok(Round::Complete);
            }
            Ok(fetch::round(&self.engine, &remote, end, download, ROUND_BYTES, &mut |_| ())?)
        });
        self.engine.shared.notify();
        let round = self.record(round);
        if let Some(Round::Diverged(why)) = &round {
            self.stop_until_restart(why);
        }
        round == Some(Round::Complete) && self.engine.progress().last_lsn > before.last_lsn
    }

    fn stop_until_restart(&self, why: &str) {
        let text =
            format!("{why}; restart the application with `highwater db exec`, or a package's `open`, to catch up");
        self.engine.stop(StopReason::new(StopCode::Fenced, text));
    }

    /// Claims the stream before the first write.
    ///
    /// If the server does not respond, the write goes ahead only if the stream was idle, and the replicator claims
    /// later. If an owner was active, this file probably lacks commits, and a local commit would get it fenced.
    /// A file with a role never commits without the claim.
    pub fn take_over(&self) -> Result<(), Stale> {
        let role = self.engine.role();
        if role == Role::Replica {
            return Err(NOT_CLAIMED);
        }
        let found = self.remote(TAKEOVER_TIMEOUT).and_then(|remote| Ok((self.head(&remote)?, remote)));
        if role == Role::Single && matches!(found, Err(NotFollowing::Stale(_))) {
            // The replicator finds the same, and stops or keeps the commit.
            self.engine.leave_standby();
            return Ok(());
        }
        if let Some((head, remote)) = self.record(found) {
            let progress = self.engine.progress();
            // The old owner keeps the stream until this file is nearly current.
            if head.next.since(progress.stream_end) > ROUND_BYTES || progress.last_lsn > progress.acknowledged_lsn {
                return Err(MISSED_COMMIT);
            }
            match self.claim(&remote, &head) {
                Some((start, claim)) if start == progress.stream_end => {
                    self.engine.shared.increment(Word::Takeovers);
                    self.save(claim, &remote);
                    self.engine.leave_standby();
                }
                // The old owner is fenced now, so the next attempt finds no further commits.
                Some(_) => return Err(MISSED_COMMIT),
                None if self.has_unread_commits(&head) => return Err(MISSED_COMMIT),
                None => {}
            }
        }
        if self.engine.is_standby() && role == Role::Failover {
            return Err(NOT_CLAIMED);
        }
        if self.engine.is_standby() && self.has_seen_owner() {
            return Err(OWNER_UNKNOWN);
        }
        self.engine.leave_standby();
        Ok(())
    }

    /// Returns where the claim starts in the stream.
    fn claim(&self, remote: &Remote, head: &Head) -> Option<(Offset, ClaimWon)> {
        let progress = self.engine.progress();
        let window = settings::retention_ms(self.engine.disk(), &self.engine.layout().database);
        let note = ClaimNote::new(window, remote.server_time());
        let mut epoch = 1;
        for _ in 0..CLAIMS_MAX {
            let lineage = self.engine.binding().lineage;
            let body = encode_claim(&Claim::with_random_nonce(
                epoch,
                lineage,
                progress.acknowledged_lsn,
                Some(note),
                &mut SystemRandom,
            ));
            let key = Some(Key { id: PRODUCER_ID.to_owned(), epoch, seq: 0 });
            let incarnation = Some(head.incarnation);
            let append = Append { body: &body, content_type: CONTENT_TYPE, incarnation, key, close: false };
            let stream = remote.stream.with_owner_epoch(epoch);
            match remote.with_retries(|| stream.append(&append).1).ok()?.outcome {
                Outcome::Done(Written::Receipt(receipt)) if receipt.epoch == epoch && receipt.seq == 0 => {
                    let (start, stream_end) = receipt.range?;
                    return Some((start, ClaimWon { epoch, stream_end, resume: progress.acknowledged, next_seq: 1 }));
                }
                // The server confirms an old write of an epoch that is in use, without applying this one.
                Outcome::Done(Written::Receipt(receipt)) => epoch = receipt.epoch + 1,
                Outcome::Refused(rejection) => match rejection.producer? {
                    ProducerRejection::EpochClosed { epoch: current, .. }
                    | ProducerRejection::StaleEpoch { epoch: current }
                    | ProducerRejection::KeyConflict { epoch: current }
                    | ProducerRejection::Expired { epoch: current } => epoch = epoch.max(current) + 1,
                    ProducerRejection::SeqGap { .. } | ProducerRejection::EpochNotClaimed => return None,
                },
                _ => return None,
            }
        }
        None
    }

    /// Lets the replicator continue the epoch. If that cannot be saved, it finds the claim in the stream and claims again.
    fn save(&self, claim: ClaimWon, remote: &Remote) {
        let shared = &self.engine.shared;
        if self.engine.save_epoch(claim).is_ok() {
            shared.set(Word::ClaimTime, remote.server_time().map_or(0, |time| time.0));
            shared.set(Word::Claimed, 1);
            shared.increment(Word::ReplicationSteps);
        }
    }

    /// The stream's head. Notes whether an owner is writing.
    fn head(&self, remote: &Remote) -> Result<Head, NotFollowing> {
        let head = self.continued_head(remote)?;
        self.note_contact(self.has_unread_commits(&head));
        Ok(head)
    }

    fn note_contact(&self, has_grown: bool) {
        let shared = &self.engine.shared;
        let now = wall().0;
        shared.set(Word::ContactAt, now);
        if has_grown {
            shared.set(Word::OwnerSeenAt, now);
        } else if now.abs_diff(shared.get(Word::OwnerSeenAt)) > OWNER_IDLE_MS {
            shared.set(Word::OwnerSeenAt, 0);
        }
    }

    fn continued_head(&self, remote: &Remote) -> Result<Head, NotFollowing> {
        // Read first, because another process may apply commits during the request.
        let stream_end = self.engine.progress().stream_end;
        let found = match remote.find() {
            // A deleted stream that has branches.
            Err(StreamError::NotFound { .. }) => None,
            found => found?,
        };
        let binding = self.engine.binding();
        if self.engine.role() != Role::Single
            && found.as_ref().is_some_and(|found| stale::is_superseded(found, &binding))
        {
            self.stop_until_restart("the stream was restored or recreated, and another machine has written to it");
        }
        stale::continued(found, &binding, stream_end).map_err(NotFollowing::Stale)
    }

    fn has_unread_commits(&self, head: &Head) -> bool {
        head.next > self.engine.progress().stream_end
    }

    /// Takes over a failure that another process has reported, or forgets one that it has seen end.
    pub fn reload_failure(&self) {
        self.failing.store(!Report::load(&self.engine.shared).trouble().is_empty(), Relaxed);
    }

    /// Shows a failure in the status.
    fn record<T>(&self, result: Result<T, NotFollowing>) -> Option<T> {
        let was_failing = self.failing.swap(result.is_err(), Relaxed);
        let shared = &self.engine.shared;
        let is_news = match &result {
            Ok(_) => was_failing && Report::clear_following(shared),
            Err(NotFollowing::Failed(error)) => self.engine.is_standby() && Report::store_retrying(shared, error),
            Err(NotFollowing::Stale(why)) => Report::store_stale(shared, why),
        };
        if is_news {
            self.engine.status_changed();
        }
        result.ok()
    }

    /// A connection to the stream's current address that retries for `timeout`.
    fn remote(&self, timeout: Duration) -> Result<Remote, NotFollowing> {
        let url = self.engine.binding().url;
        let mut cached = lock(&self.remote);
        let remote = match cached.take().filter(|remote| remote.url() == url) {
            Some(remote) => remote,
            None => {
                let client = ConnectOptions::from(Options { patience: REQUEST_TIMEOUT, ..(self.client)() });
                Remote::new(&url, client.or_remembered(self.engine.disk(), self.engine.layout())?)?
            }
        };
        *cached = Some(remote.clone());
        Ok(remote.until(Some(Instant::now() + timeout)))
    }
}

//! Makes a standby the owner: it requests its turn, and appends a claim with a higher epoch, which fences any other owner.

use super::copies;
use super::policy::{Step, Turn, WAIT_MS_MAX};
use super::standby::{NotFollowing, ROUND_BYTES, Standby};
use crate::formats::batch::{CONTENT_TYPE, Claim, ClaimNote, PRODUCER_ID, encode_claim};
use crate::local::engine::{ClaimWon, Role, wall};
use crate::local::settings;
use crate::local::shared::{Lock, Word};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::Remote;
use crate::remote::replicator::report::Report as Trouble;
use highwater_api::copies::{Intent, Report};
use highwater_base::Offset;
use highwater_client::{Append, Key, Outcome, ProducerRejection, Written};
use highwater_disk::SystemRandom;
use std::time::{Duration, Instant};

/// How long the first write retries, which covers a change of leader.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Claims per takeover. The first one usually only learns the current epoch.
const CLAIMS_MAX: u32 = 4;

/// How long the server holds a request for the turn. The standby catches up between two of them.
const TURN_POLL_MS: u64 = 250;
/// The age of an outage up to which a takeover waits for its end.
const OUTAGE_MS_MAX: u64 = 7_000;
const RETRY: Duration = Duration::from_millis(200);

/// Why the running transaction must not commit: the stream has, or probably has, commits that it did not see.
pub(crate) struct Stale(pub &'static str);

const MISSED_COMMIT: Stale =
    Stale("stale: another machine committed during this transaction, which was rolled back; run it again");
const OWNER_UNKNOWN: Stale = Stale(
    "stale: the server does not respond, and another machine was writing just before; the transaction was rolled back",
);

const NOT_CLAIMED: Stale = Stale(
    "stale: this machine is not the writer, so the transaction was rolled back. The server is down, or another \
     writer or a rollback is still sending; see its status",
);

/// Why a standby has not become the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotAcquired {
    Forbidden,
    Unavailable,
}

const HELD: Stale = Stale("stale: a rollback holds the database, so the transaction was rolled back; run it again");

impl Standby {
    /// Catches up and becomes the owner, before a transaction has read anything. The caller holds the write lock.
    pub fn acquire(&self, identity: &Report) -> Result<(), NotAcquired> {
        let _writers_wait = self.engine.shared.try_lock(Lock::Handover);
        let started = Instant::now();
        let mut turn = Turn::new(0);
        let mut failures = 0;
        while self.engine.stop_reason().is_none() && started.elapsed() < Duration::from_millis(2 * WAIT_MS_MAX) {
            let result = self.acquire_once(identity, &mut turn, started);
            let is_temporary = matches!(&result, Err(NotFollowing::Failed(error)) if matches!(error.code(), "unreachable" | "unavailable"));
            let is_forbidden = matches!(&result, Err(NotFollowing::Failed(error)) if error.code() == "forbidden");
            match self.record(result) {
                Some(Step::Claim) => return Ok(()),
                Some(Step::GiveUp) => break,
                None if is_forbidden => return Err(NotAcquired::Forbidden),
                Some(Step::Wait) => {}
                None => {
                    failures += 1;
                    let pause = RETRY.max(self.pause());
                    let outage_ms =
                        Trouble::load(&self.engine.shared).age_ms().max(failures * RETRY.as_millis() as u64);
                    if !is_temporary || outage_ms + pause.as_millis() as u64 > OUTAGE_MS_MAX {
                        break;
                    }
                    std::thread::sleep(pause);
                }
            }
        }
        Err(NotAcquired::Unavailable)
    }

    /// For an owner: whether it still is. A busy one shows that by an acknowledgement, and an idle one by a read.
    pub fn confirm_ownership(&self) -> bool {
        let started = Instant::now();
        let before = self.engine.progress().stream_end;
        while !self.engine.is_standby() && started.elapsed() < TAKEOVER_TIMEOUT {
            if self.engine.progress().stream_end > before || self.check_ownership() {
                return true;
            }
            std::thread::sleep(RETRY);
        }
        false
    }

    /// Returns `Claim` once the database is the owner.
    fn acquire_once(&self, identity: &Report, turn: &mut Turn, started: Instant) -> Result<Step, NotFollowing> {
        let remote = self.remote(Duration::ZERO)?;
        let download = self.has_partial_commit().then(|| self.download(false)).flatten();
        let download = download.as_ref().filter(|download| !download.bytes.is_empty());
        if let Some(download) = download
            && self.set_aside(download)?
        {
            return Ok(Step::Wait);
        }
        // The owner keeps the stream until this file is current.
        if !self.apply_up_to(&remote, self.head(&remote)?.next, download, ROUND_BYTES)? {
            return Ok(Step::Wait);
        }
        let (step, epoch) = self.request_turn(&remote, identity, turn, started)?;
        if step != Step::Claim {
            return Ok(step);
        }
        let remote = self.remote(TAKEOVER_TIMEOUT)?;
        let (start, claim) = self.claim(&remote, epoch + 1)?;
        // The claim has ended the previous epoch, so these are its last commits.
        if start != self.engine.progress().stream_end && !self.apply_up_to(&remote, claim.stream_end, None, u64::MAX)? {
            return Ok(Step::Wait);
        }
        self.become_owner(ClaimWon { resume: self.engine.progress().acknowledged, ..claim }, &remote);
        Ok(Step::Claim)
    }

    /// Also returns the stream's epoch, or 0 if that is unknown.
    fn request_turn(
        &self,
        remote: &Remote,
        identity: &Report,
        turn: &mut Turn,
        started: Instant,
    ) -> Result<(Step, u64), StreamError> {
        let report = Report { intent: Intent::Write, ..copies::report(&self.engine, identity) };
        let view = copies::send(remote, report, TURN_POLL_MS)?;
        let step = turn.next(identity, view.as_ref(), started.elapsed().as_millis() as u64);
        Ok((step, view.map_or(0, |view| view.epoch)))
    }

    /// Lets an owner with the role `failover` step down first.
    fn await_turn(&self) -> Result<(), Stale> {
        let Ok(remote) = self.remote(Duration::ZERO) else { return Ok(()) };
        let identity = Report { interval_ms: copies::INTERVAL_MS, ..copies::identify(&self.engine) };
        let started = Instant::now();
        let mut turn = Turn::new(0);
        loop {
            match self.request_turn(&remote, &identity, &mut turn, started) {
                Ok((Step::Wait, _)) => {}
                Ok((Step::GiveUp, _)) => return Err(HELD),
                Ok((Step::Claim, _)) | Err(_) => return Ok(()),
            }
        }
    }

    /// Claims the stream at the first commit.
    ///
    /// If the server does not respond, the write goes ahead only if the stream was idle, and the replicator claims
    /// later. If an owner was active, this file probably lacks commits, and a local commit would get it fenced.
    /// A file with a role must have claimed before its transaction began.
    pub fn take_over(&self) -> Result<(), Stale> {
        if self.engine.role() != Role::Single {
            return Err(NOT_CLAIMED);
        }
        let found = self.remote(TAKEOVER_TIMEOUT).and_then(|remote| Ok((self.head(&remote)?, remote)));
        if matches!(found, Err(NotFollowing::Stale(_))) {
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
            self.await_turn()?;
            match self.claim(&remote, 1).ok() {
                Some((start, claim)) if start == progress.stream_end => self.become_owner(claim, &remote),
                // The old owner is fenced now, so the next attempt finds no further commits.
                Some(_) => return Err(MISSED_COMMIT),
                None if self.has_unread_commits(&head) => return Err(MISSED_COMMIT),
                None => {}
            }
        }

        if self.engine.is_standby() && self.has_seen_owner() {
            return Err(OWNER_UNKNOWN);
        }
        self.engine.leave_standby();
        Ok(())
    }

    /// Returns where the claim starts in the stream.
    fn claim(&self, remote: &Remote, mut epoch: u64) -> Result<(Offset, ClaimWon), StreamError> {
        let lost = || StreamError::Refused {
            code: "unavailable",
            url: remote.url(),
            found: "another machine claims it too".to_owned(),
        };
        let progress = self.engine.progress();
        let window = settings::retention_ms(self.engine.disk(), &self.engine.layout().database);
        let note = ClaimNote::new(window, remote.server_time());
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
            let incarnation = Some(self.engine.binding().incarnation);
            let append = Append { body: &body, content_type: CONTENT_TYPE, incarnation, key, close: false };
            let stream = remote.stream.with_owner_epoch(epoch);
            let answer = remote.with_retries(|| stream.append(&append).1)?;
            match &answer.outcome {
                Outcome::Done(Written::Receipt(receipt)) if receipt.epoch == epoch && receipt.seq == 0 => {
                    let (start, stream_end) = receipt.range.ok_or_else(lost)?;
                    return Ok((start, ClaimWon { epoch, stream_end, resume: progress.acknowledged, next_seq: 1 }));
                }
                // The server confirms an old write of an epoch that is in use, without applying this one.
                Outcome::Done(Written::Receipt(receipt)) => epoch = receipt.epoch + 1,
                Outcome::Refused(rejection) => match rejection.producer.ok_or_else(|| remote.rejection(&answer))? {
                    ProducerRejection::EpochClosed { epoch: current, .. }
                    | ProducerRejection::StaleEpoch { epoch: current }
                    | ProducerRejection::KeyConflict { epoch: current }
                    | ProducerRejection::Expired { epoch: current } => epoch = epoch.max(current) + 1,
                    ProducerRejection::SeqGap { .. } | ProducerRejection::EpochNotClaimed => {
                        return Err(remote.rejection(&answer));
                    }
                },
                _ => return Err(remote.rejection(&answer)),
            }
        }
        Err(lost())
    }

    /// Lets the replicator continue the epoch. If that cannot be saved, it finds the claim in the stream and claims again.
    fn become_owner(&self, claim: ClaimWon, remote: &Remote) {
        let shared = &self.engine.shared;
        shared.increment(Word::Takeovers);
        shared.set(Word::VacantAt, 0);
        shared.set(Word::TookOverAt, wall().0);
        if self.engine.save_epoch(claim).is_ok() {
            shared.set(Word::ClaimTime, remote.server_time().map_or(0, |time| time.0));
            shared.set(Word::Claimed, 1);
            shared.increment(Word::ReplicationSteps);
            Trouble::store_owner(shared);
        }
        self.engine.leave_standby();
    }
}

//! Makes a standby the owner, by performing the outputs of [`Takeover`] or [`FirstCommit`].

use super::copies;
use super::machine::FileState;
use super::machine::claim::{CLAIM_TIMEOUT_MS, ClaimReply};
use super::machine::first_commit::{self, FirstCommit, Stale};
use super::machine::takeover::{Cause, Input, NotAcquired, Output, RETRY_MS, TURN_POLL_MS, Takeover};
use super::policy::ROUND_BYTES;
use super::standby::{NotFollowing, Standby};
use crate::formats::batch::{CONTENT_TYPE, Claim, ClaimNote, PRODUCER_ID, encode_claim};
use crate::local::engine::{ClaimWon, wall};
use crate::local::settings;
use crate::local::shared::{Lock, Word};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::{RemoteStream, recent_state_at};
use crate::remote::replicator::report::Report as Trouble;
use crate::sys::guard::lock;
use highwater_api::copies::{Intent, Report, View};
use highwater_base::Offset;
use highwater_client::code::{Class, Code, Coded as _};
use highwater_client::{Append, Key};
use highwater_disk::SystemRandom;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const ENDS_WITH_DONE: &str = "a machine has outputs until it is done";

impl Standby {
    /// Catches up and becomes the owner, before a transaction has read anything. The caller holds the write lock.
    pub fn acquire(&self, identity: &Report) -> Result<(), NotAcquired> {
        let _writers_wait = self.engine.shared.try_lock(Lock::Handover);
        *lock(&self.takeover_rejection) = None;
        let started = Instant::now();
        let mut machine = Takeover::new(identity.clone(), 0);
        let mut step = |input| machine.step(started.elapsed().as_millis() as u64, input, &FileState::of(&self.engine));
        let mut outputs = VecDeque::from(step(Input::Start));
        loop {
            let result = match outputs.pop_front().expect(ENDS_WITH_DONE) {
                Output::CatchUp => self.apply_round().map(|is_complete| Input::Applied { is_complete }),
                Output::RequestTurn => self.request_turn(identity).map(Input::Turn),
                Output::Claim { epoch, retry_ms } => self.claim(epoch, retry_ms).map(Input::Claimed),
                Output::ApplyUpTo { end, retry_ms } => {
                    self.apply_all(end, retry_ms).map(|is_complete| Input::Applied { is_complete })
                }
                Output::ReportContention => {
                    Err(StreamError::unavailable(self.engine.binding().url, "another machine claims it too").into())
                }
                Output::Sleep { ms } => {
                    std::thread::sleep(Duration::from_millis(ms));
                    Ok(Input::Woke)
                }
                Output::ClearFailure => {
                    self.record(Ok(()));
                    continue;
                }
                Output::BecomeOwner(claim) => {
                    self.become_owner(claim);
                    continue;
                }
                Output::Done(result) => return result,
            };
            outputs.extend(step(result.unwrap_or_else(|error| self.report_failure(error))));
        }
    }

    /// Claims the stream at the first commit. The caller holds the write lock.
    pub fn take_over(&self) -> Result<(), Stale> {
        use first_commit::{Input, Output};
        let identity = Report { interval_ms: copies::INTERVAL_MS, ..copies::identify(&self.engine) };
        let started = Instant::now();
        let mut machine = FirstCommit::new(identity.clone(), 0);
        let mut step = |input| machine.step(started.elapsed().as_millis() as u64, input, &FileState::of(&self.engine));
        let mut outputs = VecDeque::from(step(Input::Start));
        loop {
            let input = match outputs.pop_front().expect(ENDS_WITH_DONE) {
                Output::ReadHead { retry_ms } => {
                    let read = |remote: RemoteStream| {
                        // The claim's receipt shows whatever was written since.
                        let recent = recent_state_at(&remote.stream, &self.engine.meta());
                        let Some(state) = recent else { return self.head(&remote) };
                        self.note_contact(false);
                        Ok(state.head)
                    };
                    match self.remote(Duration::from_millis(retry_ms)).and_then(read) {
                        Err(NotFollowing::Stale(_)) => Input::Discontinued,
                        head => self.record(head).map_or(Input::Failed, |head| Input::Head(head.next)),
                    }
                }
                Output::RequestTurn => self.request_turn(&identity).map_or(Input::Failed, Input::Turn),
                Output::Claim { epoch, retry_ms } => self.claim(epoch, retry_ms).map_or(Input::Failed, Input::Claimed),
                Output::BecomeOwner(claim) => {
                    self.become_owner(claim);
                    continue;
                }
                Output::LeaveStandby => {
                    self.engine.leave_standby();
                    continue;
                }
                Output::Done(result) => return result,
            };
            outputs.extend(step(input));
        }
    }

    /// For an owner: whether it still is. A busy one shows that by an acknowledgement, and an idle one by a read.
    pub fn confirm_ownership(&self) -> bool {
        let started = Instant::now();
        let before = self.engine.progress().stream_end;
        while !self.engine.is_standby() && started.elapsed() < Duration::from_millis(CLAIM_TIMEOUT_MS) {
            if self.engine.progress().stream_end > before || self.check_ownership() {
                return true;
            }
            std::thread::sleep(Duration::from_millis(RETRY_MS));
        }
        false
    }

    /// Returns whether the round reached the stream's head.
    fn apply_round(&self) -> Result<bool, NotFollowing> {
        let remote = self.remote(Duration::ZERO)?;
        let download = self.has_partial_commit().then(|| self.download(false)).flatten();
        let download = download.as_ref().filter(|download| !download.bytes.is_empty());
        if let Some(download) = download
            && self.set_aside(download)?
        {
            return Ok(false);
        }
        self.apply_up_to(&remote, self.head(&remote)?.next, download, ROUND_BYTES)
    }

    fn apply_all(&self, end: Offset, retry_ms: u64) -> Result<bool, NotFollowing> {
        self.apply_up_to(&self.remote(Duration::from_millis(retry_ms))?, end, None, u64::MAX)
    }

    fn request_turn(&self, identity: &Report) -> Result<Option<View>, NotFollowing> {
        let report = Report { intent: Intent::Write, ..copies::report(&self.engine, identity) };
        Ok(copies::send(&self.remote(Duration::ZERO)?, report, TURN_POLL_MS)?)
    }

    fn claim(&self, epoch: u64, retry_ms: u64) -> Result<ClaimReply, NotFollowing> {
        let remote = self.remote(Duration::from_millis(retry_ms))?;
        let binding = self.engine.binding();
        let window = settings::retention_ms(self.engine.disk(), &self.engine.layout().database);
        let note = Some(ClaimNote::new(window, remote.server_time()));
        let base_lsn = self.engine.progress().acknowledged_lsn;
        let body = encode_claim(&Claim::with_random_nonce(epoch, binding.lineage, base_lsn, note, &mut SystemRandom));
        let key = Some(Key { id: PRODUCER_ID.to_owned(), epoch, seq: 0 });
        let incarnation = Some(binding.incarnation);
        let append = Append { body: &body, content_type: CONTENT_TYPE, incarnation, key, close: false };
        let stream = remote.stream.with_owner_epoch(epoch);
        let answer = remote.with_retries(|| stream.append(&append).1)?;
        if answer.cause() == Some(highwater_client::Cause::TooLarge) {
            return Err(StreamError::refused(Code::RequestTooLarge, remote.url(), answer.describe()).into());
        }
        ClaimReply::of(epoch, &answer.outcome).ok_or_else(|| remote.rejection(&answer).into())
    }

    /// Shows the failure in the status, and describes it to the machine.
    fn report_failure(&self, error: NotFollowing) -> Input {
        let cause = match &error {
            NotFollowing::Failed(error) if error.class() == Class::Outage => Cause::Temporary,
            NotFollowing::Failed(error) if error.kind() == Code::Forbidden => Cause::Forbidden,
            NotFollowing::Failed(_) | NotFollowing::Stale(_) => Cause::Other,
        };
        if let NotFollowing::Failed(error) = &error {
            *lock(&self.takeover_rejection) = error.condition().map(|_| error.to_string());
        }
        self.record::<()>(Err(error));
        // Rounded up, so that the pause is over afterwards.
        let pause_ms = self.pause().as_nanos().div_ceil(1_000_000) as u64;
        Input::Failed { cause, outage_ms: Trouble::load(&self.engine.shared).age_ms(), pause_ms }
    }

    /// Lets the replicator continue the epoch. If that cannot be saved, it finds the claim in the stream and claims again.
    fn become_owner(&self, claim: ClaimWon) {
        let shared = &self.engine.shared;
        shared.increment(Word::Takeovers);
        shared.set(Word::VacantAt, 0);
        shared.set(Word::TookOverAt, wall().0);
        if self.engine.save_epoch(claim).is_ok() {
            let server_time = self.remote(Duration::ZERO).ok().and_then(|remote| remote.server_time());
            shared.set(Word::ClaimTime, server_time.map_or(0, |time| time.0));
            shared.set(Word::Claimed, 1);
            shared.increment(Word::ReplicationSteps);
            Trouble::store_owner(shared);
        }
        self.engine.leave_standby();
    }
}

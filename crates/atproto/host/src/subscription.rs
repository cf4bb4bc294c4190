//! Firehose subscriptions: replay from a cursor, then live events, each delivered once.
//!
//! A subscriber's position is an event's *ordinal*, the number of events before it. The ring (the in-memory buffer of
//! recent events) and the disk use the same ordinals, so switching between them neither loses nor repeats events. A
//! subscription has no thread and reads only when polled.

use crate::error::{CursorRefused, ReadError};
use crate::ring::{Progress, RING_FRAMES_MAX, RingRead};
use crate::shared::{EVENTS, Shared, StoreReadError};
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader};
use highwater_base::limits::READ_BYTES_MAX;
use highwater_base::planted::{Bug, active};
use highwater_pds::cursor::{self, Start};
use highwater_pds::frame::{self, Kind};
use highwater_pds::record::{EVENT_HEAD_BYTES, decode_event};
use highwater_pds::relay::rollback::Commit;
use highwater_pds::{AccountId, Micros, State};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
enum ReplayError {
    #[error("events expired during the replay")]
    Expired,
    #[error(transparent)]
    Read(ReadError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("invalid event at byte {0} of the event store")]
    InvalidEvent(u64),
}

/// Bytes per disk read, unless one frame is larger. A stalled subscriber keeps its own buffer, so 1,000 of them use 128
/// MiB.
const REPLAY_BYTES: u64 = 128 << 10;
/// Bytes per batch from the ring, unless one frame is larger.
const BATCH_BYTES: usize = 1 << 20;

/// The next output of a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delivery {
    /// Messages to be sent, in order.
    Frames(Vec<Bytes>),
    /// The subscriber lags too far. Send `ConsumerTooSlow` and close.
    TooSlow,
    /// The server is stopping or cannot read its events. The reason is for the server log.
    Ended(String),
}

/// A firehose subscription.
pub struct Subscription {
    shared: Arc<Shared>,
    id: u64,
    /// The ordinal of the next event.
    next: u64,
    /// The next event's offset in the events object, during replay.
    offset: Option<u64>,
    /// Events up to this sequence number are skipped.
    after_seq: u64,
    /// The sequence number of the last event delivered or skipped.
    seq: u64,
    /// The event count when the subscription began. Among earlier events, some of erased accounts are omitted.
    count_at_start: u64,
    /// Accounts with omitted events. Their later commits are omitted too, because the subscriber lacks their
    /// predecessors.
    omitted: BTreeSet<AccountId>,
    /// The event count when the last account was added to `omitted`.
    omitted_until: u64,
    /// The event count at the first read from the ring. Only later events count as lag.
    live: Option<u64>,
    /// A frame to send before any event.
    first: Option<Bytes>,
}

impl Subscription {
    pub(crate) fn new(shared: Arc<Shared>, cursor: Option<u64>) -> Result<Self, CursorRefused> {
        if let Some(why) = shared.ring.ended() {
            return Err(CursorRefused::Stopped(why));
        }
        let state = shared.state();
        let (count, newest) = (state.events.count, state.events.newest.map_or(0, |seq| seq.0));
        let (after_seq, outdated) = match cursor::start(cursor, &state.events, &state.sequence) {
            Start::Live => (None, false),
            Start::Behind { seq, outdated } => (Some(seq), outdated),
            Start::Future { ceiling } => {
                let cursor = cursor.unwrap_or_default();
                tracing::warn!(
                    event = "future_cursor",
                    cursor,
                    ceiling,
                    "a consumer sent a cursor that this server never issued; if the data was restored, stop the \
                     server, run `highwater pds mark-restored` and restart"
                );
                return Err(CursorRefused::Future { cursor, ceiling });
            }
        };
        let point = after_seq.and_then(|seq| state.events.start_after(seq));
        drop(state);
        let (next, offset) = point.map_or((count, None), |point| (point.ordinal, Some(point.offset)));
        let first = outdated.then(|| {
            frame::outdated_cursor("events after this cursor are no longer retained; resuming from a later event")
        });
        let seq = after_seq.unwrap_or(newest);
        let id = shared.ring.join(Progress { next, seq, live: point.is_none() });
        Ok(Self {
            shared,
            id,
            next,
            offset,
            after_seq: after_seq.unwrap_or_default(),
            seq,
            count_at_start: count,
            omitted: BTreeSet::new(),
            omitted_until: 0,
            live: None,
            first,
        })
    }

    /// Whether the next [`Self::take`] reads from disk, and so should run on a thread that may block.
    #[must_use]
    pub fn reads_disk(&self) -> bool {
        self.first.is_none() && matches!(self.shared.ring.read_from(self.next, 0), RingRead::Evicted)
    }

    /// The ID shown in the status.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The cursor with which another subscription continues this one.
    #[must_use]
    pub fn cursor(&self) -> u64 {
        self.seq.max(self.after_seq)
    }

    /// The number of live frames not yet taken.
    #[must_use]
    pub fn lag(&self) -> u64 {
        let since = self.live.map_or(u64::MAX, |live| live.max(self.next));
        self.shared.ring.end_ordinal().saturating_sub(since)
    }

    /// Returns what is available, or `None`. Does not wait for new events, but may read from disk.
    pub fn take(&mut self) -> Option<Delivery> {
        if let Some(first) = self.first.take() {
            return Some(Delivery::Frames(vec![first]));
        }
        if active(Bug::CutReplay) && self.reads_disk() {
            self.next = self.shared.ring.end_ordinal();
        }
        loop {
            if self.lag() > RING_FRAMES_MAX {
                return Some(Delivery::TooSlow);
            }
            let frames = match self.shared.ring.read_from(self.next, BATCH_BYTES) {
                RingRead::Empty => return None,
                RingRead::Ended(why) => return Some(Delivery::Ended(why)),
                RingRead::Evicted => match self.replay() {
                    Ok(frames) => frames,
                    Err(why) => return Some(Delivery::Ended(why.to_string())),
                },
                RingRead::Frames(sent, end) => {
                    self.live.get_or_insert(end);
                    let replayed = self.offset.take().is_some();
                    let frames = self.pick(sent);
                    if replayed && active(Bug::RepeatAtCutover) {
                        return Some(Delivery::Frames(frames.iter().take(1).chain(&frames).cloned().collect()));
                    }
                    frames
                }
            };
            let live = self.live.is_some();
            self.shared.ring.moved(self.id, Some(Progress { next: self.next, seq: self.seq, live }));
            if !frames.is_empty() {
                return Some(Delivery::Frames(frames));
            }
        }
    }

    fn pick(&mut self, sent: Vec<crate::ring::Sent>) -> Vec<Bytes> {
        let (at, next) = (self.next, self.next + sent.len() as u64);
        self.next = next;
        self.seq = sent.last().map_or(self.seq, |sent| sent.seq.0);
        if at >= self.count_at_start && self.omitted.is_empty() {
            return sent.into_iter().map(|sent| sent.frame).collect();
        }
        let shared = Arc::clone(&self.shared);
        let state = shared.state();
        let kept = (at..).zip(sent).filter(|(ordinal, sent)| {
            let skipped = *ordinal < self.count_at_start && sent.seq.0 <= self.after_seq;
            !skipped && !self.omits(&state, *ordinal, sent.account, sent.kind)
        });
        let kept = kept.map(|(_, sent)| sent.frame).collect();
        if next >= self.omitted_until {
            // An erased account writes nothing more.
            self.omitted.clear();
        }
        kept
    }

    /// Whether to omit an event because its account is erased.
    fn omits(&mut self, state: &State, ordinal: u64, account: AccountId, kind: Kind) -> bool {
        if ordinal >= self.count_at_start {
            return kind != Kind::Account && self.omitted.contains(&account);
        }
        let omitted = cursor::is_omitted(state, account, kind);
        if omitted {
            self.omitted.insert(account);
            self.omitted_until = state.events.count;
        }
        omitted
    }

    /// The ordinal and offset in the events object from which to read.
    fn replay_position(&mut self) -> Option<(u64, u64)> {
        if let Some(offset) = self.offset {
            return Some((self.next, offset));
        }
        let state = self.shared.state();
        state.events.start_at(self.next).map(|point| (point.ordinal, point.offset))
    }

    /// Reads events from disk. An empty result does not mean that the replay is complete.
    fn replay(&mut self) -> Result<Vec<Bytes>, ReplayError> {
        let (mut ordinal, mut offset) = self.replay_position().ok_or(ReplayError::Expired)?;
        let mut bytes_max = REPLAY_BYTES;
        loop {
            let begun = ordinal;
            let bytes = match self.shared.read_some(EVENTS, offset, bytes_max) {
                Ok(bytes) if !bytes.is_empty() => bytes,
                Ok(_) | Err(StoreReadError::Released) => return Err(ReplayError::Expired),
                Err(error) => return Err(ReplayError::Read(error.into())),
            };
            let (mut input, mut frames) = (Reader::new(bytes), Vec::new());
            let shared = Arc::clone(&self.shared);
            let state = shared.state();
            while let Some(length) = complete_event_len(&input) {
                let before = input.remaining();
                let (seq, _, account, kind, frame) = decode_event(&mut input)?;
                debug_assert_eq!(before - input.remaining(), length);
                let skipped = ordinal < self.next || seq.0 <= self.after_seq;
                if !skipped && !self.omits(&state, ordinal, account, kind) {
                    frames.push(frame);
                }
                self.seq = self.seq.max(seq.0);
                ordinal += 1;
                offset += length as u64;
            }
            drop(state);
            if ordinal > self.next {
                self.next = ordinal;
                self.offset = Some(offset);
                return Ok(frames);
            }
            // Either the read ended before the subscriber's position, or one event is larger than the read.
            self.offset = (ordinal == self.next).then_some(offset);
            bytes_max = match event_bytes(&input) {
                Some(bytes) if ordinal == begun && bytes > bytes_max && bytes <= READ_BYTES_MAX => bytes,
                _ if ordinal > begun => REPLAY_BYTES,
                _ => return Err(ReplayError::InvalidEvent(offset)),
            };
        }
    }

    /// Waits until [`Self::take`] has something.
    pub async fn ready(&mut self) {
        poll_fn(|context| self.poll_ready(context)).await;
    }

    /// The polling form of [`Self::ready`].
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.first.is_some() || !self.shared.ring.register_waker(self.id, self.next, context.waker()) {
            return Poll::Ready(());
        }
        Poll::Pending
    }

    /// Blocks for at most `longest`, and returns whether something is available.
    pub fn wait(&mut self, longest: Duration) -> bool {
        struct Unpark(std::thread::Thread);
        impl Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut context = Context::from_waker(&waker);
        if self.poll_ready(&mut context).is_ready() {
            return true;
        }
        std::thread::park_timeout(longest);
        self.poll_ready(&mut context).is_ready()
    }
}

/// See [`crate::Host::accounts_after`].
pub(crate) fn accounts_after(shared: &Shared, cursor: u64) -> Option<BTreeMap<AccountId, Vec<Kind>>> {
    let state = shared.state();
    let start = state.events.start_after(cursor)?;
    let end = state.events.end;
    drop(state);
    let has_expired = start.ordinal > 0 && start.seq.0 > cursor.saturating_add(1);
    if has_expired || end - start.offset > READ_BYTES_MAX {
        return None;
    }
    let mut accounts = BTreeMap::<_, Vec<_>>::new();
    scan(shared, cursor.saturating_add(1)..=u64::MAX, |_, account, kind, _| {
        accounts.entry(account).or_default().push(kind);
        true
    })?;
    Some(accounts)
}

/// See [`crate::Host::event_time_after`].
pub(crate) fn event_time_after(shared: &Shared, cursor: u64) -> Option<Micros> {
    let mut time = None;
    scan(shared, cursor.saturating_add(1)..=u64::MAX, |at, _, _, _| {
        time = Some(at);
        false
    })?;
    time
}

/// See [`crate::Host::first_commits`].
pub(crate) fn first_commits(shared: &Shared, events: RangeInclusive<u64>) -> Option<Vec<Commit>> {
    let mut commits = Vec::new();
    scan(shared, events, |_, account, _, frame| {
        commits.extend(Commit::of(account, frame));
        commits.len() < Commit::VERIFIED_MAX
    })?;
    Some(commits)
}

/// See [`crate::Host::last_commits`].
pub(crate) fn last_commits(shared: &Shared, events: RangeInclusive<u64>) -> Option<Vec<Commit>> {
    let mut commits = BTreeMap::new();
    scan(shared, events, |_, account, _, frame| {
        if let Some(commit) = Commit::of(account, frame) {
            commits.insert(account, commit);
        }
        true
    })?;
    Some(commits.into_values().collect())
}

/// Visits the retained `events` in order, while `visit` returns true. `None` if they cannot be read.
fn scan(
    shared: &Shared,
    events: RangeInclusive<u64>,
    mut visit: impl FnMut(Micros, AccountId, Kind, Bytes) -> bool,
) -> Option<()> {
    let state = shared.state();
    let mut offset = state.events.start_after(events.start().saturating_sub(1))?.offset;
    let end = state.events.end;
    drop(state);
    while offset < end {
        let mut input = Reader::new(shared.read_some(EVENTS, offset, (end - offset).min(READ_BYTES_MAX)).ok()?);
        // Without a complete event, the loop would not advance.
        complete_event_len(&input)?;
        while let Some(length) = complete_event_len(&input) {
            let (seq, at, account, kind, frame) = decode_event(&mut input).ok()?;
            if seq.0 > *events.end() || events.contains(&seq.0) && !visit(at, account, kind, frame) {
                return Some(());
            }
            offset += length as u64;
        }
    }
    Some(())
}

/// The length of the next event, if `input` holds its header.
fn event_bytes(input: &Reader) -> Option<u64> {
    let mut head = input.clone();
    head.raw(EVENT_HEAD_BYTES - 4).ok()?;
    Some(EVENT_HEAD_BYTES as u64 + u64::from(head.u32().ok()?))
}

/// The length of the next event, if `input` holds all of it.
fn complete_event_len(input: &Reader) -> Option<usize> {
    let length = usize::try_from(event_bytes(input)?).ok()?;
    (input.remaining() >= length).then_some(length)
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.shared.ring.moved(self.id, None);
    }
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription").field("next", &self.next).field("live", &self.live).finish_non_exhaustive()
    }
}

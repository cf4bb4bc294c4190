//! The leader's side of staging: holds a write until enough followers have its payload, and then shortens its appends.

use super::message::{PayloadId, StagingMessage, envelope};
use crate::runtime::input::Envelope;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// Smaller payloads are not staged. Both protocols end an append after an entry of this size.
pub(crate) const PAYLOAD_BYTES_MIN: usize = 256 << 10;

/// A follower gets no further payload of a flow while this much is on its way, or is kept only for that follower.
const WINDOW_BYTES: usize = 8 << 20;

/// How long a follower keeps the payload of a proposed write. One that lags further gets the whole entry later.
const UNUSED_MS_MAX: u64 = 5_000;

/// The followers that can confirm a write, and how many of them must.
pub(crate) struct Quorum {
    pub nodes: Vec<u64>,
    pub needed: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Unsent,
    Sent,
    /// Sent, and an append that lacks it waits in `held`.
    Awaited,
    /// Confirmed at this time, or before the write was proposed at this time.
    Stored(u64),
}

struct Staged<W> {
    /// `None` once it is proposed.
    write: Option<W>,
    length: usize,
    /// The `Store` message, which ends with the payload. It is encoded when it is first sent.
    store: Bytes,
    followers: BTreeMap<u64, Progress>,
    needed: usize,
}

impl<W> Staged<W> {
    /// Payloads of a similar size share a flow, so that none waits for a much larger one.
    fn flow(&self) -> u64 {
        (1 << 32) + u64::from(self.length.ilog2() / 2)
    }

    /// Whether enough followers hold the payload, or too few are left for that.
    fn is_due(&self) -> bool {
        let stored = self.followers.values().filter(|progress| matches!(progress, Progress::Stored(_))).count();
        stored >= self.needed || self.followers.len() < self.needed
    }

    /// Whether a message for a node ends with this payload, which that node has or will get.
    fn completes(&self, node: u64, ending: &[u8]) -> bool {
        let is_usable = matches!(self.followers.get(&node), Some(Progress::Sent | Progress::Stored(_)));
        is_usable && self.write.is_none() && ending.ends_with(&self.store[self.store.len() - self.length..])
    }
}

/// An append, and the payload that it lacks.
type HeldAppend = (Envelope, Option<PayloadId>);

/// The large writes of all partitions that a node leads. `W` is a write; its bytes are the payload.
pub(crate) struct StagedWrites<W> {
    next_number: u64,
    staged: BTreeMap<PayloadId, Staged<W>>,
    /// By node and partition: an append whose payload is still on its way, and those that must not overtake it.
    held: BTreeMap<(u64, u32), VecDeque<HeldAppend>>,
}

impl<W: AsRef<[u8]>> StagedWrites<W> {
    /// Numbers start at a random value, so that a response to an earlier process matches no payload.
    pub fn new(process: u64) -> Self {
        Self { next_number: process >> 1, staged: BTreeMap::new(), held: BTreeMap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.staged.is_empty() && self.held.is_empty()
    }

    /// The writes that are not proposed yet.
    pub fn writes(&self) -> impl Iterator<Item = &W> {
        self.staged.values().filter_map(|staged| staged.write.as_ref())
    }

    pub fn add(&mut self, partition: u32, write: W, Quorum { nodes, needed }: Quorum) {
        self.next_number += 1;
        let followers: BTreeMap<_, _> = nodes.into_iter().map(|node| (node, Progress::Unsent)).collect();
        let staged =
            Staged { length: write.as_ref().len(), write: Some(write), store: Bytes::new(), followers, needed };
        let replaced = self.staged.insert(PayloadId { number: self.next_number, partition }, staged);
        assert!(replaced.is_none(), "a payload's number is never reused");
    }

    /// Takes the writes to propose now, oldest first.
    pub fn take_due(&mut self, now: u64) -> Vec<(PayloadId, W)> {
        let mut due = Vec::new();
        for (id, staged) in self.staged.iter_mut().filter(|(_, staged)| staged.is_due()) {
            let Some(write) = staged.write.take() else { continue };
            due.push((*id, write));
            staged.followers.retain(|_, progress| *progress != Progress::Unsent);
            for progress in staged.followers.values_mut() {
                if let Progress::Stored(since) = progress {
                    *since = now;
                }
            }
        }
        due
    }

    /// Forgets the payload of a write that was due, but did not enter the log.
    pub fn discard(&mut self, id: PayloadId) {
        let discarded = self.staged.remove(&id);
        assert!(discarded.is_none_or(|staged| staged.write.is_none()), "a write is never dropped without a response");
    }

    /// Takes back writes that will not be proposed.
    pub fn cancel(&mut self, is_cancelled: impl Fn(&W) -> bool) -> Vec<W> {
        let cancelled = self.staged.extract_if(.., |_, staged| staged.write.as_ref().is_some_and(&is_cancelled));
        cancelled.filter_map(|(_, staged)| staged.write).collect()
    }

    /// Takes a replication message for a follower, which goes on in `tail`. An append may leave only with a later
    /// [`Self::send`].
    pub fn pass(&mut self, mut message: Envelope, tail: &[u8], out: &mut Vec<Envelope>) {
        let first = std::mem::take(&mut message.message);
        let (start, ending) = if tail.is_empty() { (&[][..], &first[..]) } else { (&first[..], tail) };
        let whole = || if tail.is_empty() { first.clone() } else { [start, ending].concat().into() };
        if message.flow.is_none() || self.is_empty() {
            return out.push(Envelope { message: whole(), ..message });
        }
        let (node, partition) = (message.to.node(), message.partition);
        let mut lacked = None;
        let found =
            self.staged.iter_mut().find(|(id, staged)| id.partition == partition && staged.completes(node, ending));
        if let Some((id, staged)) = found {
            if staged.followers.remove(&node) == Some(Progress::Sent) {
                staged.followers.insert(node, Progress::Awaited);
            }
            let rest = StagingMessage::Append(*id).encode(&[start, &ending[..ending.len() - staged.length]].concat());
            message = Envelope { from: message.from, to: message.to, ..envelope(node, message.flow, rest) };
            lacked = Some(*id);
        } else {
            message.message = whole();
        }
        self.held.entry((node, partition)).or_default().push_back((message, lacked));
    }

    /// Takes a follower's message.
    pub fn receive(&mut self, node: u64, message: StagingMessage, now: u64) {
        let (StagingMessage::Stored(id) | StagingMessage::Missing(id)) = message else { return };
        let is_stored = message == StagingMessage::Stored(id);
        match self.staged.get_mut(&id).filter(|staged| staged.followers.contains_key(&node)) {
            Some(staged) => match staged.followers[&node] {
                Progress::Sent if is_stored => {
                    staged.followers.insert(node, Progress::Stored(now));
                }
                Progress::Sent | Progress::Awaited => {
                    staged.followers.remove(&node);
                }
                Progress::Unsent | Progress::Stored(_) => {}
            },
            None if is_stored => {
                // It travels with the partition's appends, because one of those may still need the payload.
                let discard = envelope(node, Some(id.partition.into()), StagingMessage::Discard(id).encode(&[]));
                self.held.entry((node, id.partition)).or_default().push_back((discard, None));
            }
            None => {}
        }
    }

    /// Sends the appends that need not wait any more, and the payloads that fit their windows.
    pub fn send(&mut self, out: &mut Vec<Envelope>) {
        self.staged.retain(|_, staged| staged.write.is_some() || !staged.followers.is_empty());
        self.held.retain(|(node, _), appends| {
            let is_awaited = |id| self.staged.get(&id).is_some_and(|staged| staged.followers.contains_key(node));
            while let Some((append, _)) = appends.pop_front_if(|(_, lacked)| !lacked.is_some_and(is_awaited)) {
                out.push(append);
            }
            !appends.is_empty()
        });
        let mut windows = BTreeMap::<(u64, u64), usize>::new();
        for (id, staged) in &mut self.staged {
            let flow = staged.flow();
            for (node, progress) in &mut staged.followers {
                let window = windows.entry((*node, flow)).or_default();
                match (*progress, &staged.write) {
                    (Progress::Unsent, Some(write)) if *window < WINDOW_BYTES => {
                        if staged.store.is_empty() {
                            staged.store = StagingMessage::Store(*id).encode(write.as_ref());
                        }
                        out.push(envelope(*node, Some(flow), staged.store.clone()));
                        *progress = Progress::Sent;
                    }
                    (Progress::Stored(_), Some(_)) => continue,
                    _ => {}
                }
                *window += staged.length;
            }
        }
    }

    /// Asks for the payloads that are not confirmed, and gives up those that no append has used.
    pub fn repeat(&mut self, now: u64, out: &mut Vec<Envelope>) {
        for (id, staged) in &mut self.staged {
            let flow = Some(staged.flow());
            for (node, progress) in &staged.followers {
                if matches!(progress, Progress::Sent | Progress::Awaited) {
                    out.push(envelope(*node, flow, StagingMessage::Query(*id).encode(&[])));
                }
            }
            if staged.write.is_none() {
                let is_unused = |progress| matches!(progress, Progress::Stored(since) if now > since + UNUSED_MS_MAX);
                staged.followers.retain(|_, progress| !is_unused(*progress));
            }
        }
    }

    pub fn forget_nodes(&mut self, is_gone: impl Fn(u64) -> bool) {
        for staged in self.staged.values_mut() {
            staged.followers.retain(|node, _| !is_gone(*node));
        }
    }
}

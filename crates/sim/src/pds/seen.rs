//! Records every firehose event (*frame*) that the simulated PDS sends. Checks that replays repeat the events
//! unchanged, and that no sequence number or revision is reused, even after a restore from a backup.

use crate::invariants::{Checked, Invariant, hold, violated};
use bytes::Bytes;
use highwater_consumer::Frame;
use highwater_consumer::frame::Position;
use highwater_pds::Micros;
use highwater_repo::syntax::Did;
use highwater_repo::{Cid, Tid};
use std::collections::{BTreeMap, BTreeSet};

/// The type of an event, with the fields that the checks need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `#identity`.
    Identity,
    /// `#account`, and its status.
    Account(Position),
    /// `#commit`, and its revision.
    Commit(Tid),
    /// `#sync`, and its revision.
    Sync(Tid),
}

/// A frame that was seen.
#[derive(Debug, Clone)]
pub struct SeenEvent {
    /// The message.
    pub bytes: Bytes,
    /// The account.
    pub did: Did,
    /// Its type.
    pub kind: Kind,
    /// Its timestamp. These strings sort chronologically.
    pub time: String,
}

/// The expected firehose of one history. A backup includes a copy, to which a restore rolls it back.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Events that must be replayed until they expire.
    pub window: BTreeMap<u64, SeenEvent>,
    /// The status last announced for each account, in its newest `#account` event.
    pub told: BTreeMap<Did, Position>,
    /// Reactivated accounts whose next event must be a `#sync`.
    awaiting_sync: BTreeSet<Did>,
    /// For the latest restore: the sequence number that all its events are above (the floor), and its start time.
    pub restored: Option<(u64, Micros)>,
}

/// Which events may have expired.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// Events up to this time may have expired.
    pub before: Micros,
    /// Whether the size limit may have expired others.
    pub capped: bool,
}

/// Everything that was seen, over all histories.
#[derive(Debug, Default)]
pub struct Seen {
    /// The current history.
    pub history: History,
    /// The event for each sequence number.
    by_seq: BTreeMap<u64, Bytes>,
    /// The commit for each revision.
    revs: BTreeMap<(Did, Tid), Cid>,
}

impl Seen {
    /// The highest number that was ever seen.
    #[must_use]
    pub fn newest_ever(&self) -> Option<u64> {
        self.by_seq.keys().next_back().copied()
    }

    /// Numbers that were ever seen.
    #[must_use]
    pub fn numbers(&self) -> Vec<u64> {
        self.by_seq.keys().copied().collect()
    }

    /// The newest revision that was ever seen of an account.
    #[must_use]
    pub fn newest_rev(&self, did: &Did) -> Option<Tid> {
        let end = (did.clone(), Tid::from_bits(u64::MAX >> 1).unwrap_or(Tid::MIN));
        self.revs.range((did.clone(), Tid::MIN)..=end).next_back().map(|((_, rev), _)| *rev)
    }

    /// The newest revision of all.
    #[must_use]
    pub fn rev_max(&self) -> Option<Tid> {
        self.revs.keys().map(|(_, rev)| *rev).max()
    }

    /// Records a revision and its commit.
    /// # Errors
    /// [`Invariant::NumbersOnce`] if it had another commit before.
    pub fn rev(&mut self, did: &Did, rev: Tid, commit: Cid) -> Checked {
        let known = *self.revs.entry((did.clone(), rev)).or_insert(commit);
        hold(Invariant::NumbersOnce, known == commit, || format!("{rev} of {did} was {known} and is {commit}"))
    }

    /// Records a live event.
    /// # Errors
    /// A violated invariant.
    pub fn take(&mut self, message: Bytes) -> Checked<u64> {
        let (seq, event) = read(message)?;
        let newest = self.history.window.keys().next_back().copied().unwrap_or_default();
        hold(Invariant::NumbersOnce, seq > newest, || format!("{seq} came after {newest}"))?;
        self.record_event(seq, event)?;
        Ok(seq)
    }

    /// Checks an event that a deposed leader sent, after its successor started with the events up to `seq_max`.
    pub(crate) fn check_late(&self, message: Bytes, seq_max: u64) -> Checked {
        let (seq, event) = read(message)?;
        hold(Invariant::FramesStay, seq <= seq_max, || format!("a deposed leader sent {seq}, beyond {seq_max}"))?;
        let is_same = self.by_seq.get(&seq).is_none_or(|known| *known == event.bytes);
        hold(Invariant::NumbersOnce, is_same, || format!("a deposed leader sent another event as {seq}"))
    }

    fn record_event(&mut self, seq: u64, event: SeenEvent) -> Checked {
        if let Some(known) = self.by_seq.insert(seq, event.bytes.clone()) {
            hold(Invariant::NumbersOnce, known == event.bytes, || {
                format!(
                    "{seq} was {:?} and is {:?} of {}",
                    read(known.clone()).map(|decoded| decoded.1.kind),
                    event.kind,
                    event.did
                )
            })?;
        }
        if let Ok(Frame::Commit(frame)) = Frame::decode(event.bytes.clone()) {
            self.rev(&frame.did, frame.rev, frame.commit)?;
        }
        let did = &event.did;
        match event.kind {
            Kind::Sync(_) => drop(self.history.awaiting_sync.remove(did)),
            kind => {
                let awaiting_sync = self.history.awaiting_sync.contains(did);
                hold(Invariant::LiftTellsHead, !awaiting_sync, || {
                    format!("{did} is active again, then came {kind:?}")
                })?;
            }
        }
        if let Kind::Account(position) = event.kind {
            let before = self.history.told.insert(did.clone(), position);
            if position.is_active() && before.is_some_and(|before| !before.is_active()) {
                self.history.awaiting_sync.insert(did.clone());
            }
        }
        self.history.window.insert(seq, event);
        Ok(())
    }

    /// Checks that a full replay includes every expected event, and returns the sequence numbers of new ones.
    /// # Errors
    /// A violated invariant.
    pub fn replayed(
        &mut self,
        messages: Vec<Bytes>,
        erased: &dyn Fn(&Did) -> bool,
        retention: Retention,
    ) -> Checked<Vec<u64>> {
        let mut kept = BTreeMap::new();
        let mut last = 0;
        for message in messages {
            let (seq, event) = read(message)?;
            hold(Invariant::FollowersFindNoFault, seq > last, || format!("{seq} is replayed after {last}"))?;
            last = seq;
            kept.insert(seq, event);
        }
        let first = kept.keys().next().copied().unwrap_or(u64::MAX);
        let before = retention.before.to_string();
        for (seq, event) in &self.history.window {
            match kept.get(seq) {
                Some(found) => {
                    hold(Invariant::FramesStay, found.bytes == event.bytes, || format!("{seq} has other bytes"))?
                }
                None if erased(&event.did) && !matches!(event.kind, Kind::Account(_)) => {}
                None => {
                    let restored = self.history.restored.filter(|(_, begun)| *begun > retention.before);
                    let protected = restored.is_some_and(|(floor, _)| *seq > floor);
                    let old = *seq < first && !protected && (retention.capped || event.time <= before);
                    hold(Invariant::FramesStay, old, || {
                        format!(
                            "{seq}, {:?} of {}, of {}, was seen and is gone: frames begin with {first}",
                            event.kind, event.did, event.time
                        )
                    })?;
                }
            }
        }
        let newest = self.history.window.keys().next_back().copied().unwrap_or_default();
        let window = std::mem::take(&mut self.history.window);
        let mut new = Vec::new();
        for (seq, event) in kept {
            if window.contains_key(&seq) {
                self.history.window.insert(seq, event);
            } else if seq > newest {
                new.push(seq);
                self.record_event(seq, event)?;
            } else {
                return violated(Invariant::FramesStay, format!("{seq} appears before {newest}, which had been seen"));
            }
        }
        Ok(new)
    }
}

/// Decodes a message.
fn read(message: Bytes) -> Checked<(u64, SeenEvent)> {
    let frame = match Frame::decode(message.clone()) {
        Ok(frame) => frame,
        Err(error) => return violated(Invariant::FollowersFindNoFault, error.to_string()),
    };
    let (seq, did, time, kind) = match frame {
        Frame::Commit(frame) => (frame.sequence, frame.did, frame.time, Kind::Commit(frame.rev)),
        Frame::Sync(frame) => (frame.sequence, frame.did, frame.time, Kind::Sync(frame.rev)),
        Frame::Identity(frame) => (frame.sequence, frame.did, frame.time, Kind::Identity),
        Frame::Account(frame) => (frame.sequence, frame.did, frame.time, Kind::Account(frame.position)),
        Frame::Outdated(_) | Frame::Error(_) => {
            return violated(Invariant::FollowersFindNoFault, format!("{frame:?} among frames from the beginning"));
        }
    };
    Ok((seq, SeenEvent { bytes: message, did, kind, time }))
}

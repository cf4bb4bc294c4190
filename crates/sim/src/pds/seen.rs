//! Records every firehose event seen, and checks later deliveries against the record.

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
pub struct Shown {
    /// The message.
    pub bytes: Bytes,
    /// The account.
    pub did: Did,
    /// Its type.
    pub kind: Kind,
    /// Its timestamp. These strings sort chronologically.
    pub time: String,
}

/// The expectations for one history. A backup includes a copy of it.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Events that must be replayed until they expire.
    pub window: BTreeMap<u64, Shown>,
    /// The newest `#account` of each account.
    pub told: BTreeMap<Did, Position>,
    /// Reactivated accounts whose next event must be a `#sync`.
    owed: BTreeSet<Did>,
    /// The sequence floor and start time of the latest restore.
    pub restored: Option<(u64, Micros)>,
}

/// Which events may have expired.
#[derive(Debug, Clone, Copy)]
pub struct Keeping {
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
    ever: BTreeMap<u64, Bytes>,
    /// The commit for each revision.
    revs: BTreeMap<(Did, Tid), Cid>,
}

impl Seen {
    /// The highest number that was ever seen.
    #[must_use]
    pub fn newest_ever(&self) -> Option<u64> {
        self.ever.keys().next_back().copied()
    }

    /// Numbers that were ever seen.
    #[must_use]
    pub fn numbers(&self) -> Vec<u64> {
        self.ever.keys().copied().collect()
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
        let (seq, shown) = read(message)?;
        let newest = self.history.window.keys().next_back().copied().unwrap_or_default();
        hold(Invariant::NumbersOnce, seq > newest, || format!("{seq} came behind {newest}"))?;
        self.note(seq, shown)?;
        Ok(seq)
    }

    /// Checks an event that a deposed leader sent, after its successor started with the events up to `seq_max`.
    pub(crate) fn check_late(&self, message: Bytes, seq_max: u64) -> Checked {
        let (seq, shown) = read(message)?;
        hold(Invariant::FramesStay, seq <= seq_max, || format!("a deposed leader sent {seq}, beyond {seq_max}"))?;
        let is_same = self.ever.get(&seq).is_none_or(|known| *known == shown.bytes);
        hold(Invariant::NumbersOnce, is_same, || format!("a deposed leader sent another event as {seq}"))
    }

    fn note(&mut self, seq: u64, shown: Shown) -> Checked {
        if let Some(known) = self.ever.insert(seq, shown.bytes.clone()) {
            hold(Invariant::NumbersOnce, known == shown.bytes, || {
                format!(
                    "{seq} was {:?} and is {:?} of {}",
                    read(known.clone()).map(|it| it.1.kind),
                    shown.kind,
                    shown.did
                )
            })?;
        }
        if let Ok(Frame::Commit(frame)) = Frame::decode(shown.bytes.clone()) {
            self.rev(&frame.did, frame.rev, frame.commit)?;
        }
        let did = &shown.did;
        match shown.kind {
            Kind::Sync(_) => drop(self.history.owed.remove(did)),
            kind => {
                let owed = self.history.owed.contains(did);
                hold(Invariant::LiftTellsHead, !owed, || format!("{did} is active again, then came {kind:?}"))?;
            }
        }
        if let Kind::Account(position) = shown.kind {
            let before = self.history.told.insert(did.clone(), position);
            if position.is_active() && before.is_some_and(|before| !before.is_active()) {
                self.history.owed.insert(did.clone());
            }
        }
        self.history.window.insert(seq, shown);
        Ok(())
    }

    /// Checks that a full replay includes every expected event, and returns the sequence numbers of new ones.
    /// # Errors
    /// A violated invariant.
    pub fn replayed(
        &mut self,
        messages: Vec<Bytes>,
        erased: &dyn Fn(&Did) -> bool,
        keeping: Keeping,
    ) -> Checked<Vec<u64>> {
        let mut kept = BTreeMap::new();
        let mut last = 0;
        for message in messages {
            let (seq, shown) = read(message)?;
            hold(Invariant::FollowersFindNoFault, seq > last, || format!("{seq} is replayed behind {last}"))?;
            last = seq;
            kept.insert(seq, shown);
        }
        let first = kept.keys().next().copied().unwrap_or(u64::MAX);
        let before = keeping.before.to_string();
        for (seq, shown) in &self.history.window {
            match kept.get(seq) {
                Some(found) => {
                    hold(Invariant::FramesStay, found.bytes == shown.bytes, || format!("{seq} has other bytes"))?
                }
                None if erased(&shown.did) && !matches!(shown.kind, Kind::Account(_)) => {}
                None => {
                    let restored = self.history.restored.filter(|(_, begun)| *begun > keeping.before);
                    let protected = restored.is_some_and(|(floor, _)| *seq > floor);
                    let old = *seq < first && !protected && (keeping.capped || shown.time <= before);
                    hold(Invariant::FramesStay, old, || {
                        format!(
                            "{seq}, {:?} of {}, of {}, was seen and is gone: frames begin with {first}",
                            shown.kind, shown.did, shown.time
                        )
                    })?;
                }
            }
        }
        let newest = self.history.window.keys().next_back().copied().unwrap_or_default();
        let window = std::mem::take(&mut self.history.window);
        let mut new = Vec::new();
        for (seq, shown) in kept {
            if window.contains_key(&seq) {
                self.history.window.insert(seq, shown);
            } else if seq > newest {
                new.push(seq);
                self.note(seq, shown)?;
            } else {
                return violated(Invariant::FramesStay, format!("{seq} appears before {newest}, which had been seen"));
            }
        }
        Ok(new)
    }
}

/// Decodes a message.
fn read(message: Bytes) -> Checked<(u64, Shown)> {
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
    Ok((seq, Shown { bytes: message, did, kind, time }))
}

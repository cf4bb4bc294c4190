//! Appends and claims. Each creates a slot, and then reads the root.

use super::read::Tail;
use super::{ATTEMPTS_MAX, End, Log, require_owner};
use crate::error::{Error, Result};
use crate::format::{Root, State};
use crate::location::join;
use futures_util::future;
use highwater_base::planted::{Bug, active};
use highwater_base::{Digest, Incarnation};
use highwater_objects::{Condition, Listed, Pending};

/// Succeeds once the batch before this one is confirmed. `None` if it is already.
pub(crate) type Turn<'a> = Option<Pending<'a, ()>>;

/// A confirmed write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Appended {
    pub incarnation: Incarnation,
    pub start: u64,
    /// An earlier attempt had applied it.
    pub is_repeat: bool,
}

/// What an attempt to create a slot found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Slot {
    Created,
    /// It has the same bytes already.
    Same,
    Other,
    /// The PUT was rejected, but the slot does not exist. Another PUT is in flight, or the slot was packed.
    Absent,
}

impl Log<'_> {
    async fn create_slot(&self, root: &Root, start: u64, body: &[u8], turn: Turn<'_>) -> Result<Slot> {
        let slot = self.put_slot(root, start, body, turn).await?;
        if matches!(slot, Slot::Created | Slot::Same) {
            self.recall(root, |memory| memory.created_end = memory.created_end.max(Some(start + body.len() as u64)));
        }
        Ok(slot)
    }

    async fn put_slot(&self, root: &Root, start: u64, body: &[u8], turn: Turn<'_>) -> Result<Slot> {
        assert!(!body.is_empty(), "an empty slot would take the next one's name");
        let name = root.slot(start);
        // Invariant 1: only one writer gets each offset, so there is one history.
        let condition = if active(Bug::BucketOverwritesSlot) { Condition::None } else { Condition::Absent };
        let is_created = match turn {
            Some(turn) => {
                self.objects.put_after(turn, &join(self.prefix, &name), self.seal(&name, body), condition).await?
            }
            None => self.put(&name, body, condition).await?,
        };
        if is_created {
            return Ok(Slot::Created);
        }
        if active(Bug::BucketTrustsRejection) {
            return Ok(Slot::Other);
        }
        // Invariant 4: our own earlier attempt may have caused the rejection.
        Ok(self.get(&name).await?.map_or(Slot::Absent, |stored| if stored == body { Slot::Same } else { Slot::Other }))
    }

    /// Appends the owner's next batch. A retry must have the same bytes.
    pub async fn append(&self, epoch: u64, start: u64, body: &[u8]) -> Result<Appended> {
        self.append_after(None, epoch, start, body).await
    }

    /// Like [`Self::append`]. Invariant 1: the slot does not exist before its turn, although its bytes may be sent.
    pub async fn append_after(&self, turn: Turn<'_>, epoch: u64, start: u64, body: &[u8]) -> Result<Appended> {
        let known = self.known_root().await?;
        let slot = self.create_slot(&known, start, body, turn).await?;
        // Invariant 2: a writer that was paused may have created a slot whose name a later owner has packed and freed.
        // Invariant 3: an owner that reads another epoch stops, and so leaves the next slot to the claim.
        let root = if active(Bug::BucketSkipsWriteCheck) {
            Root { epoch, packed: 0, ..known }
        } else {
            self.reload(&known).await?
        };
        require_owner(&root, epoch)?;
        let slot = if root.packed > start { self.compare_with_pack(start, body).await? } else { slot };
        match slot {
            Slot::Other => Err(Error::Fenced(root.epoch)),
            Slot::Absent => Err(Error::Contended),
            Slot::Created | Slot::Same => {
                let offset = start + body.len() as u64;
                self.remember_end(&root, offset);
                self.recall(&root, |memory| {
                    memory.written = memory.written.max(Some(End { epoch, offset }));
                    memory.slots += 1;
                });
                Ok(Appended { incarnation: root.incarnation, start, is_repeat: slot == Slot::Same })
            }
        }
    }

    /// The owner may have packed a slot before the response to its PUT arrived.
    async fn compare_with_pack(&self, start: u64, body: &[u8]) -> Result<Slot> {
        match self.read(start, body.len() as u64).await {
            Ok(read) if read.bytes == body => Ok(Slot::Same),
            Ok(_) | Err(Error::Retained(_)) => Ok(Slot::Other),
            Err(error) => Err(error),
        }
    }

    /// Begins an epoch with `body`, which must be unique to this claim.
    pub async fn claim(&self, epoch: u64, body: &[u8]) -> Result<Appended> {
        let digest = Digest::of(body).to_string();
        // Invariant 3: the epoch rises first. A busy owner would otherwise win every next slot.
        let raise = |root: &mut Root| {
            if root.epoch < epoch {
                root.epoch = epoch;
                root.claim = digest.clone();
            }
            require_owner(root, epoch)?;
            if root.claim == digest { Ok(()) } else { Err(Error::Fenced(root.epoch)) }
        };
        let known = self.known_root().await?;
        // Epochs never fall, so this needs no request. A new machine learns the epoch in this way.
        if known.state == State::Open && known.epoch >= epoch && known.claim != digest {
            return Err(Error::Fenced(known.epoch));
        }
        let fetched = self.recall(&known, |memory| memory.fetched.take()).flatten();
        let guess = fetched.filter(|it| it.root == known && known.state == State::Open && known.epoch < epoch);
        // An end that was seen under an earlier epoch follows no later claim, and so needs no check of the root.
        let seen = self.recall(&known, |memory| memory.seen).flatten().filter(|seen| seen.epoch < epoch);
        let (raised, listed) = future::join(self.change_from(guess, &known, raise), self.list_tail(&known)).await;
        let known = raised?;
        let mut unchanged = seen.zip(listed.ok()).and_then(|(seen, listed)| self.tail_ending_at(&known, &listed, seen));
        for _ in 0..ATTEMPTS_MAX {
            let may_be_applied = unchanged.is_none();
            let tail = match unchanged.take() {
                Some(tail) => tail,
                None => self.scan(&known).await?,
            };
            // The end that was found may follow a later claim, and epochs must not fall.
            if !active(Bug::BucketClaimsLate) {
                require_owner(&tail.root, epoch)?;
            }
            let last =
                tail.slots.last().filter(|last| last.end == tail.end && last.end - last.start == body.len() as u64);
            let (start, slot) = match last.filter(|_| may_be_applied) {
                Some(last) if self.holds(&known, last.start, body).await? => (last.start, Slot::Same),
                _ => (tail.end, self.create_slot(&known, tail.end, body, None).await?),
            };
            if matches!(slot, Slot::Other | Slot::Absent) {
                continue;
            }
            // Invariant 2: a slot below `packed` counts for nothing. Only a later owner can have packed this offset.
            let root = self.reload(&known).await?;
            require_owner(&root, epoch)?;
            self.find_gap(&tail, start).await?;
            let offset = start + body.len() as u64;
            self.remember_end(&root, offset);
            self.recall(&root, |memory| memory.claimed = Some(End { epoch, offset }));
            return Ok(Appended { incarnation: root.incarnation, start, is_repeat: slot == Slot::Same });
        }
        Err(Error::Contended)
    }

    /// `None` unless the stream still ends at `seen`. Invariant 8: a claim must not take the name of a lost slot.
    fn tail_ending_at(&self, root: &Root, listed: &[Listed], seen: End) -> Option<Tail> {
        let slots = self.slot_ranges(listed, root.packed);
        let end = slots.last().map_or(root.packed, |last| last.end).max(root.end);
        (end == seen.offset).then(|| Tail { root: root.clone(), slots, end })
    }

    async fn holds(&self, root: &Root, start: u64, body: &[u8]) -> Result<bool> {
        match self.get(&root.slot(start)).await {
            Err(Error::Corrupt(_)) => Ok(false),
            stored => Ok(stored?.is_some_and(|stored| stored == body)),
        }
    }

    fn remembered_head(&self) -> Option<(Root, u64)> {
        let memory = self.memory();
        let (root, seen) = memory.root.as_ref().zip(memory.seen)?;
        let is_wanted = self.incarnation.is_none_or(|wanted| wanted == root.incarnation);
        let is_open = root.state == State::Open && !memory.was_missing;
        (is_wanted && is_open && root.packed.max(root.end) <= seen.offset).then(|| (root.clone(), seen.offset))
    }

    /// Appends to a stream that has no owner. Returns the new end. A retry may append twice.
    pub async fn append_unowned(&self, body: &[u8]) -> Result<u64> {
        self.append_unowned_at(None, body).await
    }

    /// Like [`Self::append_unowned`]. With `expected`, it fails unless the stream ends there.
    pub async fn append_unowned_at(&self, expected: Option<u64>, body: &[u8]) -> Result<u64> {
        // The slot's condition, or the root afterwards, rejects an outdated end.
        let mut guess = self.remembered_head();
        for _ in 0..ATTEMPTS_MAX {
            let (root, end) = match guess.take() {
                Some(head) => head,
                None => self.head().await?,
            };
            require_owner(&root, 0)?;
            if expected.is_some_and(|expected| expected != end) {
                return Err(Error::Fenced(root.epoch));
            }
            // Equal bytes may be another writer's.
            if self.create_slot(&root, end, body, None).await? != Slot::Created {
                continue;
            }
            let root = self.reload(&root).await?;
            require_owner(&root, 0)?;
            // Invariant 2: any other writer may have packed this offset, and freed its name.
            if root.packed <= end {
                let next = end + body.len() as u64;
                self.remember_end(&root, next);
                return Ok(next);
            }
        }
        Err(Error::Contended)
    }
}

//! Finds the end of a stream, and reads its packs and slots.

use super::{ATTEMPTS_MAX, CONCURRENT_REQUESTS, End, Log};
use crate::error::{Error, Result};
use crate::format::{PACKS, Root, SLOTS, State, after_packs_until, pack_name, parse_pack, parse_slot, slot_name};
use futures_util::{StreamExt as _, stream};
use highwater_base::planted::{Bug, active};
use highwater_objects::Listed;
use std::ops::Range;

/// Objects that one read fetches.
const SLOTS_PER_READ: usize = 256;
const PACKS_PER_READ: usize = 32;
/// Covers the record of a single database. A directory's is longer, and its writer must notice damage to that.
const REPEATED_BYTES_MAX: u64 = 128;

/// The part of the stream that is not packed.
pub(super) struct Tail {
    /// Read after the listing.
    pub root: Root,
    /// In order. A damaged stream has gaps between them.
    pub slots: Vec<Range<u64>>,
    pub end: u64,
}

impl Tail {
    /// Where the next slot begins, or else the end.
    pub fn next_slot_after(&self, offset: u64) -> u64 {
        self.slots.iter().map(|slot| slot.start).find(|start| *start > offset).unwrap_or(self.end)
    }
}

/// The result of a read.
#[derive(Debug)]
pub(crate) struct Piece {
    pub root: Root,
    pub bytes: Vec<u8>,
    /// Every write that was confirmed before the read ends within or before these bytes.
    pub is_at_end: bool,
}

/// An object that holds the stream's bytes from an offset on.
pub(super) struct Part {
    name: String,
    start: u64,
}

/// The slots that a read fetches. A later one that does not fit would be downloaded again by the next read.
pub(super) fn slot_parts(root: &Root, slots: &[Range<u64>], wanted: &Range<u64>) -> Vec<Part> {
    // A listing can miss a slot that is created meanwhile. Only a GET shows that it is lost.
    let mut starts = vec![wanted.start];
    if let Some(first) = slots.iter().position(|slot| slot.contains(&wanted.start)) {
        let fitting = slots[first..].iter().take_while(|slot| slot.start <= wanted.start || slot.end <= wanted.end);
        starts = fitting.take(SLOTS_PER_READ).map(|slot| slot.start).collect();
    }
    starts.into_iter().map(|start| Part { name: root.slot(start), start }).collect()
}

impl Log<'_> {
    /// The listed slots from an offset on.
    pub(super) fn slot_ranges(&self, listed: &[Listed], from: u64) -> Vec<Range<u64>> {
        let mut slots: Vec<Range<u64>> = Vec::new();
        for object in listed {
            // A slot that begins inside another is from the writer of a history that the bucket has lost.
            let free_from = slots.last().map_or(from, |last| last.end);
            if let Some(start) = parse_slot(&object.name).filter(|start| *start >= free_from) {
                // An object that was cut short still counts, so that reading it fails.
                slots.push(start..start.saturating_add(object.bytes.saturating_sub(self.sealer.overhead()).max(1)));
            }
        }
        slots
    }

    pub(super) async fn list_tail(&self, known: &Root) -> Result<Vec<Listed>> {
        let after = known.packed.checked_sub(1).map(slot_name);
        self.list(&known.folder(SLOTS), after.as_deref(), usize::MAX).await
    }

    pub(super) async fn scan(&self, known: &Root) -> Result<Tail> {
        let listed = self.list_tail(known).await?;
        // Invariant 2: slots below `packed` may be missing, or be a paused writer's.
        let root = self.reload(known).await?;
        let slots = self.slot_ranges(&listed, root.packed);
        // Invariant 8: a gap is not the end.
        let mut end = slots.last().map_or(root.packed, |last| last.end).max(root.end);
        if active(Bug::BucketEndsAtGap) {
            end = slots.iter().fold(root.packed, |end, slot| if slot.start == end { slot.end } else { end });
        }
        self.remember_end(&root, end);
        self.recall(&root, |memory| {
            memory.slots = slots.len();
            memory.listed = slots.iter().take(SLOTS_PER_READ).cloned().collect();
        });
        Ok(Tail { root, slots, end })
    }

    /// The root and the end, if the stream still ends where it was last seen to. That takes no listing.
    async fn unchanged_end(&self, known: &Root, only_at: Option<u64>) -> Result<Option<(Root, u64)>> {
        let seen = self.recall(known, |memory| memory.seen).flatten();
        let Some(End { epoch, offset }) = seen.filter(|seen| only_at.is_none_or(|at| at == seen.offset)) else {
            return Ok(None);
        };
        if !matches!(self.get(&known.slot(offset)).await, Ok(None)) {
            return Ok(None);
        }
        // Invariant 2: the slot may be missing because it was packed.
        let root = if active(Bug::BucketSkipsReadCheck) { known.clone() } else { self.reload(known).await? };
        let is_end = root.epoch == epoch && root.packed <= offset && root.end <= offset;
        Ok(is_end.then_some((root, offset)))
    }

    /// The current root, and an end that covers every write that was confirmed before.
    pub async fn head(&self) -> Result<(Root, u64)> {
        let is_wanted = |root: &Root| self.incarnation.is_none_or(|wanted| wanted == root.incarnation);
        let remembered = self.memory().root.clone().filter(is_wanted);
        if let Some(known) = remembered.filter(|known| known.state != State::Deleted) {
            match self.head_after(&known).await {
                Err(Error::Replaced) => {}
                head => return head,
            }
        }
        let tail = self.scan(&self.known_root().await?).await?;
        Ok((tail.root, tail.end))
    }

    async fn head_after(&self, known: &Root) -> Result<(Root, u64)> {
        if let Some(head) = self.unchanged_end(known, None).await? {
            return Ok(head);
        }
        let tail = self.scan(known).await?;
        Ok((tail.root, tail.end))
    }

    /// Reads up to `bytes_max` bytes. It stops before damage, and fails if that is at `at`.
    pub async fn read(&self, at: u64, bytes_max: u64) -> Result<Piece> {
        let wanted = at..at.saturating_add(bytes_max.max(1));
        let mut known = self.known_root().await?;
        for _ in 0..ATTEMPTS_MAX {
            if at < known.retained {
                return Err(Error::Retained(known.retained));
            }
            // The last line of a record, which a long start reads twice.
            let is_repeated = known.epoch == 0 && bytes_max <= REPEATED_BYTES_MAX;
            let earlier = is_repeated.then(|| self.recall(&known, |memory| memory.repeated_read.clone())?).flatten();
            if let Some((_, bytes)) = earlier.filter(|(range, bytes)| *range == wanted && !bytes.is_empty()) {
                return Ok(Piece { root: known, bytes, is_at_end: false });
            }
            let piece = if let Some(run) = known.kept_run(at) {
                self.read_kept(&known, run, &wanted).await?
            } else if at < known.packed {
                self.read_packs(&known, &wanted).await?
            } else {
                self.read_tail(&known, &wanted).await?
            };
            let Some(piece) = piece else {
                known = self.reload(&known).await?;
                continue;
            };
            if is_repeated {
                self.recall(&piece.root, |memory| memory.repeated_read = Some((wanted, piece.bytes.clone())));
            }
            return Ok(piece);
        }
        Err(Error::Contended)
    }

    /// `None` if retention has passed the offset meanwhile, or a longer pack has replaced one.
    async fn read_packs(&self, known: &Root, wanted: &Range<u64>) -> Result<Option<Piece>> {
        let list =
            async || self.list(&known.folder(PACKS), Some(&after_packs_until(wanted.start)), PACKS_PER_READ).await;
        let listed = list().await?;
        let mut parts = Vec::new();
        let mut next = wanted.start;
        // Packs overlap if an attempt was repeated. All hold the same history.
        for pack in listed.iter().filter_map(|object| parse_pack(&object.name)) {
            // A pack that does not fit would be downloaded again by the next read.
            if pack.contains(&next) && (parts.is_empty() || pack.end <= wanted.end) {
                parts.push(Part { name: known.object(PACKS, &pack_name(&pack)), start: pack.start });
                next = pack.end;
            }
        }
        let unlisted = || Error::Missing(format!("in {} with offset {}", known.folder(PACKS), wanted.start));
        let bytes = if parts.is_empty() { Err(unlisted()) } else { self.fetch(&parts, wanted).await };
        match bytes {
            Ok(bytes) => Ok(Some(Piece { root: known.clone(), bytes, is_at_end: false })),
            Err(error @ Error::Missing(_)) => {
                let current = self.reload(known).await?;
                let has_changed =
                    current.retained > wanted.start || current.packed != known.packed || list().await? != listed;
                if has_changed { Ok(None) } else { Err(error) }
            }
            Err(error @ Error::Corrupt(_)) => {
                // No listing shows this, so the owner's audit would not.
                let pack = listed
                    .iter()
                    .filter_map(|object| parse_pack(&object.name))
                    .find(|pack| pack.contains(&wanted.start));
                self.remember_damage(known, pack.map_or(known.packed, |pack| pack.end));
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    /// `None` if the offset was packed meanwhile.
    async fn read_tail(&self, known: &Root, wanted: &Range<u64>) -> Result<Option<Piece>> {
        if let Some((root, _)) = self.unchanged_end(known, Some(wanted.start)).await? {
            return Ok(Some(Piece { root, bytes: Vec::new(), is_at_end: true }));
        }
        // Slots never change, so an earlier listing serves a read that ends within it.
        let slots = self.recall(known, |memory| memory.listed.clone()).unwrap_or_default();
        let end = slots.last().map_or(0, |last| last.end);
        if wanted.end <= end && slots.iter().any(|slot| slot.contains(&wanted.start)) {
            let tail = Tail { root: known.clone(), slots, end };
            let bytes = self.read_slots(&tail, wanted).await?;
            return Ok(bytes.map(|bytes| Piece { root: tail.root, bytes, is_at_end: false }));
        }
        let tail = self.scan(known).await?;
        if wanted.start > tail.end {
            return Err(Error::BeyondEnd(tail.end));
        }
        let bytes = if wanted.start == tail.end { Some(Vec::new()) } else { self.read_slots(&tail, wanted).await? };
        Ok(bytes.map(|bytes| Piece {
            is_at_end: wanted.start + bytes.len() as u64 >= tail.end,
            root: tail.root,
            bytes,
        }))
    }

    /// Reads from an offset below the tail's end. `None` if it was packed meanwhile.
    pub(super) async fn read_slots(&self, tail: &Tail, wanted: &Range<u64>) -> Result<Option<Vec<u8>>> {
        if tail.root.packed > wanted.start {
            return Ok(None);
        }
        let bytes = self.fetch(&slot_parts(&tail.root, &tail.slots, wanted), wanted).await;
        // Invariant 2: neither the bytes nor their absence count if the slots were packed.
        if self.reload(&tail.root).await?.packed > wanted.start {
            return Ok(None);
        }
        if matches!(bytes, Err(Error::Corrupt(_))) {
            self.remember_damage(&tail.root, tail.next_slot_after(wanted.start));
        }
        bytes.map(Some)
    }

    /// Joins the wanted bytes of the parts, up to the first gap or failure. Fails if that leaves none.
    pub(super) async fn fetch(&self, parts: &[Part], wanted: &Range<u64>) -> Result<Vec<u8>> {
        let mut bodies = stream::iter(parts).map(|part| self.get(&part.name)).buffered(CONCURRENT_REQUESTS);
        let mut bytes = Vec::new();
        for part in parts {
            let next = wanted.start + bytes.len() as u64;
            let body = bodies.next().await.expect("each part has a response");
            let body = body.and_then(|body| body.ok_or_else(|| Error::Missing(part.name.clone())));
            let rest = body.and_then(|mut body| match next.checked_sub(part.start) {
                Some(0) if !body.is_empty() => Ok(body),
                Some(skipped) if skipped < body.len() as u64 => Ok(body.split_off(skipped as usize)),
                _ => Err(Error::Corrupt(part.name.clone())),
            });
            match rest {
                Ok(rest) if bytes.is_empty() => bytes = rest,
                Ok(mut rest) => bytes.append(&mut rest),
                Err(error) if bytes.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        bytes.truncate(usize::try_from(wanted.end - wanted.start).unwrap_or(usize::MAX));
        Ok(bytes)
    }
}

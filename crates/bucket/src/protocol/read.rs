//! Finds the end of a stream, and reads its packs and slots.

use super::{ATTEMPTS_MAX, CONCURRENT_REQUESTS, End, Log};
use crate::error::{Error, Result};
use crate::format::{PACKS, Root, SLOTS, after_packs_until, pack_name, parse_pack, parse_slot, slot_name};
use futures_util::{StreamExt as _, stream};
use highwater_base::planted::{Bug, active};
use std::ops::Range;

/// Objects that one read fetches.
const SLOTS_PER_READ: usize = 256;
const PACKS_PER_READ: usize = 32;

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
struct Part {
    name: String,
    start: u64,
}

impl Log<'_> {
    pub(super) async fn scan(&self, known: &Root) -> Result<Tail> {
        let after = known.packed.checked_sub(1).map(slot_name);
        let listed = self.list(&known.folder(SLOTS), after.as_deref(), usize::MAX).await?;
        // Invariant 2: slots below `packed` may be missing, or be a paused writer's.
        let root = self.reload(known).await?;
        let mut slots: Vec<Range<u64>> = Vec::new();
        for object in listed {
            // A slot that begins inside another is from the writer of a history that the bucket has lost.
            let free_from = slots.last().map_or(root.packed, |last| last.end);
            if let Some(start) = parse_slot(&object.name).filter(|start| *start >= free_from) {
                // An object that was cut short still counts, so that reading it fails.
                slots.push(start..start.saturating_add(object.bytes.saturating_sub(self.sealer.overhead()).max(1)));
            }
        }
        // Invariant 8: a gap is not the end.
        let mut end = slots.last().map_or(root.packed, |last| last.end).max(root.end);
        if active(Bug::BucketEndsAtGap) {
            end = slots.iter().fold(root.packed, |end, slot| if slot.start == end { slot.end } else { end });
        }
        self.remember_end(&root, end);
        self.recall(&root, |memory| memory.slots = slots.len());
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
        if let Some(known) = remembered {
            match self.unchanged_end(&known, None).await {
                Ok(Some(head)) => return Ok(head),
                Ok(None) | Err(Error::Replaced) => {}
                Err(error) => return Err(error),
            }
        }
        let tail = self.scan(&self.known_root().await?).await?;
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
            let piece = if at < known.packed {
                self.read_packs(&known, &wanted).await?
            } else {
                self.read_tail(&known, &wanted).await?
            };
            match piece {
                Some(piece) => return Ok(piece),
                None => known = self.reload(&known).await?,
            }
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
        let overlapping = tail.slots.iter().filter(|slot| slot.end > wanted.start && slot.start < wanted.end);
        let mut starts = Vec::from_iter(overlapping.take(SLOTS_PER_READ).map(|slot| slot.start));
        if starts.first().is_none_or(|first| *first > wanted.start) {
            // A listing can miss a slot that is created meanwhile. Only a GET shows that it is lost.
            starts = vec![wanted.start];
        }
        let parts = Vec::from_iter(starts.into_iter().map(|start| Part { name: tail.root.slot(start), start }));
        let bytes = self.fetch(&parts, wanted).await;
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
    async fn fetch(&self, parts: &[Part], wanted: &Range<u64>) -> Result<Vec<u8>> {
        let mut bodies = stream::iter(parts).map(|part| self.get(&part.name)).buffered(CONCURRENT_REQUESTS);
        let mut bytes = Vec::new();
        for part in parts {
            let next = wanted.start + bytes.len() as u64;
            let body = bodies.next().await.expect("each part has a response");
            let body = body.and_then(|body| body.ok_or_else(|| Error::Missing(part.name.clone())));
            let rest = body.and_then(|mut body| match next.checked_sub(part.start) {
                Some(skipped) if skipped < body.len() as u64 => Ok(body.split_off(skipped as usize)),
                _ => Err(Error::Corrupt(part.name.clone())),
            });
            match rest {
                Ok(mut rest) => bytes.append(&mut rest),
                Err(error) if bytes.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        bytes.truncate(usize::try_from(wanted.end - wanted.start).unwrap_or(usize::MAX));
        Ok(bytes)
    }
}

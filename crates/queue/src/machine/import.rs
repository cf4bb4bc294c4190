//! The target's side of a live move, which copies queues from another spool while they are in use (see
//! [`crate::transfer`]).
//!
//! Pages of the source's state are applied to *arriving* queues, which clients cannot see until the move activates them.

use super::{CHUNK, Effect, Handled, Machine};
use crate::api::Response;
use crate::chunk::Chunk;
use crate::delivery::{Hold, Lease};
use crate::error::{Error, conflict};
use crate::format::Version;
use crate::queue::{Arrival, ArrivalPhase, Queue, Stored};
use crate::record::{Operation, Record};
use crate::settings::Settings;
use crate::task::Attempt;
use crate::transfer::protocol::{
    ChunkCopy, Import, ImportStep, LeaseCopy, Manifest, Page, Reply, ReplyKind, Translation,
};
use std::collections::BTreeMap;

/// Message IDs stay exact in JavaScript.
const ID_MAX: u64 = 1 << 52;

fn superseded() -> Error {
    conflict("this attempt to copy the queue is not the current one")
}

impl Machine {
    pub(super) fn propose_import(&self, import: Import) -> Handled {
        // The source's version shows that every node can apply it, even if this node has not heard so yet.
        let needed = match &import.step {
            ImportStep::Page(page) if page.needs_version_7 => Version::Seven,
            ImportStep::Page(page) if page.needs_version_6 => Version::Six,
            ImportStep::Page(page) if page.needs_version_5 => Version::Five,
            ImportStep::Page(page) if page.needs_version_4 => Version::Four,
            _ => Version::One,
        };
        let record = self.record("", Operation::Import(import.attempt, Box::new(import.step)));
        Handled::Propose(Record { version: record.version.max(needed), payload: import.payload, ..record })
    }

    pub(super) fn import(&mut self, attempt: Attempt, step: ImportStep, payload_bytes: u32) -> Result<Response, Error> {
        match step {
            ImportStep::Begin(manifest) => {
                let translation = self.begin_import(attempt, manifest)?;
                return Ok(Response::Transfer(Box::new(Reply(ReplyKind::Translation(translation)))));
            }
            ImportStep::Page(page) => self.import_page(attempt, page, payload_bytes)?,
            ImportStep::Activate(names) => self.activate(attempt, &names)?,
            ImportStep::Discard => {
                let same_move =
                    |arrival: Arrival| (arrival.attempt.spool, arrival.attempt.task) == (attempt.spool, attempt.task);
                for number in self.arriving_queues(same_move) {
                    self.delete(number);
                }
            }
        }
        Ok(Response::Done)
    }

    fn arriving_queues(&self, matches: impl Fn(Arrival) -> bool) -> Vec<u64> {
        let arriving =
            self.queues.iter().filter(|(_, queue)| queue.is_arriving() && queue.stored.arrival.is_some_and(&matches));
        arriving.map(|(number, _)| *number).collect()
    }

    /// Checks that an attempt may take the name of a queue that is already here.
    fn check_replaceable(&self, queue: &Queue, attempt: Attempt) -> Result<(), Error> {
        match queue.stored.arrival {
            // It has moved away and is coming back, and this spool has yet to delete it.
            _ if self.has_switched(queue) => Err(Error::Switching),
            Some(arrival) if arrival.attempt.spool == attempt.spool && arrival.attempt >= attempt => Err(superseded()),
            Some(_) if queue.is_arriving() => Ok(()),
            // A leftover of an interrupted creation.
            None if queue.stored.sent == 0 && self.dead_letter_source(&queue.stored.name).is_none() => Ok(()),
            _ => Err(Error::QueueExists),
        }
    }

    fn begin_import(&mut self, attempt: Attempt, manifest: Manifest) -> Result<Translation, Error> {
        let existing = Vec::from_iter(manifest.queues.iter().filter_map(|(_, name, _)| self.number(name).ok()));
        for number in &existing {
            self.check_replaceable(&self.queues[number], attempt)?;
        }
        // Above all of the source's IDs, so that later messages have higher IDs than the moved ones.
        let mut next_id = manifest.ids.last().map_or(0, |run| run.end).max(self.meta.last_id + 1);
        let mut id_offsets = Vec::new();
        // Drop the gaps between the ID ranges, which would otherwise double with every move.
        for run in manifest.ids {
            id_offsets.push((run.start, next_id - run.start));
            next_id += run.end - run.start;
        }
        if next_id > ID_MAX {
            return Err(conflict("the target spool has run out of message IDs"));
        }
        self.meta.last_id = next_id;
        for number in existing {
            self.delete(number);
        }
        let mut queues = BTreeMap::new();
        for (source_number, name, ordered) in manifest.queues {
            let settings = Settings { ordered, ..Settings::default() };
            let arrival = Some(Arrival { attempt, phase: ArrivalPhase::Copying(0) });
            queues.insert(source_number, self.create(Stored { name, settings, arrival, ..Stored::default() }));
        }
        Ok(Translation { queues, id_offsets, time_offset: self.meta.time as i64 - manifest.now as i64 })
    }

    fn import_page(&mut self, attempt: Attempt, page: Page, payload_bytes: u32) -> Result<(), Error> {
        let expected = Arrival { attempt, phase: ArrivalPhase::Copying(page.number) };
        let queues = self.arriving_queues(|arrival| arrival == expected);
        if queues.is_empty() || !page.queue_numbers().all(|number| queues.contains(&number)) {
            return Err(superseded());
        }
        let mut from_end = payload_bytes;
        for copy in page.chunks {
            let new_bytes = copy.new_bytes;
            self.import_chunk(copy, from_end);
            from_end -= new_bytes;
        }
        for (number, key) in page.keys {
            self.add_key(number, key);
        }
        for (number, dropped) in page.dropped {
            self.add_dropped(number, dropped);
        }
        for (number, source) in page.retired {
            self.add_retired(number, source);
        }
        for lease in page.leases {
            self.adopt_lease(lease);
        }
        for number in queues {
            self.edit(number).stored.arrival = Some(Arrival { attempt, phase: ArrivalPhase::Copying(page.number + 1) });
        }
        for (number, last_state) in page.queues {
            let stored = &mut self.edit(number).stored;
            if (stored.messages, stored.bytes) != (last_state.messages, last_state.bytes) {
                // The copy stays incomplete, so the source never switches to it.
                return Err(conflict("the copy of the queue differs from its source"));
            }
            *stored = Stored { arrival: Some(Arrival { attempt, phase: ArrivalPhase::Complete }), ..last_state };
        }
        Ok(())
    }

    fn import_chunk(&mut self, ChunkCopy { key, chunk: new, new_bytes }: ChunkCopy, from_end: u32) {
        if let Some(new) = &new {
            self.chunks.by_key.entry(key).or_insert_with(|| Chunk::new(new.queue).into());
            let chunk = self.chunks.get_mut(key);
            assert_eq!(chunk.bytes + u64::from(new_bytes), new.bytes, "pages are applied in order");
            if new_bytes > 0 {
                self.effects.push(Effect::Append {
                    object: CHUNK + key,
                    start: chunk.bytes,
                    from_end,
                    length: new_bytes,
                });
            }
            chunk.grow_to(new);
            self.mark_chunk_changed(key);
        }
        let now = self.now;
        let messages = self.chunks.by_key.get(&key).map_or(0, |chunk| chunk.len());
        for index in 0..messages {
            self.set_unique_key(key, index, new.as_ref().and_then(|new| new.unique_keys.get(index)));
            let slot = new.as_ref().and_then(|new| new.slot(index));
            if slot == self.chunks.by_key[&key].slot(index) {
                continue;
            }
            if let Some(old) = self.remove_message(key, index) {
                self.void_lease(key + index as u64, &old);
                let (queue, chunks) = self.volatile(old.queue);
                queue.reindex_member(chunks, &old, 0, now);
            }
            if let Some(slot) = slot {
                self.insert_message(key, index, slot);
            }
        }
        if new.is_some() {
            self.chunks.get_mut(key).shrink(&mut self.interner);
        }
        self.collect_chunk(key);
    }

    fn adopt_lease(&mut self, LeaseCopy { queue, id, token, attempts, remaining_ms, strict }: LeaseCopy) {
        let delivery = self.tokens.next_delivery();
        self.tokens.adopt(queue, token, (id, delivery));
        let hold = Hold::Until(self.monotonic + remaining_ms);
        let delivered_at = self.monotonic;
        self.change_lease(queue, id, |_| Lease { delivery, attempts, hold, strict, delivered_at, ..Lease::NONE });
    }

    fn activate(&mut self, attempt: Attempt, names: &[String]) -> Result<(), Error> {
        let mut numbers = Vec::new();
        for name in names {
            let number = self.number(name)?;
            match self.queues[&number].stored.arrival.filter(|arrival| arrival.attempt == attempt) {
                Some(Arrival { phase: ArrivalPhase::Complete | ArrivalPhase::Active, .. }) => numbers.push(number),
                _ => return Err(Error::QueueNotFound),
            }
        }
        for number in numbers {
            self.edit(number).stored.arrival = Some(Arrival { attempt, phase: ArrivalPhase::Active });
            self.forget_deliveries(number);
        }
        Ok(())
    }
}

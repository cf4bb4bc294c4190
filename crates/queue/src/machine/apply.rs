//! Applies sends, settles and expiry. No stored result depends on leases, which only the primary has.

use super::{CHUNK, Effect, KEY_PAGE, Machine};
use crate::api::{DedupKey, Response, Settle};
use crate::chunk::{Chunk, Detail, MESSAGES_MAX};
use crate::error::{Error, ItemError};
use crate::limits::DEDUP_KEYS_MAX;
use crate::message::Item;
use crate::queue::Hold;
use crate::record::{Operation, Record, Settlement};
use std::collections::BTreeMap;

const KEYS_PER_PAGE: usize = 256;

/// Messages that one record expires.
const EXPIRED_MAX: usize = 10_000;

impl Machine {
    /// Applies a committed record. [`Self::take_effects`] then has the store's part.
    /// # Errors
    /// Why it changed nothing.
    pub fn apply(&mut self, record: Record) -> Result<Response, Error> {
        self.meta.time = self.meta.time.max(record.at);
        let queue = self.number(&record.queue);
        match record.operation {
            Operation::Send(items) => return self.send(queue?, items, record.payload.len() as u32),
            Operation::Manage(manage) => return self.manage(record.queue, manage),
            Operation::Settle(settlements) => {
                let queue = queue?;
                return Ok(Response::Settled(
                    settlements.into_iter().map(|one| self.apply_settlement(queue, one)).collect(),
                ));
            }
            Operation::Attempts(attempts) => self.count_attempts(queue?, attempts),
            Operation::Expire => self.expire(queue?),
            Operation::Step(task, count) => self.step(task, count),
        }
        Ok(Response::Done)
    }

    /// What the store must do for the records applied since the last call.
    pub fn take_effects(&mut self) -> impl Iterator<Item = Effect> {
        self.effects.drain(..)
    }

    fn check_send(&self, queue: u64, items: &[Item]) -> Result<(), Error> {
        let (queue, mut fresh) = (&self.queues[&queue], BTreeMap::new());
        let (settings, mut messages, mut bytes) = (&queue.stored.settings, queue.stored.messages, queue.stored.bytes);
        for (index, item) in items.iter().enumerate() {
            if let Some((key, body)) = item.dedup {
                match queue.key(&key, self.meta.time).map(|known| known.body).or_else(|| fresh.insert(key, body)) {
                    _ if settings.dedup_window_seconds == 0 => {
                        return Err(Error::Item(index, ItemError::NoDedupWindow));
                    }
                    Some(known) if known != body => return Err(Error::Item(index, ItemError::DedupKeyMismatch)),
                    Some(_) => continue,
                    None if queue.keys.len() >= DEDUP_KEYS_MAX => {
                        return Err(Error::QueueFull("dedup keys".to_owned()));
                    }
                    None => {}
                }
            }
            (messages, bytes) = (messages + 1, bytes + u64::from(item.length));
            let limits = [("maxMessages", messages, settings.max_messages), ("maxBytes", bytes, settings.max_bytes)];
            if let Some((name, ..)) = limits.into_iter().find(|(_, value, max)| max.is_some_and(|max| *value > max)) {
                return Err(Error::QueueFull(name.to_owned()));
            }
            if queue.stored.moving.is_some() {
                return Err(Error::Draining);
            }
        }
        Ok(())
    }

    fn send(&mut self, queue: u64, items: Vec<Item>, mut from_end: u32) -> Result<Response, Error> {
        self.check_send(queue, &items)?;
        let mut sent = Vec::with_capacity(items.len());
        for item in items {
            let (length, first) =
                (item.length, item.dedup.and_then(|(key, _)| Some(self.queues[&queue].key(&key, self.meta.time)?.id)));
            sent.push((first.unwrap_or_else(|| self.store(queue, item, from_end)), first.is_some()));
            from_end -= length;
        }
        Ok(Response::Sent(sent))
    }

    fn store(&mut self, number: u64, item: Item, from_end: u32) -> u64 {
        let (Item { length, dedup, delay_ms, ttl_seconds, priority, group }, now) = (item, self.meta.time);
        let key = self.queues[&number].stored.open.unwrap_or_else(|| {
            let key = self.meta.last_id + 1;
            self.meta.last_id += MESSAGES_MAX as u64;
            self.chunks.0.insert(key, Chunk::new(number));
            key
        });
        let chunk = self.edit_chunk(key);
        let (start, at) = (chunk.bytes, chunk.push(length, now));
        let (id, full) = (key + at as u64, chunk.is_full());
        chunk.flip(at);
        if full && self.meta.last_id < key + MESSAGES_MAX as u64 {
            // No other chunk has reserved IDs since, so the next one continues without a gap.
            self.meta.last_id = id;
        }
        self.effects.push(Effect::Append { object: CHUNK + key, start, from_end, length });
        let queue = self.edit(number);
        queue.chunks.insert(key);
        let stored = &mut queue.stored;
        (stored.messages, stored.bytes, stored.sent) =
            (stored.messages + 1, stored.bytes + u64::from(length), stored.sent + 1);
        stored.open = (!full).then_some(key);
        let due = now + delay_ms.unwrap_or(stored.settings.delay_seconds * 1_000);
        if due > now || priority > 0 || group.is_some() || ttl_seconds.is_some() || stored.settings.ordered {
            let (expires, group) = (ttl_seconds.map(|ttl| due + ttl * 1_000), group.map(Box::from));
            self.replace(
                id,
                Some(Detail {
                    queue: number,
                    since: due,
                    not_before: due,
                    expires,
                    priority,
                    group,
                    ..Detail::default()
                }),
            );
        }
        if let Some((key, body)) = dedup {
            self.add_key(number, DedupKey { key, body, id, at: now });
        }
        id
    }

    pub(super) fn add_key(&mut self, number: u64, key: DedupKey) {
        let open = self.queues[&number].key_pages.last_key_value().filter(|(_, keys)| keys.len() < KEYS_PER_PAGE);
        let object = open.map(|(object, _)| *object).unwrap_or_else(|| KEY_PAGE + self.next_number());
        self.changed.insert(object, number);
        let queue = self.volatile(number).0;
        let page = queue.key_pages.entry(object).or_default();
        queue.keys.insert(key.key, (object, page.len()));
        page.push(key);
    }

    /// Gives a message another state, or deletes it. Its lease ends unless it stays deliverable in the same queue.
    pub(super) fn replace(&mut self, id: u64, new: Option<Detail>) {
        let (Some(old), Some((key, _, at))) = (self.chunks.detail(id), self.chunks.find(id)) else { return };
        if new.as_ref().is_none_or(|new| new.queue != old.queue || new.is_dead()) {
            self.void_lease(id, &old);
        }
        let (now, chunk) = (self.now, self.edit_chunk(key));
        let (range, was_plain) = (chunk.range(at), chunk.details.remove(&(at as u16)).is_none());
        if was_plain {
            chunk.flip(at);
        }
        chunk.details.extend(new.clone().map(|new| (at as u16, Box::new(new))));
        let (bytes, has_plain, queue) = (range.end - range.start, chunk.next_plain(0).is_some(), self.edit(old.queue));
        if !was_plain {
            queue.index(id, &old, false);
        } else if !has_plain {
            queue.chunks.remove(&key);
        }
        queue.dequeue(id, &old);
        (queue.stored.messages, queue.stored.bytes) = (queue.stored.messages - 1, queue.stored.bytes - bytes);
        if let Some(new) = new {
            let queue = self.edit(new.queue);
            (queue.stored.messages, queue.stored.bytes) = (queue.stored.messages + 1, queue.stored.bytes + bytes);
            queue.index(id, &new, true);
            queue.enqueue(id, &new, now);
        } else if !has_plain {
            self.collect(key);
        }
        let (queue, chunks) = self.volatile(old.queue);
        queue.advance_group(chunks, &old, now);
    }

    /// Deletes a chunk that has no message left and takes no more.
    pub(super) fn collect(&mut self, key: u64) {
        let open = |chunk: &Chunk| self.queues.get(&chunk.queue).is_some_and(|queue| queue.stored.open == Some(key));
        if self
            .chunks
            .0
            .get(&key)
            .is_some_and(|chunk| chunk.details.is_empty() && chunk.next_plain(0).is_none() && !open(chunk))
        {
            self.chunks.0.remove(&key);
            self.changed.insert(CHUNK + key, 0);
            self.effects.push(Effect::Remove(CHUNK + key));
        }
    }

    pub(super) fn detail_in(&self, queue: u64, id: u64) -> Option<Detail> {
        self.chunks.detail(id).filter(|detail| detail.queue == queue)
    }

    fn apply_settlement(&mut self, queue: u64, settlement: Settlement) -> bool {
        let (id, attempts, how) = match settlement {
            Settlement::Decided(result) => return result,
            Settlement::Logged { id, attempts, how } => (id, attempts, how),
        };
        // An ack of a message that is gone has had its effect.
        let Some(detail) = self.detail_in(queue, id) else {
            return how == Settle::Ack && self.chunks.detail(id).is_none();
        };
        match self.queues[&queue].schedule.leases.get(&id).map(|lease| lease.hold) {
            Some(Hold::Settling(true)) if how == Settle::Ack => _ = self.volatile(queue).0.set_lease(id, &detail, None),
            Some(Hold::Settling(false)) => self.void_lease(id, &detail),
            _ => {}
        }
        let attempts = attempts.max(detail.attempts);
        match how {
            Settle::Nack { delay_seconds, reason } => {
                let delay = delay_seconds.unwrap_or(self.queues[&queue].stored.settings.retry_seconds(attempts));
                let not_before = self.meta.time + delay * 1_000;
                self.fail(id, Detail { attempts, not_before, reason: reason.map(Box::from), ..detail }, false);
            }
            Settle::DeadLetter(reason) => {
                self.fail(id, Detail { attempts, reason: reason.map(Box::from), ..detail }, true)
            }
            Settle::Ack => {
                self.edit(queue).stored.acked += 1;
                self.replace(id, None);
            }
            Settle::Release | Settle::Extend(_) => {}
        }
        true
    }

    fn count_attempts(&mut self, queue: u64, attempts: Vec<(u64, u64)>) {
        for (id, attempts) in attempts {
            let Some(detail) = self.detail_in(queue, id).filter(|detail| !detail.is_dead()) else { continue };
            let lease = self.queues[&queue].schedule.leases.get(&id);
            if lease.is_some_and(|lease| lease.hold == Hold::Exhausted && lease.attempts <= attempts) {
                self.void_lease(id, &detail);
            }
            self.fail(
                id,
                Detail { attempts: attempts.max(detail.attempts), reason: Some("lease expired".into()), ..detail },
                false,
            );
        }
    }

    /// Records a failed attempt. After the last one the message is dead.
    fn fail(&mut self, id: u64, mut detail: Detail, last: bool) {
        let settings = &self.queues[&detail.queue].stored.settings;
        if last || detail.attempts >= settings.max_attempts {
            detail =
                Detail { failed_in: Some(detail.queue), since: self.meta.time, not_before: 0, expires: None, ..detail };
            if let Some(target) = settings.dead_letter.as_ref().and_then(|name| self.names.get(name)) {
                (detail.queue, detail.attempts) = (*target, 0);
            }
        }
        self.replace(id, Some(detail));
    }

    fn expire(&mut self, number: u64) {
        let now = self.meta.time;
        for _ in 0..EXPIRED_MAX {
            let Some(id) = self.queues[&number].next_expired(&self.chunks, now) else { break };
            self.replace(id, None);
        }
        for _ in 0..EXPIRED_MAX / KEYS_PER_PAGE {
            let Some(object) = self.queues[&number].expired_page(now) else { break };
            self.changed.insert(object, number);
            let queue = self.volatile(number).0;
            for DedupKey { key, .. } in queue.key_pages.remove(&object).unwrap_or_default() {
                queue.keys.extract_if(key..=key, |_, (page, _)| *page == object).next();
            }
        }
    }
}

//! Applies sends: checks the queue's limits, drops duplicates, and appends the messages to chunks.
//!
//! A duplicate is detected by its dedup key, by the unique key of a pending message, or by its source's *watermark*:
//! the highest sequence that the queue has stored from that source (a database's outbox). `merging` says which
//! messages a committed job may be a duplicate of.

use super::{CHUNK, Effect, KEY_PAGE, Machine};
use crate::api::Response;
use crate::chunk::{Chunk, MESSAGES_MAX, Slot};
use crate::dedup::DedupKey;
use crate::details::Detail;
use crate::error::{Error, ItemError};
use crate::format::Version;
use crate::hashing::{Hash, hash};
use crate::limits::{DEDUP_KEYS_MAX, SOURCES_MAX};
use crate::merging::CommitTag;
use crate::message::{Item, Sequence};
use crate::queue::Queue;
use crate::settings::Settings;
use crate::task::TaskKind;
use highwater_base::planted::{self, Bug};
use std::collections::BTreeMap;

/// The hashes of a message's dedup key and body. A queue may keep the keys of each group apart.
fn dedup_hashes(settings: &Settings, item: &Item) -> Option<(Hash, Hash)> {
    let (key, body) = item.dedup?;
    match &item.group {
        Some(group) if settings.sqs.dedup_per_group => Some((hash(&[&key, group.as_bytes()].concat()), body)),
        _ => Some((key, body)),
    }
}

fn check_sqs_settings(settings: &Settings, item: &Item) -> Result<(), ItemError> {
    let Some(sqs) = item.sqs else { return Ok(()) };
    if let Some(limit) = settings.sqs.message_bytes_max.filter(|limit| u64::from(sqs.size) > *limit) {
        return Err(ItemError::TooLarge(limit));
    }
    if sqs.key_from_body && !settings.sqs.content_based_dedup {
        return Err(ItemError::KeyRequired);
    }
    Ok(())
}

/// What the earlier messages of a batch would add to their queue.
#[derive(Default)]
struct Additions<'a> {
    messages: u64,
    bytes: u64,
    keys: BTreeMap<Hash, Hash>,
    unique_keys: BTreeMap<Hash, Vec<CommitTag>>,
    watermarks: BTreeMap<&'a str, Sequence>,
}

impl<'a> Additions<'a> {
    /// Whether the message is above its source's watermark, or has no source.
    fn advances_watermark(&mut self, queue: &Queue, item: &'a Item, version: Version) -> Result<bool, Error> {
        let Some(origin) = &item.origin else { return Ok(true) };
        let is_full = version < Version::Four && queue.stored.watermarks.len() >= SOURCES_MAX;
        match self.watermarks.get(origin.source.as_str()).copied().or_else(|| queue.watermark(&origin.source)) {
            Some(watermark) if origin.sequence <= watermark => return Ok(false),
            None if is_full => return Err(Error::QueueFull("sources".to_owned())),
            _ => {}
        }
        self.watermarks.insert(&origin.source, origin.sequence);
        Ok(true)
    }

    /// Whether the message is not merged into an earlier one of its batch.
    fn is_unique(&mut self, item: &Item) -> bool {
        let Some(key) = item.unique_key else { return true };
        let own = item.commit();
        // Those messages get higher IDs than any that was delivered.
        let is_target =
            |earlier: &CommitTag| item.merging.as_ref().is_none_or(|merging| merging.allows(own, (u64::MAX, *earlier)));
        let earlier = self.unique_keys.entry(key).or_default();
        let is_unique = !earlier.iter().any(is_target);
        if is_unique {
            earlier.push(own);
        }
        is_unique
    }

    /// Whether the message's dedup key is new, or it has none.
    fn has_new_key(&mut self, machine: &Machine, number: u64, index: usize, item: &Item) -> Result<bool, Error> {
        let queue = &machine.queues[&number];
        let settings = &queue.stored.settings;
        let Some((key, body)) = dedup_hashes(settings, item) else { return Ok(true) };
        // An outbox cannot correct a committed message, so rejecting its key would hold up all later ones.
        let is_from_outbox = item.origin.is_some();
        if settings.dedup_window_seconds == 0 && is_from_outbox {
            return Ok(true);
        }
        if settings.dedup_window_seconds == 0 {
            return Err(Error::Item(index, ItemError::NoDedupWindow));
        }
        let earlier_body =
            machine.earlier_send(number, &key, item).map(|earlier| &earlier.body).or(self.keys.get(&key));
        match earlier_body {
            Some(earlier) if *earlier != body && is_from_outbox => Ok(true),
            // SQS compares only the key.
            Some(earlier) if *earlier != body && item.sqs.is_none() => {
                Err(Error::Item(index, ItemError::DedupKeyMismatch))
            }
            Some(_) => Ok(false),
            None if queue.keys.len() >= DEDUP_KEYS_MAX => Err(Error::QueueFull("dedup keys".to_owned())),
            None => {
                self.keys.insert(key, body);
                Ok(true)
            }
        }
    }
}

impl Machine {
    /// Stores all of a batch or none of it. Its contents are the last `payload_bytes` of the record.
    pub(super) fn send(&mut self, number: u64, items: Vec<Item>, payload_bytes: u32) -> Result<Response, Error> {
        let checked = self.check_send(number, &items);
        let is_full = matches!(checked, Err(Error::QueueFull(_)));
        self.volatile(number).0.rejected_send = is_full.then_some((self.meta.time, payload_bytes.into()));
        checked?;
        let mut sent = Vec::with_capacity(items.len());
        let mut from_end = payload_bytes;
        for item in items {
            let length = item.length;
            sent.push(self.send_one(number, item, from_end));
            from_end -= length;
        }
        Ok(Response::Sent(sent))
    }

    pub(super) fn check_send(&self, number: u64, items: &[Item]) -> Result<(), Error> {
        let queue = &self.queues[&number];
        let stored = &queue.stored;
        let counted = if self.version == Version::One { stored.messages } else { stored.messages - queue.dead };
        let mut added = Additions::default();
        for (index, item) in items.iter().enumerate() {
            check_sqs_settings(&stored.settings, item).map_err(|error| Error::Item(index, error))?;
            if !added.advances_watermark(queue, item, self.version)?
                || !added.has_new_key(self, number, index, item)?
                || self.merge_target(queue, item).is_some()
                || !added.is_unique(item)
            {
                continue;
            }
            let bytes_before = stored.bytes + added.bytes;
            added.messages += 1;
            added.bytes += u64::from(item.length);
            if stored.settings.max_messages.is_some_and(|limit| counted + added.messages > limit) {
                return Err(Error::QueueFull("maxMessages".to_owned()));
            }
            if stored.settings.max_bytes.is_some_and(|limit| !self.fits(item, bytes_before, limit)) {
                return Err(Error::QueueFull("maxBytes".to_owned()));
            }
            if self.move_of(queue).is_some_and(|task| matches!(task.kind, TaskKind::Move(_))) {
                return Err(Error::Draining);
            }
        }
        Ok(())
    }

    /// The earlier send with this dedup key. For a committed job, one that will never do the work does not count: its
    /// message is dropped, or its commit is undone, so that an inbox skips it.
    fn earlier_send(&self, number: u64, key: &Hash, item: &Item) -> Option<&DedupKey> {
        let earlier = self.queues[&number].recent_key(key, self.meta.time)?;
        let is_undone = item.merging.as_ref().is_some_and(|merging| merging.is_undone(earlier.commit));
        let is_dropped = item.origin.is_some() && self.is_dropped(number, earlier.id);
        (!is_undone && !is_dropped).then_some(earlier)
    }

    /// Whether a queue that holds `bytes` takes this message under its `maxBytes`.
    fn fits(&self, item: &Item, bytes: u64, limit: u64) -> bool {
        let length = u64::from(item.length);
        // An outbox message that can never fit would hold up all later ones, so it needs only a queue that is not full.
        if length > limit && item.origin.is_some() && self.version >= Version::Three {
            return bytes < limit;
        }
        bytes + length <= limit
    }

    /// Returns the message's ID, and whether it is a duplicate.
    fn send_one(&mut self, number: u64, item: Item, from_end: u32) -> (u64, bool) {
        let is_from_outbox = item.origin.is_some();
        if let Some(origin) = &item.origin {
            let is_repeat = |watermark: Sequence| {
                origin.sequence < watermark
                    || (origin.sequence == watermark && !planted::active(Bug::WatermarkOffByOne))
            };
            if self.queues[&number].watermark(&origin.source).is_some_and(is_repeat) {
                return (0, true);
            }
            self.raise_watermark(number, origin);
        }
        let now = self.meta.time;
        let queue = &self.queues[&number];
        let settings = &queue.stored.settings;
        let mut dedup = dedup_hashes(settings, &item).filter(|_| settings.dedup_window_seconds > 0);
        let due = now + item.delay_ms.unwrap_or(settings.delay_seconds * 1_000);
        let expires = item.ttl_seconds.map(|ttl| due + ttl * 1_000);
        if let Some((key, body)) = dedup
            && let Some(&earlier) = self.earlier_send(number, &key, &item)
        {
            if earlier.body == body || !is_from_outbox {
                if is_from_outbox
                    && self.version >= Version::Seven
                    && let Ok(pending) = self.find_message(number, earlier.id)
                {
                    self.extend_life(pending, expires);
                    self.expedite(number, pending, due, item.priority);
                }
                return (earlier.id, true);
            }
            // The key stays with the earlier body.
            dedup = None;
        }
        let has_key = dedup.is_some() || item.unique_key.is_some();
        let commit = if has_key && self.version >= Version::Six { item.commit() } else { CommitTag::DIRECT };
        let pending = self.merge_target(queue, &item);
        let priority = item.priority;
        let has_unique_key = item.unique_key.is_some();
        let (local_id, id) = match pending {
            Some(id) => {
                if item.merging.is_some() {
                    self.extend_life(id, expires);
                }
                (id, self.queues[&number].public_id(id))
            }
            None => {
                let id = self.store(number, item, due, commit, from_end);
                (id, id)
            }
        };
        if is_from_outbox && has_unique_key {
            self.expedite(number, local_id, due, priority);
        }
        if let Some((key, body)) = dedup {
            self.add_key(number, DedupKey { key, body, id, at: now, commit });
        }
        (id, pending.is_some())
    }

    fn store(&mut self, number: u64, item: Item, due: u64, commit: CommitTag, from_end: u32) -> u64 {
        let now = self.meta.time;
        let is_follow_up =
            item.unique_key.is_some_and(|key| self.queues[&number].unique.ids_from(&key, 0).next().is_some());
        let key = match self.queues[&number].stored.open {
            Some(key) => key,
            None => self.create_chunk(number),
        };
        let chunk = self.chunks.get_mut(key);
        let start = chunk.bytes;
        let index = chunk.push(item.length, now);
        let id = key + index as u64;
        if item.unique_key.is_some() && commit != CommitTag::DIRECT {
            chunk.commits.push((index as u16, commit));
        }
        if chunk.is_full() && self.meta.last_id < key + MESSAGES_MAX as u64 {
            // No other chunk has reserved IDs since, so the next one continues without a gap.
            self.meta.last_id = id;
        }
        self.effects.push(Effect::Append { object: CHUNK + key, start, from_end, length: item.length });

        let stored = &mut self.queues.get_mut(&number).expect("checked by the caller").stored;
        stored.sent += 1;
        stored.open = (!chunk.is_full()).then_some(key);
        let has_options = item.priority > 0
            || item.group.is_some()
            || item.ttl_seconds.is_some()
            || stored.settings.ordered
            || is_follow_up;
        let slot = if !has_options && due == now {
            Slot::Plain
        } else if !has_options && self.version >= Version::Two && chunk.holds_due_time(due) {
            Slot::Delayed(due)
        } else {
            Slot::Detailed(Detail {
                queue: number,
                since: due,
                not_before: due,
                expires: item.ttl_seconds.map(|ttl| due + ttl * 1_000),
                priority: item.priority,
                group: item.group.map(Box::from),
                ..Detail::default()
            })
        };
        let is_full = chunk.is_full();
        self.insert_message(key, index, slot);
        if item.unique_key.is_some() {
            self.set_unique_key(key, index, item.unique_key);
        }
        if is_full {
            self.chunks.get_mut(key).shrink(&mut self.interner);
            self.schedule_compaction(key);
        }
        id
    }

    fn create_chunk(&mut self, number: u64) -> u64 {
        let key = self.meta.last_id + 1;
        self.meta.last_id += MESSAGES_MAX as u64;
        self.chunks.by_key.insert(key, Chunk::new(number).into());
        key
    }

    pub(super) fn add_key(&mut self, number: u64, key: DedupKey) {
        let object = match self.queues[&number].keys.open_page() {
            Some(object) => object,
            None => KEY_PAGE + self.next_number(),
        };
        self.changed.insert(object, number);
        self.volatile(number).0.keys.push(object, key);
    }
}

//! The delivery state of one subscription: its wakes, leases and retries.
//!
//! A *wake* notifies the subscriber that streams have unacknowledged data, and its *offer* lists those streams with
//! their ends. A worker holds a lease on the wake while it processes them. Each new wake has a higher *generation*,
//! which fences earlier ones.

use super::command::{Delivery, Entry, Owner, Rejection, Reply, Settings, Target};
use super::links::{Cursor, Link};
use super::pattern::Pattern;
use crate::tail::Position;
use highwater_base::{Backoff, Millis, Offset};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most streams in one wake: about 150 KB of JSON. The rest follow in the next one.
const OFFERED_MAX: usize = 1_000;

/// The shortest time that a delivery gets.
const DELIVERY_MS_MIN: u64 = 5_000;

/// An unclaimed wake is announced again after this, in case its reader died before claiming.
const ANNOUNCE_AGAIN_MS: u64 = 600_000;

/// A subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// Distinguishes it from earlier ones with the same ID.
    pub nonce: u64,
    /// When it was created.
    pub created: Millis,
    /// What it was created with.
    pub settings: Settings,
    /// Whose permissions it has.
    pub owner: Owner,
    /// The number of wakes so far.
    pub generation: u64,
    /// How many deliveries in a row failed, and why the last one did.
    pub failure: Option<(u32, String)>,
    /// Whether matching streams were left out because of a limit.
    pub overflowed: bool,
    /// The registry's revision when streams were last added by request.
    pub(super) revision: u64,
    /// For each group, the position up to which the links are current.
    pub(super) positions: BTreeMap<u32, Position>,
    pub(super) links: BTreeMap<String, Link>,
    wake: Option<Wake>,
    /// Whether `a/**` also matches `a`. It does not in a subscription of version 1, whose log must replay unchanged.
    #[serde(skip)]
    pub(super) matches_parent: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Wake {
    id: u64,
    /// When the lease expires, or the next delivery is due.
    until: Millis,
    /// Set while it is leased; empty for a webhook.
    holder: Option<String>,
}

impl Subscription {
    pub(super) fn new(entry: &Entry, settings: Settings, matches_parent: bool) -> Self {
        let (owner, generation, failure, overflowed, revision, positions, links, wake) = Default::default();
        Self {
            nonce: entry.nonce,
            created: entry.at,
            settings,
            owner,
            generation,
            failure,
            overflowed,
            revision,
            positions,
            links,
            wake,
            matches_parent,
        }
    }

    /// Its streams, in path order.
    pub fn cursors(&self) -> impl ExactSizeIterator<Item = Cursor> {
        self.links.iter().map(|(path, link)| link.cursor(path, link.end()))
    }

    /// The pattern's root and the explicit streams. Read permission on these covers every link.
    pub fn roots(&self) -> impl Iterator<Item = &str> {
        let explicit = self.links.iter().filter(|(_, link)| link.explicit).map(|(path, _)| path);
        // The initial ones always count, so that removing every link does not open the subscription to every key.
        let named = explicit.chain(&self.settings.streams).map(String::as_str);
        let parent =
            self.settings.pattern.as_ref().and_then(Pattern::parent).filter(|path| self.links.contains_key(*path));
        self.settings.pattern.iter().map(Pattern::root).chain(parent).chain(named)
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        let Some(pattern) = &self.settings.pattern else { return false };
        // A path of one segment is in no bucket, so it belongs to no account.
        let with_parent = self.matches_parent && (self.owner.account.is_none() || path.contains('/'));
        let matches = if with_parent { pattern.matches(path) } else { pattern.matches_below_root(path) };
        matches && !matches!(&self.settings.target, Target::WakeStream(own) if own == path)
    }

    /// Whether an ack would move a cursor to an offset that is not known to be readable, as the stream's end is.
    #[must_use]
    pub fn needs_offset_check(&self, path: &str, offset: Offset) -> bool {
        self.links.get(path).is_some_and(|link| link.offered.is_some() && offset > link.acked && offset != link.end())
    }

    /// When the next delivery is due; `None` while nothing is pending.
    #[must_use]
    pub fn due(&self) -> Option<Millis> {
        self.links.values().any(Link::is_pending).then(|| self.wake.as_ref().map_or(Millis(0), |wake| wake.until))
    }

    /// How long one delivery may take.
    #[must_use]
    pub fn delivery_ms(&self) -> u64 {
        match self.settings.target {
            Target::Webhook(_) => self.settings.lease_ms.max(DELIVERY_MS_MIN),
            Target::WakeStream(_) => DELIVERY_MS_MIN,
        }
    }

    /// Whether a claim would succeed.
    /// # Errors
    /// `AlreadyClaimed`, `NoPendingWork`.
    pub fn check_claim(&self, at: Millis) -> Result<(), Rejection> {
        match &self.wake {
            Some(Wake { holder: Some(holder), until, .. }) if at < *until => {
                Err(Rejection::AlreadyClaimed(holder.clone(), self.generation))
            }
            _ => self.due().map(drop).ok_or(Rejection::NoPendingWork),
        }
    }

    /// Whether this wake is the current one.
    /// # Errors
    /// `Fenced`.
    pub fn check_wake(&self, id: u64, generation: u64, at: Millis) -> Result<(), Rejection> {
        let current =
            self.wake.as_ref().is_some_and(|wake| wake.id == id && (wake.holder.is_none() || at < wake.until));
        if current && generation == self.generation { Ok(()) } else { Err(Rejection::Fenced) }
    }

    pub(super) fn attempt(&mut self, entry: &Entry) -> Reply {
        if self.due().is_none_or(|due| entry.at < due) {
            return Reply::Done;
        }
        // If the sender dies, the next attempt follows a second after its timeout.
        self.wake(entry, self.delivery_ms() + 1_000, None)
    }

    pub(super) fn claim(&mut self, entry: &Entry, worker: &str) -> Result<Reply, Rejection> {
        self.check_claim(entry.at)?;
        Ok(self.wake(entry, self.settings.lease_ms, Some(worker.to_owned())))
    }

    /// Continues a wake that is not leased, or begins the next generation.
    fn wake(&mut self, entry: &Entry, for_ms: u64, holder: Option<String>) -> Reply {
        let continued = self.wake.take().filter(|wake| wake.holder.is_none()).map(|wake| wake.id);
        self.generation += u64::from(continued.is_none());
        // A retried webhook keeps its offer: a receiver that deduplicates by wake ID must not ack newer data.
        if continued.is_none() || matches!(self.settings.target, Target::WakeStream(_)) {
            self.offer();
        }
        let (id, generation) = (continued.unwrap_or(entry.nonce), self.generation);
        self.wake = Some(Wake { id, until: entry.at.plus(for_ms), holder });
        let offered = |(path, link): (&String, &Link)| {
            link.offered.filter(|(by, _)| *by == generation).map(|(_, end)| link.cursor(path, end))
        };
        let mut streams = Vec::from_iter(self.links.iter().filter_map(offered));
        streams.sort_by_key(|cursor| cursor.acked >= cursor.tail);
        Reply::Wake { wake: id, generation, streams }
    }

    /// Chooses the streams of this wake: pending ones first, and of those the ones that have waited longest.
    fn offer(&mut self) {
        let mut links = Vec::from_iter(self.links.values_mut());
        for link in &mut links {
            link.offered.take_if(|(by, _)| *by == self.generation);
        }
        links.sort_by_key(|link| (!link.is_pending(), link.offered));
        links.into_iter().take(OFFERED_MAX).for_each(|link| link.offered = Some((self.generation, link.end())));
    }

    pub(super) fn delivered(&mut self, entry: &Entry, generation: u64, delivery: &Delivery) {
        let Some(wake) = self.wake.as_mut().filter(|_| generation == self.generation) else { return };
        let failures = self.failure.take().map_or(0, |(count, _)| count);
        match (delivery, &self.settings.target) {
            (Delivery::Done, _) => {
                self.wake = None;
                for link in self.links.values_mut() {
                    if let Some((_, end)) = link.offered.filter(|(by, _)| *by == generation) {
                        link.acked = link.acked.max(end);
                    }
                }
            }
            // A claim or a callback came first.
            _ if wake.holder.is_some() => {}
            (Delivery::Accepted, Target::Webhook(_)) => {
                (wake.until, wake.holder) = (entry.at.plus(self.settings.lease_ms), Some(String::new()))
            }
            (Delivery::Accepted, Target::WakeStream(_)) => wake.until = entry.at.plus(ANNOUNCE_AGAIN_MS),
            (Delivery::Failed(why), _) => {
                // The protocol's backoff: from 1 s to 60 s, with 20 % jitter.
                let delay_ms = Backoff { min: 1_000, max: 60_000 }.delay(failures);
                wake.until = entry.at.plus(delay_ms * (80 + entry.nonce % 41) / 100);
                self.failure = Some((failures.saturating_add(1), why.clone()));
            }
        }
    }

    pub(super) fn ack(&mut self, at: Millis, acks: &[(String, Offset)], done: bool) -> Result<Reply, Rejection> {
        let past_end = |(path, offset): &&(String, Offset)| {
            self.links.get(path).is_some_and(|link| link.offered.is_some() && *offset > link.end())
        };
        if let Some((path, _)) = acks.iter().find(past_end) {
            return Err(Rejection::PastEnd(path.clone()));
        }
        for (path, offset) in acks {
            if let Some(link) = self.links.get_mut(path).filter(|link| link.offered.is_some()) {
                link.acked = link.acked.max(*offset);
            }
        }
        let until = at.plus(self.settings.lease_ms);
        self.wake = self.wake.take().filter(|_| !done).map(|wake| Wake {
            until,
            holder: Some(wake.holder.unwrap_or_default()),
            id: wake.id,
        });
        self.failure = None;
        Ok(Reply::Acked(done && self.due().is_some()))
    }
}

//! All subscriptions, and how they follow the stream groups.

use super::command::{Action, Command, Entry, Observation, Owner, Rejection, Reply, Settings};
use super::links::{LINKS_MAX, Link};
use super::wake::Subscription;
use crate::tail::{Change, Position, Tail};
use highwater_base::Millis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Every changed stream is compared with every subscription.
const SUBSCRIPTIONS_MAX: usize = 1_000;
const SUBSCRIPTIONS_PER_ACCOUNT_MAX: usize = 100;

/// Links of all subscriptions, which are all in memory.
const ALL_LINKS_MAX: usize = 200_000;

/// How long a replaced signing key stays published: well beyond the five-minute replay window.
const RETIRED_KEY_MS: u64 = 3_600_000;

/// The state that the subscription log builds. Not `Debug`, because it holds private keys.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registry {
    /// Seeds of signing keys and when each expires, newest first.
    keys: Vec<([u8; 32], Millis)>,
    revision: u64,
    subscriptions: BTreeMap<String, Subscription>,
}

impl Registry {
    /// The seeds of the valid signing keys. The first one signs.
    pub fn keys(&self, at: Millis) -> impl Iterator<Item = [u8; 32]> {
        self.keys.iter().filter(move |(_, until)| at < *until).map(|(seed, _)| *seed)
    }

    /// Grows whenever a request makes more streams relevant.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The subscriptions by ID.
    #[must_use]
    pub fn subscriptions(&self) -> &BTreeMap<String, Subscription> {
        &self.subscriptions
    }

    /// Applies one entry.
    /// # Errors
    /// [`Rejection`]; nothing changed.
    pub fn apply(&mut self, entry: &Entry) -> Result<Reply, Rejection> {
        match &entry.command {
            Command::Initialize(_) if !self.keys.is_empty() => {}
            Command::Initialize(seed) | Command::Rotate(seed) => {
                self.keys.retain(|(_, until)| entry.at < *until);
                self.keys.iter_mut().take(1).for_each(|(_, until)| *until = entry.at.plus(RETIRED_KEY_MS));
                self.keys.insert(0, (*seed, Millis(u64::MAX)));
            }
            Command::Put(id, settings, owner, streams) => return self.put(entry, id, settings, owner, streams),
            Command::To(id, nonce, action) => return self.act(entry, id, *nonce, action),
            Command::Observe(observation) => {
                let mut free = self.free_links();
                self.subscriptions.values_mut().for_each(|subscription| subscription.observe(observation, &mut free));
            }
        }
        Ok(Reply::Done)
    }

    fn put(
        &mut self,
        entry: &Entry,
        id: &str,
        settings: &Settings,
        owner: &Owner,
        streams: &[(u32, Position, Change)],
    ) -> Result<Reply, Rejection> {
        if let Some(existing) = self.subscriptions.get_mut(id) {
            if existing.settings != *settings {
                return Err(Rejection::Exists);
            }
            existing.owner = owner.clone();
            return Ok(Reply::Done);
        }
        let owned = self.subscriptions.values().filter(|other| other.owner.account == owner.account);
        if owner.account.is_some() && owned.count() >= SUBSCRIPTIONS_PER_ACCOUNT_MAX {
            return Err(Rejection::Limit(SUBSCRIPTIONS_PER_ACCOUNT_MAX, "subscriptions per account"));
        }
        if self.subscriptions.len() >= SUBSCRIPTIONS_MAX {
            return Err(Rejection::Limit(SUBSCRIPTIONS_MAX, "subscriptions"));
        }
        let mut subscription = Subscription::new(entry, settings.clone());
        subscription.link(owner, streams, self.free_links(), &mut self.revision)?;
        self.subscriptions.insert(id.to_owned(), subscription);
        Ok(Reply::Created)
    }

    fn act(&mut self, entry: &Entry, id: &str, nonce: u64, action: &Action) -> Result<Reply, Rejection> {
        let free = self.free_links();
        let subscription =
            self.subscriptions.get_mut(id).filter(|found| found.nonce == nonce).ok_or(Rejection::NotFound)?;
        match action {
            Action::Delete => drop(self.subscriptions.remove(id)),
            Action::Link(owner, streams) => subscription.link(owner, streams, free, &mut self.revision)?,
            Action::Unlink(path) => match (subscription.matches(path), subscription.links.get_mut(path)) {
                (true, Some(link)) if link.tail.is_some() => link.explicit = false,
                _ => drop(subscription.links.remove(path)),
            },
            Action::Attempt => return Ok(subscription.attempt(entry)),
            Action::Delivered(generation, delivery) => subscription.delivered(entry, *generation, delivery),
            Action::Claim(worker) => return subscription.claim(entry, worker),
            Action::Ack { wake, generation, acks, done } => {
                subscription.check_wake(*wake, *generation, entry.at)?;
                return subscription.ack(entry.at, acks, *done);
            }
        }
        Ok(Reply::Done)
    }

    fn free_links(&self) -> usize {
        ALL_LINKS_MAX.saturating_sub(self.subscriptions.values().map(|subscription| subscription.links.len()).sum())
    }

    /// The position after which a group's changes are needed. `Some(None)` requires a scan; `None` means that nothing
    /// follows the group.
    #[must_use]
    pub fn since(&self, group: u32) -> Option<Option<Position>> {
        let following = self.subscriptions.values().filter(|subscription| subscription.follows(group));
        following
            .map(|subscription| subscription.positions.get(&group).copied().filter(|position| *position != RESCAN))
            .min()
    }

    /// Whether any subscription follows this path.
    #[must_use]
    pub fn watches(&self, path: &str) -> bool {
        self.subscriptions
            .values()
            .any(|subscription| subscription.matches(path) || subscription.links.contains_key(path))
    }

    /// How the streams that a scan of a group found differ from the links.
    #[must_use]
    pub fn differences(&self, group: u32, found: &BTreeMap<String, Tail>) -> Vec<Change> {
        let mut paths = BTreeSet::new();
        for subscription in self.subscriptions.values() {
            let outdated = subscription
                .links
                .iter()
                .filter(|(path, link)| link.group == group && link.tail.as_ref() != found.get(*path));
            let new = found.keys().filter(|path| subscription.matches(path) && !subscription.links.contains_key(*path));
            paths.extend(outdated.map(|(path, _)| path).chain(new.take(LINKS_MAX + 1)));
        }
        paths.into_iter().map(|path| (path.clone(), found.get(path).copied())).collect()
    }
}

/// Marks a group that must be scanned again. Unlike in the first scan, the streams that it links have pending data.
const RESCAN: Position = Position { history: 0, index: 0 };

impl Subscription {
    fn follows(&self, group: u32) -> bool {
        self.settings.pattern.is_some() || self.positions.contains_key(&group)
    }

    fn link(
        &mut self,
        owner: &Owner,
        streams: &[(u32, Position, Change)],
        free: usize,
        revision: &mut u64,
    ) -> Result<(), Rejection> {
        match streams.iter().filter(|(.., (path, _))| !self.links.contains_key(path)).count() {
            new if self.links.len() + new > LINKS_MAX => {
                return Err(Rejection::Limit(LINKS_MAX, "streams per subscription"));
            }
            new if new > free => return Err(Rejection::Limit(ALL_LINKS_MAX, "streams in all subscriptions")),
            _ => *revision += 1,
        }
        (self.revision, self.owner) = (*revision, owner.clone());
        for (group, position, (path, tail)) in streams {
            self.links.entry(path.clone()).or_insert(Link::at_tail(*group, *position, *tail)).explicit = true;
            // Observers skipped this path until now, so they go back to where it was looked up.
            let known = self.positions.entry(*group).and_modify(|known| *known = (*known).min(*position));
            if self.settings.pattern.is_none() {
                known.or_insert(*position);
            }
        }
        Ok(())
    }

    fn observe(&mut self, observation: &Observation, free: &mut usize) {
        let Observation { group, position, .. } = *observation;
        let known = self.positions.get(&group).copied();
        if self.revision > observation.revision || !self.follows(group) || known > Some(position) {
            return;
        }
        for (path, tail) in &observation.changes {
            if tail.is_some() && self.matches(path) && !self.links.contains_key(path) {
                if *free == 0 || self.links.len() >= LINKS_MAX {
                    self.overflowed = true;
                    continue;
                }
                *free -= 1;
                // Only the first scan links streams at their end.
                self.links.insert(path.clone(), Link::at_tail(group, position, tail.filter(|_| known.is_none())));
            }
            let Some(link) = self.links.get_mut(path) else { continue };
            link.observe(position, *tail);
            if link.tail.is_none() && !link.explicit {
                self.links.remove(path);
            }
        }
        if observation.partial {
            return;
        }
        if observation.scanned || known != Some(RESCAN) {
            self.positions.insert(group, position);
        }
        // Waiting for 1 % of headroom avoids a scan for every deleted stream.
        if self.overflowed && (*free).min(LINKS_MAX.saturating_sub(self.links.len())) >= LINKS_MAX / 100 {
            self.overflowed = false;
            self.positions.values_mut().for_each(|known| *known = RESCAN);
        }
    }
}

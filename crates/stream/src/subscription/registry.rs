//! The registry of all subscriptions: applies their commands, enforces limits, and tracks the streams they follow.
//!
//! A *link* is one stream that one subscription follows. An *observation* reports which streams of a Raft group
//! changed.

use super::command::{Action, Command, Entry, Limits, Observation, Owner, Rejection, Reply, Settings};
use super::links::{LINKS_MAX, Link};
use super::wake::Subscription;
use crate::tail::{Change, Position, Tail};
use highwater_base::codec::DecodeError;
use highwater_base::{Millis, wire};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The most subscriptions. It is limited because every changed stream is compared with every subscription.
const SUBSCRIPTIONS_MAX: usize = 1_000;

/// The limits of an account that has none configured, as in version 1.
const UNCONFIGURED: Limits = Limits { subscriptions: 100, links: u64::MAX };

/// The most links of all subscriptions together, because they are all in memory.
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
    /// The limits of each account; `None` in version 1.
    #[serde(skip)]
    limits: Option<BTreeMap<String, Limits>>,
}

/// How many more streams may be linked.
struct FreeLinks {
    total: usize,
    accounts: BTreeMap<String, AccountLinks>,
}

#[derive(Clone, Copy)]
struct AccountLinks {
    limit: usize,
    used: usize,
}

impl FreeLinks {
    fn account(&self, owner: &Owner) -> AccountLinks {
        let limited = owner.account.as_ref().and_then(|account| self.accounts.get(account));
        limited.copied().unwrap_or(AccountLinks { limit: usize::MAX, used: 0 })
    }

    fn of(&self, owner: &Owner) -> usize {
        let AccountLinks { limit, used } = self.account(owner);
        self.total.min(limit.saturating_sub(used))
    }

    fn take(&mut self, owner: &Owner) {
        self.total -= 1;
        if let Some(links) = owner.account.as_ref().and_then(|account| self.accounts.get_mut(account)) {
            links.used += 1;
        }
    }
}

impl Registry {
    /// The snapshot. In version 2, the fields that version 1 lacks follow it.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Some(limits) = &self.limits else { return wire::encode(&[], self) };
        let matches_parent = Vec::from_iter(self.subscriptions.values().map(|found| found.matches_parent));
        wire::encode(&[], &(self, limits, matches_parent))
    }

    /// Reads a snapshot of either version.
    /// # Errors
    /// The decoder's.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut registry, rest): (Self, _) = wire::decode_prefix(bytes)?;
        if !rest.is_empty() {
            let (limits, matches_parent): (_, Vec<bool>) = wire::decode(rest)?;
            registry.limits = Some(limits);
            for (subscription, matches_parent) in registry.subscriptions.values_mut().zip(matches_parent) {
                subscription.matches_parent = matches_parent;
            }
        }
        Ok(registry)
    }

    /// The configured limits of each account; `None` in version 1.
    #[must_use]
    pub fn limits(&self) -> Option<&BTreeMap<String, Limits>> {
        self.limits.as_ref()
    }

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
                if let Some((_, until)) = self.keys.first_mut() {
                    *until = entry.at.plus(RETIRED_KEY_MS);
                }
                self.keys.insert(0, (*seed, Millis(u64::MAX)));
            }
            Command::Put(id, settings, owner, streams) => return self.put(entry, id, settings, owner, streams),
            Command::To(id, nonce, action) => return self.act(entry, id, *nonce, action),
            Command::Configure(limits) => {
                self.limits.get_or_insert_default().extend(limits.clone());
                self.resume_overflowed();
            }
            Command::Skip(path, position, tail) => {
                let links = self.subscriptions.values_mut().filter_map(|subscription| subscription.links.get_mut(path));
                links.filter(|link| link.dropped_bytes(*tail) > 0).for_each(|link| link.skip(*position, *tail));
            }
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
        if self.subscriptions.get(id).is_some_and(|existing| existing.settings != *settings) {
            return Err(Rejection::Exists);
        }
        self.check_account(id, owner, if self.subscriptions.contains_key(id) { &[] } else { streams })?;
        if let Some(existing) = self.subscriptions.get_mut(id) {
            existing.owner = owner.clone();
            return Ok(Reply::Done);
        }
        if self.subscriptions.len() >= SUBSCRIPTIONS_MAX {
            return Err(Rejection::Limit(SUBSCRIPTIONS_MAX, "subscriptions"));
        }
        let mut subscription = Subscription::new(entry, settings.clone(), self.limits.is_some());
        subscription.link(owner, streams, self.free_links().total, &mut self.revision)?;
        self.subscriptions.insert(id.to_owned(), subscription);
        Ok(Reply::Created)
    }

    /// Checks the limits of an account that is about to own a subscription with these further streams.
    fn check_account(&self, id: &str, owner: &Owner, streams: &[(u32, Position, Change)]) -> Result<(), Rejection> {
        let Some(account) = &owner.account else { return Ok(()) };
        let existing = self.subscriptions.get(id);
        if existing.is_some() && self.limits.is_none() {
            return Ok(());
        }
        let limits = self.limits.as_ref().and_then(|limits| limits.get(account)).unwrap_or(&UNCONFIGURED);
        let owned = || self.subscriptions.values().filter(|other| other.owner.account == owner.account);
        let is_linked = |path: &String| existing.is_some_and(|existing| existing.links.contains_key(path));
        let mut new_links = streams.iter().filter(|(.., (path, _))| !is_linked(path)).count();
        if existing.is_none_or(|existing| existing.owner.account != owner.account) {
            if owned().count() as u64 >= limits.subscriptions {
                return Err(Rejection::Limit(limits.subscriptions as usize, "subscriptions per account"));
            }
            new_links += existing.map_or(0, |existing| existing.links.len());
        }
        let links: usize = owned().map(|subscription| subscription.links.len()).sum();
        if new_links > 0 && (links + new_links) as u64 > limits.links {
            return Err(Rejection::Limit(limits.links as usize, "linked streams per account"));
        }
        Ok(())
    }

    /// Lets subscriptions that left streams out use links that have become free.
    fn resume_overflowed(&mut self) {
        if self.limits.is_some() {
            let free = self.free_links();
            self.subscriptions.values_mut().for_each(|subscription| subscription.resume(&free));
        }
    }

    fn act(&mut self, entry: &Entry, id: &str, nonce: u64, action: &Action) -> Result<Reply, Rejection> {
        let mut free = 0;
        if let Action::Link(owner, streams) = action {
            self.subscriptions.get(id).filter(|found| found.nonce == nonce).ok_or(Rejection::NotFound)?;
            self.check_account(id, owner, streams)?;
            free = self.free_links().total;
        }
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
        if matches!(action, Action::Delete | Action::Unlink(_)) {
            self.resume_overflowed();
        }
        Ok(Reply::Done)
    }

    fn free_links(&self) -> FreeLinks {
        let mut free = FreeLinks { total: ALL_LINKS_MAX, accounts: BTreeMap::new() };
        for subscription in self.subscriptions.values() {
            free.total = free.total.saturating_sub(subscription.links.len());
            let Some(account) = &subscription.owner.account else { continue };
            let Some(limits) = self.limits.as_ref().and_then(|limits| limits.get(account)) else { continue };
            let unused = AccountLinks { limit: limits.links as usize, used: 0 };
            free.accounts.entry(account.clone()).or_insert(unused).used += subscription.links.len();
        }
        free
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

    /// The unacknowledged bytes that a stream no longer has, summed over its subscriptions.
    #[must_use]
    pub fn dropped_bytes(&self, path: &str, tail: Tail) -> u64 {
        let links = self.subscriptions.values().filter_map(|subscription| subscription.links.get(path));
        links.map(|link| link.dropped_bytes(tail)).sum()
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

    fn observe(&mut self, observation: &Observation, free: &mut FreeLinks) {
        let Observation { group, position, .. } = *observation;
        let known = self.positions.get(&group).copied();
        if self.revision > observation.revision || !self.follows(group) || known > Some(position) {
            return;
        }
        for (path, tail) in &observation.changes {
            if tail.is_some() && self.matches(path) && !self.links.contains_key(path) {
                if free.of(&self.owner) == 0 || self.links.len() >= LINKS_MAX {
                    self.overflowed = true;
                    continue;
                }
                free.take(&self.owner);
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
        self.resume(free);
    }

    fn resume(&mut self, free: &FreeLinks) {
        // Waiting for 1 % of headroom avoids a scan for every deleted stream.
        let headroom = (free.account(&self.owner).limit.min(LINKS_MAX) / 100).max(1);
        if self.overflowed && free.of(&self.owner).min(LINKS_MAX.saturating_sub(self.links.len())) >= headroom {
            self.overflowed = false;
            self.positions.values_mut().for_each(|known| *known = RESCAN);
        }
    }
}

//! How the control leader elects primaries and replaces copies.
//!
//! Every node applies the control log, so committing a new epoch is the request to seal, and a copy's next report is its
//! response. See `docs/internals/spools.md`.

use crate::health::Health;
use crate::lease::{DRIFT_MS, LEASE_MS};
use crate::peers::{Peers, SILENCE_MS_MAX};
use crate::report::{ReplicaId, ReplicaReport};
use crate::spool::{Decision, Elected, Spool, SpoolChange, Spools};
use highwater_base::Millis;
use highwater_base::planted::{Bug, active};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// With `numSync = 0`: how long after the primary's lease the spool still waits for it, before it risks loss.
const ASYNC_WAIT_MS: u64 = 5_000;

/// How long an election that could end waits for further copies that are up.
const STRAGGLER_MS: u64 = 500;

/// The same for the successor of a handover, which is abandoned if another copy is elected.
const SUCCESSOR_MS: u64 = 3_000;

/// How soon after one election an impaired primary may be deposed. It can win again, if no other copy has its writes.
const DEPOSE_PAUSE_MS: u64 = 5_000;

/// When this leader first saw things. It assumes that they happened no earlier.
#[derive(Debug, Clone, Copy, Default)]
struct Seen {
    epoch: u64,
    epoch_at: u64,
    /// The earliest time at which an impaired primary is deposed.
    depose_from: u64,
    /// The end of the previous primary's lease. Later renewals tell it of this epoch.
    lease_end: u64,
    elected: u64,
    /// The end of that primary's own wait for its predecessor.
    hold_end: u64,
}

/// The volatile state of one control leadership.
#[derive(Debug)]
pub struct Elections {
    since: u64,
    seen: BTreeMap<u32, Seen>,
}

impl Elections {
    /// A leadership that began at this monotonic time.
    #[must_use]
    pub fn new(since: u64) -> Self {
        Self { since, seen: BTreeMap::new() }
    }

    /// The next change to each spool that needs one. Spool `n` is partition `groups + n`.
    pub fn decide(&mut self, spools: &Spools, groups: u32, peers: &Peers, now: u64, wall: Millis) -> Vec<SpoolChange> {
        self.seen.retain(|number, _| spools.by_number.contains_key(number));
        let decide = |(number, spool): (u32, &Spool)| {
            let (seen, last) = (self.seen.entry(number).or_default(), spool.history.last());
            if seen.epoch != spool.epoch {
                let heard =
                    |last: &Elected| peers.get(last.primary.node()).map_or(0, |peer| peer.heard_at).max(self.since);
                seen.depose_from = if seen.epoch == 0 { 0 } else { now + DEPOSE_PAUSE_MS };
                (seen.epoch, seen.epoch_at) = (spool.epoch, now);
                seen.lease_end = last.map_or(0, |last| heard(last) + LEASE_MS + DRIFT_MS);
            }
            if let Some(last) = last.filter(|last| last.epoch != seen.elected) {
                (seen.elected, seen.hold_end) = (last.epoch, now + last.hold_ms);
            }
            let case = Case { spool, partition: groups + number, peers, seen: *seen, now };
            Some(SpoolChange::Decide(number, spool.epoch, case.decide(wall)?))
        };
        spools.active().filter_map(decide).collect()
    }
}

struct Case<'a> {
    spool: &'a Spool,
    partition: u32,
    peers: &'a Peers,
    seen: Seen,
    now: u64,
}

impl Case<'_> {
    /// The copies that the spool's nodes have now, counted or not.
    fn hosted(&self) -> impl Iterator<Item = &ReplicaReport> {
        self.spool.nodes.iter().filter_map(|node| self.peers.replica(*node, self.partition))
    }

    fn live(&self, id: ReplicaId) -> Option<&ReplicaReport> {
        self.peers.live(id, self.partition)
    }

    fn is_unable(&self, id: ReplicaId) -> bool {
        self.peers.health(id.node()).is_some_and(Health::is_unable)
    }

    /// Whether a primary cannot even hand over, and enough other copies can elect a successor without it.
    fn should_depose(&self, primary: ReplicaId) -> bool {
        let able = || self.spool.copies.iter().filter(|id| self.live(**id).is_some() && !self.is_unable(**id)).count();
        let needed = if self.spool.sync == 0 { 1 } else { self.spool.seals_needed() };
        self.is_unable(primary) && self.now >= self.seen.depose_from && able() >= needed
    }

    fn decide(&self, wall: Millis) -> Option<Decision> {
        let spool = self.spool;
        // A backup copies the control group first, so a restored copy may have promised a later epoch.
        let epoch = self.hosted().map(|copy| copy.term).fold(spool.epoch, u64::max);
        if epoch > spool.epoch {
            return Some(Decision::Begin(epoch + 1));
        }
        let Some(elected) = spool.elected() else { return self.elect(wall) };
        let node = elected.primary.node();
        let same_process =
            self.peers.get(node).is_some_and(|peer| peer.process == elected.process) || active(Bug::ResumeEpoch);
        match self.live(elected.primary) {
            Some(primary) if self.should_depose(primary.id) => Some(Decision::Begin(epoch + 1)),
            Some(primary) if same_process && primary.term < epoch => None,
            Some(primary) if same_process && primary.successor.is_none() => self.replace_copies(primary),
            // An only copy needs no lease, and may be serving beyond a partition.
            None if spool.replicas == 1 && !self.peers.is_up(node) && spool.nodes.contains(&node) => None,
            None if self.peers.get(node).is_none() && self.now < self.seen.epoch_at + SILENCE_MS_MAX => None,
            _ => Some(Decision::Begin(epoch + 1)),
        }
    }

    fn elect(&self, wall: Millis) -> Option<Decision> {
        let Self { spool, peers, seen, now, .. } = *self;
        let (first, previous) = (spool.copies.is_empty(), spool.history.last().map(|last| last.primary));
        let counted = if first { Vec::from_iter(self.hosted().map(|copy| copy.id)) } else { spool.copies.clone() };
        let live = Vec::from_iter(counted.iter().filter_map(|id| self.live(*id)));
        let sealed = Vec::from_iter(live.iter().filter(|copy| copy.term == spool.epoch && copy.sealed.is_some()));
        let expected = if first { spool.nodes.iter().filter(|node| peers.is_up(**node)).count() } else { live.len() };
        let mut successors = live.iter().filter_map(|copy| self.live(copy.successor?));
        let awaited = successors.any(|successor| sealed.iter().all(|copy| copy.id != successor.id));
        if sealed.len() < expected && now < seen.epoch_at + if awaited { SUCCESSOR_MS } else { STRAGGLER_MS } {
            return None;
        }
        let lost = |id: &&ReplicaId| {
            self.live(**id).is_none() && (peers.is_up(id.node()) || !spool.nodes.contains(&id.node()))
        };
        let lost = spool.copies.iter().filter(lost).count();
        if spool.forced && !first && lost == spool.copies.len() {
            return Some(Decision::Reset);
        }
        // The last primary's log holds every acknowledged write, so it is enough alone.
        let returned = sealed.iter().find(|copy| Some(copy.id) == previous);
        let seals = sealed.len() + if active(Bug::EmptyCopyVotes) { lost } else { 0 };
        let safe = first || returned.is_some() || seals >= spool.seals_needed() || active(Bug::TooFewSeals);
        // Waiting for a deposed primary gains nothing if another copy has everything that it reports as committed.
        let deposed = previous.and_then(|id| self.live(id)).filter(|old| self.is_unable(old.id));
        let covered = deposed.is_some_and(|old| sealed.iter().any(|copy| copy.sealed >= Some((old.term, old.commit))));
        let wait_ms = if covered { 0 } else { ASYNC_WAIT_MS };
        let gave_up = spool.sync == 0 && spool.replicas > 1 && now >= seen.lease_end + wait_ms;
        if !(safe || gave_up || spool.forced && now >= seen.lease_end) {
            return None;
        }
        let furthest = |copy: &ReplicaReport| {
            copy.sealed.map(|(epoch, lsn)| (if active(Bug::FurthestByLsn) { 0 } else { epoch }, lsn))
        };
        let rank = |id: ReplicaId| {
            let preference = spool.nodes.iter().position(|node| *node == id.node()).unwrap_or(usize::MAX);
            Reverse((peers.fitness(id.node()), preference))
        };
        let winner = match returned {
            Some(old) => {
                let relieves = |id| Some(id) == old.successor || self.is_unable(old.id) && !self.is_unable(id);
                sealed.iter().find(|copy| relieves(copy.id) && copy.sealed == old.sealed).unwrap_or(old)
            }
            None => sealed.iter().max_by_key(|copy| (furthest(copy), rank(copy.id)))?,
        };
        let lease_end = if returned.is_some() || spool.replicas == 1 { 0 } else { seen.lease_end };
        let elected = Elected {
            epoch: spool.epoch,
            primary: winner.id,
            process: peers.get(winner.id.node())?.process,
            lsn: winner.sealed?.1,
            at: wall,
            possible_loss: !safe,
            hold_ms: lease_end.max(seen.hold_end).saturating_sub(now),
        };
        Some(Decision::Elect(elected, if first { counted } else { Vec::new() }))
    }

    /// A new copy is counted before an old one leaves, which only raises the number of seals that an election needs.
    fn replace_copies(&self, primary: &ReplicaReport) -> Option<Decision> {
        let Spool { copies, retiring, nodes, .. } = self.spool;
        if let Some(id) = retiring.iter().find(|id| primary.dispensable.contains(id)) {
            return Some(Decision::Drop(*id));
        }
        if let Some(new) = self.hosted().find(|copy| !copies.contains(&copy.id)) {
            return Some(Decision::Add(new.id));
        }
        let staying = || copies.iter().filter(|id| !retiring.contains(id));
        let replaced = |id: ReplicaId| self.hosted().any(|copy| copy.id.node() == id.node() && copy.id != id);
        let moved = |id: ReplicaId| !nodes.contains(&id.node()) && staying().count() > nodes.len();
        staying().copied().find(|id| *id != primary.id && (replaced(*id) || moved(*id))).map(Decision::Retire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::NodeReport;

    #[test]
    fn a_handover_waits_a_bounded_time_for_a_slow_successor() {
        let (old, new) = (ReplicaId(1), ReplicaId(2));
        let history = vec![Elected { epoch: 1, primary: old, ..Elected::default() }];
        let spool =
            Spool { replicas: 2, nodes: vec![2, 1], copies: vec![old, new], epoch: 2, history, ..Spool::default() };
        let winner = |now, sealed| {
            let mut peers = Peers::default();
            for (id, sealed, successor) in [(old, Some((1, 3)), Some(new)), (new, sealed, None)] {
                let replicas =
                    [(0, ReplicaReport { id, term: 2, sealed, successor, ..ReplicaReport::default() })].into();
                peers.admit(id.node(), 1, Some(NodeReport { replicas, ..NodeReport::default() }), now);
            }
            let case = Case { spool: &spool, partition: 0, peers: &peers, seen: Seen::default(), now };
            let Some(Decision::Elect(elected, _)) = case.elect(Millis(0)) else { return None };
            Some(elected.primary)
        };
        assert_eq!(
            [winner(900, None), winner(900, Some((1, 3))), winner(SUCCESSOR_MS, None)],
            [None, Some(new), Some(old)]
        );
    }
}

//! Elects the primary of each spool, and moves replicas between nodes. Runs on the leader of the control group.
//!
//! A spool is a replicated log that stores queues. An election begins when a new epoch is committed to the
//! control log, which every node applies. Each replica then seals: it durably promises to reject older epochs, and puts
//! the end of its log in its next status report. `numSync` is how many replicas besides the primary confirm each write.
//! See `docs/internals/spools.md`.

use crate::health::Health;
use crate::lease::{DRIFT_MS, LEASE_MS};
use crate::partition::PartitionId;
use crate::peers::{Peers, SILENCE_MS_MAX};
use crate::report::{ReplicaId, ReplicaReport};
use crate::spool::{Decision, Elected, Spool, SpoolChange};
use crate::topology::Topology;
use highwater_base::Millis;
use highwater_base::planted::{Bug, active};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// With `numSync = 0`: how long after the primary's lease the spool still waits for it, before it risks loss.
const ASYNC_WAIT_MS: u64 = 5_000;

/// The same wait for a primary that reports a stalled disk or isolation, and so has not worked for seconds already.
const IMPAIRED_WAIT_MS: u64 = 500;

/// About how long the control group takes to replace its leader.
const CONTROL_ELECTION_MS: u64 = 3_000;

/// How long an election that could end waits for further replicas that are up.
const STRAGGLER_MS: u64 = 500;

/// How long it waits for a replica that should win: the successor of a handover, or one that has applied more than any
/// sealed log holds. A handover is abandoned if another replica is elected.
const SUCCESSOR_MS: u64 = 3_000;

/// How long it waits for a replica to seal after that has loaded.
const LOADED_MS: u64 = 3_000;

/// How soon after one election an impaired primary may be deposed. It can win again, if no other replica has its
/// writes.
const DEPOSE_PAUSE_MS: u64 = 5_000;

/// One spool's deadlines. They run from when this leader first saw an event, which may be later than the event.
#[derive(Debug, Clone, Copy, Default)]
struct Timers {
    epoch: u64,
    epoch_at: u64,
    /// The earliest time at which an impaired primary is deposed.
    depose_from: u64,
    /// The end of the previous primary's lease. A later renewal also informs it of this epoch.
    lease_end: u64,
    /// When an asynchronous spool stops waiting for a previous primary that is silent.
    give_up_at: u64,
    /// The epoch of the latest election.
    elected_epoch: u64,
    /// Until when that primary delivers no messages, because its predecessor's lease may still run.
    hold_end: u64,
    /// Until when this epoch's election waits for replicas that are loading, if it has begun to.
    loads_end: Option<u64>,
}

impl Timers {
    fn observe(&mut self, spool: &Spool, peers: &Peers, leading_since: u64, now: u64) {
        let last_election = spool.history.last();
        if self.epoch != spool.epoch {
            self.depose_from = if self.epoch == 0 { 0 } else { now + DEPOSE_PAUSE_MS };
            self.epoch = spool.epoch;
            self.epoch_at = now;
            self.lease_end = 0;
            self.loads_end = None;
            if let Some(election) = last_election {
                let heard_at = peers.get(election.primary.node()).map_or(leading_since, |peer| peer.heard_at);
                // If the primary's node also led the control group, the election of this leader counts as waiting.
                let silent_since = heard_at.max(leading_since.saturating_sub(CONTROL_ELECTION_MS));
                self.give_up_at = silent_since + LEASE_MS + DRIFT_MS + ASYNC_WAIT_MS;
                // An earlier control leader may have renewed the lease until this one took over.
                self.lease_end = heard_at.max(leading_since) + LEASE_MS + DRIFT_MS;
            }
        }
        if let Some(election) = last_election
            && election.epoch != self.elected_epoch
        {
            self.elected_epoch = election.epoch;
            self.hold_end = now + election.hold_ms;
        }
    }

    /// Begins to wait when a follower is loading, and goes on while any replica is. A previous primary that restarted
    /// alone counts as down, so that its failover takes no longer. A forced election waits for that too.
    fn observe_loads(&mut self, spool: &Spool, partition: u32, peers: &Peers, now: u64) {
        let previous_primary = spool.history.last().map(|last| last.primary);
        let mut loading = spool.copies.iter().filter(|id| peers.is_loading(id.node(), partition));
        if loading.any(|id| spool.forced || self.loads_end.is_some() || Some(*id) != previous_primary) {
            self.loads_end = Some(now + LOADED_MS);
        }
    }
}

/// The volatile state of one control leadership.
#[derive(Debug)]
pub struct Elections {
    since: u64,
    timers: BTreeMap<u32, Timers>,
}

impl Elections {
    /// A leadership that began at this monotonic time.
    #[must_use]
    pub fn new(since: u64) -> Self {
        Self { since, timers: BTreeMap::new() }
    }

    /// The next change to each spool that needs one.
    pub fn decide(
        &mut self,
        topology: &Topology,
        groups: u32,
        peers: &Peers,
        now: u64,
        wall: Millis,
    ) -> Vec<SpoolChange> {
        let spools = &topology.spools;
        self.timers.retain(|number, _| spools.by_number.contains_key(number));
        let mut changes = Vec::new();
        for (number, spool) in spools.active() {
            let timers = self.timers.entry(number).or_default();
            timers.observe(spool, peers, self.since, now);
            let is_growing = topology.pending_sync(number).is_some();
            let partition = PartitionId::Spool(number).number(groups);
            timers.observe_loads(spool, partition, peers, now);
            let view = SpoolView { spool, is_growing, partition, peers, timers: *timers, now };
            if let Some(decision) = view.decide(wall) {
                changes.push(SpoolChange::Decide(number, spool.epoch, decision));
            }
        }
        changes
    }
}

/// What the control leader knows about one spool at one moment.
struct SpoolView<'a> {
    spool: &'a Spool,
    /// Its new replicas may lack acknowledged writes.
    is_growing: bool,
    partition: u32,
    peers: &'a Peers,
    timers: Timers,
    now: u64,
}

impl SpoolView<'_> {
    /// The replicas that the spool's nodes have now, counted or not.
    fn hosted(&self) -> impl Iterator<Item = &ReplicaReport> {
        self.spool.nodes.iter().filter_map(|node| self.peers.replica(*node, self.partition))
    }

    fn live(&self, id: ReplicaId) -> Option<&ReplicaReport> {
        self.peers.live(id, self.partition)
    }

    fn is_unable(&self, id: ReplicaId) -> bool {
        self.peers.health(id.node()).is_some_and(Health::is_unable)
    }

    /// Whether the spool gives up its latest writes rather than wait for a lost primary.
    fn is_asynchronous(&self) -> bool {
        self.spool.sync == 0 && self.spool.replicas > 1 && !self.is_growing
    }

    /// Whether a primary cannot even hand over, and enough other replicas can elect a successor without it.
    fn should_depose(&self, primary: ReplicaId) -> bool {
        let able = || self.spool.copies.iter().filter(|id| self.live(**id).is_some() && !self.is_unable(**id)).count();
        let needed = if self.is_asynchronous() { 1 } else { self.spool.seals_needed() };
        self.is_unable(primary) && self.now >= self.timers.depose_from && able() >= needed
    }

    fn decide(&self, wall: Millis) -> Option<Decision> {
        let spool = self.spool;
        // A backup copies the control group first, so a restored replica may have promised a later epoch.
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
            // A spool's only replica needs no lease, and may still be serving on the other side of a network partition.
            None if spool.replicas == 1 && !self.peers.is_up(node) && spool.nodes.contains(&node) => None,
            None if self.peers.get(node).is_none() && self.now < self.timers.epoch_at + SILENCE_MS_MAX => None,
            _ => Some(Decision::Begin(epoch + 1)),
        }
    }

    /// Ends the running election, if enough replicas have sealed.
    fn elect(&self, wall: Millis) -> Option<Decision> {
        let Self { spool, peers, timers, now, .. } = *self;
        let is_first = spool.copies.is_empty();
        let counted = if is_first { Vec::from_iter(self.hosted().map(|copy| copy.id)) } else { spool.copies.clone() };
        let live = Vec::from_iter(counted.iter().filter_map(|id| self.live(*id)));
        let has_sealed = |copy: &&ReplicaReport| copy.term == spool.epoch && copy.sealed.is_some();
        let sealed = Vec::from_iter(live.iter().copied().filter(has_sealed));
        if self.awaits_stragglers(&live, &sealed) || self.awaits_loads(&sealed) {
            return None;
        }
        let lost = spool.copies.iter().filter(|id| self.is_lost(**id)).count();
        if spool.forced && !is_first && lost == spool.copies.len() {
            return Some(Decision::Reset);
        }

        let returned = sealed.iter().copied().find(|copy| Some(copy.id) == self.previous_primary());
        let is_rolled_back = returned.is_some_and(|previous| self.is_rolled_back(previous, &sealed));
        let seals = sealed.len() + if active(Bug::EmptyCopyVotes) { lost } else { 0 };
        let has_quorum = is_first || seals >= spool.seals_needed() || active(Bug::TooFewSeals);
        // The last primary's log holds every acknowledged write, so it is enough alone. Once rolled back it proves
        // nothing, but still counts for the quorum: the spool must work with as many nodes down as it promises.
        let is_safe = if is_rolled_back { seals > spool.seals_needed() } else { has_quorum || returned.is_some() };
        if !is_safe && !has_quorum && !self.accepts_loss(&sealed) {
            return None;
        }
        let furthest = self.most_up_to_date(&sealed)?;
        let winner = match returned.filter(|previous| previous.sealed == furthest.sealed) {
            Some(previous) => self.successor_of(previous, &sealed).unwrap_or(previous),
            None => furthest,
        };
        let (last_epoch, last_lsn) = winner.sealed?;
        let skipped = spool.history.iter().filter(|past| past.epoch > last_epoch);
        let lsn = skipped.map(|past| past.lsn).fold(last_lsn, u64::min);
        let lease_end = if returned.is_some() || spool.replicas == 1 { 0 } else { timers.lease_end };
        let elected = Elected {
            epoch: spool.epoch,
            primary: winner.id,
            process: peers.get(winner.id.node())?.process,
            lsn,
            at: wall,
            possible_loss: !is_safe,
            hold_ms: lease_end.max(timers.hold_end).saturating_sub(now),
        };
        Some(Decision::Elect(elected, if is_first { counted } else { Vec::new() }))
    }

    fn previous_primary(&self) -> Option<ReplicaId> {
        self.spool.history.last().map(|last| last.primary)
    }

    /// Whether the previous primary provably lacks entries that it had synced: ones that it inherited or committed.
    fn is_rolled_back(&self, previous: &ReplicaReport, sealed: &[&ReplicaReport]) -> bool {
        let Some((election, (_, lsn))) = self.spool.history.last().zip(previous.sealed) else { return false };
        let mut followers = sealed.iter().filter(|copy| copy.sealed.is_some_and(|(epoch, _)| epoch == election.epoch));
        lsn < election.lsn || followers.any(|copy| lsn < copy.commit)
    }

    /// Whether a replica cannot come back: its node runs without it, or is no longer one of the spool's.
    fn is_lost(&self, id: ReplicaId) -> bool {
        let runs_without = self.peers.is_up(id.node()) && !self.peers.is_loading(id.node(), self.partition);
        self.live(id).is_none() && (runs_without || !self.spool.nodes.contains(&id.node()))
    }

    /// Whether the election still waits for replicas that are loading. After an outage the first to load would otherwise
    /// win alone, although it may be a follower that lags, or a primary whose disk was rolled back.
    fn awaits_loads(&self, sealed: &[&ReplicaReport]) -> bool {
        let Self { spool, peers, timers, now, .. } = *self;
        if timers.loads_end.is_none_or(|end| now >= end) {
            return false;
        }
        // A primary that has not restarted has every acknowledged write.
        let is_primary_intact = spool.history.last().is_some_and(|last| {
            let is_same_process = peers.get(last.primary.node()).is_some_and(|peer| peer.process == last.process);
            is_same_process && sealed.iter().any(|copy| copy.id == last.primary)
        });
        // With fewer, the election lacks a quorum, or its winner could not commit a write yet.
        let seals_wanted = spool.seals_needed().max(spool.sync + 1);
        !is_primary_intact && sealed.len() < seals_wanted
    }

    /// Whether the election still waits for replicas that are up and have not sealed.
    fn awaits_stragglers(&self, live: &[&ReplicaReport], sealed: &[&ReplicaReport]) -> bool {
        let expected = if self.spool.copies.is_empty() {
            self.spool.nodes.iter().filter(|node| self.peers.is_up(**node)).count()
        } else {
            live.len()
        };
        let mut successors = live.iter().filter_map(|copy| self.live(copy.successor?));
        let awaits_successor = successors.any(|successor| sealed.iter().all(|copy| copy.id != successor.id));
        let longest = sealed.iter().filter_map(|copy| copy.sealed).map(|(_, lsn)| lsn).max();
        let awaits_longer_log = live.iter().any(|copy| Some(copy.commit) > longest && !self.is_unable(copy.id));
        let wait_ms = if awaits_successor || awaits_longer_log { SUCCESSOR_MS } else { STRAGGLER_MS };
        sealed.len() < expected && self.now < self.timers.epoch_at + wait_ms
    }

    /// Whether the election may end with too few seals: by an operator's choice, or because `numSync` is 0.
    fn accepts_loss(&self, sealed: &[&ReplicaReport]) -> bool {
        if self.now < self.timers.lease_end {
            return false;
        }
        if self.spool.forced {
            return true;
        }
        if !self.is_asynchronous() {
            return false;
        }
        let deposed = self.previous_primary().and_then(|id| self.live(id)).filter(|old| self.is_unable(old.id));
        let Some(deposed) = deposed else { return self.now >= self.timers.give_up_at };
        // Waiting for it gains nothing if another replica has everything that it reports as committed.
        let is_covered = sealed.iter().any(|copy| copy.sealed >= Some((deposed.term, deposed.commit)));
        is_covered || self.now >= self.timers.lease_end + IMPAIRED_WAIT_MS
    }

    /// A replica with the same log as the previous primary, if that is handing over or cannot work.
    fn successor_of<'r>(&self, previous: &ReplicaReport, sealed: &[&'r ReplicaReport]) -> Option<&'r ReplicaReport> {
        let takes_over = |id| Some(id) == previous.successor || self.is_unable(previous.id) && !self.is_unable(id);
        sealed.iter().copied().find(|copy| takes_over(copy.id) && copy.sealed == previous.sealed)
    }

    /// The replica with the highest epoch and LSN. The fitter node wins a tie, and then the preferred one.
    fn most_up_to_date<'r>(&self, sealed: &[&'r ReplicaReport]) -> Option<&'r ReplicaReport> {
        sealed.iter().copied().max_by_key(|copy| {
            let log_end = copy.sealed.map(|(epoch, lsn)| (if active(Bug::FurthestByLsn) { 0 } else { epoch }, lsn));
            let node = copy.id.node();
            let preference = self.spool.nodes.iter().position(|other| *other == node).unwrap_or(usize::MAX);
            (!self.may_have_forked(copy, sealed), log_end, Reverse(self.peers.fitness(node)), Reverse(preference))
        })
    }

    /// Whether a log is from an election that the control group lost, and is not shown to continue the other logs. It
    /// may then lack everything that was acknowledged since.
    fn may_have_forked(&self, copy: &ReplicaReport, sealed: &[&ReplicaReport]) -> bool {
        let last_elected = self.spool.history.last().map_or(0, |last| last.epoch);
        let known_end = |copy: &ReplicaReport| copy.sealed.filter(|(epoch, _)| *epoch <= last_elected);
        let holds = |(epoch, lsn)| copy.v3.history.iter().any(|point| point.term == epoch && point.index >= lsn);
        known_end(copy).is_none() && !sealed.iter().filter_map(|other| known_end(other)).max().is_some_and(holds)
    }

    /// The next step in replacing a replica. A new replica is counted before an old one leaves, which is safe because
    /// it only raises the number of seals that an election needs.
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
mod tests;

//! Decides where a member looks for the others, and which process counts as each of them
//! (`docs/internals/cluster.md`). It does no I/O.
//!
//! A copy of a member's disk has the member's ID and secret. So a process counts only once this node has reached it at
//! an address that it may dial. A process that connects without that is a *claimant*: a member that has just started,
//! one that has moved, or a copy.

mod decision;
mod faults;
#[cfg(test)]
mod tests;

use crate::data_dir::copy_marker::CopyMarker;
use decision::{Decision, Facts, LONE_MOVE_MS, Membership};
use highwater_cluster::{Change, Node, Peers, Topology};
use highwater_peer::claim::{Claim, Objection, Progress, Verdict};
use std::collections::{BTreeMap, BTreeSet};

/// How long two processes must be heard side by side. The packets of one that has ended arrive sooner.
const OVERLAP_MS: u64 = 2_000;

/// The time between two proposals of one move.
const PROPOSAL_PAUSE_MS: u64 = 2_000;

/// A claimant connects every few seconds. After the first of these it may have ended, and after the second it is
/// forgotten.
const CLAIMANT_PAUSE_MS: u64 = 4_000;
const CLAIMANT_SILENCE_MS: u64 = 10_000;

const CLAIMANTS_MAX: usize = 256;

/// What a node's shard knows.
pub(crate) struct View<'a> {
    /// The peer address of each member, this one included.
    pub addresses: BTreeMap<u64, String>,
    pub topology: &'a Topology,
    pub peers: &'a Peers,
    /// Whether it hears a control leader, and has applied what that has committed.
    pub is_current: bool,
    /// Monotonic milliseconds.
    pub now: u64,
}

/// What the node does after a review.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Where to look for each member, in order.
    pub candidates: BTreeMap<u64, Vec<String>>,
    /// Moves to propose to the control group.
    pub moves: Vec<Change>,
}

struct Reached {
    process: u64,
    /// The address that was dialed.
    address: String,
    /// Whether the shard has had a report of it, and so knows its address.
    has_reported: bool,
}

struct Claimant {
    claim: Claim,
    /// The address that it gives as its own.
    address: String,
    first_at: u64,
    last_at: u64,
    proposed_at: Option<u64>,
    /// This node has heard it and the member side by side.
    has_overlapped: bool,
    /// This node dials its address.
    is_followed: bool,
}

impl Claimant {
    fn is_copy(&self) -> bool {
        self.has_overlapped || self.claim.is_copy
    }

    /// Whether it and another process of the same member have been heard side by side.
    fn overlaps(&self, node: u64, peers: &Peers) -> bool {
        let Some(member) = peers.get(node) else { return false };
        let Some(up_since) = member.up_since else { return false };
        let both_since = up_since.max(self.first_at);
        let both_until = member.heard_at.min(self.last_at);
        member.process != self.claim.process && both_until >= both_since + OVERLAP_MS
    }
}

/// One node's decisions about the identity of the others.
#[derive(Default)]
pub(crate) struct Roster {
    node: u64,
    process: u64,
    /// The setting `peers`. Empty if there is none.
    listed: BTreeSet<String>,
    marker: Option<CopyMarker>,
    addresses: BTreeMap<u64, String>,
    /// Every address that a member has had since this node started.
    ever_known: BTreeSet<(u64, String)>,
    /// The other members that are up.
    up: BTreeSet<u64>,
    reached: BTreeMap<u64, Reached>,
    /// By node and process.
    claimants: BTreeMap<(u64, u64), Claimant>,
    /// The members whose address this node does not dial, because `peers` lacks it.
    unlisted: BTreeSet<u64>,
    /// The members that expect this node at another address.
    expected_elsewhere: BTreeMap<u64, String>,
    /// The latest write that each other member has reported, and the process that reported it.
    progress: BTreeMap<u64, (u64, Progress)>,
    /// The WAL position with which this process opened each of its replicas, by partition and replica ID.
    opened: BTreeMap<(u32, u64), u64>,
    /// When it last had a control leader, or else its first review.
    current_at: Option<u64>,
}

impl Roster {
    pub fn new(node: u64, process: u64, listed: BTreeSet<String>, marker: Option<CopyMarker>) -> Self {
        let marker = marker.filter(|marker| marker.listed == listed);
        Self { node, process, listed, marker, ..Self::default() }
    }

    /// The addresses in the member file, for the claims that precede the first review.
    pub fn set_addresses(&mut self, addresses: BTreeMap<u64, String>) {
        self.addresses = addresses;
    }

    /// What the data directory should hold.
    pub fn marker(&self) -> Option<&CopyMarker> {
        self.marker.as_ref()
    }

    pub fn claim(&self) -> Claim {
        Claim { process: self.process, addresses: self.addresses.clone(), is_copy: self.marker.is_some() }
    }

    /// Whether this process is the member.
    pub fn counts(&self, node: u64, process: u64) -> bool {
        self.reached.get(&node).is_some_and(|reached| reached.process == process)
    }

    /// Whether nothing can change until the routes do, or a claimant connects.
    pub fn is_settled(&self) -> bool {
        self.claimants.is_empty() && self.up.len() + 1 == self.addresses.len()
    }

    /// Takes the process that responded when this node dialed `address` for a member.
    /// # Errors
    /// Why it does not count as that member.
    pub fn reach(&mut self, node: u64, address: &str, claim: &Claim) -> Result<(), &'static str> {
        let key = (node, claim.process);
        if !self.counts(node, claim.process) {
            if self.up.contains(&node) && self.reached.contains_key(&node) {
                return Err("another process is still heard as that node");
            }
            // At the member's own address the accusation must be wrong: a copy can call the original a copy, too.
            let is_copy = claim.is_copy || self.claimants.get(&key).is_some_and(Claimant::is_copy);
            if is_copy && self.addresses.get(&node).is_none_or(|known| known != address) {
                return Err("it is a copy of that node");
            }
        }
        self.claimants.remove(&key);
        self.reached.insert(node, Reached { process: claim.process, address: address.to_owned(), has_reported: false });
        Ok(())
    }

    /// Decides on a process that connects as a member.
    pub fn judge(&mut self, node: u64, claim: &Claim, now: u64) -> Verdict {
        if self.counts(node, claim.process) {
            return Ok(());
        }
        let address = claim.addresses.get(&node).cloned().unwrap_or_default();
        let known = self.addresses.get(&node).unwrap_or(&address).clone();
        let key = (node, claim.process);
        if self.claimants.len() >= CLAIMANTS_MAX && !self.claimants.contains_key(&key) {
            return Err(Objection::NotReached(known));
        }
        let claimant = self.claimants.entry(key).or_insert_with(|| Claimant {
            claim: Claim::default(),
            address: String::new(),
            first_at: now,
            last_at: now,
            proposed_at: None,
            has_overlapped: false,
            is_followed: false,
        });
        claimant.claim.clone_from(claim);
        claimant.address.clone_from(&address);
        claimant.last_at = now;
        if claimant.has_overlapped {
            Err(Objection::Copy(known))
        } else if address == known || self.listed.contains(&address) || claimant.is_followed {
            Err(Objection::NotReached(address))
        } else if let Some((_, progress)) = self.progress.get(&node).filter(|(process, _)| *process != claim.process) {
            Err(Objection::OtherAddressAfter(known, *progress))
        } else {
            Err(Objection::OtherAddress(known))
        }
    }

    /// Takes another member's verdict on this process.
    pub fn take_verdict(&mut self, node: u64, verdict: &Verdict) {
        self.expected_elsewhere.remove(&node);
        match verdict {
            Ok(()) => drop(self.marker.take_if(|marker| marker.found_by == node)),
            Err(Objection::Copy(original)) => self.mark_as_copy(node, original),
            // A disk that has moved holds all that its member reported. A snapshot lacks the later writes.
            Err(Objection::OtherAddressAfter(original, progress)) if self.lacks(progress) => {
                self.mark_as_copy(node, original);
            }
            Err(Objection::OtherAddress(address) | Objection::OtherAddressAfter(address, _)) => {
                self.expected_elsewhere.insert(node, address.clone());
            }
            Err(_) => {}
        }
    }

    fn lacks(&self, progress: &Progress) -> bool {
        self.opened.get(&(progress.partition, progress.replica)).is_some_and(|opened| *opened < progress.position)
    }

    fn mark_as_copy(&mut self, found_by: u64, original: &str) {
        if self.marker.is_none() {
            self.marker = Some(CopyMarker { found_by, original: original.to_owned(), listed: self.listed.clone() });
        }
    }

    fn note_positions(&mut self, view: &View<'_>) {
        for (node, peer) in view.addresses.keys().filter_map(|node| Some((*node, view.peers.get(*node)?))) {
            let replicas = peer.report.replicas.iter();
            if node == self.node {
                let opened = replicas.map(|(partition, own)| ((*partition, own.id.0), own.position_at_open));
                self.opened = opened.collect();
            } else if let Some((partition, latest)) = replicas.max_by_key(|(_, replica)| replica.position) {
                let progress = Progress { partition: *partition, replica: latest.id.0, position: latest.position };
                self.progress.insert(node, (peer.process, progress));
            }
        }
    }

    /// Brings the roster up to date. Call it when the routes change, and several times a second until it is settled.
    pub fn review(&mut self, view: &View<'_>) -> Plan {
        self.addresses.clone_from(&view.addresses);
        self.ever_known.extend(view.addresses.clone());
        self.up = view.peers.up().map(|(node, _)| node).filter(|node| *node != self.node).collect();
        for (node, reached) in &mut self.reached {
            reached.has_reported |= view.peers.get(*node).is_some_and(|peer| peer.process == reached.process);
        }
        self.note_positions(view);
        if view.is_current || self.current_at.is_none() {
            self.current_at = Some(view.now);
        }
        self.claimants.retain(|_, claimant| view.now < claimant.last_at + CLAIMANT_SILENCE_MS);
        let mut plan = Plan::default();
        for key in Vec::from_iter(self.claimants.keys().copied()) {
            plan.moves.extend(self.review_claimant(key, view));
        }
        let others = view.addresses.keys().filter(|node| **node != self.node);
        self.unlisted = others.clone().copied().filter(|node| !self.may_dial_known(*node, view)).collect();
        let followed = self.claimants.iter().filter(|(_, claimant)| claimant.is_followed).map(|((node, _), _)| node);
        let new = self.reached.keys().filter(|node| !view.topology.nodes.contains_key(node));
        plan.candidates = others.chain(followed).chain(new).map(|node| (*node, self.candidates(*node))).collect();
        plan
    }

    fn review_claimant(&mut self, key: (u64, u64), view: &View<'_>) -> Option<Change> {
        let (node, _) = key;
        let decision = decision::decide(&self.facts(node, &self.claimants[&key], view));
        let claimant = self.claimants.get_mut(&key)?;
        if decision == Decision::FollowRecorded {
            self.reached.remove(&node);
            claimant.has_overlapped = false;
        } else {
            claimant.has_overlapped |= claimant.overlaps(node, view.peers);
        }
        if decision == Decision::FollowAlone && !claimant.is_followed {
            tracing::warn!(
                event = "move_accepted_alone",
                node,
                address = claimant.address,
                "a member's new address is accepted without a majority; if its old machine still runs, stop one of them"
            );
        }
        claimant.is_followed = decision.follows();
        assert!(!(claimant.is_followed && claimant.claim.is_copy), "a marked copy is never dialed");
        let is_due = claimant.proposed_at.is_none_or(|at| view.now >= at + PROPOSAL_PAUSE_MS);
        if decision != Decision::ProposeMove || !is_due {
            return None;
        }
        let recorded = view.topology.nodes.get(&node)?;
        claimant.proposed_at = Some(view.now);
        Some(Change::Replace(node, Node { peer_address: claimant.address.clone(), ..recorded.clone() }))
    }

    fn facts(&self, node: u64, claimant: &Claimant, view: &View<'_>) -> Facts {
        let known = self.addresses.get(&node);
        let membership = match (known, view.topology.nodes.get(&node)) {
            (Some(known), _) if *known == claimant.address => Membership::KnownThere,
            (_, Some(recorded)) if recorded.peer_address == claimant.address => Membership::RecordedThere,
            (None, None) => Membership::Unknown,
            _ => Membership::Elsewhere,
        };
        let heard_at = view.peers.get(node).map_or(0, |member| member.heard_at);
        Facts {
            membership,
            is_running: view.now < claimant.last_at + CLAIMANT_PAUSE_MS,
            is_marked_copy: claimant.claim.is_copy,
            has_overlapped: claimant.has_overlapped,
            agrees_on_members: self.agrees(node, &claimant.claim),
            is_listed: self.listed.is_empty() || self.listed.contains(&claimant.address),
            member_is_up: self.up.contains(&node),
            member_is_heard: is_heard(node, view.peers),
            // Up to its latest claim, which then says whether a verdict has shown it to be a copy.
            member_silent_ms: claimant.last_at.saturating_sub(claimant.first_at.max(heard_at)),
            has_control_leader: view.is_current,
            may_follow_alone: self.may_follow_alone(node, view),
        }
    }

    /// Whether a claimant takes the same machines for the running members. If not, it has joined up with other copies,
    /// and may hold their writes.
    fn agrees(&self, node: u64, claim: &Claim) -> bool {
        let is_up = |other: u64| other != node && (other == self.node || self.up.contains(&other));
        let mut running = claim.addresses.iter().filter(|(other, _)| is_up(**other));
        running.all(|(other, address)| self.ever_known.contains(&(*other, address.clone())))
    }

    /// Whether to accept a new address without the control group, which may need that member for its majority.
    fn may_follow_alone(&self, node: u64, view: &View<'_>) -> bool {
        let lacks_leader = self.current_at.is_some_and(|at| view.now >= at + LONE_MOVE_MS);
        let has_shut_down = view.peers.get(node).and_then(|peer| peer.health()).is_some_and(|health| health.leaving);
        // With `peers` there must be a sign that the member is not running on the other side of a partition. Without,
        // the claimant's address comes from `set-address`, which has always been enough.
        let is_confirmed = has_shut_down || self.addresses.len() <= 2 || is_heard(node, view.peers);
        lacks_leader && (self.listed.is_empty() || is_confirmed)
    }

    /// A stored address that `peers` lacks may be the original's, in a copy. It is dialed only if the member connects
    /// from there, or another member hears it: nodes join and move before every list is changed.
    fn may_dial_known(&self, node: u64, view: &View<'_>) -> bool {
        let known = &self.addresses[&node];
        self.listed.is_empty()
            || self.listed.contains(known)
            || self.up.contains(&node)
            || self.reached.get(&node).is_some_and(|reached| reached.address == *known)
            || self.claimants_of(node).any(|claimant| claimant.address == *known)
            || is_heard(node, view.peers)
    }

    fn claimants_of(&self, node: u64) -> impl Iterator<Item = &Claimant> {
        self.claimants.range((node, 0)..=(node, u64::MAX)).map(|(_, claimant)| claimant)
    }

    fn candidates(&self, node: u64) -> Vec<String> {
        if let Some(claimant) = self.claimants_of(node).find(|claimant| claimant.is_followed) {
            return vec![claimant.address.clone()];
        }
        let known = if self.unlisted.contains(&node) { None } else { self.addresses.get(&node) };
        // Its first report, which changes the known address, comes after it is reached.
        let unreported =
            self.reached.get(&node).filter(|reached| !reached.has_reported).map(|reached| &reached.address);
        let is_taken = |address: &String| {
            let mut others = self.reached.iter().filter(|(other, _)| **other != node && self.up.contains(other));
            self.addresses.get(&self.node) == Some(address) || others.any(|(_, other)| other.address == *address)
        };
        let listed = self.listed.iter().filter(|address| !is_taken(address));
        let mut candidates = Vec::new();
        for address in known.into_iter().chain(unreported).chain(listed) {
            if !candidates.contains(address) {
                candidates.push(address.clone());
            }
        }
        candidates
    }
}

/// Whether any running member hears a node.
fn is_heard(node: u64, peers: &Peers) -> bool {
    peers.up().filter_map(|(_, peer)| peer.health()).any(|health| health.hears.contains(&node))
}

//! The cluster's wall-clock time, which expiry, retention, delays and dedup windows use.
//!
//! It runs on the monotonic clock, and steps only to a time that a majority of the nodes' system clocks supports. A node
//! without peers follows its own system clock, except across a jump. See `docs/operations/clocks.md`.

use crate::peers::{Peer, Peers};
use highwater_base::Millis;
use highwater_base::planted::{Bug, active};
use serde::{Deserialize, Serialize};

/// A system clock that is further off than this is wrong. Corrections by NTP are far smaller.
pub const SKEW_MS_MAX: u64 = 30_000;

/// Clocks this close count as equal. Covers the delay of a report.
const TOLERANCE_MS: u64 = 1_000;

/// Delayed reports make peers look slow, so a step back waits until the majority has asked for it this long.
const STEP_BACK_DELAY_MS: u64 = 2_000;

/// Whether a node's time is confirmed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClockState {
    /// No majority has agreed on the time since this process started.
    #[default]
    Unconfirmed,
    /// A majority has, or the node is alone and its system clock has not jumped.
    Confirmed,
    /// The node is alone, and its system clock jumped. The time continues from before the jump.
    Jumped,
}

/// One node's view of the cluster's time. Times are kept as offsets from the monotonic clock, so they run by themselves.
#[derive(Debug, Clone, Default)]
pub struct ClusterClock {
    offset: i64,
    system_offset: i64,
    state: ClockState,
    ahead_since: Option<u64>,
    set_back: bool,
    /// How far the system clock was behind the majority before this process started.
    earlier_lag_ms: Option<u64>,
}

fn offset_of(time: Millis, monotonic: u64) -> i64 {
    time.0.wrapping_sub(monotonic).cast_signed()
}

impl ClusterClock {
    /// The time at this reading of the monotonic clock.
    #[must_use]
    pub fn time(&self, monotonic: u64) -> Millis {
        Millis(monotonic.saturating_add_signed(self.offset))
    }

    /// The system clock, continued from its last reading.
    #[must_use]
    pub fn system_time(&self, monotonic: u64) -> Millis {
        Millis(monotonic.saturating_add_signed(self.system_offset))
    }

    /// The time minus the monotonic clock.
    #[must_use]
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// How far the system clock is ahead of the time.
    #[must_use]
    pub fn skew_ms(&self) -> i64 {
        self.system_offset.saturating_sub(self.offset)
    }

    /// How far a peer's system clock is ahead of the time, if it reports its clock.
    #[must_use]
    pub fn peer_skew_ms(&self, peers: &Peers, node: u64) -> Option<i64> {
        let peer = peers.get(node)?;
        Some(offset_of(peer.health()?.system_time, peer.reported_at).saturating_sub(self.offset))
    }

    /// Whether the time is confirmed.
    #[must_use]
    pub fn state(&self) -> ClockState {
        self.state
    }

    /// Whether data may be deleted for its age. That is safe after a forward jump: the time is then behind the system
    /// clock, so whatever has expired by it has expired by both.
    #[must_use]
    pub fn may_expire(&self) -> bool {
        match self.state {
            ClockState::Unconfirmed => false,
            ClockState::Confirmed => true,
            ClockState::Jumped => self.skew_ms() > 0,
        }
    }

    /// Takes the system clock as right.
    pub fn accept(&mut self, monotonic: u64, system: Millis) {
        self.system_offset = offset_of(system, monotonic);
        self.confirm(self.system_offset);
    }

    /// Continues after a jump that an earlier process noticed.
    pub fn resume_after_jump(&mut self, monotonic: u64, time: Millis) {
        self.offset = offset_of(time, monotonic);
        self.state = ClockState::Jumped;
    }

    /// Notes that the system clock is earlier than it was before this process started.
    pub fn note_set_back(&mut self) {
        self.set_back = true;
    }

    /// Notes that an earlier process found the system clock this far behind the majority's.
    pub fn note_earlier_lag(&mut self, lag_ms: u64) {
        self.earlier_lag_ms = Some(lag_ms);
    }

    /// Whether a peer's clock is as far ahead as the majority was before the restart. If not, this clock may have been corrected.
    fn still_lags(&self, peer_clock: i64) -> bool {
        // The recorded lag is itself only accurate to `SKEW_MS_MAX`.
        let matches =
            |lag_ms| peer_clock.abs_diff(self.system_offset.saturating_add_unsigned(lag_ms)) <= 2 * SKEW_MS_MAX;
        self.earlier_lag_ms.is_some_and(matches)
    }

    /// Whether the system clock went back or is still behind, and no majority has agreed on the time since.
    #[must_use]
    pub fn is_set_back(&self) -> bool {
        self.set_back
    }

    fn confirm(&mut self, offset: i64) {
        self.set_back = false;
        self.earlier_lag_ms = None;
        self.offset = offset;
        self.state = ClockState::Confirmed;
        self.ahead_since = None;
    }

    /// Compares the system clock with the monotonic clock, and with the clocks of the `others` in the cluster.
    /// They are `None` while the node does not know whether it has peers.
    pub fn update(&mut self, monotonic: u64, system: Millis, peers: &Peers, others: Option<impl Iterator<Item = u64>>) {
        if active(Bug::TrustOwnClock) {
            return self.accept(monotonic, system);
        }
        self.system_offset = offset_of(system, monotonic);
        let Some(others) = others else {
            if self.state == ClockState::Unconfirmed {
                self.offset = self.system_offset;
            }
            return;
        };
        let mut voters = 1;
        let mut clocks = vec![self.system_offset];
        let mut steady_clocks = Vec::new();
        let mut inherited = None;
        for node in others {
            let peer = peers.get(node);
            // A peer of an older version reports no clock, and is not counted as a voter.
            if peer.is_some_and(Peer::reports_no_health) {
                continue;
            }
            voters += 1;
            if let Some(peer) = peer.filter(|_| peers.is_up(node))
                && let Some(health) = peer.health()
            {
                let clock = offset_of(health.system_time, peer.reported_at);
                clocks.push(clock);
                self.set_back |= self.still_lags(clock);
                if !health.clock_set_back {
                    steady_clocks.push(clock);
                }
                inherited = inherited.or(health.time.map(|time| offset_of(time, peer.reported_at)));
            }
        }
        if voters == 1 {
            return self.follow_system_clock();
        }
        if !self.set_back {
            steady_clocks.push(self.system_offset);
        }
        match (self.state, inherited) {
            (ClockState::Unconfirmed, Some(offset)) => self.confirm(offset),
            (ClockState::Jumped, _) => self.state = ClockState::Confirmed,
            _ => {}
        }
        clocks.sort_unstable();
        let majority = voters / 2 + 1;
        if clocks.len() >= majority {
            self.follow_majority(&clocks, majority, monotonic);
        }
        if self.state == ClockState::Unconfirmed {
            // Writes need timestamps meanwhile. One too far ahead would expire older data at once, so use the earliest
            // clock. One too far back would make the new data expire too soon, so skip clocks known to be behind.
            self.offset = steady_clocks.into_iter().min().unwrap_or(clocks[0]);
        }
    }

    fn follow_system_clock(&mut self) {
        if self.state == ClockState::Unconfirmed || self.skew_ms().unsigned_abs() <= SKEW_MS_MAX {
            self.confirm(self.system_offset);
        } else {
            self.state = ClockState::Jumped;
        }
    }

    /// `clocks` is sorted, and has at least `majority` elements.
    fn follow_majority(&mut self, clocks: &[i64], majority: usize, monotonic: u64) {
        let equal = clocks.iter().filter(|clock| clock.abs_diff(self.system_offset) <= TOLERANCE_MS).count();
        if equal >= majority {
            return self.confirm(self.system_offset);
        }
        // A majority says that it is at least `earliest`, and a majority that it is at most `latest`.
        let earliest = clocks[clocks.len() - majority];
        let latest = clocks[majority - 1];
        if self.state == ClockState::Unconfirmed {
            if latest.abs_diff(earliest) <= SKEW_MS_MAX {
                self.confirm(earliest);
            }
        } else if self.offset <= latest {
            self.confirm(self.offset.max(earliest));
        } else {
            let ahead_since = *self.ahead_since.get_or_insert(monotonic);
            if monotonic >= ahead_since + STEP_BACK_DELAY_MS {
                self.confirm(latest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Health;
    use crate::report::NodeReport;

    const DAY: i64 = 86_400_000;
    const EPOCH: i64 = 1_000 * DAY;

    /// Node 1. Clocks are given as their error from the true time.
    #[derive(Default)]
    struct Node {
        clock: ClusterClock,
        monotonic: u64,
    }

    #[derive(Clone, Copy)]
    enum PeerState {
        Down,
        Old,
        Starting(i64),
        /// The same, and it knows that its clock went back.
        SetBack(i64),
        /// Its system clock's error. Its time is right.
        Running(i64),
    }

    impl Node {
        fn at(&self, error: i64) -> Millis {
            Millis(self.monotonic.strict_add_signed(EPOCH + error))
        }

        /// Lets a second pass, and returns the error of the node's time.
        fn tick(&mut self, own: i64, others: &[PeerState]) -> i64 {
            self.monotonic += 1_000;
            let mut peers = Peers::default();
            for (node, other) in (2..).zip(others) {
                let mut report = NodeReport::default();
                report.v3.health = match *other {
                    PeerState::Down => continue,
                    PeerState::Old => None,
                    PeerState::Starting(error) => Some(Health { system_time: self.at(error), ..Health::default() }),
                    PeerState::SetBack(error) => {
                        Some(Health { system_time: self.at(error), clock_set_back: true, ..Health::default() })
                    }
                    PeerState::Running(error) => {
                        Some(Health { system_time: self.at(error), time: Some(self.at(0)), ..Health::default() })
                    }
                };
                peers.admit(node, 1, Some(report), self.monotonic);
            }
            self.clock.update(self.monotonic, self.at(own), &peers, Some((2..).take(others.len())));
            self.clock.offset() - EPOCH
        }
    }

    #[test]
    fn one_wrong_clock_is_ignored_while_a_node_is_down() {
        for error in [5 * DAY, -5 * DAY] {
            let mut node = Node::default();
            assert_eq!(node.tick(0, &[PeerState::Starting(0), PeerState::Starting(0)]), 0);
            for third in [PeerState::Running(0), PeerState::Down, PeerState::Old] {
                for _ in 0..5 {
                    assert_eq!(node.tick(error, &[PeerState::Running(0), third]), 0);
                    assert_eq!(node.clock.skew_ms(), error);
                    assert_eq!(node.tick(0, &[PeerState::Running(error), third]), 0);
                }
            }
            assert_eq!(node.tick(error, &[PeerState::Down, PeerState::Down]), 0);
            assert!(node.clock.may_expire());
        }
    }

    #[test]
    fn a_node_that_starts_with_a_wrong_clock_takes_the_time_of_its_peers() {
        for error in [5 * DAY, -5 * DAY] {
            for others in [[PeerState::Starting(0), PeerState::Starting(0)], [PeerState::Running(0), PeerState::Down]] {
                let mut node = Node::default();
                node.tick(error, &[PeerState::Down, PeerState::Down]);
                assert!(!node.clock.may_expire());
                assert_eq!(node.tick(error, &others), 0);
                assert!(node.clock.may_expire());
            }
        }
    }

    #[test]
    fn a_member_that_does_not_know_its_peers_yet_does_not_confirm_its_own_clock() {
        let mut node = Node::default();
        node.clock.update(0, node.at(5 * DAY), &Peers::default(), None::<std::iter::Empty<u64>>);
        assert!(!node.clock.may_expire());
        assert_eq!(node.tick(5 * DAY, &[PeerState::Starting(0), PeerState::Down]), 0);
    }

    #[test]
    fn two_starting_nodes_that_disagree_hold_deletions() {
        let mut node = Node::default();
        assert_eq!(node.tick(5 * DAY, &[PeerState::Starting(0), PeerState::Down]), 0);
        assert!(!node.clock.may_expire());
    }

    #[test]
    fn a_clock_that_went_back_does_not_stamp_writes() {
        assert_eq!(Node::default().tick(0, &[PeerState::SetBack(-5 * DAY), PeerState::Down]), 0);
        let mut node = Node::default();
        node.clock.note_set_back();
        assert_eq!(node.tick(-5 * DAY, &[PeerState::Starting(0), PeerState::Down]), 0);
        assert!(!node.clock.may_expire());
    }

    #[test]
    fn a_clock_that_was_behind_before_a_restart_does_not_stamp_writes() {
        let mut node = Node::default();
        node.clock.note_earlier_lag(5 * DAY as u64);
        assert_eq!(node.tick(-5 * DAY, &[PeerState::Starting(0), PeerState::Down]), 0);
        assert!(node.clock.is_set_back(), "the peer must ignore it too");

        let mut corrected = Node::default();
        corrected.clock.note_earlier_lag(5 * DAY as u64);
        assert_eq!(corrected.tick(0, &[PeerState::Starting(DAY), PeerState::Down]), 0);
    }

    #[test]
    fn the_time_follows_a_majority_forwards_at_once_and_back_after_a_delay() {
        let mut node = Node::default();
        node.tick(0, &[PeerState::Starting(0); 2]);
        assert_eq!(node.tick(0, &[PeerState::Running(DAY); 2]), DAY);
        let errors = [(); 3].map(|()| node.tick(0, &[PeerState::Running(-DAY); 2]));
        assert_eq!(errors, [DAY, DAY, -DAY]);
    }

    #[test]
    fn a_single_node_follows_small_steps_and_not_jumps() {
        for others in [&[][..], &[PeerState::Old; 2]] {
            let mut node = Node::default();
            assert_eq!([0, 20_000, 0].map(|error| node.tick(error, others)), [0, 20_000, 0]);
            assert_eq!(node.tick(DAY, others), 0);
            assert_eq!(node.clock.state(), ClockState::Jumped);
            assert_eq!(node.tick(-DAY, others), 0);
            assert!(!node.clock.may_expire());
            assert_eq!(node.tick(0, others), 0);
            assert_eq!(node.clock.state(), ClockState::Confirmed);

            node.clock.accept(node.monotonic, node.at(DAY));
            assert_eq!(node.tick(DAY, others), DAY);
        }
    }
}

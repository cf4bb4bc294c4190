//! Monitors this node's clock, disk and peer connections. A node with a serious fault is *impaired*, and gives up its
//! leaderships.
//!
//! Services use the *cluster's time*, which a majority of the nodes' clocks agrees on, instead of the system clock.

use super::{Now, Output, ShardCore, Token};
use crate::api::{ClockStatus, NodeHealth};
use crate::data_dir::clock_jump::ClockJump;
use highwater_base::planted::{Bug, active};
use highwater_cluster::ReplicaId;
use highwater_cluster::clock::{ClockState, ClusterClock, SKEW_MS_MAX};
use highwater_cluster::health::{Health, Impairment};
use highwater_cluster::lag::CommitHistory;
use highwater_cluster::monitor::{Monitor, Symptoms};

/// Ticks that one WAL sync may take before the disk counts as stalled. Measured in ticks, because none pass while the
/// process is paused.
const STALL_TICKS: u64 = 40;

#[derive(Default)]
pub(super) struct HealthState {
    pub clock: ClusterClock,
    /// The jump that the data directory records.
    pub jump: Option<ClockJump>,
    clock_wrong: bool,
    monitor: Monitor,
    /// As of the last tick.
    pub health: Health,
    pub commits: CommitHistory,
    /// So little space is left that sends are about to be rejected.
    pub disk_low: bool,
    /// How many spool replicas the limit on open files allows, if it is too low for all.
    pub spools_max: Option<u32>,
}

impl<T> ShardCore<T> {
    /// Sets the recorded clock jump and the limit on spool replicas. Call it before the start.
    pub(crate) fn set_health_inputs(&mut self, jump: Option<ClockJump>, spools_max: Option<u32>) {
        self.health_state.jump = jump;
        self.health_state.spools_max = spools_max;
    }

    /// Notes that the system clock is earlier than the last write to the WAL. Call it before the start.
    pub(crate) fn note_clock_set_back(&mut self) {
        self.health_state.clock.note_set_back();
    }

    /// The time that expiry follows.
    #[must_use]
    pub fn clock(&self) -> &ClusterClock {
        &self.health_state.clock
    }

    /// The recent commit indexes of all partitions.
    pub(crate) fn commits(&self) -> &CommitHistory {
        &self.health_state.commits
    }

    /// Takes the system clock as right.
    pub(crate) fn accept_clock(&mut self, system: Now) {
        self.health_state.clock.accept(system.monotonic, system.wall);
    }

    /// Replaces the system clock with the cluster's time. Services see no other.
    pub(super) fn cluster_time(&self, system: Now) -> Now {
        Now { wall: self.health_state.clock.time(system.monotonic), ..system }
    }
}

impl<T: Token> ShardCore<T> {
    pub(super) fn start_clock(&mut self, system: Now) {
        if let Some(time) = self.health_state.jump.and_then(|jump| jump.time_at(system.wall)) {
            self.health_state.clock.resume_after_jump(system.monotonic, time);
        }
        if let Some(jump) = self.health_state.jump.filter(|jump| jump.skew_ms() < 0) {
            self.health_state.clock.note_earlier_lag(jump.skew_ms().unsigned_abs());
        }
        self.update_clock(system);
    }

    pub(super) fn update_clock(&mut self, system: Now) {
        // The member file may be older than the last join. Only a current control replica shows that a node is alone.
        let others = (!self.is_member() || self.cluster.knows_members()).then(|| self.cluster.others());
        self.health_state.clock.update(system.monotonic, system.wall, &self.cluster.peers, others);
    }

    /// Runs at every tick.
    pub(super) fn check_health(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        self.log_clock();
        self.record_jump(now, out);
        let node = self.cluster.node;
        let peers = &self.cluster.peers;
        let control_voters = self.control_voters();
        let symptoms = Symptoms {
            node,
            peers,
            control_voters: &control_voters,
            stalled: self.in_flight.is_some() && self.ticks > self.in_flight_since + STALL_TICKS,
            disk_full: self.health_state.disk_low || self.wal_free_bytes.is_some() || self.full.is_some(),
            now: now.monotonic,
        };
        let mut health = self.health_state.monitor.assess(&symptoms);
        if active(Bug::IgnoreImpairment) {
            health = Health { impairment: None, stalled: false, recovering: false, ..health };
        }
        if self.is_member() {
            self.health_state.commits.observe(peers, now.monotonic);
        }
        if health.impairment != self.health_state.health.impairment {
            self.cluster.changed();
            match health.impairment {
                Some(impairment) => tracing::warn!(event = "node_impaired", "this node {impairment}"),
                None => tracing::info!(event = "node_recovered", "this node is no longer impaired"),
            }
        }
        self.health_state.health = health;
    }

    /// The control group's voters. A new node that hears no leader assumes that all members vote, so that it can report
    /// that it is cut off.
    fn control_voters(&self) -> Vec<ReplicaId> {
        let (node, peers) = (self.cluster.node, &self.cluster.peers);
        match peers.replica(node, self.control_number()).or_else(|| peers.leader(self.control_number())) {
            Some(control) => control.voters.clone(),
            None => self.cluster.others().chain([node]).map(ReplicaId).collect(),
        }
    }

    fn log_clock(&mut self) {
        let skew_ms = self.health_state.clock.skew_ms();
        let wrong = skew_ms.unsigned_abs() > SKEW_MS_MAX;
        if wrong == self.health_state.clock_wrong {
            return;
        }
        self.health_state.clock_wrong = wrong;
        if !wrong {
            tracing::info!(event = "clock_agrees", "the system clock agrees with the server's time again");
        } else if self.health_state.clock.state() == ClockState::Jumped {
            tracing::error!(
                event = "clock_jumped",
                skew_ms,
                "the system clock jumped, and nothing is deleted by its new time. Correct it, or run `highwater clock accept` if it is right"
            );
        } else {
            tracing::warn!(
                event = "clock_skewed",
                skew_ms,
                "the system clock disagrees with other nodes and is ignored"
            );
        }
    }

    /// Records in the data directory that the system clock is wrong. Otherwise, after a restart, a clock that is ahead
    /// would be trusted, and one that is behind would timestamp writes until a majority agrees on the time.
    fn record_jump(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        let clock = &self.health_state.clock;
        if clock.state() == ClockState::Unconfirmed {
            return;
        }
        let is_wrong = clock.skew_ms().unsigned_abs() > SKEW_MS_MAX;
        let jump = is_wrong.then(|| ClockJump { time: now.wall, system_time: clock.system_time(now.monotonic) });
        let recorded = match (jump, self.health_state.jump) {
            (Some(jump), Some(known)) => jump.skew_ms().abs_diff(known.skew_ms()) <= SKEW_MS_MAX,
            (jump, known) => jump == known,
        };
        if !recorded {
            self.health_state.jump = jump;
            out.push(Output::ClockJump(jump));
        }
    }

    /// This node's health, for its report.
    pub(super) fn reported_health(&self, now: Now) -> Health {
        let clock = &self.health_state.clock;
        Health {
            system_time: clock.system_time(now.monotonic),
            time: (clock.state() != ClockState::Unconfirmed).then(|| clock.time(now.monotonic)),
            clock_set_back: clock.is_set_back(),
            leaving: self.cluster.leaving,
            spools_max: self.health_state.spools_max,
            ..self.health_state.health.clone()
        }
    }

    /// Whether an impairment makes requests to this node fail. A full disk still serves reads and deletions.
    pub(super) fn is_out_of_service(&self) -> bool {
        matches!(self.health_state.health.impairment, Some(Impairment::DiskStalled | Impairment::Isolated))
    }

    fn spool_copies(&self) -> usize {
        self.slots.keys().filter(|number| self.id_of(**number).is_spool()).count()
    }

    /// Whether opening this partition would take descriptors that the WAL and the connections need.
    pub(super) fn lacks_descriptors_for(&self, number: u32) -> bool {
        self.health_state.spools_max.is_some_and(|max| {
            self.id_of(number).is_spool() && !self.slots.contains_key(&number) && self.spool_copies() >= max as usize
        })
    }

    /// This node's health, for its status.
    #[must_use]
    pub fn health(&self) -> NodeHealth {
        let clock = &self.health_state.clock;
        NodeHealth {
            impairment: self.health_state.health.impairment,
            clock: ClockStatus { state: clock.state(), skew_ms: clock.skew_ms() },
            spool_copies: self.spool_copies() as u32,
            spool_copies_max: self.health_state.spools_max,
        }
    }
}

//! Every scenario of every simulation, with the seeds of its *ordinary run*. Those seeds must pass, and must find the
//! scenario's planted bugs.

use highwater_cluster::version::NEWEST;
use highwater_sim::cluster::{self, Branches, Forks, Pds, Queues, Streams};
use highwater_sim::{Failure, Report};
use std::ops::Range;

pub fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

pub struct Scenario {
    pub name: &'static str,
    /// Runs a seed. The flag says whether to print its trace.
    pub run: fn(u64, bool) -> Result<Report, Box<Failure>>,
    count: fn() -> u64,
}

impl Scenario {
    /// The seeds that the ordinary run always includes.
    pub fn seeds(&self) -> Range<u64> {
        let first = env_number("HIGHWATER_SIM_FIRST").unwrap_or(1);
        first..first + (self.count)()
    }

    /// Runs a seed, which must violate no invariant.
    pub fn run_checked(&self, seed: u64, print: bool) -> Report {
        (self.run)(seed, print).unwrap_or_else(|failure| panic!("{failure}"))
    }
}

fn scaled(count: u64) -> u64 {
    count * env_number("HIGHWATER_SEEDS").unwrap_or(1)
}

fn cluster_seeds(count: u64) -> u64 {
    env_number("HIGHWATER_SIM_CLUSTER_SEEDS").unwrap_or(count)
}

macro_rules! scenarios {
    ($($name:ident: $run:expr, $count:expr;)*) => {
        $(pub const $name: &Scenario = &Scenario { name: stringify!($name), run: $run, count: || $count };)*
        pub const ALL: &[&Scenario] = &[$($name),*];
    };
}

scenarios! {
    STREAMS: cluster::run_single_server, scaled(100);
    PDS: cluster::run_single_pds, scaled(30);
    DATABASES: cluster::run_databases::<cluster::Databases>, cluster_seeds(8);
    SINGLE_WRITERS: cluster::run_databases::<cluster::Databases<false>>, cluster_seeds(3);
    TENANTS: cluster::run_databases::<cluster::Tenants>, cluster_seeds(3);
    RETENTION: cluster::run_retention, cluster_seeds(3);
    DOWNTIME: cluster::run_downtime, cluster_seeds(3);
    CORRECTED_CLOCKS: cluster::run_corrected_clocks, cluster_seeds(2);
    OFFLOADING: cluster::run_offloading, cluster_seeds(3);
    STARVATION: cluster::run_starvation, cluster_seeds(2);
    STREAM_DISMISSAL: cluster::run_dismissal::<Streams>, cluster_seeds(3);
    QUEUE_DISMISSAL: cluster::run_dismissal::<Queues>, cluster_seeds(2);
    STREAM_CLONES: cluster::run_clones::<Streams>, cluster_seeds(8);
    QUEUE_CLONES: cluster::run_clones::<Queues>, cluster_seeds(2);
    STREAM_READINESS: cluster::run_readiness::<Streams>, cluster_seeds(3);
    QUEUE_READINESS: cluster::run_readiness::<Queues>, cluster_seeds(2);
    STREAM_FORMATION: cluster::run_formation::<Streams>, cluster_seeds(6);
    QUEUE_FORMATION: cluster::run_formation::<Queues>, cluster_seeds(3);
    STATUS: cluster::run_honesty, cluster_seeds(6);
    STREAM_FAULTS: cluster::run::<Streams>, cluster_seeds(10);
    CAPTURE_FAULTS: cluster::run::<cluster::Captured>, cluster_seeds(3);
    FORK_FAULTS: cluster::run::<Forks>, cluster_seeds(6);
    BRANCH_FAULTS: cluster::run::<Branches>, cluster_seeds(4);
    QUEUE_FAULTS: cluster::run::<Queues>, cluster_seeds(10);
    STREAM_OPERATIONS: cluster::run_operations::<Streams>, cluster_seeds(3);
    QUEUE_OPERATIONS: cluster::run_operations::<Queues>, cluster_seeds(2);
    STREAM_REPLACEMENT: cluster::run_replacement::<Streams>, cluster_seeds(5);
    QUEUE_REPLACEMENT: cluster::run_replacement::<Queues>, cluster_seeds(2);
    RECOVERY: cluster::run_recovery, cluster_seeds(10);
    ROLLBACK: cluster::run_rollback, cluster_seeds(8);
    SPOOL_ROLLBACK: cluster::run_spool_rollback, cluster_seeds(30);
    ROTATION: cluster::run_rotation, cluster_seeds(5);
    GROWTH: cluster::run_growth, cluster_seeds(8);
    BACKLOG: cluster::run_backlog, cluster_seeds(2);
    LOADING: cluster::run_loading, cluster_seeds(8);
    JOB_LIMITS: cluster::run_job_limits, cluster_seeds(4);
    JOBS: highwater_sim::jobs::run, cluster_seeds(40);
    CRASHING_JOBS: highwater_sim::jobs::run_crashes, cluster_seeds(100);
    FAIRNESS: highwater_sim::jobs::run_fairness, cluster_seeds(12);
    ROUTING: cluster::run_routing, cluster_seeds(6);
    FAILOVERS: cluster::run_failovers, cluster_seeds(5);
    ISOLATION: cluster::run_isolation, cluster_seeds(3);
    STREAM_IMPAIRMENTS: cluster::run_impaired::<Streams>, cluster_seeds(4);
    QUEUE_IMPAIRMENTS: cluster::run_impaired::<Queues>, cluster_seeds(4);
    STREAM_SLOW_LINKS: cluster::run_slow_links::<Streams, NEWEST>, cluster_seeds(4);
    QUEUE_SLOW_LINKS: cluster::run_slow_links::<Queues, NEWEST>, cluster_seeds(2);
    OFFSITE_CLONES: cluster::run_offsite_clones, cluster_seeds(26);
    OFFSITE: cluster::run_offsite, cluster_seeds(17);
    PDS_FAULTS: cluster::run::<Pds>, cluster_seeds(1);
    PDS_IMPAIRMENTS: cluster::run_impaired::<Pds>, cluster_seeds(1);
    PDS_OPERATIONS: cluster::run_operations::<Pds>, cluster_seeds(1);
    PDS_RESTORES: cluster::run_pds, cluster_seeds(5);
    IDENTITY: cluster::run_identity, cluster_seeds(1);
}

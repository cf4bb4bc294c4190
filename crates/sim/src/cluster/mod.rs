//! Simulates a cluster of production nodes under network, process, disk and membership faults.
//!
//! A run begins with one node, grows to three or five, and then alternates between faults and recovery while a
//! [`Workload`] runs. At the end the power fails everywhere, and the workload checks its acknowledged writes. Some
//! scenarios keep the single node.

mod backlog;
mod capture;
mod clones;
mod databases;
mod delivery_limits;
mod dismissal;
mod downtime;
mod draws;
mod event_loop;
mod failover;
mod fault_free;
mod fault_round;
mod faults;
mod fiber;
mod forks;
mod formation;
mod growth;
mod honesty;
mod identity;
mod impaired;
mod impairments;
mod lagging;
mod large_writes;
mod leader_faults;
mod links;
mod liveness;
mod manifests;
mod object_store;
mod offloading;
mod offsite;
mod operations;
pub mod pds_crash_points;
mod pds_process;
mod pds_scenarios;
mod pds_server;
mod pds_workload;
mod process;
mod queues;
mod readiness;
mod recovery;
mod replica_checks;
mod retention;
mod rotation;
mod routed_calls;
mod routing;
mod single_server;
mod snapshot;
mod spool_rollback;
mod streams;
mod uplink;
mod world;

pub use capture::{Captured, check_capture_locks, wal as capture_wal};
pub use databases::{Databases, Tenants};
pub use forks::{Branches, Forks};
pub use offsite::{offsite_scenario, run_offsite, run_offsite_clones};
pub use pds_workload::Pds;
pub use queues::Queues;
pub use streams::Streams;
pub use world::{Cluster, Workload};

use crate::invariants::Checked;
use crate::report::{Failure, Report};

/// Rounds of faults in one run.
const FAULT_ROUNDS: u32 = 4;

/// Runs one seed; `print` shows the trace.
/// # Errors
/// The first invariant that broke.
pub fn run<W: Workload + Default>(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<W>(seed, print, random_faults, "random")
}

/// Like [`run`], for the workloads whose tests are in `databases`.
/// # Errors
/// The first invariant that broke.
pub fn run_databases<W: Workload + Default>(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_workload(
        seed,
        print,
        |cluster, workload: &mut W| random_faults(cluster, workload),
        replay(seed, "databases::random"),
    )
}

/// Runs one seed in which nodes stay up but are impaired: wrong clocks, stalled and full disks, and one-way links.
/// # Errors
/// The first invariant that broke.
pub fn run_impaired<W: Workload + Default>(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<W>(seed, print, impairments::impaired_nodes, "impair")
}

/// Runs one seed of large writes on slow links, which speak this version of the peer protocol.
/// # Errors
/// The first invariant that broke.
pub fn run_slow_links<W: Workload + Default, const VERSION: u16>(
    seed: u64,
    print: bool,
) -> Result<Report, Box<Failure>> {
    run_scenario::<W>(seed, print, |cluster, workload| large_writes::slow_links(cluster, workload, VERSION), "large")
}

/// Runs one seed in which nodes that are short of processor time bring one up to date on large entries.
/// # Errors
/// The first invariant that broke.
pub fn run_starvation(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<recovery::NoClients>(seed, print, large_writes::starved_catch_up, "starved")
}

/// Runs one seed of operator commands and other changes, each followed by a restart of only a majority.
/// # Errors
/// The first invariant that broke.
pub fn run_operations<W: Workload + Default>(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<W>(seed, print, operations::operator_actions, "operations")
}

/// Runs one seed in which the power fails as soon as a node is replaced, and only a majority restarts.
/// # Errors
/// The first invariant that broke.
pub fn run_replacement<W: Workload + Default>(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<W>(seed, print, operations::outage_after_replacement, "replacement")
}

/// Runs one seed in which a spool's primary fails while its copies differ.
/// # Errors
/// The first invariant that broke.
pub fn run_failovers(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_workload(seed, print, failover::unequal_copies, replay(seed, "cluster::failovers"))
}

/// Runs one seed in which the primary of an asynchronous spool is cut off, and must be replaced within ten seconds.
/// # Errors
/// The first invariant that broke.
pub fn run_isolation(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<Queues>(seed, print, failover::isolated_asynchronous_primary, "isolation")
}

/// Runs one seed in which a large backlog changes its primary, is compacted, and is purged or expires.
/// # Errors
/// The first invariant that broke.
pub fn run_backlog(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<recovery::NoClients>(seed, print, backlog::large_backlog, "backlog")
}

/// Runs one seed in which every spool loads after its node has started. Odd seeds have random faults, and even ones an
/// outage from which one copy returns with an older disk.
/// # Errors
/// The first invariant that broke.
pub fn run_loading(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let replay = replay(seed, "cluster::spools_load");
    if seed.is_multiple_of(2) {
        let scenario = |cluster: &mut Cluster, sender: &mut spool_rollback::Sender| {
            cluster.config.spool_preload_bytes_max = Some(0);
            spool_rollback::older_disk_after_outage(cluster, sender)
        };
        return run_workload(seed, print, scenario, replay);
    }
    let scenario = |cluster: &mut Cluster, queues: &mut Queues| {
        cluster.config.spool_preload_bytes_max = Some(0);
        random_faults(cluster, queues)
    };
    run_workload(seed, print, scenario, replay)
}

/// Runs one seed of random faults on queues with delivery limits, snoozes and unique jobs.
/// # Errors
/// The first invariant that broke.
pub fn run_job_limits(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let scenario = |cluster: &mut Cluster, queues: &mut Queues| {
        queues.limited = true;
        random_faults(cluster, queues)
    };
    run_workload(seed, print, scenario, replay(seed, "cluster::job_limits"))
}

/// Runs one seed in which a default spool grows with its cluster, and faults interrupt that.
/// # Errors
/// The first invariant that broke.
pub fn run_growth(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<Queues>(seed, print, growth::grow_default_spool, "growth")
}

/// Runs one seed in which the cluster is down for longer than a queue's retention and a stream's life.
/// # Errors
/// The first invariant that broke.
pub fn run_downtime(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<recovery::NoClients>(seed, print, downtime::long_outage, "downtime")
}

/// Runs one seed in which a stream is limited by size and then by age, through faults and an outage.
/// # Errors
/// The first invariant that broke.
pub fn run_retention(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<recovery::NoClients>(seed, print, retention::policies, "retention")
}

/// Runs one seed in which queues are moved, created and deleted while nodes lag behind the control group.
/// # Errors
/// The first invariant that broke.
pub fn run_routing(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<routing::Routing>(seed, print, lagging::lagging_nodes, "routing")
}

/// Runs one seed in which a majority of the clocks is days ahead, and is then corrected.
/// # Errors
/// The first invariant that broke.
pub fn run_corrected_clocks(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<recovery::NoClients>(seed, print, downtime::corrected_clocks, "corrected")
}

/// Runs one seed that compares each node's status with what its clients experience.
/// # Errors
/// The first invariant that broke.
pub fn run_honesty(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_workload(seed, print, honesty::compare_status_with_clients, replay(seed, "cluster::status"))
}

/// Runs one seed with an object store that is down or slow, and loses or damages objects.
/// # Errors
/// The first invariant that broke.
pub fn run_offloading(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<recovery::NoClients>(seed, print, offloading::faulty_object_store, "offloading")
}

/// Runs one seed in which a machine wakes up after it was replaced or drained.
/// # Errors
/// The first invariant that broke.
pub fn run_dismissal<W: Workload + Default>(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<W>(seed, print, dismissal::old_machines_wake_up, "dismissed")
}

/// Runs one seed in which copies of one, two or all volumes are started beside the originals.
/// # Errors
/// The first invariant that broke.
pub fn run_clones<W: Workload + Default>(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let scenario = |cluster: &mut Cluster, workload: &mut W| clones::cloned_volumes(cluster, workload);
    run_workload(seed, print, scenario, replay(seed, "orchestration::cloned"))
}

/// Runs one seed in which each node is stopped, and often wiped, as soon as all nodes are ready.
/// # Errors
/// The first invariant that broke.
pub fn run_readiness<W: Workload + Default>(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let scenario = |cluster: &mut Cluster, workload: &mut W| readiness::rolling_replacement(cluster, workload);
    run_workload(seed, print, scenario, replay(seed, "orchestration::readiness"))
}

/// Runs one seed in which nodes form a cluster from a list of peers, and later come back with empty disks.
/// # Errors
/// The first invariant that broke.
pub fn run_formation<W: Workload + Default>(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let scenario = |cluster: &mut Cluster, workload: &mut W| formation::declared_cluster(cluster, workload);
    run_workload(seed, print, scenario, replay(seed, "orchestration::formation"))
}

/// Runs one seed in which a majority is lost for good, and `cluster recover` must keep what the survivors hold.
/// # Errors
/// The first invariant that broke.
pub fn run_recovery(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<recovery::NoClients>(seed, print, recovery::lost_majority, "recovery")
}

/// Runs one seed in which a disk is rolled back in place while no peer can notice it.
/// # Errors
/// The first invariant that broke.
pub fn run_rollback(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<recovery::NoClients>(seed, print, recovery::unnoticed_rollback, "rollback")
}

/// Runs one seed in which a copy of a spool returns from a total outage with an older disk.
/// # Errors
/// The first invariant that broke.
pub fn run_spool_rollback(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_workload(seed, print, spool_rollback::older_disk_after_outage, replay(seed, "cluster::older_disk"))
}

/// Runs one seed in which rotations of the cluster secret overlap and are interrupted.
/// # Errors
/// The first invariant that broke.
pub fn run_rotation(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_scenario::<Streams>(seed, print, rotation::rotate_secrets, "rotation")
}

/// Runs one seed of a replicated PDS with restores, clean restarts and a writer that outlives its term.
/// # Errors
/// The first invariant that broke.
pub fn run_pds(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_workload(seed, print, pds_scenarios::replicated, replay(seed, "pds"))
}

/// Runs one seed that stops each identity operation of the PDS at every step, with every fault of the PLC directory.
/// # Errors
/// The first invariant that broke.
pub fn run_identity(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_workload(seed, print, identity::interrupt_every_step, replay(seed, "pds::identity"))
}

/// Runs one seed of a single server with stream clients, administrators and databases that replicate to it.
/// # Errors
/// The first invariant that broke.
pub fn run_single_server(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_workload(seed, print, single_server::random_faults, replay(seed, "single_node::streams"))
}

/// Runs one seed of a PDS on a single node.
/// # Errors
/// The first invariant that broke.
pub fn run_single_pds(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    run_workload(seed, print, pds_scenarios::single_node, replay(seed, "single_node::pds"))
}

fn replay(seed: u64, tests: &str) -> String {
    format!("replay: HIGHWATER_SIM_CLUSTER_SEED={seed} cargo test -p highwater-sim --test sim {tests} -- --nocapture")
}

/// Runs one seed of a scenario. `tests` is the name prefix of the tests that run it, for the replay command.
fn run_scenario<W: Workload + Default>(
    seed: u64,
    print: bool,
    scenario: fn(&mut Cluster, &mut dyn Workload) -> Checked,
    tests: &str,
) -> Result<Report, Box<Failure>> {
    let scenario = |cluster: &mut Cluster, workload: &mut W| scenario(cluster, workload);
    run_workload(seed, print, scenario, replay(seed, &format!("cluster::{tests}")))
}

/// Prints the command that replays a run, if that panics.
struct ReplayOnPanic(String);

impl Drop for ReplayOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.0);
        }
    }
}

fn run_workload<W: Workload + Default>(
    seed: u64,
    print: bool,
    scenario: impl FnOnce(&mut Cluster, &mut W) -> Checked,
    replay: String,
) -> Result<Report, Box<Failure>> {
    let _on_panic = ReplayOnPanic(replay.clone());
    let (mut cluster, mut workload) = (Cluster::new(seed, print), W::default());
    workload.configure(&mut cluster);
    let result = scenario(&mut cluster, &mut workload);
    for disk in cluster.disks.values() {
        cluster.trace.mix(disk.trace_hash());
    }
    let (trace, elapsed_ms) = (&cluster.trace, cluster.now());
    result.map_err(|violation| Box::new(Failure { seed, violation, lines: trace.lines(), replay }))?;
    Ok(Report { seed, hash: trace.hash(), events: trace.events(), elapsed_ms, met: trace.coverage().clone() })
}

/// The default scenario: grows the cluster, injects rounds of random faults, and cuts all power.
fn random_faults(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    faults::grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    for _ in 0..FAULT_ROUNDS {
        fault_round::random_fault_round(cluster, workload)?;
    }
    faults::cut_all_power(cluster, workload)?;
    workload.finish(cluster)
}

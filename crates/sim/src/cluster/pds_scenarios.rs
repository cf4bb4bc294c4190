//! Simulation scenarios with faults specific to the PDS: restores of its backups, and a writer thread that stalls
//! beyond its node's Raft term.

use super::fault_round::random_fault_round;
use super::faults::{
    end_faults, fail_disk, grow_cluster, heal, inject_transient_faults, isolate, pick_victim, shut_down,
};
use super::pds_workload::Pds;
use super::world::{Cluster, DATA, PDS, Workload as _};
use crate::invariants::{Checked, Invariant, hold};
use crate::pds::backup_model::Files;
use crate::pds::server::restore_volume;
use crate::pds::swarm::{FaultKind, Swarm};
use bytes::Bytes;
use highwater_base::Random as _;
use highwater_disk::{Disk, SimDisk, create_directory_durably};
use highwater_host::layout::Paths;
use highwater_host::snapshot::Snapshot;
use highwater_host::{Host, files};
use std::io;
use std::path::Path;
use std::sync::mpsc;

/// Rounds of faults in a cluster.
const FAULT_ROUNDS: u32 = 3;
/// The mean time between two steps of the clients.
const STEP_MS: u64 = 40;
/// The most free space left on a full disk.
const FREE_BYTES_MAX: u64 = 300 << 10;
/// A scheduled crash occurs within this many disk operations.
const OPERATIONS_MAX: u64 = 60;
/// The minimum duration of a restore on a single node.
const RESTORE_MS_MIN: u64 = 120_000;
/// The greatest clock lag with which a restore succeeds: the relays' limit less a margin.
const CLOCK_LAG_MS_MAX: u64 = 240_000;
/// The greatest clock lag used to make a restore fail.
const CLOCK_LAG_MS_EXCESSIVE: u64 = 3_600_000;
/// The allowed disorder of event timestamps after a clock lag.
const DISORDER_MS: u64 = 600_000;

/// Three or five nodes.
pub(super) fn replicated(cluster: &mut Cluster, pds: &mut Pds) -> Checked {
    grow_cluster(cluster, pds)?;
    for _ in 0..FAULT_ROUNDS {
        match cluster.draw_kind("PDS fault", 3) {
            0 => stall_writer(cluster, pds)?,
            1 => restore_in_cluster(cluster, pds)?,
            _ if cluster.chance(50) => rolling_restart(cluster, pds)?,
            _ => random_fault_round(cluster, pds)?,
        }
    }
    pds.finish(cluster)
}

/// One node, with the faults that the seed enables.
pub(super) fn single_node(cluster: &mut Cluster, pds: &mut Pds) -> Checked {
    let swarm = Swarm::draw(cluster.random.next_u64());
    configure_single_node(cluster, pds, swarm.clone());
    for _ in 0..swarm.steps {
        cluster.run_for(STEP_MS / 2, pds)?;
        if swarm.fault_every > 0 && cluster.random.below(swarm.fault_every) == 0 {
            let kind = cluster.pick(swarm.kinds.clone()).expect("a run with faults has a kind of them");
            inject(cluster, pds, kind)?;
        }
    }
    cluster.pds.clock_lag_ms = 0;
    pds.is_paused = true;
    heal(cluster, pds)?;
    pds.finish(cluster)
}

pub(super) fn configure_single_node(cluster: &mut Cluster, pds: &mut Pds, swarm: Swarm) {
    cluster.size = 1;
    cluster.config.wal_segment_bytes = swarm.segment_bytes;
    cluster.config.wal_bytes_max = swarm.segment_bytes * swarm.log_segments;
    cluster.config.checkpoint_bytes = swarm.checkpoint_bytes;
    cluster.config.store = swarm.options().store;
    pds.install(cluster, swarm);
}

fn inject(cluster: &mut Cluster, pds: &mut Pds, kind: FaultKind) -> Checked {
    let (disk, now) = (cluster.disks[&1].clone(), cluster.now());
    cluster.trace.note(now, format_args!("fault: {kind:?}"));
    // Earlier faults end at random.
    match cluster.random.below(4) {
        0 => disk.set_capacity(None),
        1 => cluster.pds.clock_lag_ms = 0,
        _ => {}
    }
    match kind {
        FaultKind::Crash | FaultKind::PowerLoss => {
            let power = kind == FaultKind::PowerLoss;
            if cluster.chance(50) {
                let down_ms = cluster.between(1..20);
                cluster.crash(1, power, down_ms);
            }
            if cluster.chance(70) {
                crash_soon(cluster, power);
            }
        }
        FaultKind::Stop => shut_down(cluster, pds, 1)?,
        FaultKind::Eio => fail_disk(cluster, 1),
        FaultKind::Full => disk.set_capacity(Some(disk.used_bytes() + cluster.random.below(FREE_BYTES_MAX))),
        FaultKind::OldFiles if pds.clients.backups.count() > 0 && cluster.chance(50) => {
            restore_single_node(cluster, pds)?;
            // The operator finds that it was the wrong backup.
            while cluster.chance(40) {
                cluster.run_between(100..500, pds)?;
                restore_single_node(cluster, pds)?;
            }
        }
        FaultKind::OldFiles if cluster.chance(40) => back_up_directory(cluster, pds)?,
        FaultKind::OldFiles => back_up_volume(cluster, pds)?,
    }
    Ok(())
}

/// The single node crashes in one of its next disk operations, which are those of its start if it is down.
fn crash_soon(cluster: &mut Cluster, power: bool) {
    let disk = &cluster.disks[&1];
    disk.stop_at(disk.operations() + cluster.random.below(OPERATIONS_MAX));
    cluster.disk_stop_is_power_loss = power;
}

/// Stops a node in any way. It starts again as soon as the cluster runs.
fn stop(cluster: &mut Cluster, pds: &mut Pds, node: u64) -> Checked {
    if cluster.chance(50) {
        shut_down(cluster, pds, node)?;
    }
    let power = cluster.chance(50);
    cluster.crash(node, power, 1);
    cluster.disks[&node].set_capacity(None);
    pds.disconnect(cluster)
}

fn back_up_volume(cluster: &mut Cluster, pds: &mut Pds) -> Checked {
    // A directory that has not served since it was created or restored is not backed up.
    if pds.clients.host.is_some() {
        stop(cluster, pds, 1)?;
        let volume = cluster.disks[&1].fork(cluster.random.next_u64());
        pds.clients.keep_backup(Files::Volume(volume), pds.clients.backup_contents());
    }
    Ok(())
}

/// Backs up the running PDS while its clients pause. A fault may prevent that.
fn back_up_directory(cluster: &mut Cluster, pds: &mut Pds) -> Checked {
    pds.is_paused = true;
    cluster.run_for(100, pds)?;
    if let Some(host) = pds.clients.serving().filter(|_| pds.clients.is_settled()) {
        let contents = pds.clients.backup_contents();
        let (sender, backup) = mpsc::channel();
        cluster.spawn(pds.node, move || drop(sender.send(read_backup(&host))));
        cluster.run_for(300, pds)?;
        if let Ok(Some(files)) = backup.try_recv() {
            cluster.note("PDS backed up", pds.node);
            pds.clients.keep_backup(Files::Directory(files), contents);
        }
    }
    pds.is_paused = false;
    Ok(())
}

pub(super) fn read_backup(host: &Host) -> Option<Vec<(String, Bytes)>> {
    let snapshot = Snapshot::of_running(host).ok()??;
    snapshot.files().map(|(path, bytes)| Some((path.to_owned(), snapshot.read(path, 0, bytes).ok()?))).collect()
}

/// Stops a node and restores a random backup on it, as an operator would.
fn restore(cluster: &mut Cluster, pds: &mut Pds, node: u64, is_clock_behind: bool) -> Checked {
    stop(cluster, pds, node)?;
    // Ignore uploads that are acknowledged from now on: they belong to the history that the restore discards.
    pds.uploads = mpsc::channel();
    let index = cluster.random.below(pds.clients.backups.count() as u64) as usize;
    let paths = install_backup(cluster, pds, node, index);
    let (mut marker, now) = (pds.clients.random_restore_marker(is_clock_behind), cluster.now());
    if cluster.size > 1 {
        // This restore takes less time than the nodes' clocks differ by.
        marker.rev_min = pds.clients.newest_rev();
    }
    cluster.trace.note(now, format_args!("backup {index} is restored on node {node} with {marker:?}"));
    files::replace(&cluster.disks[&node], &paths.marker(), marker.to_string().as_bytes()).expect("a healthy disk");
    if cluster.size > 1 {
        files::replace(&cluster.disks[&node], &paths.replace(), b"").expect("a healthy disk");
    }
    Ok(())
}

/// Puts a backup's files on a stopped node, and rolls the model back to it. The caller writes the PDS's marker.
pub(super) fn install_backup(cluster: &mut Cluster, pds: &mut Pds, node: u64, index: usize) -> Paths {
    let options = cluster.pds.options.clone().expect("the run has a PDS");
    let paths = Paths::new(&options.directory);
    match pds.clients.begin_restore(index, &mut cluster.trace) {
        Files::Volume(volume) => {
            let volume = volume.fork(cluster.random.next_u64());
            let disk = restore_volume(&cluster.disks[&node], volume, &options).expect("a healthy disk");
            highwater_node::data_dir::restore_marker::mark(&disk, Path::new(DATA), &mut cluster.random)
                .expect("a stopped node");
            cluster.disks.insert(node, disk);
        }
        Files::Directory(files) => {
            replace_directory(&cluster.disks[&node], &options.directory, &files).expect("a healthy disk");
        }
    }
    paths
}

pub(super) fn replace_directory(disk: &SimDisk, directory: &Path, backup: &[(String, Bytes)]) -> io::Result<()> {
    if disk.exists(directory)? {
        remove_tree(disk, directory)?;
        disk.sync_directory(Path::new(DATA))?;
    }
    for (name, bytes) in backup {
        let path = directory.join(name);
        create_directory_durably(disk, path.parent().expect("a directory"))?;
        files::replace(disk, &path, bytes)?;
    }
    Ok(())
}

fn remove_tree(disk: &SimDisk, path: &Path) -> io::Result<()> {
    let Ok(names) = disk.list(path) else { return disk.remove(path) };
    names.iter().try_for_each(|name| remove_tree(disk, &path.join(name)))?;
    disk.sync_directory(path)?;
    disk.remove_directory(path)
}

/// Restores a single node, on a machine whose clock may be behind.
fn restore_single_node(cluster: &mut Cluster, pds: &mut Pds) -> Checked {
    let clock_lag_ms = match cluster.random.below(5) {
        0 => cluster.random.below(CLOCK_LAG_MS_MAX),
        1 => CLOCK_LAG_MS_MAX + cluster.random.below(CLOCK_LAG_MS_EXCESSIVE),
        _ => 0,
    };
    restore(cluster, pds, 1, clock_lag_ms > 0)?;
    cluster.forget_terms();
    cluster.pds.skipped_ms += RESTORE_MS_MIN + cluster.random.below(CLOCK_LAG_MS_EXCESSIVE);
    cluster.pds.clock_lag_ms = clock_lag_ms;
    if clock_lag_ms > 0 {
        pds.clients.clock_error_ms = DISORDER_MS;
        cluster.trace.cover("clock behind after a restore");
    }
    let power = cluster.chance(50);
    match cluster.random.below(5) {
        0 | 1 => crash_soon(cluster, power),
        2 => crash_without_marker(cluster, pds, power)?,
        _ => {}
    }
    Ok(())
}

/// The single node crashes as soon as its restore marker is gone, after which no start resumes the restore.
fn crash_without_marker(cluster: &mut Cluster, pds: &mut Pds, power: bool) -> Checked {
    let marker = Paths::new(&cluster.pds.options.as_ref().expect("the run has a PDS").directory).marker();
    let end = cluster.now() + 300;
    while cluster.now() < end && cluster.disks[&1].exists(&marker).unwrap_or(false) {
        cluster.run_for(1, pds)?;
    }
    cluster.crash(1, power, 1);
    Ok(())
}

/// Restores a backup on one member, whose PDS must then replace that of the others.
fn restore_in_cluster(cluster: &mut Cluster, pds: &mut Pds) -> Checked {
    back_up_directory(cluster, pds)?;
    cluster.run_between(1_000..4_000, pds)?;
    if pds.clients.backups.count() == 0 {
        return Ok(());
    }
    let node = pick_victim(cluster);
    pds.lost_lineages.push(cluster.up[&node].threadless.core().routes().topology.pds);
    restore(cluster, pds, node, false)?;
    cluster.note("PDS restored in a cluster", node);
    if cluster.chance(50) {
        let disk = &cluster.disks[&node];
        disk.stop_at(disk.operations() + cluster.random.below(3 * OPERATIONS_MAX));
    }
    if cluster.chance(50) {
        inject_transient_faults(cluster, pds)?;
    }
    heal(cluster, pds)?;
    hold(Invariant::RestoreTellsOnce, !pds.clients.restoring, || "the restored PDS does not serve".to_owned())
}

/// The leader's writer gets no CPU time while its node loses the leadership and wins it back. It then proposes commits that
/// it built in the earlier term.
fn stall_writer(cluster: &mut Cluster, pds: &mut Pds) -> Checked {
    let node = pds.node;
    let set_stalled = |cluster: &mut Cluster, is_stalled| {
        if let Some(server) = cluster.pds.running.get_mut(&node) {
            server.is_stalled = is_stalled;
        }
    };
    cluster.note("PDS writer stalled", node);
    set_stalled(cluster, true);
    cluster.run_between(500..1_500, pds)?;
    let mut leader = node;
    for _ in 0..4 {
        isolate(cluster, leader);
        cluster.run_between(2_500..3_500, pds)?;
        end_faults(cluster);
        cluster.run_between(500..900, pds)?;
        leader = cluster.leader(PDS).unwrap_or(leader);
        if leader == node && pds.node != node {
            cluster.note("node of a stalled writer leads again", node);
            break;
        }
    }
    set_stalled(cluster, false);
    heal(cluster, pds)
}

/// Shuts every node down cleanly, one after another, as an upgrade does.
fn rolling_restart(cluster: &mut Cluster, pds: &mut Pds) -> Checked {
    for node in cluster.shuffled_nodes() {
        shut_down(cluster, pds, node)?;
        heal(cluster, pds)?;
    }
    Ok(())
}

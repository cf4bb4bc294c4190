//! Scenarios of the off-site backup. Every manifest is restored when it appears, and again at the end.

mod clones;
mod extras;
mod shop;
mod site;
mod source;
mod store;
mod worst_day;

use super::fault_round::random_fault_round;
use super::faults::{heal, isolate, pick_victim};
use super::object_store::ObjectStore;
use super::recovery::{NoClients, SPOOL};
use super::world::{CONTROL_GROUP, Cluster, DATA, STREAM_GROUPS, Workload as _, spool_partition};
use super::{replay, run_workload};
use crate::invariants::{Checked, Invariant, hold};
use crate::report::{Failure, Report};
use extras::Extras;
use highwater_base::Random as _;
use highwater_disk::{Disk as _, SimDisk};
use highwater_node::ColdOptions;
use highwater_node::offsite::{Bucket, Error, Key, Kind, choose};
use shop::{Item, MARK};
use site::{DAY_MS, Site, open, restore_onto, served_from, server_on};
use std::path::Path;
use std::sync::Arc;
use store::Fault;

pub use clones::run_offsite_clones;

type Scenario = fn(&mut Site<'_>) -> Checked;

/// Each with its name and its number of nodes. A seed selects one by its remainder. Their number is odd, so each
/// gets odd and even seeds.
const SCENARIOS: [(&str, usize, Scenario); 17] = [
    ("refused calls", 1, |site| fail_each_call(site, Fault::Refuse)),
    ("lost responses", 1, |site| fail_each_call(site, Fault::LoseResponse)),
    ("power cuts", 1, |site| fail_each_call(site, Fault::PowerCut)),
    ("cluster faults", 3, cluster_faults),
    ("cluster faults", 3, cluster_faults),
    ("cluster faults", 3, cluster_faults),
    ("idle and outage", 3, idle_and_outage),
    ("wrong clocks", 1, wrong_clocks),
    ("rolled-back volume", 1, rolled_back_volume),
    ("second server", 1, |site| second_server(site, site.restored_disk(site.newest())?)),
    ("second server", 1, |site| second_server(site, site.cluster.disks[&1].fork(1))),
    ("corrupt group", 1, corrupt_group),
    ("interrupted restores", 1, interrupted_restores),
    // Twice in a row, so that it runs with and without encryption, which also detects changed bytes.
    ("damaged bucket", 1, damaged_bucket),
    ("damaged bucket", 1, damaged_bucket),
    (WITH_EXTRAS[0], 3, worst_day::rolling_restart),
    (WITH_EXTRAS[1], 1, worst_day::each_object_damaged),
];

/// The scenarios with forks, a PDS and offloading.
const WITH_EXTRAS: [&str; 2] = ["rolling restart", "each object damaged"];

/// The name of the scenario that [`run_offsite`] runs for a seed.
#[must_use]
pub fn offsite_scenario(seed: u64) -> &'static str {
    SCENARIOS[seed as usize % SCENARIOS.len()].0
}

/// Runs one seed of the off-site backup. Odd seeds are encrypted.
/// # Errors
/// The first invariant that broke.
pub fn run_offsite(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let (name, size, scenario) = SCENARIOS[seed as usize % SCENARIOS.len()];
    let key = Key::new(&[0xff; 32]).ok().filter(|_| !seed.is_multiple_of(2));
    let run = |cluster: &mut Cluster, _: &mut NoClients| {
        cluster.size = size;
        cluster.config.store.file_bytes_max = 128 << 10;
        let mut extras = WITH_EXTRAS.contains(&name).then(Extras::default);
        if let Some(extras) = &mut extras {
            extras.pds.configure(cluster);
            cluster.config.cold =
                Some(ColdOptions { local_bytes_max: 0, ..ColdOptions::new(Arc::new(ObjectStore::new(seed))) });
        }
        shop::set_up(cluster)?;
        let mut site = Site::new(cluster, Arc::default(), key);
        site.shop.extras = extras;
        site.write()?;
        while site.shop.extras.as_ref().is_some_and(|extras| extras.firehose_seq() == 0) && site.now() < 600_000 {
            site.write()?;
        }
        site.cluster.run_between(1_000..3_000, &mut site.shop)?;
        site.catch_up()?;
        scenario(&mut site)?;
        let has_clone = site.store.state().objects.keys().any(|object| object.contains("-branched-"));
        hold(Invariant::StatusIsHonest, !has_clone || name == "second server", || {
            "a clone is recorded, and none ran".to_owned()
        })?;
        if site.store.state().deleted_packs > 0 {
            site.cluster.trace.count("pack deleted");
        }
        site.check_bucket()
    };
    run_workload(seed, print, run, replay(seed, "offsite::every"))
}

/// Repeats a start, a round and a cleanup. Each time the next of their calls fails.
fn fail_each_call(site: &mut Site<'_>, fault: Fault) -> Checked {
    site.pass_days(9)?;
    // The manifest's place among the calls varies, so the loop below can miss it.
    site.write()?;
    site.store.state().refuses_manifest = true;
    site.catch_up()?;
    let mut call = 0;
    // The number of calls varies, so one cycle without the fault does not show that the last was reached.
    let mut unharmed = 0;
    while unharmed < 5 {
        site.uploaders.clear();
        site.write()?;
        site.shop.is_open = site.cluster.chance(30);
        site.run_for(100)?;
        let first = site.store.state().calls;
        site.store.state().fault = Some((first + call, fault));
        site.step()?;
        site.shop.is_open = false;
        site.clocks.skipped_ms += DAY_MS;
        site.step()?;
        if site.store.state().fault.take().is_some() {
            unharmed += 1;
            continue;
        }
        site.cluster.note("bucket call failed", call);
        call += 1;
        if std::mem::take(&mut site.store.state().is_down) {
            site.cluster.crash(1, true, 1);
        }
        site.catch_up()?;
        site.check_default_point()?;
        site.clocks.skipped_ms += DAY_MS;
        site.step()?;
    }
    Ok(())
}

/// Rounds under writes, while leaders change, disks are replaced and calls fail.
fn cluster_faults(site: &mut Site<'_>) -> Checked {
    for _ in 0..3 {
        site.shop.is_open = true;
        site.cluster.fault_percent = 2;
        // If the uploader's node stays, it goes on with the files of another replica.
        let uploader = site.cluster.leader(CONTROL_GROUP);
        let partitions = site.cluster.shuffled(0..=spool_partition(SPOOL));
        let other = partitions.into_iter().map(|number| site.cluster.leader(number)).find(|node| *node != uploader);
        let node = other.flatten().filter(|_| site.cluster.chance(70)).unwrap_or_else(|| pick_victim(site.cluster));
        let disk = site.cluster.disks[&node].clone();
        match site.cluster.draw_kind("node fault", 3) {
            0 => isolate(site.cluster, node),
            1 => site.cluster.cut_power(node, 2_000..6_000),
            _ => disk.stop_at(disk.operations() + site.cluster.random.below(200)),
        }
        for _ in 0..8 {
            let call = site.store.state().calls + site.cluster.random.below(12);
            site.store.state().fault = site.cluster.pick(vec![(call, Fault::Refuse), (call, Fault::LoseResponse)]);
            site.step()?;
            site.cluster.run_between(400..1_000, &mut site.shop)?;
        }
        site.store.state().fault = None;
        site.shop.is_open = false;
        heal(site.cluster, &mut site.shop)?;
        site.pass_days(2)?;
    }
    random_fault_round(site.cluster, &mut site.shop)?;
    site.pass_days(3)?;
    site.check_default_point()
}

/// An idle cluster only audits the bucket, with four calls an hour, although its queue logs heartbeats. Then the bucket is down for several retention periods.
fn idle_and_outage(site: &mut Site<'_>) -> Checked {
    // Leaders are still being balanced.
    site.run_for(20_000)?;
    site.catch_up()?;
    site.clocks.skipped_ms += DAY_MS;
    site.step()?;
    let calls_before = site.store.state().calls;
    let uploads_before = site.store.state().uploads;
    for _ in 0..20 {
        site.run_for(3_500)?;
        site.clocks.skipped_ms += DAY_MS / 24;
        site.step()?;
    }
    let calls = site.store.state().calls - calls_before;
    let uploads = site.store.state().uploads - uploads_before;
    hold(Invariant::IdleBackupIsSilent, calls <= 4 * 20 && uploads == 0, || {
        format!("{calls} calls, {uploads} uploads")
    })?;
    site.pass_days(3)?;
    let before = site.points();
    site.store.state().is_down = true;
    site.write()?;
    site.step()?;
    for week in 1..=site.cluster.between(3..7) {
        site.write()?;
        site.clocks.skipped_ms += 7 * DAY_MS;
        let status = site.step()?;
        let is_honest = status
            .as_ref()
            .is_some_and(|status| status.lag_ms >= week * 7 * DAY_MS && (week == 1 || status.error.is_some()));
        hold(Invariant::StatusIsHonest, is_honest, || format!("week {week}: {status:?}"))?;
    }
    site.store.state().is_down = false;
    site.pass_days(1)?;
    let after = site.points();
    let kept = before.iter().filter(|point| after.contains(point)).count();
    hold(Invariant::BackupIsKept, kept >= 4, || format!("the outage left {kept} of four daily points"))
}

/// The cluster's time is years ahead, and then years behind. Old data still goes once it is right.
fn wrong_clocks(site: &mut Site<'_>) -> Checked {
    let [ahead, behind] = [(); 2].map(|()| site.cluster.between(400..2_000) as i64);
    for error_days in [ahead, -behind, 0] {
        site.clocks.error_ms = error_days * DAY_MS as i64;
        site.clocks.skipped_ms += DAY_MS;
        site.step()?;
        if site.cluster.chance(50) {
            site.cluster.crash(1, true, 1);
        }
        site.pass_days(2)?;
        site.check_default_point()?;
    }
    site.pass_days(10)?;
    let points = site.points().len();
    hold(Invariant::NothingStaysPending, (7..=10).contains(&points), || format!("{points} daily points stay"))
}

/// The node restarts on an older copy of its disk, and writes other bytes to files of the same names.
fn rolled_back_volume(site: &mut Site<'_>) -> Checked {
    let old = site.cluster.disks[&1].fork(site.cluster.random.next_u64());
    let acknowledged = site.shop.acknowledged.clone();
    site.cluster.crash(1, true, 1);
    let lost_days = site.cluster.between(1..5);
    site.pass_days(lost_days)?;
    let last = site.newest();
    site.cluster.disks.insert(1, old);
    site.cluster.crash(1, true, 1);
    site.cluster.forget_terms();
    site.shop.acknowledged = acknowledged;
    site.write()?;
    site.run_for(8_000)?;
    site.pass_days(10)?;
    site.check_default_point()?;
    let is_kept = site.points().iter().any(|point| point.id() == last.id());
    hold(Invariant::BackupIsKept, is_kept, || format!("{last}, which has the lost writes, is gone"))
}

/// A restored server or a clone backs up to the same prefix for longer than the retention.
fn second_server(site: &mut Site<'_>, disk: SimDisk) -> Checked {
    disk.power_loss();
    let mut cluster = server_on(disk, site.cluster.random.next_u64());
    let mut other = Site::new(&mut cluster, Arc::clone(&site.store), site.key.clone());
    other.clocks.skipped_ms = site.now();
    other.pass_days(1)?;
    site.pass_days(3)?;
    let before = site.points();
    other.pass_days(12)?;
    site.check_last_complete_stays()?;
    let after = site.points();
    let deleted = before.iter().find(|point| point.history() != other.newest().history() && !after.contains(point));
    hold(Invariant::BackupIsKept, deleted.is_none(), || format!("another history deleted {deleted:?}"))?;
    let chosen = choose(&after, None);
    hold(Invariant::BackupRestores, matches!(chosen, Err(Error::Ambiguous(_))), || format!("chose {chosen:?}"))?;
    site.clocks.skipped_ms += 10 * DAY_MS;
    site.pass_days(10)?;
    other.check_last_complete_stays()?;
    other.check_bucket()
}

/// Blocks of one group rot while the node is down. That costs the backup nothing until it loses its own copy too,
/// and then only those blocks.
fn corrupt_group(site: &mut Site<'_>) -> Checked {
    let group = site.cluster.random.below(STREAM_GROUPS.into()) as u32;
    let is_in_group = |item: &Item| matches!(item, Item::Order(own, _) if *own == group);
    while !site.shop.acknowledged.iter().any(is_in_group) {
        site.pass_days(1)?;
    }
    site.cluster.crash(1, true, 1);
    site.cluster.tampered.insert(1);
    let disk = site.cluster.disks[&1].clone();
    for (path, bytes) in disk.files().into_iter().filter(|(path, _)| path.starts_with(format!("{DATA}/store/g{group}")))
    {
        if let Some(at) = bytes.windows(MARK.len()).rposition(|window| window == MARK) {
            disk.flip_bit(&path, at as u64).expect("the file exists");
        }
    }
    site.pass_days(6)?;
    site.store.state().objects.clear();
    let mut status = None;
    for _ in 0..3 {
        site.write()?;
        site.run_for(500)?;
        site.shop.is_open = false;
        site.run_for(300)?;
        site.clocks.skipped_ms += DAY_MS;
        status = site.step()?;
    }
    let is_named = status
        .as_ref()
        .is_some_and(|status| status.error.as_ref().is_some_and(|error| error.contains(&format!("g{group}"))));
    hold(Invariant::StatusIsHonest, is_named, || format!("{status:?}"))?;
    let (point, items) = site.written.last().expect("a round has run");
    let mut others = site.shop.acknowledged.iter().filter(|item| !is_in_group(item));
    let missing = others.find(|item| !items.contains(item));
    hold(Invariant::BackupRestores, point.kind == Kind::Partial && missing.is_none(), || {
        format!("{point} lacks {missing:?}")
    })
}

/// The power fails at each disk operation of a restore, which then continues with a newer point. Another restore is
/// still running when its point expires.
fn interrupted_restores(site: &mut Site<'_>) -> Checked {
    let failed = |error: Error| Invariant::BackupRestores.violation(error.to_string());
    let bucket = Bucket::new(Arc::clone(&site.store) as _, site.key.clone());
    let mut running = Vec::new();
    for _ in 0..12 {
        site.write()?;
        site.run_for(500)?;
        site.catch_up()?;
        running.push(open(&bucket, site.newest()).map_err(failed)?);
    }
    for _ in 0..4 {
        site.clocks.skipped_ms += DAY_MS / 5;
        site.write()?;
        site.catch_up()?;
    }
    for backup in &running {
        restore_onto(backup, &SimDisk::new(1)).map_err(|error| Invariant::BackupIsKept.violation(error.to_string()))?;
    }
    let newest = open(&bucket, site.newest()).map_err(failed)?;
    for operation in 0.. {
        let disk = SimDisk::new(site.cluster.random.next_u64());
        disk.stop_at(operation);
        let is_finished = restore_onto(&running[0], &disk).is_ok();
        disk.power_loss();
        disk.clear_faults();
        if is_finished || disk.exists(&Path::new(DATA).join("cluster")).unwrap_or(false) {
            return served_from(disk).map(drop);
        }
        if restore_onto(&newest, &disk).map_err(failed)? > 0 {
            site.cluster.trace.count("restore resumed");
        }
        let is_whole = served_from(disk)? == site.shop.acknowledged;
        hold(Invariant::BackupRestores, is_whole, || format!("after a power cut at operation {operation}"))?;
    }
    Ok(())
}

/// A restore notices any changed byte that it reads, and the uploader replaces deleted and corrupt objects.
fn damaged_bucket(site: &mut Site<'_>) -> Checked {
    site.pass_days(2)?;
    let intact = site.restored_disk(site.newest())?.files();
    let objects = site.store.state().objects.clone();
    for (name, object) in &objects {
        let mut changed = object.to_vec();
        changed[site.cluster.random.below(object.len() as u64) as usize] ^= 1;
        site.store.state().objects.insert(name.clone(), changed.into());
        match site.restored_disk(site.newest()) {
            Ok(disk) => hold(Invariant::BackupRestores, disk.files() == intact, || format!("{name} was not verified"))?,
            Err(_) => site.cluster.trace.count("corrupt object found"),
        }
        site.store.state().objects.insert(name.clone(), object.clone());
    }
    for (part, is_deleted) in [("packs/", false), ("points/", false), ("packs/", true), ("points/", true), ("", true)] {
        site.store.state().objects.retain(|name, _| !(is_deleted && name.contains(part)));
        for (_, object) in site.store.state().objects.iter_mut().filter(|(name, _)| name.contains(part)) {
            *object = object.iter().map(|byte| !byte).collect();
        }
        site.clocks.skipped_ms += DAY_MS;
        site.step()?;
        site.catch_up()?;
        site.check_default_point()?;
        served_from(site.restored_disk(site.newest())?)?;
    }
    // A truncated pack is noticed within ten minutes on a busy server, and within an hour on an idle one.
    for minutes in [10, 60] {
        for (_, object) in site.store.state().objects.iter_mut().filter(|(name, _)| name.contains("packs/")) {
            object.truncate(object.len() / 2);
        }
        site.clocks.skipped_ms += minutes * 60_000;
        if minutes == 10 {
            site.write()?;
        }
        site.catch_up()?;
        served_from(site.restored_disk(site.newest())?)?;
    }
    site.written.drain(..site.written.len() - 1);
    Ok(())
}

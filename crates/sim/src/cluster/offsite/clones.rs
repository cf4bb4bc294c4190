//! Every volume is cloned or the backup is restored, and the copy runs elsewhere with the original's off-site backup.

use super::shop::{self, Item};
use super::site::{Site, is_among, server_on};
use crate::cluster::recovery::NoClients;
use crate::cluster::world::{Cluster, Event};
use crate::cluster::{replay, run_workload};
use crate::invariants::{Checked, Invariant, hold};
use crate::report::{Failure, Report};
use highwater_base::Random as _;
use highwater_node::offsite::{Error, Kind, choose, line_changes, other_writers};
use std::sync::Arc;

/// Runs one seed, whose remainder selects what the original does after it is cloned. The clusters of odd seeds have three nodes.
/// # Errors
/// The first invariant that broke.
pub fn run_offsite_clones(seed: u64, print: bool) -> Result<Report, Box<Failure>> {
    let run = |cluster: &mut Cluster, _: &mut NoClients| {
        let case = seed / 2 % 13;
        if case == 12 {
            return older_copy_in_place(cluster, true);
        }
        if case == 11 {
            return older_disk_in_a_container(cluster, seed.is_multiple_of(2));
        }
        if case == 10 {
            return if seed.is_multiple_of(2) {
                original_returns_after_disk_clone(cluster)
            } else {
                disk_clone_outlives_original(cluster)
            };
        }
        if case == 9 {
            cluster.size = if seed.is_multiple_of(2) { 1 } else { 3 };
            return disk_clone_in_place(cluster);
        }
        if case == 8 {
            return if seed.is_multiple_of(2) {
                file_copy_on_same_host(cluster)
            } else {
                older_copy_in_place(cluster, false)
            };
        }
        if case == 7 {
            return snapshot_before_deploy(cluster, seed.is_multiple_of(2));
        }
        if case == 6 {
            let host = if seed.is_multiple_of(2) { "production" } else { "production, deployed again" };
            return original_returns(cluster, host);
        }
        if case == 4 {
            return single_server(cluster, seed.is_multiple_of(2));
        }
        cluster.size = if seed.is_multiple_of(2) { 1 } else { 3 };
        if case == 5 {
            return test_restore(cluster);
        }
        shop::set_up(cluster)?;
        let mut original = Site::new(cluster, Arc::default(), None);
        original.network = Some("production");
        original.pass_days(1)?;
        let mut cloned = clone_volumes(original.cluster);
        let mut copy = Site::new(&mut cloned, Arc::clone(&original.store), None);
        copy.network = Some("staging");
        copy.clocks.skipped_ms = original.now();
        match case {
            0 => return moved(&mut original, &mut copy),
            1 => return both_write(&mut original, &mut copy),
            2 => original.write()?,
            _ => repeat_a_job(&mut original)?,
        }
        original.catch_up()?;
        older_copy(&mut original, &mut copy)
    };
    run_workload(seed, print, run, replay(seed, "offsite::default"))
}

/// A copy of a single server always gets a backup. It passes for a move if it lacks nothing.
fn single_server(cluster: &mut Cluster, is_complete: bool) -> Checked {
    cluster.size = 1;
    let mut original = production(cluster)?;
    let mut cloned = clone_volumes(original.cluster);
    if !is_complete {
        repeat_a_job(&mut original)?;
        original.catch_up()?;
    }
    let mut copy = Site::new(&mut cloned, Arc::clone(&original.store), None);
    copy.host = Some("staging");
    copy.clocks.skipped_ms = original.now();
    for is_first_start in [true, false] {
        copy.pass_days(2)?;
        if is_complete {
            check_restore_names(&original)?;
        } else {
            if is_first_start {
                check_restore_asks_until_noticed(&mut original, &mut copy)?;
            }
            check_restore_follows(&original, &copy)?;
            // A deploy does not make it the owner.
            copy.host = Some("staging, deployed again");
        }
        restart(&mut copy)?;
    }
    original.cluster.trace.count("a single server was copied");
    notice(&mut original, &mut copy)?;
    if is_complete {
        check_restore_follows(&copy, &original)?;
        original.pass_days(1)?;
        check_restore_asks(&original)?;
    }
    take_back(&mut original, &mut copy)
}

/// An older copy runs with the original's host name and path. It passes for a rollback until the idle original notices.
fn older_copy_in_place(cluster: &mut Cluster, is_disk_clone: bool) -> Checked {
    cluster.size = 1;
    let mut original = production(cluster)?;
    let mut cloned = clone_volumes(original.cluster);
    original.pass_days(1)?;
    original.take_over()?;
    let mut copy = in_place_of(&original, &mut cloned);
    if !is_disk_clone {
        copy.directory += 1;
    }
    copy.pass_days(1)?;
    check_restore_names(&original)?;
    notice(&mut original, &mut copy)?;
    check_restore_names_clone(&original, &copy)?;
    for host in ["production", "staging"] {
        copy.host = Some(host);
        restart_after(&mut copy, &original)?;
        check_restore_follows(&original, &copy)?;
        restart_after(&mut original, &copy)?;
        check_restore_follows(&original, &copy)?;
    }
    original.cluster.trace.count("an older copy ran in the original's place");
    take_back(&mut original, &mut copy)
}

/// A complete copy of the files runs with the original's host name and path. It passes for a move.
fn file_copy_on_same_host(cluster: &mut Cluster) -> Checked {
    cluster.size = 1;
    let mut original = production(cluster)?;
    let mut cloned = clone_volumes(original.cluster);
    let mut copy = Site::new(&mut cloned, Arc::clone(&original.store), None);
    copy.host = original.host;
    copy.directory += 1;
    copy.clocks.skipped_ms = original.now();
    copy.pass_days(1)?;
    check_restore_names(&original)?;
    notice(&mut original, &mut copy)?;
    original.pass_days(1)?;
    check_restore_asks(&original)?;
    copy.clocks.skipped_ms += original.now().saturating_sub(copy.now());
    restart(&mut copy)?;
    copy.pass_days(1)?;
    check_restore_follows(&copy, &original)?;
    notice(&mut original, &mut copy)?;
    original.cluster.trace.count("a file copy ran with the original's host");
    take_back(&mut original, &mut copy)
}

/// A single server is down while its complete copy runs, and then starts on `host`.
fn original_returns(cluster: &mut Cluster, host: &'static str) -> Checked {
    cluster.size = 1;
    let mut original = production(cluster)?;
    let mut cloned = clone_volumes(original.cluster);
    let mut copy = Site::new(&mut cloned, Arc::clone(&original.store), None);
    copy.host = Some("staging");
    // `original_returns_after_disk_clone` has the disk clone with a new host.
    if original.host != Some(host) {
        copy.directory += 1;
    }
    copy.clocks.skipped_ms = original.now();
    copy.pass_days(2)?;
    check_restore_names(&original)?;
    original.host = Some(host);
    original.clocks.skipped_ms = copy.now();
    // The second period is longer than points stay.
    for days in [1, 10] {
        restart(&mut original)?;
        original.pass_days(days)?;
        check_restore_follows(&original, &copy)?;
        check_shared(&mut original, true)?;
    }
    copy.clocks.skipped_ms = original.now();
    copy.pass_days(1)?;
    check_shared(&mut copy, true)?;
    check_restore_asks(&original)?;
    original.cluster.trace.count("an original returned after its copy");
    take_back(&mut original, &mut copy)
}

/// The bucket sees the events of [`snapshot_before_deploy`] with the roles exchanged, so only a takeover can decide.
fn original_returns_after_disk_clone(cluster: &mut Cluster) -> Checked {
    cluster.size = 1;
    let mut original = production(cluster)?;
    let mut cloned = clone_volumes(original.cluster);
    let mut copy = in_place_of(&original, &mut cloned);
    copy.host = Some("staging");
    copy.pass_days(1)?;
    check_restore_names(&original)?;
    original.host = Some("production, deployed again");
    restart_after(&mut original, &copy)?;
    check_restore_asks_until_noticed(&mut copy, &mut original)?;
    check_restore_follows(&copy, &original)?;
    notice(&mut original, &mut copy)?;
    original.cluster.trace.count("an original returned on a new host after its disk clone");
    take_back(&mut original, &mut copy)
}

/// An older disk starts at the same path with a new host name. It is a rollback only if the original has stopped.
fn older_disk_in_a_container(cluster: &mut Cluster, has_stopped: bool) -> Checked {
    cluster.size = 1;
    let mut original = production(cluster)?;
    let mut cloned = clone_volumes(original.cluster);
    original.host = Some("first:/data");
    restart(&mut original)?;
    original.pass_days(1)?;
    original.stop()?;
    if !has_stopped {
        restart(&mut original)?;
        original.catch_up()?;
    }
    let mut copy = in_place_of(&original, &mut cloned);
    copy.host = Some("second:/data");
    copy.pass_days(1)?;
    if has_stopped {
        copy.check_default_point()?;
        check_shared(&mut copy, false)?;
        check_last_is_kept(&original)?;
        original.cluster.trace.count("a container was rolled back");
        // It was a copy after all.
        original.host = Some("third:/data");
        restart_after(&mut original, &copy)?;
        check_restore_names_clone(&original, &copy)?;
        copy.host = Some("second, deployed again:/data");
        restart_after(&mut copy, &original)?;
    } else {
        check_restore_asks_until_noticed(&mut original, &mut copy)?;
    }
    check_restore_follows(&original, &copy)?;
    notice(&mut original, &mut copy)?;
    original.take_over()?;
    original.pass_days(1)?;
    original.stop()?;
    copy.host = Some("fourth:/data");
    restart_after(&mut copy, &original)?;
    check_restore_follows(&original, &copy)
}

/// A disk clone has the host name and path, or the addresses, of an idle original.
fn disk_clone_in_place(cluster: &mut Cluster) -> Checked {
    let mut original = production(cluster)?;
    let mut cloned = clone_volumes(original.cluster);
    let mut copy = in_place_of(&original, &mut cloned);
    copy.pass_days(1)?;
    notice(&mut original, &mut copy)?;
    check_restore_names_clone(&copy, &original)?;
    original.take_over()?;
    original.check_default_point()?;
    let status = original.step()?;
    hold(Invariant::StatusIsHonest, status.is_some_and(|status| !status.shared), || {
        "the clone is still reported after the takeover".to_owned()
    })?;
    check_shared(&mut original, false)?;
    // The takeover holds whether or not the clone lacks a write of the owner.
    for _ in 0..2 {
        copy.pass_days(1)?;
        restart_after(&mut copy, &original)?;
        notice(&mut original, &mut copy)?;
        check_restore_follows(&original, &copy)?;
        restart_after(&mut original, &copy)?;
        check_restore_follows(&original, &copy)?;
    }
    original.cluster.trace.count("a disk clone ran in the original's place");
    Ok(())
}

/// The original backs up one more write and is lost, before either server has looked for the other.
fn disk_clone_outlives_original(cluster: &mut Cluster) -> Checked {
    cluster.size = 1;
    let mut original = production(cluster)?;
    let mut cloned = clone_volumes(original.cluster);
    let mut copy = in_place_of(&original, &mut cloned);
    copy.write()?;
    copy.catch_up()?;
    original.clocks.skipped_ms += copy.now().saturating_sub(original.now());
    for site in [&mut original, &mut copy] {
        site.write()?;
        site.catch_up()?;
    }
    // The second period is longer than points stay.
    for days in [0, 9] {
        restart_after(&mut copy, &original)?;
        copy.pass_days(days)?;
        check_restore_names_clone(&copy, &original)?;
        check_shared(&mut copy, true)?;
    }
    original.cluster.trace.count("a disk clone outlived its original");
    original.check_bucket()
}

/// A single server or a cluster that has a backup.
fn production(cluster: &mut Cluster) -> Checked<Site<'_>> {
    let is_single = cluster.size == 1;
    shop::set_up(cluster)?;
    let mut site = Site::new(cluster, Arc::default(), None);
    site.host = is_single.then_some("production");
    site.network = (!is_single).then_some("production");
    site.pass_days(1)?;
    Ok(site)
}

/// A site with the bucket, the time and the whole identity of `original`.
fn in_place_of<'a>(original: &Site<'_>, cluster: &'a mut Cluster) -> Site<'a> {
    let mut site = Site::new(cluster, Arc::clone(&original.store), None);
    site.host = original.host;
    site.network = original.network;
    site.clocks.skipped_ms = original.now();
    site
}

/// Restarts a site and backs up a write, later than anything that `other` has done.
fn restart_after(site: &mut Site<'_>, other: &Site<'_>) -> Checked {
    site.clocks.skipped_ms += other.now().saturating_sub(site.now());
    restart(site)?;
    site.pass_days(1)
}

/// As [`check_restore_follows`], where a marker may have been added to the other's point since it was written.
fn check_restore_names_clone(taken: &Site<'_>, other: &Site<'_>) -> Checked {
    taken.check_default_point()?;
    let others = other_writers(&taken.points(), &taken.newest());
    let is_named = matches!(others[..], [point] if point.id() == other.newest().id());
    hold(Invariant::CopyStaysApart, is_named, || format!("a restore names {others:?}"))
}

/// A snapshot has every write that a single server had before a deploy, and starts after that deploy.
fn snapshot_before_deploy(cluster: &mut Cluster, is_disk_clone: bool) -> Checked {
    cluster.size = 1;
    let mut original = production(cluster)?;
    let mut cloned = clone_volumes(original.cluster);
    original.host = Some("production, deployed again");
    restart(&mut original)?;
    original.pass_days(1)?;
    let mut copy = Site::new(&mut cloned, Arc::clone(&original.store), None);
    if !is_disk_clone {
        copy.directory += 1;
    }
    copy.clocks.skipped_ms = original.now();
    copy.host = Some("staging");
    for is_first_start in [true, false] {
        copy.pass_days(1)?;
        if is_disk_clone && is_first_start {
            check_restore_asks_until_noticed(&mut original, &mut copy)?;
        }
        check_restore_follows(&original, &copy)?;
        copy.host = Some("staging, deployed again");
        restart(&mut copy)?;
    }
    original.cluster.trace.count("a snapshot from before a deploy ran");
    notice(&mut original, &mut copy)?;
    take_back(&mut original, &mut copy)
}

/// A restore that was meant as a test runs with the settings of production.
fn test_restore(cluster: &mut Cluster) -> Checked {
    let mut original = production(cluster)?;
    let disk = original.restored_disk(original.newest())?;
    disk.power_loss();
    original.pass_days(1)?;
    let mut restored = server_on(disk, original.cluster.random.next_u64());
    let mut copy = Site::new(&mut restored, Arc::clone(&original.store), None);
    copy.host = Some("staging");
    copy.clocks.skipped_ms = original.now();
    copy.pass_days(1)?;
    // So far it is a real restore.
    copy.check_default_point()?;
    check_restore_names(&original)?;
    notice(&mut original, &mut copy)?;
    check_restore_follows(&copy, &original)?;
    restart(&mut copy)?;
    copy.pass_days(1)?;
    check_restore_follows(&copy, &original)?;
    original.clocks.skipped_ms += copy.now().saturating_sub(original.now());
    original.pass_days(1)?;
    check_restore_asks(&original)?;
    original.cluster.trace.count("a test restore ran beside its original");
    take_back(&mut original, &mut copy)
}

/// Both report the other within a minute, without a write.
fn notice(original: &mut Site<'_>, copy: &mut Site<'_>) -> Checked {
    copy.catch_up()?;
    original.clocks.skipped_ms += copy.now().saturating_sub(original.now());
    check_shared(original, true)?;
    check_shared(copy, true)
}

/// An older disk clone may be a rollback after a crash, until the idle owner shows within a minute that it runs.
fn check_restore_asks_until_noticed(owner: &mut Site<'_>, clone: &mut Site<'_>) -> Checked {
    check_restore_asks(owner)?;
    notice(owner, clone)?;
    owner.check_default_point()?;
    // The clone's later writes do not raise the question again.
    clone.pass_days(1)?;
    owner.check_default_point()
}

fn check_shared(site: &mut Site<'_>, expected: bool) -> Checked {
    site.clocks.skipped_ms += 60_000;
    site.step()?;
    site.catch_up()?;
    let status = site.step()?;
    let is_right = status.as_ref().is_some_and(|status| status.shared == expected);
    hold(Invariant::StatusIsHonest, is_right, || format!("shared should be {expected}: {status:?}"))
}

/// After a takeover a restore returns the original's data, even if the copy goes on.
fn take_back(original: &mut Site<'_>, copy: &mut Site<'_>) -> Checked {
    original.take_over()?;
    original.check_default_point()?;
    check_shared(original, false)?;
    restart(copy)?;
    copy.pass_days(1)?;
    notice(original, copy)?;
    check_restore_follows(original, copy)?;
    original.check_bucket()?;
    copy.check_bucket()
}

/// A restore takes the owner's newest point, and names that of the other.
fn check_restore_follows(owner: &Site<'_>, other: &Site<'_>) -> Checked {
    owner.check_default_point()?;
    let others = other_writers(&owner.points(), &owner.newest());
    hold(Invariant::CopyStaysApart, others == [other.newest()], || format!("a restore names {others:?}"))
}

/// A restore that takes the copy's point names the original's last one, and no other.
fn check_restore_names(original: &Site<'_>) -> Checked {
    let points = original.points();
    let changes = choose(&points, None).and_then(|chosen| line_changes(&original.view(), &points, &chosen));
    let is_named = matches!(changes.as_deref(), Ok([change]) if change.last.id() == original.newest().id());
    hold(Invariant::CopyStaysApart, is_named, || format!("a restore reports {changes:?}"))
}

fn clone_volumes(original: &mut Cluster) -> Cluster {
    let mut copy = Cluster::new(original.random.next_u64(), false);
    copy.size = original.size;
    for (node, disk) in &original.disks {
        let disk = disk.fork(original.random.next_u64());
        disk.power_loss();
        copy.disks.insert(*node, disk);
        copy.schedule.after(0, Event::Start(*node));
    }
    copy
}

/// Writes to the spool alone.
fn repeat_a_job(site: &mut Site<'_>) -> Checked {
    let Some(&Item::Order(_, number)) = site.shop.acknowledged.first() else {
        unreachable!("the shop has had an order")
    };
    site.cluster.trace.count("only a queue was written to");
    site.shop.send_job(site.cluster, number);
    site.run_for(1_000)
}

fn restart(site: &mut Site<'_>) -> Checked {
    for node in site.cluster.shuffled_nodes() {
        site.cluster.crash(node, true, 1);
    }
    site.write()?;
    site.run_for(5_000)
}

/// The original is down for longer than points stay. Only its last is kept, from which it resumes.
fn moved(original: &mut Site<'_>, copy: &mut Site<'_>) -> Checked {
    copy.pass_days(1)?;
    copy.check_default_point()?;
    restart(copy)?;
    copy.pass_days(10)?;
    copy.check_default_point()?;
    hold(Invariant::NothingStaysPending, !is_among(&original.newest(), &copy.points()), || {
        "the points before a move do not expire".to_owned()
    })?;
    check_last_is_kept(original)?;
    check_restore_names(original)?;
    restart(original)?;
    original.catch_up()?;
    check_restore_asks(original)
}

fn check_restore_asks(site: &Site<'_>) -> Checked {
    let chosen = choose(&site.points(), None);
    hold(Invariant::CopyStaysApart, matches!(chosen, Err(Error::Ambiguous(_))), || format!("chose {chosen:?}"))
}

/// The copy lacks nothing at its start. No restart of either lets a restore choose by itself.
fn both_write<'a>(original: &mut Site<'a>, copy: &mut Site<'a>) -> Checked {
    copy.pass_days(1)?;
    check_restore_names(original)?;
    // The original notices within a minute, without a write.
    original.clocks.skipped_ms += 60_000;
    let status = original.step()?;
    hold(Invariant::StatusIsHonest, status.is_some_and(|status| status.shared), || {
        "the copy is not reported".to_owned()
    })?;
    original.catch_up()?;
    check_restore_asks(original)?;
    original.pass_days(2)?;
    for (site, days) in [(&mut *copy, 10), (&mut *original, 1)] {
        restart(site)?;
        site.pass_days(days)?;
        check_restore_asks(site)?;
    }
    original.cluster.trace.count("a restore asked for the line");
    take_over(original, copy)
}

/// The copy outgrows the original's logs and terms before it first looks at the bucket.
fn older_copy(original: &mut Site<'_>, copy: &mut Site<'_>) -> Checked {
    copy.write()?;
    for _ in 0..2 {
        restart(copy)?;
        let mut error = None;
        for _ in 0..5 {
            copy.run_for(500)?;
            error = copy.step()?.and_then(|status| status.error);
        }
        hold(Invariant::CopyStaysApart, copy.written.is_empty(), || "a copy wrote a point".to_owned())?;
        hold(Invariant::StatusIsHonest, error.is_some(), || "a copy has no backup, and does not say so".to_owned())?;
        original.check_default_point()?;
    }
    take_over(copy, original)
}

fn take_over(owner: &mut Site<'_>, replaced: &mut Site<'_>) -> Checked {
    owner.take_over()?;
    owner.check_default_point()?;
    restart(owner)?;
    owner.pass_days(10)?;
    owner.check_default_point()?;
    restart(replaced)?;
    for _ in 0..5 {
        replaced.run_for(500)?;
        replaced.step()?;
    }
    owner.check_default_point()?;
    check_last_is_kept(replaced)
}

fn check_last_is_kept(replaced: &Site<'_>) -> Checked {
    let last = replaced.newest();
    let is_kept = replaced.points().iter().any(|point| point.kind == Kind::Kept && point.id() == last.id());
    hold(Invariant::BackupIsKept, is_kept, || format!("{last} is gone"))?;
    replaced.check_bucket()
}

//! The scenarios with forks, a PDS, offloading and a slow bucket.

use super::extras::{Content, read_stream, verify_pds};
use super::shop::{self, Item, PATHS};
use super::site::{Site, open, server_on};
use crate::cluster::faults::{heal, shut_down};
use crate::cluster::object_store::ObjectStore;
use crate::cluster::recovery::CONTENT_TYPE;
use crate::cluster::world::{DATA, STREAM_GROUPS};
use crate::invariants::{Checked, Invariant, hold};
use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{Incarnation, Random as _};
use highwater_disk::{Disk, SimDisk};
use highwater_node::ColdOptions;
use highwater_node::api::route::group_of;
use highwater_node::backup::{Outcome, RestoreOptions, restore_from};
use highwater_node::offsite::{Backup, Error};
use highwater_node::shard::Answer;
use highwater_stream::{Append, Create, Operation};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

const ARCHIVE: &str = "b/archive";
const APPEND_BYTES: u64 = 48 << 10;

/// Writes a stream that is large enough to be offloaded.
fn write_archive(site: &mut Site<'_>, appends: u8) -> Checked {
    let create =
        Operation::Create(Create::plain(CONTENT_TYPE, Incarnation::issue(&mut site.cluster.random), Bytes::new()));
    let append = |byte| Operation::Append(Append::plain(CONTENT_TYPE, vec![byte; APPEND_BYTES as usize].into()));
    for operation in [create].into_iter().chain((0..appends).map(append)) {
        let input = |token| shop::write(token, ARCHIVE, operation.clone());
        let accept = |_: &_, answer| matches!(answer, Answer::Write(Ok(_))).then_some(());
        site.cluster.call(&mut site.shop, group_of(ARCHIVE, STREAM_GROUPS).0, input, accept)?;
        site.run_for(200)?;
    }
    Ok(())
}

/// Rounds while orders, forks and records are written.
fn busy_rounds(site: &mut Site<'_>, rounds: u32) -> Checked {
    for _ in 0..rounds {
        site.write()?;
        site.clocks.skipped_ms += 1_000;
        site.step()?;
    }
    site.catch_up()
}

fn restore(backup: Result<Backup, Error>, disk: &SimDisk, options: &RestoreOptions) -> Checked<Outcome> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let restored = backup.and_then(|mut backup| {
        backup.workers = 1;
        Ok(restore_from(&backup, &disk, Path::new(DATA), options, &mut SplitMix::new(7), &mut |_, _| {})?)
    });
    restored.map_err(|error| Invariant::BackupRestores.violation(error.to_string()))
}

/// Each node restarts. Transferring all data would take 100 s, and the backup may need a tenth of that each time.
pub(super) fn rolling_restart(site: &mut Site<'_>) -> Checked {
    write_archive(site, 40)?;
    // The uploader dies at the end of its first large round.
    site.store.state().refuses_manifest = true;
    for _ in 0..30 {
        if site.store.state().refuses_manifest {
            site.run_for(1_000)?;
            site.step()?;
        }
    }
    site.uploaders.clear();
    site.store.state().bytes_per_second = Some(40 * APPEND_BYTES / 100);
    catch_up_quickly(site)?;
    busy_rounds(site, 4)?;
    for node in 1..=3 {
        if site.cluster.chance(50) {
            shut_down(site.cluster, &mut site.shop, node)?;
        }
        site.cluster.crash(node, true, 5_000);
        site.run_for(4_000)?;
        catch_up_quickly(site)?;
        heal(site.cluster, &mut site.shop)?;
        busy_rounds(site, 1)?;
    }
    offloaded_restore(site)
}

fn catch_up_quickly(site: &mut Site<'_>) -> Checked {
    let before_ms = site.store.state().busy_ms;
    site.catch_up()?;
    let busy_ms = site.store.state().busy_ms - before_ms;
    hold(Invariant::NothingStaysPending, busy_ms < 10_000, || format!("an election took {busy_ms} ms of transfers"))
}

/// A restore that offloads loses power, and continues.
fn offloaded_restore(site: &mut Site<'_>) -> Checked {
    let cold = ColdOptions { local_bytes_max: 0, ..ColdOptions::new(Arc::new(ObjectStore::new(1))) };
    let options = RestoreOptions { cold: Some(cold), ..RestoreOptions::default() };
    let disk = SimDisk::new(site.cluster.random.next_u64());
    disk.stop_at(site.cluster.between(20..120));
    drop(restore(open(&site.view(), site.newest()), &disk, &options));
    disk.power_loss();
    disk.clear_faults();
    if !disk.exists(&Path::new(DATA).join("cluster")).unwrap_or(false) {
        restore(open(&site.view(), site.newest()), &disk, &options)?;
    }
    disk.power_loss();
    if disk.files().into_iter().any(|(path, _)| path.extension().is_some_and(|extension| extension == "cold")) {
        site.cluster.trace.count("restore offloaded");
    }
    let faults = verify_pds(site.cluster, &disk)?.faults;
    hold(Invariant::BackupRestores, faults.is_empty(), || format!("{faults:?}"))?;
    let mut server = server_on(disk, 1);
    server.config.cold = options.cold;
    let expected = read_stream(&mut server_on(site.restored_disk(site.newest())?, 1), ARCHIVE)?;
    let is_whole = matches!(expected, Content::Bytes(_)) && read_stream(&mut server, ARCHIVE)? == expected;
    hold(Invariant::BackupRestores, is_whole, || "the offloaded stream differs".to_owned())
}

/// Each object in turn is deleted, truncated or has a bit flipped. A restore returns exactly what it does not name.
pub(super) fn each_object_damaged(site: &mut Site<'_>) -> Checked {
    write_archive(site, 8)?;
    busy_rounds(site, 3)?;
    let disk = site.restored_disk(site.newest())?;
    let pds = verify_pds(site.cluster, &disk)?;
    let mut server = server_on(disk, 1);
    let forks = site.shop.extras.iter().flat_map(|extras| extras.forks.clone());
    let mut streams = Vec::new();
    for path in PATHS.into_iter().chain([ARCHIVE]).map(str::to_owned).chain(forks) {
        streams.push((read_stream(&mut server, &path)?, path));
    }
    let intact = Intact { streams, jobs: shop::jobs(&mut server)?, pds };
    let point = site.newest();
    let objects = site.store.state().objects.clone();
    for (name, object) in &objects {
        let at = site.cluster.random.below(object.len() as u64) as usize;
        let mut flipped = object.to_vec();
        flipped[at] ^= 1;
        for damaged in [Some(flipped.into()), Some(object.slice(..at)), None] {
            site.store.state().objects.remove(name);
            site.store.state().objects.extend(damaged.map(|bytes| (name.clone(), bytes)));
            let disk = SimDisk::new(1);
            let options = RestoreOptions { except_damaged: true, ..RestoreOptions::default() };
            let outcome = restore(Backup::salvage(&site.view(), point), &disk, &options)?;
            let checked = intact.compare(site, disk, &outcome);
            checked.map_err(|violation| {
                Invariant::BackupRestores.violation(format!("{name}: {}: {:?}", violation.seen, outcome.findings))
            })?;
        }
        site.store.state().objects.insert(name.clone(), object.clone());
    }
    Ok(())
}

/// What an undamaged backup restores.
struct Intact {
    streams: Vec<(Content, String)>,
    jobs: BTreeSet<Item>,
    pds: highwater_host::Verified,
}

impl Intact {
    fn compare(&self, site: &mut Site<'_>, disk: SimDisk, outcome: &Outcome) -> Checked {
        let losses = &outcome.findings.losses;
        let is_named = |name: &str| losses.iter().any(|loss| loss.name == name);
        let same =
            |what: &str, is_same| hold(Invariant::BackupRestores, is_same, || format!("{what} is not as reported"));
        disk.power_loss();
        if !is_named("pds") && losses.iter().all(|loss| loss.kind != "pds") {
            same("the PDS", verify_pds(site.cluster, &disk)? == self.pds)?;
        }
        let mut server = server_on(disk, 1);
        server.tampered.insert(1);
        for (content, path) in &self.streams {
            if is_named(&format!("g{}", group_of(path, STREAM_GROUPS).0)) {
                site.cluster.trace.count("older copy restored");
            } else if !is_named(path) {
                same(path, read_stream(&mut server, path)? == *content)?;
            } else if outcome.contents.absent.is_empty() {
                site.cluster.trace.count("lost stream named");
                same(path, read_stream(&mut server, path)? == Content::Unreadable)?;
            }
        }
        same("the queue", ["q", "s1", "control"].into_iter().any(is_named) || shop::jobs(&mut server)? == self.jobs)
    }
}

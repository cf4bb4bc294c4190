//! Chaos tests: clients record a real cluster's responses while faults are injected, and checkers then compare these
//! histories with the guarantees.
//!
//! `streams`, `queues`, `sqs`, `databases` and `pds` each hold one workload and its checker.

mod clients;
mod databases;
mod disk;
mod faults;
mod honesty;
mod linearizability;
mod pds;
mod queues;
mod sqs;
mod streams;
mod upgrade;

use crate::fixture::folder;
use crate::lab::Lab;
use crate::shim::Injected;
use clients::{Clients, Outcome, Response};
use faults::{FAULTS, Injector};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

/// The workloads that run besides streams, a queue and a database. Both need this release on every node.
#[derive(Default)]
struct Extras {
    sqs: bool,
    pds: bool,
}

/// Runs the workloads during `disturb`, and checks their histories. Returns the writes that were not acknowledged.
fn check_during(folder: &Path, lab: &Lab, extras: Extras, disturb: impl FnOnce(&Clients)) -> Vec<Response> {
    let clients = &Clients::new(&lab.urls);
    streams::create(clients);
    queues::create(clients);
    let owner = databases::create(clients, folder);
    lab.healthy();
    let accounts = extras.pds.then(|| pds::create(clients));
    if extras.sqs {
        sqs::create(clients);
    }
    let (streams, queues, databases, sqs, pds) = scope(|scope| {
        let pds = accounts.as_ref().map(|accounts| scope.spawn(|| pds::run(clients, accounts)));
        let sqs = extras.sqs.then(|| scope.spawn(|| sqs::run(clients)));
        let streams = scope.spawn(|| streams::run(clients));
        let queues = scope.spawn(|| queues::run(clients));
        let databases = scope.spawn(|| databases::run(clients, folder, owner));
        let disturbed = catch_unwind(AssertUnwindSafe(|| disturb(clients)));
        clients.stop();
        disturbed.unwrap_or_else(|panic| resume_unwind(panic));
        let sqs = sqs.map(|sqs| sqs.join().expect("sqs"));
        let pds = pds.map(|pds| pds.join().expect("pds"));
        let databases = databases.join().expect("databases");
        (streams.join().expect("streams"), queues.join().expect("queues"), databases, sqs, pds)
    });
    println!("{}\n{}\n{}", streams.summary(), queues.summary(), databases::summary(&databases));
    let mut violations = [streams.check(), queues.check(), databases::check(&databases)].concat();
    violations.extend(streams.check_linearizable());
    if let Some(sqs) = sqs {
        println!("{}", sqs.summary());
        violations.extend(sqs.check());
    }
    if let Some(pds) = &pds {
        println!("{}", pds.summary());
        violations.extend(pds.check());
    }
    println!("{} violations", violations.len());
    assert!(violations.is_empty(), "{:#?}", &violations[..violations.len().min(20)]);
    for node in 1..=3 {
        let log = std::fs::read_to_string(lab.data(node).with_extension("log")).expect("the node's log");
        assert!(!log.contains("panicked"), "node {node} panicked");
    }
    let pds_writes = pds.iter().flat_map(|pds| &pds.writes).map(|write| &write.response);
    let writes = streams.appends.iter().map(|append| &append.response).chain(queues.writes()).chain(pds_writes);
    writes.filter(|write| write.outcome() != Outcome::Acknowledged).cloned().collect()
}

/// Injects each fault once, and then random ones until `HIGHWATER_CHAOS_MINUTES` have passed. During two faults of
/// three, one clock is also five days ahead.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn histories_hold_under_faults() {
    let minutes = std::env::var("HIGHWATER_CHAOS_MINUTES").map_or(0, |text| text.parse().expect("whole minutes"));
    if minutes > 0 {
        honesty::status_agrees_with_clients();
    }
    let folder = folder();
    let lab = Lab::with_shim(folder.path());
    let (mut injector, began) = (Injector::new(&lab), Instant::now());
    check_during(folder.path(), &lab, Extras { sqs: true, pds: true }, |clients| {
        let skewed = clients::below(3) as u64 + 1;
        // The full disk, which is last, costs the most and comes a third as often as the others.
        let random = std::iter::repeat_with(|| FAULTS[clients::below(FAULTS.len() * 3 - 2) / 3]);
        let random = random.take_while(|_| began.elapsed().as_secs() < minutes * 60);
        for (round, fault) in FAULTS.into_iter().chain(random).enumerate() {
            let (node, seconds) = (injector.victim(round), began.elapsed().as_secs());
            // Always the same node's clock, because two wrong clocks of three are a majority.
            let clock = (round % 3 > 0).then(|| Injected::clock_ahead(&lab.data(skewed)));
            let second = if clock.is_some() { format!(", clock ahead on node {skewed}") } else { String::new() };
            println!(
                "{seconds:>5} s, {} requests: fault {}, {fault:?} on node {node}{second}",
                clients.requests(),
                round + 1
            );
            let millis = if round < FAULTS.len() { 2_500 } else { 200 + clients::below(6_000) };
            injector.inject(clients, fault, node, Duration::from_millis(millis as u64));
            lab.healthy();
            sleep(Duration::from_millis(millis as u64 / 3));
        }
    });
}

/// Clients leave a node before it stops, as a load balancer would. Its leaders and primaries must hand over unnoticed.
/// With `HIGHWATER_PREVIOUS_RELEASE`, the restarts upgrade a cluster of that executable.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_rolling_restart_fails_no_write() {
    if let Some(previous) = std::env::var_os("HIGHWATER_PREVIOUS_RELEASE") {
        return upgrade::check(Path::new(&previous));
    }
    let folder = folder();
    let lab = Lab::start(folder.path());
    let failed = check_during(folder.path(), &lab, Extras { sqs: false, pds: true }, |clients| {
        for node in 1..=3 {
            sleep(Duration::from_secs(1));
            clients.avoid(Some(node));
            lab.act("stop", node);
            lab.act("start", node);
            lab.healthy();
            clients.avoid(None);
        }
    });
    assert!(failed.is_empty(), "{failed:#?}");
}

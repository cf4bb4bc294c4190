//! Three nodes beside three of Ursula, another replicated stream server. Each writer connects to its stream's leader.

use super::{appends, leaders, requests};
use crate::cell::Row;
use crate::daemon::{Daemon, block_on, retry};
use crate::load::{self, Client, Until};
use crate::nodes::{Nodes, Setup};
use crate::peers::ursula;
use crate::process::peak_mib;
use crate::wire::Wire;
use anyhow::{Context as _, Result};
use std::net::SocketAddr;
use std::time::Duration;

const STREAMS: usize = 256;
const APPEND_BYTES: usize = 256;
/// The name of each load, its writers, and the streams that they share.
const LOADS: [(&str, usize, usize); 4] =
    [("1 writer", 1, 1), ("64 writers", 64, 64), ("256 writers", 256, 256), ("one stream, 64 writers", 64, 1)];
const FAILOVER_WRITERS: usize = 64;
/// How long the writers run before a node is killed.
const LEAD: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_millis(10);

struct Figures {
    per_second: Vec<f64>,
    peak_mib: f64,
    gap_s: f64,
}

/// A running cluster, with an append to each stream and the address of its leader.
struct Side<'a> {
    nodes: &'a mut [Daemon],
    appends: Vec<Vec<u8>>,
    leaders: Vec<SocketAddr>,
}

pub fn synced(setup: Setup) -> Result<Vec<Row>> {
    compare(setup, "always", 5.0, "≥ 5")
}

pub fn unsynced(setup: Setup) -> Result<Vec<Row>> {
    compare(setup, "never", 1.0, "≥ 1")
}

fn compare(setup: Setup, fsync: &str, least: f64, target: &'static str) -> Result<Vec<Row>> {
    let (ours, theirs) = (highwater(setup)?, peer(setup, fsync));
    let mut rows = Vec::new();
    for (number, (name, ..)) in LOADS.iter().enumerate() {
        let rate = theirs.as_ref().map(|it| it.per_second[number]).map_err(|error| anyhow::anyhow!("{error}"));
        rows.push(Row::measured(format!("highwater, {name}"), ours.per_second[number], "/s"));
        rows.extend(Row::against(&format!("Ursula, {name}"), ours.per_second[number], rate, least, target));
    }
    for (side, figures) in [("highwater", Some(&ours)), ("Ursula", theirs.as_ref().ok())] {
        let Some(figures) = figures else { continue };
        rows.push(Row::measured(format!("{side}, highest peak of a node"), figures.peak_mib, "MiB"));
        rows.push(Row::measured(format!("{side}, longest gap after a kill"), figures.gap_s, "s"));
    }
    Ok(rows)
}

fn highwater(setup: Setup) -> Result<Figures> {
    let mut nodes = Nodes::start(setup, 3)?;
    let appends = appends(&nodes.subject(0), STREAMS, APPEND_BYTES)?;
    let leaders = Vec::from_iter(leaders(&nodes, STREAMS)?.into_iter().map(|node| nodes.all[node].address));
    Side { nodes: &mut nodes.all, appends, leaders }.measure(setup)
}

fn peer(setup: Setup, fsync: &str) -> Result<Figures> {
    let (mut nodes, subject) = ursula::start(setup.directory, fsync)?;
    let create = |number| retry(|| block_on(ursula::create(&nodes, &subject, &format!("s{number}"))));
    let leaders = (0..STREAMS).map(create).collect::<Result<_>>()?;
    Side { nodes: &mut nodes, appends: requests(&subject, STREAMS, APPEND_BYTES), leaders }.measure(setup)
}

impl Side<'_> {
    fn measure(mut self, setup: Setup) -> Result<Figures> {
        // Not measured, because leaders move after a start.
        load::drive(&self.leaders, self.writers(STREAMS, STREAMS), setup.timed())?;
        let mut per_second = Vec::new();
        for (_, writers, streams) in LOADS {
            let report = load::drive(&self.leaders[..streams], self.writers(writers, streams), setup.timed())?;
            per_second.push(report.per_second);
        }
        let peaks = self.nodes.iter().map(|node| peak_mib(node.pid())).collect::<Result<Vec<_>>>()?;
        Ok(Figures { per_second, peak_mib: peaks.into_iter().fold(0.0, f64::max), gap_s: self.gap_after_kill(setup)? })
    }

    fn writers(&self, count: usize, streams: usize) -> Vec<Writer> {
        let nodes = Vec::from_iter(self.nodes.iter().map(|node| node.address));
        let writer = |append: &Vec<u8>| Writer { append: append.clone(), nodes: nodes.clone(), attempts: 0 };
        Vec::from_iter(self.appends[..streams].iter().cycle().take(count).map(writer))
    }

    /// Kills the node that led the first stream at the start.
    fn gap_after_kill(&mut self, setup: Setup) -> Result<f64> {
        let writers = self.writers(FAILOVER_WRITERS, FAILOVER_WRITERS);
        let victim = self.nodes.iter_mut().find(|node| node.address == self.leaders[0]).context("no leader")?;
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(LEAD);
                victim.kill();
            });
            Ok(load::drive(&self.leaders, writers, Until::Elapsed(LEAD + setup.duration))?.latency_us.max / 1e6)
        })
    }
}

/// Tries the nodes in turn after any failure, which includes Ursula's redirect to the leader.
struct Writer {
    append: Vec<u8>,
    nodes: Vec<SocketAddr>,
    attempts: usize,
}

impl Client for Writer {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        while wire.round_trip(&self.append).await.is_err() {
            tokio::time::sleep(RETRY).await;
            self.attempts += 1;
            if let Ok(next) = Wire::connect(self.nodes[self.attempts % self.nodes.len()]).await {
                *wire = next;
            }
        }
        Ok(())
    }
}

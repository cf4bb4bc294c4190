//! Benchmarks the cost of an append to a random stream, at 100,000 and at 1,000,000 streams.

use crate::cell::Row;
use crate::load::{self, Client, Until};
use crate::nodes::{Nodes, PREFIX, Setup, Workload};
use crate::process::{Usage, thread_bytes_written};
use crate::subject::request;
use crate::wire::Wire;
use anyhow::Result;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;

pub const TABLE: [Workload; 1] = [("growth", crate::appends::SYNCED, growth)];

const WRITERS: usize = 250;

/// Enough for each group to rewrite its index at a million streams.
const APPENDS: usize = 1_500_000;

/// The two servers alternate, so that noise affects both equally.
const ROUNDS: usize = 30;

/// Sends requests with the given HTTP method and body size to the streams whose numbers the iterator yields.
struct Writer<I>(&'static str, usize, I);

impl<I: Iterator<Item = u64> + Send + 'static> Client for Writer<I> {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        let Self(method, bytes, streams) = self;
        let path = format!("{PREFIX}/{}", streams.next().unwrap_or_default());
        wire.round_trip(&request(method, &path, "Content-Type: text/plain\r\n", &vec![b'x'; *bytes])).await.map(drop)
    }
}

fn start(setup: Setup<'_>, streams: usize) -> Result<(Nodes<'_>, u64)> {
    let (nodes, streams) = (Nodes::start(setup, 1)?, setup.scaled(streams));
    eprintln!("creating {streams} streams");
    let creators = (0..WRITERS as u64).map(|first| Writer("PUT", 0, (first..).step_by(WRITERS)));
    load::drive(&nodes.addresses(), creators.collect(), Until::Operations(streams / WRITERS))?;
    Ok((nodes, streams as u64))
}

/// The server's CPU time, and the bytes that its checkpoints wrote.
fn used(nodes: &Nodes) -> Result<[u64; 2]> {
    let pid = nodes.all[0].pid();
    Ok([Usage::of(pid)?.cpu_us, thread_bytes_written(pid, "checkpointer")?])
}

fn growth(setup: Setup<'_>) -> Result<Vec<Row>> {
    let servers = [start(setup, 100_000)?, start(setup, 1_000_000)?];
    let (before, mut elapsed_us) = ([used(&servers[0].0)?, used(&servers[1].0)?], [0.0; 2]);
    let (each, mut seeds) = (setup.scaled(APPENDS) / ROUNDS / WRITERS, SplitMix::new(0));
    for round in 1..=ROUNDS {
        eprintln!("appending, round {round} of {ROUNDS}");
        for (&(ref nodes, streams), elapsed_us) in servers.iter().zip(&mut elapsed_us) {
            let writers = (0..WRITERS)
                .map(|_| SplitMix::new(seeds.next_u64()))
                .map(|mut random| Writer("POST", 256, std::iter::repeat_with(move || random.below(streams))));
            let report = load::drive(&nodes.addresses(), writers.collect(), Until::Operations(each))?;
            *elapsed_us += 1e6 / report.per_second / ROUNDS as f64;
        }
    }
    let costs = |server: usize| {
        let after = used(&servers[server].0)?;
        let [cpu_us, bytes] =
            [0, 1].map(|at| (after[at] - before[server][at]) as f64 / (each * ROUNDS * WRITERS) as f64);
        anyhow::Ok([cpu_us, elapsed_us[server], bytes])
    };
    let (few, many) = (costs(0)?, costs(1)?);
    let results =
        [("server CPU", "µs"), ("elapsed time", "µs"), ("checkpoint bytes", "B")].into_iter().zip(few).zip(many);
    let rows = results.flat_map(|(((what, unit), few), many)| {
        [
            Row::measured(format!("{what} per append, {} streams", setup.scaled(100_000)), few, unit),
            Row::measured("with ten times as many", many, unit),
            Row::at_most("ratio", many / few, 1.5, "≤ 1.5"),
        ]
    });
    Ok(rows.collect())
}

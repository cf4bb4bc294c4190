//! The cost of an append to a random stream, at 100,000 and at 1,000,000 streams.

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

/// Sends one method to the streams that an iterator names.
struct Writer<I>(&'static str, usize, I);

impl<I: Iterator<Item = u64> + Send + 'static> Client for Writer<I> {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        let Self(method, bytes, streams) = self;
        let path = format!("{PREFIX}/{}", streams.next().unwrap_or_default());
        wire.ask(&request(method, &path, "Content-Type: text/plain\r\n", &vec![b'x'; *bytes])).await.map(drop)
    }
}

/// Per append: the server's CPU time, the elapsed time, and the bytes that checkpoints wrote.
fn costs(setup: Setup<'_>, streams: usize) -> Result<[f64; 3]> {
    let (nodes, streams) = (Nodes::start(setup, 1)?, setup.scaled(streams));
    eprintln!("creating {streams} streams");
    let creators = (0..WRITERS as u64).map(|first| Writer("PUT", 0, (first..).step_by(WRITERS)));
    load::drive(&nodes.addresses(), creators.collect(), Until::Operations(streams / WRITERS))?;
    eprintln!("appending");
    let pid = nodes.all[0].pid();
    let used = || anyhow::Ok((Usage::of(pid)?.cpu_us, thread_bytes_written(pid, "checkpointer")?));
    let writers = (0..WRITERS as u64)
        .map(SplitMix::new)
        .map(|mut random| Writer("POST", 256, std::iter::repeat_with(move || random.below(streams as u64))));
    let before = used()?;
    let report =
        load::drive(&nodes.addresses(), writers.collect(), Until::Operations(setup.scaled(APPENDS) / WRITERS))?;
    let (after, count) = (used()?, report.latency_us.count as f64);
    Ok([(after.0 - before.0) as f64 / count, 1e6 / report.per_second, (after.1 - before.1) as f64 / count])
}

fn growth(setup: Setup<'_>) -> Result<Vec<Row>> {
    let (few, many) = (costs(setup, 100_000)?, costs(setup, 1_000_000)?);
    let figures =
        [("server CPU", "µs"), ("elapsed time", "µs"), ("checkpoint bytes", "B")].into_iter().zip(few).zip(many);
    let rows = figures.flat_map(|(((what, unit), few), many)| {
        [
            Row::figure(format!("{what} per append, {} streams", setup.scaled(100_000)), few, unit),
            Row::figure("with ten times as many", many, unit),
            Row::at_most("ratio", many / few, 1.5, "≤ 1.5"),
        ]
    });
    Ok(rows.collect())
}

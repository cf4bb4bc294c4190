//! Benchmarks how long other streams wait while one stream stores, publishes and frees very many chunks.

use crate::cell::Row;
use crate::load::{self, Client, Until};
use crate::nodes::{Nodes, PREFIX, Retry, Setup, Workload};
use crate::subject::request;
use crate::wire::Wire;
use anyhow::{Context as _, Result, anyhow};
use data_encoding::HEXLOWER;
use highwater_base::Digest;
use highwater_node::api::route::group_of;
use highwater_node::{Config, SnapshotHasher};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

pub const TABLE: [Workload; 3] = [
    ("320,000 chunks, one node", crate::appends::SYNCED, |setup| measure(setup, 320_000, 1)),
    ("524,288 chunks, one node", crate::appends::SYNCED, |setup| measure(setup, 524_288, 1)),
    ("320,000 chunks, three nodes", "synced on a majority", |setup| measure(setup, 320_000, 3)),
];

const WRITERS: usize = 64;
const READS: usize = 100;
const TEXT: &str = "Content-Type: text/plain\r\n";

fn chunk(number: usize) -> Vec<u8> {
    format!("{number:0300}").into_bytes()
}

fn chunk_id(number: usize) -> Vec<u8> {
    Digest::of(&chunk(number)).0[..16].to_vec()
}

fn chunk_path(number: usize) -> String {
    format!("{PREFIX}/catalog/snapshot/chunks?id={}", HEXLOWER.encode(&chunk_id(number)))
}

/// Uploads every [`WRITERS`]th chunk, from this number on.
struct Uploader(usize);

impl Client for Uploader {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        let upload = request("PUT", &chunk_path(self.0), "", &chunk(self.0));
        self.0 += WRITERS;
        Retry(upload).exchange(wire).await
    }
}

/// A request that replaces the previous version of the manifest, and lists these chunks.
fn manifest(version: u8, chunks: Range<usize>) -> Vec<u8> {
    let mut path = format!("{PREFIX}/catalog/snapshot/manifest?offset=0&chunks={}", chunks.len());
    if let Some(previous) = version.checked_sub(1) {
        let mut hasher = SnapshotHasher::new("application/octet-stream");
        hasher.update(&[previous]);
        path = format!("{path}&replaces={}", hasher.finish());
    }
    request("PUT", &path, "", &Vec::from_iter(chunks.flat_map(chunk_id).chain([version])))
}

fn send(address: SocketAddr, request: &[u8]) -> Result<()> {
    Runtime::new()?.block_on(async { Retry(request.to_vec()).exchange(&mut Wire::connect(address).await?).await })
}

/// Appends to a stream inside or outside the catalog's group. Returns the longest response time in seconds.
fn probe(address: SocketAddr, shares_group: bool, is_done: &AtomicBool) -> Result<f64> {
    let group = |name: &str| group_of(&format!("bench/{name}"), Config::new("").groups);
    let mut names = (0..1_000).map(|number| number.to_string());
    let name = names.find(|name| (group(name) == group("catalog")) == shares_group).context("no such stream")?;
    let path = format!("{PREFIX}/{name}");
    let mut next = Retry(request("PUT", &path, TEXT, b""));
    Runtime::new()?.block_on(async {
        let mut wire = Wire::connect(address).await?;
        let mut longest = Duration::ZERO;
        while !is_done.load(Relaxed) {
            let begun = Instant::now();
            next.exchange(&mut wire).await?;
            longest = longest.max(begun.elapsed());
            next = Retry(request("POST", &path, TEXT, b"x"));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(longest.as_secs_f64())
    })
}

fn phase(setup: Setup<'_>, address: SocketAddr, name: &str, work: &dyn Fn() -> Result<()>) -> Result<Vec<Row>> {
    eprintln!("{name} …");
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let probes = [("the same group", true), ("another group", false)]
            .map(|(place, shares_group)| (place, scope.spawn(move || probe(address, shares_group, is_done))));
        let begun = Instant::now();
        let result = work();
        let mut rows = vec![Row::measured(name, begun.elapsed().as_secs_f64(), "s")];
        // A checkpoint may follow the work.
        std::thread::sleep(setup.duration);
        is_done.store(true, Relaxed);
        result?;
        for (place, probe) in probes {
            let longest = probe.join().map_err(|_| anyhow!("a probe panicked"))??;
            rows.push(Row::at_most(format!("longest append in {place}, seconds"), longest, 1.0, "≤ 1"));
        }
        Ok(rows)
    })
}

fn measure(setup: Setup<'_>, chunks: usize, node_count: usize) -> Result<Vec<Row>> {
    let chunks = setup.scaled(chunks).next_multiple_of(WRITERS);
    let mut nodes = Nodes::start(setup, node_count)?;
    let address = nodes.all[0].address;
    let catalog = format!("{PREFIX}/catalog");
    let timed = |name, request: Vec<u8>| phase(setup, address, name, &|| send(address, &request));
    send(address, &request("PUT", &catalog, TEXT, b""))?;

    let mut rows = phase(setup, address, "upload", &|| {
        load::drive(&[address], (0..WRITERS).map(Uploader).collect(), Until::Operations(chunks / WRITERS)).map(drop)
    })?;
    rows.extend(timed("publish", manifest(0, 0..chunks))?);

    nodes.all[0].kill();
    let begun = Instant::now();
    nodes.serve(0)?;
    rows.push(Row::measured("restart after a kill", begun.elapsed().as_secs_f64(), "s"));
    nodes.settle()?;

    rows.extend(phase(setup, address, &format!("read {READS} chunks"), &|| {
        (0..READS).try_for_each(|number| send(address, &request("GET", &chunk_path(number), "", b"")))
    })?);
    rows.extend(timed("publish, and free a tenth", manifest(1, chunks / 10..chunks))?);
    rows.extend(timed("delete the stream", request("DELETE", &catalog, "", b""))?);
    Ok(rows)
}

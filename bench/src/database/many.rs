//! Benchmarks many databases in one process, each with a thread that waits for replication after every commit.

use super::host;
use crate::load::Report;
use crate::quantiles::{Quantiles, Recorder};
use anyhow::Result;
use rusqlite::Connection;
use std::path::Path;
use std::time::{Duration, Instant};

/// Commits per second, and the latency of `synced()`, with one database per URL.
pub fn measure(directory: &Path, urls: &[String], duration: Duration) -> Result<Report> {
    let (folder, mut databases) = (tempfile::tempdir_in(directory)?, Vec::new());
    for (number, url) in urls.iter().enumerate() {
        let connection = host::bind(&folder.path().join(format!("{number}.db")), url)?;
        connection.execute_batch("PRAGMA synchronous = NORMAL; CREATE TABLE t (bytes BLOB)")?;
        databases.push(connection);
    }
    databases.iter().try_for_each(synced)?;
    let (began, mut all) = (Instant::now(), Quantiles::recorder());
    std::thread::scope(|scope| {
        let threads = databases.iter_mut().map(|database| scope.spawn(move || commit(database, began + duration)));
        Vec::from_iter(threads)
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic").map(|one| all.merge(&one)))
    })?;
    let latency_us = all.finish();
    Ok(Report { per_second: latency_us.count as f64 / began.elapsed().as_secs_f64(), latency_us, used: None })
}

fn commit(connection: &Connection, until: Instant) -> Result<Recorder> {
    let mut latencies = Quantiles::recorder();
    while Instant::now() < until {
        connection.prepare_cached("INSERT INTO t VALUES (randomblob(256))")?.execute([])?;
        let began = Instant::now();
        synced(connection)?;
        latencies.record(began.elapsed());
    }
    Ok(latencies)
}

fn synced(connection: &Connection) -> Result<()> {
    Ok(connection.prepare_cached("SELECT highwater_synced(?1, 60000)")?.query_row([connection.path()], |_| Ok(()))?)
}

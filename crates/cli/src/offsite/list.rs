//! `highwater backup list`: the restore points in a bucket.

use super::{failure, open};
use crate::db::times;
use crate::output;
use anyhow::Result;
use highwater_node::offsite::{Backup, Point};
use highwater_sqlite::capture::quoted;
use serde_json::json;
use std::path::Path;

/// Needs no key, but checks one that is given.
pub fn run(location: &str, key_file: Option<&Path>, json: bool) -> Result<()> {
    let bucket = open(location, key_file)?;
    let points = bucket.points().map_err(failure)?;
    if let Some(newest) = points.last().filter(|_| key_file.is_some())
        && let Err(error) = Backup::open(&bucket, *newest)
    {
        eprintln!("highwater: the newest restore point cannot be read: {error}");
    }
    if points.is_empty() {
        let url = quoted(bucket.url());
        eprintln!(
            "highwater: no server has backed up there. For what `protect` stores, run `highwater db history {url}`"
        );
    }
    let time = |point: &Point| times::show(Some(point.time)).unwrap_or_default();
    if json {
        let describe = |point: &Point| {
            json!({
                "id": point.id(), "time": time(point), "time_ms": point.time.0,
                "kind": point.kind.name(), "history": point.history(), "line": point.line(),
            })
        };
        return output::json(&json!({ "url": bucket.url(), "points": Vec::from_iter(points.iter().map(describe)) }));
    }
    println!("{:<18}{:<26}{:<10}{:<7}HISTORY", "POINT", "TIME", "KIND", "LINE");
    for point in &points {
        println!(
            "{:<18}{:<26}{:<10}{:<7}{}",
            point.id(),
            time(point),
            point.kind.name(),
            point.line(),
            point.history()
        );
    }
    Ok(())
}

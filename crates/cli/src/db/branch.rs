//! `highwater db branch`: creates a writable copy of a database on its server, without copying its pages.

use super::times::show;
use crate::{exit, output, values};
use anyhow::Result;
use highwater_base::Millis;
use highwater_sqlite::branch::{self, BranchError, BranchPoint};
use highwater_sqlite::replicator::ConnectOptions;
use serde_json::json;

pub fn run(source: &str, new: &str, point: BranchPoint, client: ConnectOptions, json: bool) -> Result<()> {
    let source = values::url(source);
    let created = branch::create(&source, &values::url(new), point, client).map_err(exit::of(BranchError::code))?;
    let url = created.url;
    let time = show(created.time_ms.map(Millis));
    if json {
        return output::json(&json!({ "url": url, "source": source, "commit": created.commit, "time": time }));
    }
    let time = time.map(|time| format!(" ({time})")).unwrap_or_default();
    println!("{url} is a branch of {source} at commit {}{time}", created.commit);
    println!("open it with `highwater db restore {url} FILE`, and delete it with `highwater stream delete {url}`");
    Ok(())
}

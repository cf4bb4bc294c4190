//! `highwater db branch`: creates a writable copy of a database on its server, without copying its pages.

use super::times::show;
use crate::{exit, output, values};
use anyhow::Result;
use highwater_base::Millis;
use highwater_sqlite::branch::{self, BranchOptions, BranchPoint};
use highwater_sqlite::capture;
use highwater_sqlite::replicator::ConnectOptions;
use serde_json::json;

pub fn run(
    source: &str,
    new: &str,
    point: BranchPoint,
    options: BranchOptions,
    client: ConnectOptions,
    json: bool,
) -> Result<()> {
    let source = values::url(source);
    let access = capture::Options { nodes: client.nodes.clone(), ..Default::default() };
    let created = branch::create_with(&source, &values::url(new), point, options, client).map_err(exit::of)?;
    let url = created.url;
    // The branch exists, and its key may allow nothing more.
    drop(capture::copy_access(&source, &url, access));
    let time = show(created.time_ms.map(Millis));
    let expires_at = show(created.expires_at_ms.map(Millis));
    if json {
        return output::json(&json!({
            "url": url, "source": source, "commit": created.commit, "time": time,
            "expires_at": expires_at, "replaced": created.replaced,
        }));
    }
    let time = time.map(|time| format!(" ({time})")).unwrap_or_default();
    println!("{url} is a branch of {source} at commit {}{time}", created.commit);
    if created.replaced {
        println!("the earlier branch is deleted; its local files cannot follow the new one, so remove them");
    }
    if let Some(expires_at) = expires_at {
        println!("the server deletes it at {expires_at}");
    }
    println!("open it with `highwater db restore {url} FILE`, and delete it with `highwater db delete {url}`");
    Ok(())
}

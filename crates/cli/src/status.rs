//! `highwater status`: a server's state, and what needs attention.

use crate::exit::{self, Status};
use crate::manage::Server;
use crate::manage::arguments::Target;
use crate::{cluster, output, response, values};
use anyhow::Result;
use highwater_http::problems;
use highwater_node::api::{NodeHealth, OffsiteStatus};
use serde::Deserialize;
use serde_json::json;

/// The fields of [`highwater_node::Status`] that this command shows. An older server lacks many of the others.
#[derive(Deserialize)]
struct Node {
    uptime_ms: u64,
    wal_bytes: u64,
    disk_free_bytes: Option<u64>,
    groups: Vec<Group>,
    #[serde(default)]
    spools: Vec<Group>,
    offsite: Option<OffsiteStatus>,
    #[serde(flatten)]
    health: Option<NodeHealth>,
}

#[derive(Deserialize)]
struct Group {
    state: String,
    streams: u64,
    store_bytes: u64,
}

pub fn run(url: Option<&str>, mut target: Target) -> Result<()> {
    target.url = url.map_or(target.url, values::url);
    let server = Server::new(&target)?;
    let status = server.get("/v1/admin/status")?;
    let node: Node = response::parse(&status["node"])?;
    let details = problems::node::list(&status, || {
        // The key may have only the metrics scope.
        let unchecked = |error: &_| eprintln!("highwater: other nodes and spools were not checked: {error}");
        cluster::status::fetch(&server).inspect_err(unchecked).ok()
    });
    let problems = problems::node::messages(&details);
    let health = cluster::status::headline(problems.is_empty(), &details);
    let streams: u64 = node.groups.iter().map(|group| group.streams).sum();
    let store_bytes: u64 = node.groups.iter().chain(&node.spools).map(|group| group.store_bytes).sum();
    let serving = node.groups.iter().filter(|group| group.state == "serving").count();
    if target.json {
        output::json(&json!({
            "healthy": problems.is_empty(), "problems": problems, "uptime_ms": node.uptime_ms,
            "groups": node.groups.len(), "groups_serving": serving, "streams": streams,
            "store_bytes": store_bytes, "wal_bytes": node.wal_bytes, "disk_free_bytes": node.disk_free_bytes,
            "clock_skew_ms": node.health.map(|health| health.clock.skew_ms), "details": details, "offsite": node.offsite,
        }))?;
    } else {
        let uptime = std::time::Duration::from_secs(node.uptime_ms / 1_000);
        let mut rows = vec![
            ("server", target.url.clone()),
            ("health", health.to_owned()),
            ("uptime", humantime::format_duration(uptime).to_string()),
            ("groups", format!("{serving} of {} serving", node.groups.len())),
            ("streams", streams.to_string()),
            ("data files", output::bytes(store_bytes)),
            ("WAL", output::bytes(node.wal_bytes)),
            ("disk free", node.disk_free_bytes.map_or("unknown".to_owned(), output::bytes)),
        ];
        rows.extend(node.offsite.as_ref().map(|status| ("off-site", offsite(status))));
        output::table(&rows)?;
        cluster::status::print_problems(&details);
    }
    if problems.is_empty() {
        return Ok(());
    }
    // The worst problem may only follow from the next one.
    let worst = Vec::from_iter(problems.iter().take(3).map(ToString::to_string));
    Err(exit::with(Status::Later, format!("{}: {health}: {}", target.url, worst.join("; "))))
}

fn offsite(status: &OffsiteStatus) -> String {
    let url = &status.url;
    let at_least = if status.last_point_ms.is_none() { "at least " } else { "" };
    match status.lag_ms.div_ceil(1_000) {
        0 => format!("{url}, up to date"),
        lag => format!("{url}, {at_least}{} behind", humantime::format_duration(std::time::Duration::from_secs(lag))),
    }
}

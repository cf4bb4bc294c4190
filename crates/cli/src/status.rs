//! `highwater status`: a server's state, and what needs attention.

use crate::exit::{self, Status};
use crate::manage::Server;
use crate::manage::arguments::Target;
use crate::{cluster, output, values};
use anyhow::Result;
use highwater_http::problems;
use serde_json::{Value, json};

pub fn run(url: Option<&str>, mut target: Target) -> Result<()> {
    target.url = url.map_or(target.url, values::url);
    let server = Server::new(&target)?;
    let status = server.get("/v1/admin/status")?;
    let node = &status["node"];
    let details = problems::node::list(&status, || {
        // The key may have only the metrics scope.
        let unchecked = |error: &_| eprintln!("highwater: other nodes and spools were not checked: {error}");
        cluster::status::fetch(&server).inspect_err(unchecked).ok()
    });
    let problems = problems::node::messages(&details);
    let health = cluster::status::headline(problems.is_empty(), &details);
    let groups = || list(&node["groups"]);
    let sum = |field: &str| groups().filter_map(|group| group[field].as_u64()).sum::<u64>();
    let serving = groups().filter(|group| group["state"] == "serving").count();
    if target.json {
        output::json(&json!({
            "healthy": problems.is_empty(), "problems": problems, "uptime_ms": node["uptime_ms"],
            "groups": groups().count(), "groups_serving": serving, "streams": sum("streams"),
            "store_bytes": sum("store_bytes"), "wal_bytes": node["wal_bytes"], "disk_free_bytes": node["disk_free_bytes"],
            "clock_skew_ms": node["clock"]["skew_ms"], "details": details, "offsite": node["offsite"],
        }))?;
    } else {
        let bytes = |field: &str| node[field].as_u64().map_or("unknown".to_owned(), output::bytes);
        let uptime = std::time::Duration::from_secs(node["uptime_ms"].as_u64().unwrap_or(0) / 1_000);
        let mut rows = vec![
            ("server", target.url.clone()),
            ("health", health.to_owned()),
            ("uptime", humantime::format_duration(uptime).to_string()),
            ("groups", format!("{serving} of {} serving", groups().count())),
            ("streams", sum("streams").to_string()),
            ("data files", output::bytes(sum("store_bytes"))),
            ("WAL", bytes("wal_bytes")),
            ("disk free", bytes("disk_free_bytes")),
        ];
        rows.extend(offsite(&node["offsite"]).map(|text| ("off-site", text)));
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

fn offsite(status: &Value) -> Option<String> {
    let url = status["url"].as_str()?;
    Some(match status["lag_ms"].as_u64()?.div_ceil(1_000) {
        0 => format!("{url}, up to date"),
        lag => format!("{url}, {} behind", humantime::format_duration(std::time::Duration::from_secs(lag))),
    })
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

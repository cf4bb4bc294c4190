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
    let (node, mut problems) = (&status["node"], problems::node::problems(&status));
    problems.extend(match cluster::status::fetch(&server) {
        Ok(cluster) => {
            let problem = problems::cluster::problem(&cluster);
            Vec::from_iter(problem.into_iter().chain(problems::cluster::warnings_of_others(cluster)))
        }
        Err(error) if exit::is(&error, Status::Later) => vec![format!("no cluster status: {error}")],
        // The key may have only the metrics scope.
        Err(error) => {
            eprintln!("highwater: other nodes and spools were not checked: {error}");
            Vec::new()
        }
    });
    let groups = || list(&node["groups"]);
    let sum = |field: &str| groups().filter_map(|group| group[field].as_u64()).sum::<u64>();
    let serving = groups().filter(|group| group["state"] == "serving").count();
    if target.json {
        output::json(&json!({
            "healthy": problems.is_empty(), "problems": problems, "uptime_ms": node["uptime_ms"],
            "groups": groups().count(), "groups_serving": serving, "streams": sum("streams"),
            "store_bytes": sum("store_bytes"), "wal_bytes": node["wal_bytes"], "disk_free_bytes": node["disk_free_bytes"],
            "clock_skew_ms": node["clock"]["skew_ms"],
        }))?;
    } else {
        let bytes = |field: &str| node[field].as_u64().map_or("unknown".to_owned(), output::bytes);
        let uptime = std::time::Duration::from_secs(node["uptime_ms"].as_u64().unwrap_or(0) / 1_000);
        let mut rows = vec![
            ("server", target.url.clone()),
            ("health", if problems.is_empty() { "healthy" } else { "degraded" }.to_owned()),
            ("uptime", humantime::format_duration(uptime).to_string()),
            ("groups", format!("{serving} of {} serving", groups().count())),
            ("streams", sum("streams").to_string()),
            ("data files", output::bytes(sum("store_bytes"))),
            ("WAL", bytes("wal_bytes")),
            ("disk free", bytes("disk_free_bytes")),
        ];
        rows.extend(problems.iter().map(|problem| ("problem", problem.clone())));
        output::table(&rows)?;
    }
    problems
        .first()
        .map_or(Ok(()), |first| Err(exit::with(Status::Later, format!("{} is degraded: {first}", target.url))))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

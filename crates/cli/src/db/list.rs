//! `highwater db list`: lists the databases on a server.

use super::times::show_window;
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, segment, text};
use crate::{nodes, output, values};
use anyhow::Result;
use highwater_client::Nodes;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

/// Explains a 404, which means that the server has no route for listing databases.
fn explain(error: anyhow::Error) -> anyhow::Error {
    if exit::is(&error, Status::NotFound) {
        return exit::with(Status::Failed, format!("{error}; this server does not list databases"));
    }
    error
}

pub fn run(url: &str, nodes: Option<Nodes>, json: bool) -> Result<()> {
    let url = values::url(url);
    let (server, prefix) = url.split_once("/v1/stream").unwrap_or((&url, ""));
    let prefix = percent_decode_str(prefix.trim_start_matches('/')).decode_utf8()?;
    let server = Server::new(&Target { url: server.to_owned(), key: None, json })?;
    let server = server.with_nodes(&nodes::or_from_environment(nodes)?);
    let mut databases = Vec::new();
    let mut cursor = String::new();
    for pages in 1.. {
        let path = format!("/v1/databases?prefix={}&cursor={cursor}", segment(&prefix));
        let page = server.get(&path).map_err(explain)?;
        databases.extend(page["databases"].as_array().into_iter().flatten().cloned());
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = segment(next);
        if pages % 10 == 0 {
            eprintln!("listing: {} databases found", databases.len());
        }
    }
    databases.sort_by(|a, b| a["path"].as_str().cmp(&b["path"].as_str()));
    if json {
        return output::json(&json!({ "databases": databases }));
    }
    let heading =
        ["PATH", "SIZE", "STORED", "LAST COMMIT", "RESTORABLE FROM", "WINDOW", "BRANCHES", "BRANCH OF", "EXPIRES"];
    columns(&heading, &Vec::from_iter(databases.iter().map(row)))?;
    for database in databases.iter().filter(|database| !database["error"].is_null()) {
        eprintln!("{}: {}", text(&database["path"]), text(&database["error"]));
    }
    Ok(())
}

fn row(database: &Value) -> Vec<String> {
    let size = |name: &str| database[name].as_u64().map_or_else(|| "-".to_owned(), output::bytes);
    let point = |name: &str| match database[name]["time_ms"].as_u64() {
        Some(ms) => format!("{} ({})", database[name]["commit"], output::time(ms)),
        None => text(&database[name]["commit"]),
    };
    let has_window = !database["last"].is_null();
    vec![
        text(&database["path"]),
        if database["deleted"] == true { "deleted".to_owned() } else { size("database_bytes") },
        size("stored_bytes"),
        point("last"),
        point("oldest"),
        if has_window { show_window(database["retention_ms"].as_u64()) } else { "-".to_owned() },
        database["branches"].as_array().map_or(0, Vec::len).to_string(),
        text(&database["source"]),
        database["expires_at_ms"].as_u64().map_or_else(|| "-".to_owned(), output::time),
    ]
}

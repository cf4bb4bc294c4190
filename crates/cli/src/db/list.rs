//! `highwater db list`: lists the databases on a server.

use super::times::show_window;
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, segment, text};
use crate::{nodes, output, response, values};
use anyhow::Result;
use highwater_api::databases::{Database, DatabasePage, Point};
use highwater_client::Nodes;
use percent_encoding::percent_decode_str;
use serde_json::json;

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
        let page: DatabasePage = response::parse(&page)?;
        databases.extend(page.databases);
        let Some(next) = page.cursor else { break };
        cursor = segment(&next);
        if pages % 10 == 0 {
            eprintln!("listing: {} databases found", databases.len());
        }
    }
    databases.sort_by(|a, b| a.path.cmp(&b.path));
    if json {
        return output::json(&json!({ "databases": databases }));
    }
    let heading = [
        "PATH",
        "SIZE",
        "STORED",
        "LAST COMMIT",
        "RESTORABLE FROM",
        "WINDOW",
        "BRANCHES",
        "BRANCH OF",
        "EXPIRES",
        "WRITER",
    ];
    columns(&heading, &Vec::from_iter(databases.iter().map(row)))?;
    for database in databases.iter().filter(|database| database.copies.len() > 1) {
        for copy in &database.copies {
            eprintln!("{} on {}", text(&database.path), text(&super::status::describe_copy(copy)));
        }
    }
    for database in databases.iter().filter(|database| database.error.is_some()) {
        eprintln!("{}: {}", text(&database.path), text(&database.error));
    }
    Ok(())
}

fn row(database: &Database) -> Vec<String> {
    let point = |point: &Point| match point.time_ms {
        Some(ms) => format!("{} ({})", point.commit, output::time(ms)),
        None => point.commit.to_string(),
    };
    let contents = database.contents.as_ref();
    let size = contents.and_then(|contents| contents.database_bytes).map(output::bytes);
    let cells = [
        Some(database.path.clone()),
        if database.deleted { Some("deleted".to_owned()) } else { size },
        Some(output::bytes(database.stored_bytes)),
        contents.and_then(|contents| contents.last.as_ref()).map(point),
        contents.and_then(|contents| contents.oldest.as_ref()).map(point),
        contents.filter(|contents| contents.last.is_some()).map(|contents| show_window(contents.retention_ms)),
        Some(database.branches.len().to_string()),
        database.source.clone(),
        contents.and_then(|contents| contents.expires_at_ms).map(output::time),
        database.copies.iter().find(|copy| copy.writer && copy.live).map(|copy| copy.host.clone()),
    ];
    cells.iter().map(text).collect()
}

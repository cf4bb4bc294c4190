//! `highwater stream list`.

use crate::manage::arguments::Target;
use crate::manage::{Server, columns, segment, text};
use crate::{output, values};
use anyhow::Result;
use highwater_client::Nodes;
use serde_json::{Value, json};

pub fn run(prefix: &str, mut target: Target, nodes: &Nodes) -> Result<()> {
    let mut prefix = values::url(prefix);
    if prefix.contains("://") {
        let (server, path) = prefix.split_once("/v1/stream").unwrap_or((&prefix, ""));
        (target.url, prefix) =
            (server.to_owned(), percent_encoding::percent_decode_str(path).decode_utf8()?.into_owned());
    }
    let server = Server::new(&target)?.with_nodes(nodes);
    let (mut streams, mut cursor) = (Vec::new(), String::new());
    for thousands in 1.. {
        let page = server.get(&format!("/v1/admin/streams?limit=1000&cursor={cursor}"))?;
        let listed = page["streams"].as_array().into_iter().flatten();
        streams
            .extend(listed.filter(|stream| text(&stream["path"]).starts_with(prefix.trim_start_matches('/'))).cloned());
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = segment(next);
        if thousands % 100 == 0 {
            eprintln!("listing: {thousands},000 streams read");
        }
    }
    streams.sort_by(|a, b| a["path"].as_str().cmp(&b["path"].as_str()));
    if target.json {
        return output::json(&json!({ "streams": streams }));
    }
    let row = |stream: &Value| ["path", "bytes", "closed", "content_type"].map(|name| text(&stream[name])).to_vec();
    columns(&["PATH", "BYTES", "CLOSED", "CONTENT TYPE"], &Vec::from_iter(streams.iter().map(row)))
}

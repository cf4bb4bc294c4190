//! `highwater stream list`.

use crate::manage::arguments::Target;
use crate::manage::{Server, columns, segment, text};
use crate::{output, response, values};
use anyhow::Result;
use highwater_api::admin::{ListedStream, StreamPage};
use highwater_client::Nodes;
use serde_json::json;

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
        let page: StreamPage = response::parse(&page)?;
        streams
            .extend(page.streams.into_iter().filter(|stream| stream.path.starts_with(prefix.trim_start_matches('/'))));
        let Some(next) = page.cursor else { break };
        cursor = segment(&next);
        if thousands % 100 == 0 {
            eprintln!("listing: {thousands},000 streams read");
        }
    }
    streams.sort_by(|a, b| a.path.cmp(&b.path));
    if target.json {
        return output::json(&json!({ "streams": streams }));
    }
    let row = |stream: &ListedStream| {
        vec![text(&stream.path), text(&stream.bytes), text(&stream.closed), text(&stream.content_type)]
    };
    columns(&["PATH", "BYTES", "CLOSED", "CONTENT TYPE"], &Vec::from_iter(streams.iter().map(row)))
}

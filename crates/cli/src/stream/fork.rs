//! Helpers for forks, which are streams that branch from a source stream: resolves the URLs of `highwater stream fork`,
//! and lists a stream's source and forks.

use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, segment, text};
use crate::{output, response};
use anyhow::Result;
use highwater_api::admin::Forks;
use highwater_client::{Nodes, Stream};
use serde_json::Value;

const ROOT: &str = "/v1/stream/";

/// The source's URL path and the fork's URL.
pub fn locate(source: &str, fork: &str) -> Result<(String, String)> {
    let (server, path) = split(source)?;
    let name = match fork.split_once(ROOT) {
        Some((other, name)) if other.is_empty() || server.ends_with(other) => name,
        None if !fork.contains("://") => fork.trim_start_matches('/'),
        _ => {
            return Err(exit::with(
                Status::Wrong,
                format!("a fork must be on its source's server, below {server}{ROOT}"),
            ));
        }
    };
    Ok((format!("{ROOT}{path}"), format!("{server}{ROOT}{name}")))
}

/// A stream URL's server and path.
pub fn split(url: &str) -> Result<(&str, &str)> {
    url.split_once(ROOT)
        .ok_or_else(|| exit::with(Status::Wrong, format!("{url} is not a stream URL; it must contain {ROOT}")))
}

/// A client for the stream's server, and the stream's percent-encoded path.
pub fn server_of<'a>(stream: &'a Stream, nodes: &Nodes) -> Result<(Server, &'a str)> {
    let (url, path) = split(stream.url().as_str())?;
    Ok((Server::new(&Target { url: url.to_owned(), key: None, json: false })?.with_nodes(nodes), path))
}

/// The stream's `source` and `forks`.
fn family(stream: &Stream, nodes: &Nodes) -> Result<Value> {
    let (server, path) = server_of(stream, nodes)?;
    let path = percent_encoding::percent_decode_str(path).decode_utf8()?;
    server.get(&format!("/v1/admin/forks?path={}", segment(&path)))
}

pub fn list(stream: &Stream, nodes: &Nodes, json: bool) -> Result<()> {
    let family = family(stream, nodes)?;
    if json {
        return output::json(&family);
    }
    let Forks { source, forks } = response::parse(&family)?;
    let source = source.map(|path| vec![path, "source".to_owned()]);
    let forks = forks.into_iter().map(|path| vec![path, "fork".to_owned()]);
    columns(&["PATH", "RELATION"], &Vec::from_iter(source.into_iter().chain(forks)))
}

/// After a deletion, names the forks that keep the stream's data and path. Only an admin may ask for them.
pub fn report_remaining(stream: &Stream, nodes: &Nodes) {
    let Ok(Forks { forks, .. }) = family(stream, nodes).and_then(|family| response::parse(&family)) else { return };
    let forks = Vec::from_iter(forks.iter().map(text));
    if !forks.is_empty() {
        eprintln!("Its data and path stay until these forks are deleted: {}", forks.join(", "));
    }
}

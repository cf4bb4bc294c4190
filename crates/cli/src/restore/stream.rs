//! `highwater restore --stream`.

use super::arguments::RestoreArguments;
use super::item::{self, REPEATABLE, SCRATCH_PREFIX};
use super::source::Source;
use super::staged::Staged;
use crate::manage::Server;
use crate::manage::arguments::Target;
use crate::output::Progress;
use crate::stream::retention::Policy;
use crate::stream::{fetch_head, into_result};
use crate::{addresses, response, scratch, stream};
use anyhow::{Result, ensure};
use highwater_client::snapshot::{Content, SnapshotHead, Snapshots};
use highwater_client::{Client, Nodes, Offset, Stream, StreamUrl, Verb};
use highwater_node::backup::Item;
use serde_json::json;
use std::sync::Arc;

/// The size of the parts in which a snapshot is copied.
const PART_BYTES: u64 = 4 << 20;

pub(super) fn run(name: &str, arguments: &RestoreArguments) -> Result<()> {
    let source = Source::open(&arguments.backup, &arguments.point, arguments.except_damaged)?;
    let scratch = scratch::directory(SCRATCH_PREFIX, REPEATABLE)?;
    let data = scratch.path().join("data");
    let losses = item::stage(&source, Item::Stream(name.to_owned()), name, &data)?;
    let lacking = item::accept_losses(name, &losses, arguments.except_damaged)?;
    let staged = Staged::serve(&data)?;
    let url = addresses::stream_url(name, &staged.url);
    let restored = Stream::new(Arc::new(Client::new(staged.client_options())?), StreamUrl::parse(&url)?);
    let end = if lacking.is_some() { stream::copy::first_unreadable(&restored)? } else { None };
    if let Some(end) = end {
        eprintln!(
            "highwater: the copy ends at offset {}; a restore with --data also serves what follows the damage",
            end.0
        );
    }
    if let Some(to) = &arguments.to {
        item::write_file(to, &|out| stream::copy::write(&restored, end, out))?;
        item::print_file(&source, (name, to), None, json!({}), arguments)?;
        if snapshot_of(&restored)?.offset.is_some() {
            eprintln!("highwater: the file does not have the snapshot of {name}; --into copies that too");
        }
    }
    if let Some(into) = &arguments.into {
        let target = addresses::stream_url(into, arguments.url.trim_end_matches('/'));
        let copy = stream::open(&target, &Nodes::default())?;
        stream::copy::run(&restored, &copy, None, end, arguments.json)?;
        // Before the policy, which drops no bytes that follow a snapshot.
        if let Err(error) = copy_snapshot(&restored, &copy, end) {
            eprintln!("highwater: the snapshot is not restored: {error:#}");
        }
        if let Err(error) = copy_policy(&url, &staged.key, &target) {
            eprintln!("highwater: the retention policy is not restored: {error:#}");
        }
    }
    item::report(lacking)
}

/// A stream that has a policy already keeps it.
fn copy_policy(from: &str, key: &str, to: &str) -> Result<()> {
    let locate = |url: &str, key| {
        let (server, path) = url.split_at(url.find("/v1/stream/").unwrap_or_default());
        anyhow::Ok((
            Server::new(&Target { url: server.to_owned(), key, json: false })?,
            format!("{path}/retention/policy"),
        ))
    };
    let limits = |(server, path): &(Server, String)| {
        let policy: Policy = response::parse(&server.get(path)?)?;
        anyhow::Ok((policy.max_age_s.is_some() || policy.max_bytes.is_some()).then_some(policy))
    };
    let Some(policy) = limits(&locate(from, Some(key.to_owned()))?)? else { return Ok(()) };
    let target = locate(to, None)?;
    if limits(&target)?.is_none() {
        let (server, path) = target;
        server.change(Verb::Put, &path, &json!(policy))?;
    }
    Ok(())
}

fn snapshot_of(stream: &Stream) -> Result<SnapshotHead> {
    into_result(stream, Snapshots::new(stream, fetch_head(stream)?.incarnation).head())
}

/// `copy` has the bytes of `original` up to `end`. If it has a snapshot already, it keeps that.
fn copy_snapshot(original: &Stream, copy: &Stream, end: Option<Offset>) -> Result<()> {
    let (from, to) = (snapshot_of(original)?, snapshot_of(copy)?);
    let (Some(offset), Some(digest), None) = (from.offset, from.digest, to.offset) else { return Ok(()) };
    ensure!(!from.takes_chunks, "it is a database's; restore that with --database");
    // A copy begins at offset 0, whatever the original has dropped.
    let base = end.unwrap_or(from.head.next).since(to.head.next);
    let copy_offset = Offset(offset.since(Offset(base)));
    let (source, target) = (Snapshots::new(original, from.head.incarnation), Snapshots::new(copy, to.head.incarnation));
    let (content_type, bytes) = into_result(original, source.describe(offset))?;
    let mut progress = Progress::new("copying the snapshot");
    let mut parts = Vec::new();
    let mut at = 0;
    while at < bytes {
        let part = into_result(original, source.read(offset, at..bytes.min(at + PART_BYTES)))?;
        parts.push(into_result(copy, target.stage(copy_offset, &part))?);
        at += part.len() as u64;
        progress.set(at, bytes);
    }
    let content = if parts.is_empty() { Content::Body(&[]) } else { Content::Parts(&parts) };
    into_result(copy, target.publish_as(&content_type, copy_offset, digest, content)).map(drop)
}

//! `highwater restore --stream`.

use super::arguments::RestoreArguments;
use super::item::{self, REPEATABLE, SCRATCH_PREFIX};
use super::source::Source;
use super::temporary_server::TemporaryServer;
use crate::exit::{self, Status};
use crate::manage::Server;
use crate::manage::arguments::Target;
use crate::output::{self, Progress};
use crate::stream::copy::Copied;
use crate::stream::retention::Policy;
use crate::stream::{fetch_head, into_result};
use crate::{addresses, response, scratch, stream};
use anyhow::{Result, ensure};
use highwater_client::snapshot::{Content, SnapshotHead, Snapshots};
use highwater_client::{Client, Expiry, Head, Nodes, Offset, Stream, StreamUrl, Verb};
use highwater_node::backup::Item;
use serde_json::json;
use std::sync::Arc;
use std::time::SystemTime;

/// The size of the parts in which a snapshot is copied.
const PART_BYTES: u64 = 4 << 20;

pub(super) fn run(name: &str, arguments: &RestoreArguments) -> Result<()> {
    let source = Source::open(&arguments.backup, &arguments.point, arguments.except_damaged)?;
    let scratch = scratch::directory(SCRATCH_PREFIX, REPEATABLE)?;
    let data = scratch.path().join("data");
    let losses = item::extract(&source, Item::Stream(name.to_owned()), name, &data)?;
    let lacking = item::accept_losses(name, &losses, arguments.except_damaged)?;
    let temporary = TemporaryServer::serve(&data)?;
    let url = addresses::stream_url(name, &temporary.url);
    let restored = Stream::new(Arc::new(Client::new(temporary.client_options())?), StreamUrl::parse(&url)?);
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
    let mut lacking = Vec::from_iter(lacking);
    if let Some(into) = &arguments.into {
        let target = addresses::stream_url(into, arguments.url.trim_end_matches('/'));
        let copy = stream::open(&target, &Nodes::default())?;
        let head = fetch_head(&restored)?;
        let mut omitted = Vec::new();
        if create_without_past_expiry(&head, &copy)? {
            eprintln!("highwater: the expiry is not restored, because it has passed");
            omitted.push("expiry");
        }
        let copied = copy_data(&restored, &head, &copy, end)?;
        // Before the policy, which drops no bytes that follow a snapshot.
        if let Err(error) = copy_snapshot(&restored, &copy, copied.base) {
            let text = format!("the snapshot is not restored: {error:#}");
            omitted.push("snapshot");
            if head.retained > Offset(0) {
                lacking.push(format!(
                    "{text}. It stands for the data before offset {}; repeat the command to add it",
                    head.retained.0
                ));
            } else {
                eprintln!("highwater: {text}");
            }
        }
        match copy_policy(&url, &temporary.key, &target, end.unwrap_or(head.next).since(head.retained)) {
            Ok(None) => {}
            Ok(Some(bytes)) => {
                eprintln!(
                    "highwater: the retention policy's max_bytes is raised to {bytes}, so that it drops nothing that was restored"
                );
                omitted.push("max_bytes");
            }
            Err(error) => {
                eprintln!("highwater: the retention policy is not restored: {error:#}");
                omitted.push("retention");
            }
        }
        if arguments.json {
            let mut result = json!(copied);
            result["not_restored"] = json!(omitted);
            result["other_writers"] = json!(source.other_writers());
            output::json(&result)?;
        } else {
            copied.print(&copy);
        }
    }
    item::report(lacking)
}

/// Creates a missing copy if the original's expiry would delete it at once. Returns whether it did.
fn create_without_past_expiry(original: &Head, copy: &Stream) -> Result<bool> {
    let Some(Expiry::At(time)) = &original.expiry else { return Ok(false) };
    let has_passed = humantime::parse_rfc3339_weak(time).is_ok_and(|time| time <= SystemTime::now());
    if !has_passed || !fetch_head(copy).is_err_and(|error| exit::is(&error, Status::NotFound)) {
        return Ok(false);
    }
    stream::copy::create(copy, &Head { expiry: None, ..original.clone() })?;
    Ok(true)
}

/// An existing copy has the original's offsets, or is from an earlier run and counts from the first retained byte.
fn copy_data(original: &Stream, head: &Head, copy: &Stream, end: Option<Offset>) -> Result<Copied> {
    let announce = |base: Offset| eprintln!("highwater: offset 0 of the copy is offset {} of the original", base.0);
    match stream::copy::copy(original, copy, None, end, &announce) {
        Err(error) if exit::is(&error, Status::Differs) && head.retained > Offset(0) => {
            stream::copy::copy(original, copy, Some(head.retained), end, &announce)
        }
        copied => copied,
    }
}

/// A stream that has a policy already keeps it. A policy keeps a little more than its size limit, and a new one would
/// drop that. Returns the limit if it had to be raised to the `restored_bytes`.
fn copy_policy(from: &str, key: &str, to: &str, restored_bytes: u64) -> Result<Option<u64>> {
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
    let Some(policy) = limits(&locate(from, Some(key.to_owned()))?)? else { return Ok(None) };
    let target = locate(to, None)?;
    if limits(&target)?.is_some() {
        return Ok(None);
    }
    let raised = policy.max_bytes.is_some_and(|bytes| bytes < restored_bytes).then_some(restored_bytes);
    let (server, path) = target;
    server.change(Verb::Put, &path, &json!(Policy { max_bytes: raised.or(policy.max_bytes), ..policy }))?;
    Ok(raised)
}

fn snapshot_of(stream: &Stream) -> Result<SnapshotHead> {
    into_result(stream, Snapshots::new(stream, fetch_head(stream)?.incarnation).head())
}

/// `copy` has the bytes of `original` from `base` on. If it has a snapshot already, it keeps that.
fn copy_snapshot(original: &Stream, copy: &Stream, base: Offset) -> Result<()> {
    let (from, to) = (snapshot_of(original)?, snapshot_of(copy)?);
    let (Some(offset), Some(digest), None) = (from.offset, from.digest, to.offset) else { return Ok(()) };
    ensure!(!from.takes_chunks, "it is a database's; restore that with --database");
    let copy_offset = Offset(offset.since(base));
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

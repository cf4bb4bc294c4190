//! Benchmarks what record validation, blob references and request proxying cost the PDS. The two sides of each
//! comparison alternate.

use super::SYNCED;
use super::subject::{Account, Host, Subject, free_address, program};
use super::writes::{BATCH, procedure};
use crate::cell::{Cell, Row};
use crate::load::{self, Repeat, Report, Until, drive};
use crate::subject::request;
use crate::wire::Wire;
use anyhow::Result;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

const ROUNDS: usize = 5;
const FILES: &str = "com.example.file";

/// A server, and the request of each connection.
type Side = (SocketAddr, Vec<Repeat>);

pub fn cells(baseline: Option<PathBuf>) -> Vec<Cell> {
    let cell = |name: &str, run| Cell { name: format!("PDS, {name}"), durability: SYNCED, run };
    vec![
        cell("validation", Box::new(move |directory, _, duration| validation(baseline.clone(), directory, duration))),
        cell("blob references", Box::new(|directory, _, duration| references(directory, duration))),
        cell("proxy", Box::new(|directory, _, duration| proxy(directory, duration))),
    ]
}

/// The median result of each side.
fn compare(sides: [Side; 2], duration: Duration, measured: fn(&Report) -> f64) -> Result<[f64; 2]> {
    let mut results = [Vec::new(), Vec::new()];
    for side in [0, 1].repeat(ROUNDS) {
        let (address, clients) = sides[side].clone();
        results[side].push(measured(&drive(&[address], clients, Until::Elapsed(duration / ROUNDS as u32))?));
    }
    Ok(results.map(|mut results| *results.select_nth_unstable_by(ROUNDS / 2, f64::total_cmp).1))
}

fn create(account: &Account, collection: &str, record: &Value, validate: bool) -> Repeat {
    let body = json!({ "repo": account.did, "collection": collection, "validate": validate, "record": record });
    Repeat(procedure(account, "com.atproto.repo.createRecord", &body))
}

fn post() -> Value {
    let mention = json!({ "$type": "app.bsky.richtext.facet#mention", "did": "did:web:friend.example.com" });
    let facet = json!({ "index": { "byteStart": 0, "byteEnd": 5 }, "features": [mention] });
    json!({ "text": "wörd ".repeat(55), "langs": ["en"], "facets": [facet], "createdAt": "2026-01-31T12:00:00.000Z" })
}

pub(super) fn validated_post(account: &Account) -> Repeat {
    create(account, "app.bsky.feed.post", &post(), true)
}

fn validation(baseline: Option<PathBuf>, directory: &Path, duration: Duration) -> Result<Vec<Row>> {
    let validates_too = baseline.is_some();
    let against = if validates_too { "the baseline" } else { "unvalidated" };
    let plain = Host::start_with(&baseline.unwrap_or(program()?), &directory.join("baseline"), free_address()?, &[])?;
    let validating = Host::start(directory)?;
    let subjects = [(plain.subject()?, validates_too), (validating.subject()?, true)];
    let post = post();
    let mut rows = Vec::new();
    for clients in [1, 64] {
        let sides = subjects.each_ref().map(|(subject, validate)| {
            let accounts = subject.accounts.iter().cycle().take(clients);
            (subject.address, accounts.map(|account| create(account, "app.bsky.feed.post", &post, *validate)).collect())
        });
        let [without, with] = compare(sides, duration, |report| report.per_second)?;
        rows.push(Row::measured(format!("{clients} clients, validated posts"), with, "/s"));
        rows.push(Row::at_least(format!("{clients} clients, against {against}"), with / without, 0.9, "≥ 0.9"));
    }
    Ok(rows)
}

/// Two accounts with equally many records, which refer to ten blobs each in one account and to none in the other.
fn references(directory: &Path, duration: Duration) -> Result<Vec<Row>> {
    const PER_RECORD: usize = 10;
    let host = Host::start(directory)?;
    let Subject { address, accounts, .. } = host.subject()?;
    let (pair, runtime) = ([&accounts[0], &accounts[1]], tokio::runtime::Runtime::new()?);
    let mut blobs = vec![Value::Null; PER_RECORD];
    for (number, blob) in blobs.iter_mut().enumerate() {
        for account in pair {
            let upload = procedure(account, "com.atproto.repo.uploadBlob", &number.into());
            *blob =
                runtime.block_on(async { Wire::connect(address).await?.json::<Value>(&upload).await })?["blob"].take();
        }
    }
    let (mut rows, mut stored) = (Vec::new(), 0);
    for total in if duration >= Duration::from_secs(1) { [50_000, 500_000] } else { [2_000, 4_000] } {
        for (account, files) in pair.into_iter().zip([json!("x".repeat(90 * PER_RECORD)), json!(blobs)]) {
            let write = json!({ "$type": "com.atproto.repo.applyWrites#create", "collection": FILES, "value": { "files": files } });
            let batch = procedure(
                account,
                "com.atproto.repo.applyWrites",
                &json!({ "repo": account.did, "writes": vec![write; BATCH] }),
            );
            drive(&[address], vec![Repeat(batch)], Until::Operations((total - stored) / (BATCH * PER_RECORD)))?;
        }
        stored = total;
        // Writes with a blob come last, because they give the other account references too.
        let kinds = [("text", json!({ "text": "word" })), ("blob", json!({ "file": blobs[0] }))];
        for (kind, record) in &kinds[..if rows.is_empty() { 1 } else { 2 }] {
            let sides = pair.map(|account| (address, vec![create(account, FILES, record, false)]));
            let [none, many] = compare(sides, duration, |report| report.latency_us.p50)?;
            rows.push(Row::measured(format!("{total} references, {kind} record, p50"), many, "µs"));
            rows.push(Row::at_most(
                format!("{total} references, {kind} record, against none"),
                many / none,
                1.1,
                "≤ 1.1",
            ));
        }
    }
    Ok(rows)
}

fn proxy(directory: &Path, duration: Duration) -> Result<Vec<Row>> {
    let appview = load::Server::start(axum::Router::new().fallback(async || "x".repeat(16 << 10)))?;
    let flags = ["--pds-appview-url", &format!("http://{}", appview.address())];
    let host = Host::start_with(&program()?, directory, free_address()?, &flags)?;
    let subject = host.subject()?;
    let timeline = Repeat(request("GET", "/xrpc/app.bsky.feed.getTimeline", &subject.accounts[0].authorization(), b""));
    let sides = [appview.address(), subject.address].map(|address| (address, vec![timeline.clone()]));
    let [direct, proxied] = compare(sides, duration, |report| report.latency_us.p50)?;
    let added = Row::at_most("added by the proxy, p50", proxied - direct, 1_000.0, "≤ 1,000 µs");
    Ok(vec![Row::measured("16 KiB directly, p50", direct, "µs"), Row { unit: "µs", ..added }])
}

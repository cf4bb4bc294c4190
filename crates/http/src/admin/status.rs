//! Handlers of the monitoring routes: health and readiness probes, metrics, status and problems.

use crate::admin::state::Admin;
use crate::auth::Authority;
use crate::core::metrics::{self, family, label, number};
use crate::core::mount::{Mounted, Number, StatusSource};
use crate::core::policy::Arrival;
use crate::core::tls::Tls;
use crate::error::{Code, Error};
use crate::problems;
use crate::service::Service;
use axum::Json;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use highwater_base::Millis;
use highwater_node::api::{ClockState, NodeHealth};
use highwater_node::{GroupState, Status};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const SPOOLS_SHOWN: usize = 5;

/// `/healthz`: the process is running.
pub(crate) async fn health() -> Response {
    ([(header::CACHE_CONTROL, "no-store")], "ok\n").into_response()
}

/// `/__ursula/live`: the listener responds. The node is not consulted.
pub(crate) async fn live() -> Response {
    (StatusCode::NO_CONTENT, [(header::CACHE_CONTROL, "no-store")]).into_response()
}

/// `/readyz`: whether the node is ready, and if not, why.
pub(crate) async fn ready<S: Service>(State(app): State<Admin<S>>, request: Request) -> Response {
    let arrival = Arrival::of(request.extensions());
    let no_store = [(header::CACHE_CONTROL, "no-store")];
    // A cluster member forwards requests, so it needs no serving Raft group of its own.
    let member = app.of_node().is_some_and(|node| node.service.is_member());
    match node_status(&app).await {
        Ok(status) if member && status.failed.is_none() && !app.service.ready() => {
            let why = match status.health.impairment {
                Some(impairment) => format!("{}\n", reason(&arrival, &format!("this node {impairment}"))),
                None => "this node is catching up, or cannot reach a majority of the cluster\n".to_owned(),
            };
            (StatusCode::SERVICE_UNAVAILABLE, no_store, why).into_response()
        }
        Ok(status) if app.service.ready() && (member || is_serving(&status)) => match pds_readiness(&app, &arrival) {
            Ok(body) => (no_store, body).into_response(),
            Err(body) => (StatusCode::SERVICE_UNAVAILABLE, no_store, body).into_response(),
        },
        Ok(status) => {
            (StatusCode::SERVICE_UNAVAILABLE, no_store, format!("{}\n", reason(&arrival, &not_ready_reason(&status))))
                .into_response()
        }
        Err(error) => error.into_response(),
    }
}

/// The PDS's part of readiness. An unavailable PDS makes only a listener without other services unready. Elsewhere it
/// just adds a message.
fn pds_readiness<S>(app: &Admin<S>, arrival: &Arrival) -> Result<String, String> {
    let unavailable =
        |mounted: &Mounted| mounted.routers.as_ref().err().cloned().or_else(|| mounted.told.unavailable());
    let Some(why) = app.mounted.as_deref().and_then(unavailable) else {
        return Ok("ready\n".to_owned());
    };
    let (services, why) = (arrival.front.services, reason(arrival, &why));
    if services.xrpc && !services.streams && !services.admin {
        return Err(format!("{why}\n"));
    }
    Ok(format!("ready; the PDS is unavailable: {why}\n"))
}

/// `/readyz` needs no key and a reason may name files, so only a local client of an admin listener gets it.
fn reason<'a>(arrival: &Arrival, why: &'a str) -> &'a str {
    if arrival.front.services.admin && arrival.client.to_canonical().is_loopback() { why } else { "unavailable" }
}

/// Whether any group is serving. A node stays ready while only some groups are corrupt.
fn is_serving(status: &Status) -> bool {
    status.failed.is_none() && status.groups.iter().any(|group| group.state == GroupState::Serving)
}

/// Fetches the node's status on a blocking thread.
async fn node_status<S: Service>(app: &Admin<S>) -> Result<Status, Error> {
    let service = app.service.clone();
    let result = tokio::task::spawn_blocking(move || service.status()).await;
    result.map_err(|_| Error::new(Code::Internal, "cannot get the node status"))
}

fn not_ready_reason(status: &Status) -> String {
    if let Some(failure) = &status.failed {
        return format!("stopped: {failure}");
    }
    let impairment = status.health.impairment.map(|impairment| format!("this node {impairment}"));
    let faults = status.groups.iter().filter_map(|group| match &group.state {
        GroupState::Serving => None,
        GroupState::NoLeader => Some(format!("group {} has no leader", group.id)),
        GroupState::Starting => Some(format!("group {} is starting", group.id)),
        GroupState::HistoryPending => Some(format!("group {} is recording a restore", group.id)),
        GroupState::Damaged(reason) => Some(format!("group {} is corrupt: {reason}", group.id)),
        GroupState::Stopped(reason) => Some(format!("group {} has stopped: {reason}", group.id)),
    });
    let faults: Vec<String> = faults.chain(impairment).collect();
    if faults.is_empty() { "starting".to_owned() } else { faults.join("; ") }
}

/// `/v1/admin/status`: the node, its groups and its log, as JSON.
pub(crate) async fn status<S: Service>(State(app): State<Admin<S>>, head: Parts) -> Result<Response, Error> {
    Ok(uncached(describe(&app, &head).await?))
}

/// `/v1/admin/problems`: what `highwater status` reports.
pub(crate) async fn problems<S: Service>(State(app): State<Admin<S>>, head: Parts) -> Result<Response, Error> {
    let status = describe(&app, &head).await?;
    let mut problems = problems::node::problems(&status);
    let mut warnings = Vec::new();
    let mut outage = !app.service.ready() || status["disk_pressure"] == true;
    if let Some(node) = app.of_node() {
        let mut has_majority = true;
        match node.service.cluster_status().await {
            Ok(cluster) => {
                has_majority = problems::member::has_majority(&cluster);
                outage |= !has_majority;
                outage |= cluster
                    .groups
                    .iter()
                    .chain([&cluster.control])
                    .chain(&cluster.pds)
                    .any(|group| group.leader.is_none());
                outage |= cluster.spools.iter().any(|spool| spool.primary.is_none());
                (problems, warnings) = problems::member::describe(&status, cluster);
            }
            Err(error) => problems.push(format!("no cluster status: {error}")),
        }
        let spools = node.service.active_spools().await.unwrap_or_default();
        let waiting =
            spools.values().filter(|status| status.primary.is_some() && status.have_copies < status.need_copies);
        for status in waiting.filter(|_| has_majority).take(SPOOLS_SHOWN) {
            outage = true;
            problems.push(format!("writes to spool {} wait for a missing copy", status.spool.name));
        }
    }
    Ok(uncached(json!({ "outage": outage, "problems": problems, "warnings": warnings })))
}

/// `/v1/admin/history`.
pub(crate) async fn history<S: Service>(State(app): State<Admin<S>>) -> Response {
    uncached(json!({ "node_id": app.service.identity().node_id, "samples": *app.history.samples() }))
}

fn uncached(body: Value) -> Response {
    ([(header::CACHE_CONTROL, "no-store")], Json(body)).into_response()
}

async fn describe<S: Service>(app: &Admin<S>, head: &Parts) -> Result<Value, Error> {
    let now = app.service.wall();
    let mut status = json!({
        "node": node_status(app).await?,
        "disk_pressure": app.of_node().is_some_and(|node| node.service.disk_pressure()),
        "pds": query_mounted(app, |reporter| reporter.status()).await?,
        "http": {
            "mode": if Authority::of(head)?.view.is_keyed() { "keyed" } else { "open" },
            "request_bytes_max": app.options.request_bytes_max,
            "certificates": app.certificates.iter().map(|tls| certificate(tls, now)).collect::<Vec<_>>(),
        },
    });
    if let Some(node) = app.of_node() {
        status["overdue_queues"] = super::queues::overdue(&node.service).await.into();
    }
    for source in &app.metrics {
        source.describe(&mut status);
    }
    Ok(status)
}

/// Queries the mounted service, if any, on a blocking thread.
async fn query_mounted<S, T: Send + 'static>(
    app: &Admin<S>,
    query: impl FnOnce(&dyn StatusSource) -> T + Send + 'static,
) -> Result<Option<T>, Error> {
    let Some(mounted) = app.mounted.clone() else { return Ok(None) };
    let result = tokio::task::spawn_blocking(move || query(&*mounted.told)).await;
    result.map(Some).map_err(|_| Error::new(Code::Internal, "cannot get the PDS status"))
}

/// A certificate in use, for the status.
fn certificate(tls: &Tls, now: Millis) -> Value {
    let validity = tls.validity();
    json!({
        "file": tls.certificate().display().to_string(),
        "state": validity.map(|validity| validity.at(now).name()),
        "from_ms": validity.map(|validity| validity.from.0),
        "until_ms": validity.map(|validity| validity.until.0),
    })
}

/// Renders each certificate's expiry time. Two listeners may share a file.
fn render_certificates(certificates: &[Tls], out: &mut String) {
    let end = |tls: &Tls| Some((label("file", tls.certificate().display()), tls.validity()?.until.0 / 1_000));
    let ends = BTreeMap::from_iter(certificates.iter().filter_map(end));
    if !ends.is_empty() {
        let help = "Expiry time of the current certificate, in Unix seconds.";
        family(out, "highwater_tls_certificate_expires_seconds", "gauge", help, ends);
    }
}

/// `/metrics`: OpenMetrics text.
pub(crate) async fn metrics<S: Service>(State(app): State<Admin<S>>) -> Result<Response, Error> {
    let status = node_status(&app).await?;
    let mut out = String::new();
    app.counts.render(&mut out);
    metrics::render_traffic(&app.traffic, &mut out);
    for source in &app.metrics {
        source.render(&mut out);
    }
    for (name, kind, help, value) in numbers(&status) {
        number(&mut out, name, kind, help, value);
    }
    render_health(&status.health, &mut out);
    render_certificates(&app.certificates, &mut out);
    crate::admin::storage::render(&status, &mut out);
    // A stuck or failed shard must not take the other metrics with it.
    if let Some(node) = app.of_node()
        && node.service.is_member()
        && let Ok(Ok(cluster)) = tokio::time::timeout(Duration::from_millis(500), node.service.cluster_status()).await
    {
        crate::admin::cluster::render_metrics(&cluster, &mut out);
    }
    if let Some(node) = app.of_node() {
        let queues = crate::admin::queues::metrics(&node.service);
        out += &tokio::time::timeout(Duration::from_millis(500), queues).await.unwrap_or_default();
    }
    for Number { name, kind, help, value } in
        query_mounted(&app, |reporter| reporter.numbers()).await?.unwrap_or_default()
    {
        number(&mut out, name, kind, help, value);
    }
    crate::admin::process::render(status.uptime_ms, app.service.wall(), &mut out);
    out.push_str("# EOF\n");
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "no-store")], out).into_response())
}

fn render_health(health: &NodeHealth, out: &mut String) {
    let NodeHealth { impairment, clock, spool_copies, spool_copies_max } = *health;
    let spools_max = spool_copies_max.unwrap_or(highwater_node::handle::queues::ACTIVE_SPOOLS_MAX as u32);
    for (name, help, value) in [
        (
            "highwater_impaired",
            "Whether a stalled or full disk or a broken link keeps the node from working.",
            impairment.is_some().into(),
        ),
        (
            "highwater_clock_skew_milliseconds",
            "Distance between the system clock and the time that expiry follows.",
            clock.skew_ms.unsigned_abs(),
        ),
        (
            "highwater_clock_confirmed",
            "0 while deletions are held, because the clock jumped or no majority agrees on the time.",
            (clock.state == ClockState::Confirmed).into(),
        ),
        ("highwater_spool_copies", "Spool copies on the node.", spool_copies.into()),
        ("highwater_spool_copies_max", "Spool copies that the limit on open files allows.", spools_max.into()),
    ] {
        number(out, name, "gauge", help, value);
    }
}

fn numbers(status: &Status) -> [(&'static str, &'static str, &'static str, u64); 16] {
    let groups = |of: fn(&highwater_node::GroupStatus) -> u64| status.groups.iter().map(of).sum::<u64>();
    let serving = |group: &highwater_node::GroupStatus| u64::from(group.state == GroupState::Serving);
    [
        ("highwater_ready", "gauge", "Whether the node is ready.", u64::from(status.ready)),
        ("highwater_uptime_seconds", "gauge", "Seconds since the node was opened.", status.uptime_ms / 1_000),
        ("highwater_groups", "gauge", "Raft groups of the node.", status.groups.len() as u64),
        (
            "highwater_groups_serving",
            "gauge",
            "Raft groups that accept requests.",
            status.groups.iter().map(serving).sum(),
        ),
        ("highwater_streams", "gauge", "Streams in all groups.", groups(|group| group.streams)),
        ("highwater_store_bytes", "gauge", "Bytes of data files.", groups(|group| group.store_bytes)),
        ("highwater_wal_bytes", "gauge", "Bytes of WAL segments.", status.wal_bytes),
        ("highwater_wal_syncs", "counter", "WAL syncs.", status.wal_syncs),
        ("highwater_wal_batches", "counter", "Batches written to the WAL.", status.wal_batches),
        ("highwater_ingress_bytes", "gauge", "Bytes of request bodies in flight.", status.ingress_bytes),
        (
            "highwater_uncommitted_bytes",
            "gauge",
            "Bytes of writes that are proposed and not yet applied.",
            status.uncommitted_bytes,
        ),
        ("highwater_read_bytes_held", "gauge", "Bytes of buffered responses.", status.read_bytes_held),
        (
            "highwater_history_pending",
            "gauge",
            "Whether a group has yet to record a restore.",
            u64::from(status.history_pending),
        ),
        (
            "highwater_looks_restored",
            "gauge",
            "Whether the directory looks restored.",
            u64::from(status.looks_restored),
        ),
        ("highwater_live_reads", "gauge", "Readers waiting for new data.", status.live_reads),
        ("highwater_snapshot_commits", "gauge", "Snapshots whose parts are being verified.", status.snapshot_commits),
    ]
}

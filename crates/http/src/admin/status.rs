//! Handlers of the monitoring routes: health and readiness probes, metrics, status and problems.

use crate::admin::state::Admin;
use crate::auth::{Authority, RequestHead};
use crate::core::metrics::{self, family, label, number};
use crate::core::mount::{Mounted, Number, StatusSource};
use crate::core::policy::Arrival;
use crate::core::tasks::spawn_blocking;
use crate::core::tls::Tls;
use crate::error::{Code, Error};
use crate::problems::node::{messages, service_facts};
use crate::service::Service;
use axum::Json;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use highwater_api::admin::Certificate;
use highwater_base::Millis;
use highwater_node::api::{ClockState, NodeHealth, Problem, Severity};
use highwater_node::problems::{NodeFacts, ServiceFacts, assess, kind};
use highwater_node::{GroupState, GroupStatus, Handle, Status};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// How long the status, and the metrics, wait for a shard that may be stuck.
const STATUS_WAIT: Duration = Duration::from_secs(3);
const METRICS_WAIT: Duration = Duration::from_millis(500);

const SERVICES_INTERVAL: Duration = Duration::from_secs(5);
/// Thousands of queues with problems are examined less often, or that would be most of an idle server's work.
const INTERVAL_PER_QUEUE: Duration = Duration::from_millis(4);
const SERVICES_INTERVAL_MAX: Duration = Duration::from_secs(20);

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
    let status = match node_status(&app).await {
        Ok(status) => status,
        Err(error) => return error.into_response(),
    };
    let mut facts = node_facts(&app, &status);
    facts.is_unready = !app.service.ready();
    // A cluster member forwards requests, so it needs no serving Raft group of its own.
    let (code, body) = if facts.is_unready || !(facts.is_member || is_serving(&status)) {
        let problems = assess(&facts, &ServiceFacts::default(), None);
        let causes = messages(problems.iter().filter(|problem| problem.severity <= Severity::Degraded));
        (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", reason(&arrival, &causes.join("; "))))
    } else {
        let is_replicated = app.of_node().is_some_and(|node| node.service.routes().topology.replicates_pds());
        pds_readiness(&app, &arrival, is_replicated && request.uri().query() == Some("pds"))
    };
    (code, no_store, body).into_response()
}

fn node_facts<S: Service>(app: &Admin<S>, status: &Status) -> NodeFacts {
    app.of_node().map_or_else(|| NodeFacts::of(status, false, false), |node| node.service.facts(status))
}

/// The PDS's part of readiness. An unavailable PDS makes a listener without other services unready. Elsewhere it just
/// adds a message, unless it `is_awaited`.
fn pds_readiness<S>(app: &Admin<S>, arrival: &Arrival, is_awaited: bool) -> (StatusCode, String) {
    let unavailable =
        |mounted: &Mounted| mounted.routers.as_ref().err().cloned().or_else(|| mounted.told.unavailable());
    let Some(why) = app.mounted.as_deref().and_then(unavailable) else {
        return (StatusCode::OK, "ready\n".to_owned());
    };
    let (services, why) = (arrival.front.services, reason(arrival, &why));
    if services.xrpc && !services.streams && !services.admin {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"));
    }
    // A PDS that is not mounted here will not come by waiting.
    if is_awaited && app.mounted.as_deref().is_some_and(|mounted| mounted.routers.is_ok()) {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("the PDS is unavailable: {why}\n"));
    }
    (StatusCode::OK, format!("ready; the PDS is unavailable: {why}\n"))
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
    let result = spawn_blocking(move || service.status()).await;
    result.map_err(|_| Error::new(Code::Internal, "cannot get the node status"))
}

/// The spool copies on this node; none while its shard is stuck.
async fn spool_copies<S: Service>(app: &Admin<S>) -> Vec<GroupStatus> {
    let Some(node) = app.of_node() else { return Vec::new() };
    timeout(METRICS_WAIT, node.service.spool_copies()).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// `/v1/admin/status`: the node, its groups, its log and the problems, as JSON.
pub(crate) async fn status<S: Service>(State(app): State<Admin<S>>, head: RequestHead) -> Result<Response, Error> {
    let node = node_status(&app).await?;
    let mut status = describe_services(&app).await?;
    status["problems"] = json!(list_problems(&app, &node, &status).await);
    status["node"] = json!(node);
    status["node"]["spools"] = json!(spool_copies(&app).await);
    status["disk_pressure"] = app.of_node().is_some_and(|node| node.service.disk_pressure()).into();
    status["http"]["mode"] = if Authority::of(&head)?.view.is_keyed() { "keyed" } else { "open" }.into();
    Ok(uncached(status))
}

/// `/v1/admin/problems`: what `highwater status` reports.
pub(crate) async fn problems<S: Service>(State(app): State<Admin<S>>) -> Result<Response, Error> {
    let details = list_problems(&app, &node_status(&app).await?, &describe_services(&app).await?).await;
    let own = format!("node {}", app.service.identity().node_id);
    let (warnings, problems): (Vec<_>, Vec<_>) = details.iter().partition(|problem| match problem.code.as_str() {
        "clock_skewed" => problem.scope != own,
        code => ["node_absent", "link_broken", "drain_blocked", "lost_writes_kept"].contains(&code),
    });
    let outage = details.iter().any(|problem| problem.severity == Severity::Outage);
    let (problems, warnings) = (messages(problems), messages(warnings));
    Ok(uncached(json!({ "outage": outage, "problems": problems, "warnings": warnings, "details": details })))
}

async fn list_problems<S: Service>(app: &Admin<S>, status: &Status, services: &Value) -> Vec<Problem> {
    let Some(node) = app.of_node() else { return assess(&node_facts(app, status), &service_facts(services), None) };
    update_service_facts(&node.service, services).await;
    node.service.problems(STATUS_WAIT).await
}

/// Returns how many queues it examined.
async fn update_service_facts(node: &Handle, services: &Value) -> usize {
    let mut facts = service_facts(services);
    let queues = timeout(STATUS_WAIT, node.add_queue_facts(&mut facts)).await.unwrap_or_default();
    let databases = timeout(STATUS_WAIT, node.database_facts()).await.unwrap_or_default();
    facts.contested_databases = databases.contested;
    facts.uncaptured_databases = databases.uncaptured;
    facts.databases_without_writer =
        timeout(STATUS_WAIT, super::databases::with_work(node, databases.unattended)).await.unwrap_or_default();
    node.set_service_facts(facts);
    queues
}

/// Keeps the health model's view of the services current between requests for the status.
pub(super) async fn watch_services<S: Service>(app: Admin<S>, node: Handle) {
    while let Ok(services) = describe_services(&app).await {
        let queues = update_service_facts(&node, &services).await;
        let interval = (INTERVAL_PER_QUEUE * queues as u32).clamp(SERVICES_INTERVAL, SERVICES_INTERVAL_MAX);
        // The PDS's status is cheap while it is unavailable, and its return should show at once.
        let is_pds_unavailable = service_facts(&services).pds.unavailable.is_some();
        tokio::time::sleep(if is_pds_unavailable { interval / 10 } else { interval }).await;
    }
}

/// `/v1/admin/history`.
pub(crate) async fn history<S: Service>(State(app): State<Admin<S>>) -> Response {
    uncached(json!({ "node_id": app.service.identity().node_id, "samples": *app.history.samples() }))
}

fn uncached(body: Value) -> Response {
    ([(header::CACHE_CONTROL, "no-store")], Json(body)).into_response()
}

/// The parts of the status that are about the listeners, the subscriptions and the PDS.
async fn describe_services<S: Service>(app: &Admin<S>) -> Result<Value, Error> {
    let now = app.service.wall();
    let mut status = json!({
        "pds": query_mounted(app, |reporter| reporter.status()).await?,
        "http": {
            "request_bytes_max": app.options.request_bytes_max,
            "certificates": app.certificates.iter().map(|tls| certificate(tls, now)).collect::<Vec<_>>(),
        },
    });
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
    let result = spawn_blocking(move || query(&*mounted.told)).await;
    result.map(Some).map_err(|_| Error::new(Code::Internal, "cannot get the PDS status"))
}

/// A certificate in use, for the status.
fn certificate(tls: &Tls, now: Millis) -> Certificate {
    let validity = tls.validity();
    Certificate {
        file: tls.certificate().display().to_string(),
        state: validity.map(|validity| validity.at(now).name().to_owned()),
        from_ms: validity.map(|validity| validity.from.0),
        until_ms: validity.map(|validity| validity.until.0),
    }
}

/// Renders each certificate's expiry time. Two listeners may share a file.
fn render_certificates(certificates: &[Tls], out: &mut String) {
    let end = |tls: &Tls| Some((label("file", tls.certificate().display()), tls.validity()?.until.0 / 1_000));
    let ends: BTreeMap<_, _> = certificates.iter().filter_map(end).collect();
    if !ends.is_empty() {
        let help = "Expiry time of the current certificate, in Unix seconds.";
        family(out, "highwater_tls_certificate_expires_seconds", "gauge", help, ends);
    }
}

/// `/metrics`: OpenMetrics text.
pub(crate) async fn metrics<S: Service>(State(app): State<Admin<S>>) -> Result<Response, Error> {
    let status = node_status(&app).await?;
    let spools = spool_copies(&app).await;
    let mut out = String::new();
    app.counts.render(&mut out);
    metrics::render_traffic(&app.traffic, &mut out);
    for source in &app.metrics {
        source.render(&mut out);
    }
    for (name, kind, help, value) in numbers(&status, &spools) {
        number(&mut out, name, kind, help, value);
    }
    render_health(&status.health, &mut out);
    let mut problems = Vec::new();
    render_certificates(&app.certificates, &mut out);
    crate::admin::storage::render(&status, &spools, &mut out);
    // A stuck or failed shard must not take the other metrics with it.
    if let Some(node) = app.of_node().map(|context| &context.service) {
        if node.is_member()
            && let Ok(Ok(cluster)) = timeout(METRICS_WAIT, node.cluster_status()).await
        {
            crate::admin::cluster::render_metrics(&cluster, &mut out);
        }
        problems = node.problems(METRICS_WAIT).await;
        out += &timeout(METRICS_WAIT, crate::admin::queues::metrics(node)).await.unwrap_or_default();
    }
    let help = "The longest step of the event loop in the last one to two minutes.";
    let longest_step_ms = app.of_node().map_or(0, |context| context.service.longest_step_ms());
    number(&mut out, "highwater_shard_longest_step_milliseconds", "gauge", help, longest_step_ms);
    render_problems(&problems, &mut out);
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

fn render_problems(problems: &[Problem], out: &mut String) {
    let counts = kind::ALL.iter().map(|kind| {
        let labels = [label("code", kind.code), label("severity", kind.severity.name())].concat();
        (labels, problems.iter().filter(|problem| problem.code == kind.code).count() as u64)
    });
    family(out, "highwater_problems", "gauge", "Current problems of each kind, as this node sees them.", counts);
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

fn numbers(status: &Status, spools: &[GroupStatus]) -> [(&'static str, &'static str, &'static str, u64); 16] {
    let groups = |of: fn(&GroupStatus) -> u64| status.groups.iter().map(of).sum::<u64>();
    let store_bytes = status.groups.iter().chain(spools).map(|group| group.store_bytes).sum();
    let serving = |group: &GroupStatus| u64::from(group.state == GroupState::Serving);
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
        ("highwater_store_bytes", "gauge", "Bytes of data files.", store_bytes),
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

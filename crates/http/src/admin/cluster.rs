//! `/v1/admin/cluster` and `/v1/admin/nodes`: cluster status, membership and metrics.

use crate::admin::manage::{caller_label, json_response, read, with_allowed_methods};
use crate::auth::RequestHead;
use crate::context::Context;
use crate::core::metrics::{family, label, number};
use crate::error::{Code, Error};
use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{get, post};
use highwater_api::admin::{ClockAccepted, LeaderVerified, SingleCopyAccepted};
use highwater_node::Handle;
use highwater_node::handle::cluster::{ClusterError, ClusterStatus, NodeInfo, NodeState, NodeStatus, Rejection};
use serde::Deserialize;

type App = State<Context<Handle>>;

pub(crate) fn routes(context: Context<Handle>) -> Router {
    Router::new()
        .route("/v1/admin/cluster", with_allowed_methods("GET, POST", get(status).post(init)))
        .route("/v1/admin/cluster/address", with_allowed_methods("POST", post(set_address)))
        .route("/v1/admin/cluster/replace-after", with_allowed_methods("POST", post(set_replace_after)))
        .route("/v1/admin/cluster/replicas", with_allowed_methods("POST", post(set_replicas)))
        .route("/v1/admin/cluster/rotate-secret", with_allowed_methods("POST", post(rotate_secret)))
        .route("/v1/admin/cluster/accept-single-copy", with_allowed_methods("POST", post(accept_single_copy)))
        .route("/v1/admin/nodes/{id}/zone", with_allowed_methods("POST", post(set_zone)))
        .route("/v1/admin/cluster/verify", with_allowed_methods("POST", post(verify)))
        .route("/v1/admin/nodes", with_allowed_methods("POST", post(invite)))
        .route("/v1/admin/nodes/{id}/drain", with_allowed_methods("POST, DELETE", post(drain).delete(cancel_drain)))
        .route("/v1/admin/offsite/take-over", with_allowed_methods("POST", post(take_over_offsite)))
        .route("/v1/admin/clock/accept", with_allowed_methods("POST", post(accept_clock)))
        .with_state(context)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Init {
    peer_address: String,
    peer_listen: Option<String>,
    url: Option<String>,
    zone: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Address {
    peer_address: String,
    peer_listen: Option<String>,
    url: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Zone {
    zone: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplaceAfter {
    seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Replicas {
    replicas: usize,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Invite {
    peer_address: String,
    url: Option<String>,
    #[serde(default)]
    witness: bool,
    replaces: Option<u64>,
    zone: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Drain {
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Verify {
    partition: String,
}

async fn verify(app: App, head: RequestHead, body: Body) -> Result<Response, Error> {
    let Verify { partition } = read(&app, &head, body).await?;
    let replaced = app.service.replace_corrupt_leader(&partition).await?;
    Ok(json_response(StatusCode::OK, &LeaderVerified { replaced }))
}

async fn status(app: App) -> Result<Response, Error> {
    Ok(json_response(StatusCode::OK, &app.service.cluster_status().await?))
}

async fn init(app: App, head: RequestHead, body: Body) -> Result<Response, Error> {
    let Init { peer_address, peer_listen, url, zone } = read(&app, &head, body).await?;
    app.service.set_initial_zone(zone).await.map_err(rejected)?;
    let node = NodeInfo { peer_address, url: url.unwrap_or_default(), ..NodeInfo::default() };
    app.service.init_cluster(node, peer_listen).await.map_err(rejected)?;
    tracing::info!(
        event = "cluster_initialized",
        by = caller_label(&head),
        "this node is the first member of a cluster"
    );
    status(app).await
}

/// The response holds the cluster secret. It must not be logged or cached.
async fn invite(app: App, head: RequestHead, body: Body) -> Result<Response, Error> {
    let Invite { peer_address, url, witness, replaces, zone } = read(&app, &head, body).await?;
    if let Some(zone) = &zone {
        app.service.check_zone(zone).map_err(rejected)?;
    }
    let node = NodeInfo { peer_address, url: url.unwrap_or_default(), witness, ..NodeInfo::default() };
    let invitation = app.service.invite(node, replaces).await.map_err(rejected)?;
    if let Some(zone) = zone {
        app.service.set_zone(invitation.node, zone).await.map_err(rejected)?;
    }
    tracing::info!(
        event = "node_invited",
        node = invitation.node,
        replaces,
        by = caller_label(&head),
        "admitted a node"
    );
    Ok(json_response(StatusCode::CREATED, &invitation))
}

async fn set_address(app: App, head: RequestHead, body: Body) -> Result<Response, Error> {
    let Address { peer_address, peer_listen, url } = read(&app, &head, body).await?;
    app.service.set_address(peer_address.clone(), peer_listen, url).await.map_err(rejected)?;
    tracing::info!(event = "address_changed", peer_address, by = caller_label(&head), "this node has a new address");
    status(app).await
}

async fn set_zone(app: App, Path(id): Path<String>, head: RequestHead, body: Body) -> Result<Response, Error> {
    let id = node_id(&id)?;
    let Zone { zone } = read(&app, &head, body).await?;
    app.service.set_zone(id, zone.clone()).await.map_err(rejected)?;
    tracing::info!(event = "zone_changed", node = id, zone, by = caller_label(&head), "a node has a new zone");
    status(app).await
}

async fn set_replace_after(app: App, head: RequestHead, body: Body) -> Result<Response, Error> {
    let ReplaceAfter { seconds } = read(&app, &head, body).await?;
    app.service.set_replace_after(seconds.map(|seconds| seconds.saturating_mul(1_000))).await.map_err(rejected)?;
    tracing::info!(
        event = "replace_after_changed",
        seconds,
        by = caller_label(&head),
        "the delay before re-replication changed"
    );
    status(app).await
}

async fn set_replicas(app: App, head: RequestHead, body: Body) -> Result<Response, Error> {
    let Replicas { replicas } = read(&app, &head, body).await?;
    app.service.set_replicas(replicas).await.map_err(rejected)?;
    tracing::info!(event = "replicas_changed", replicas, by = caller_label(&head), "the number of replicas changed");
    status(app).await
}

async fn rotate_secret(app: App, head: RequestHead) -> Result<Response, Error> {
    tracing::info!(event = "secret_rotation_began", by = caller_label(&head), "rotating the cluster secret");
    app.service.rotate_secret().await.map_err(rejected)?;
    status(app).await
}

async fn accept_single_copy(app: App, head: RequestHead) -> Result<Response, Error> {
    let spools = app.service.accept_single_copy().await.map_err(rejected)?;
    tracing::warn!(
        event = "single_copy_accepted",
        spools,
        by = caller_label(&head),
        "spools confirm writes with one copy"
    );
    Ok(json_response(StatusCode::OK, &SingleCopyAccepted { spools }))
}

async fn drain(app: App, Path(id): Path<String>, head: RequestHead, body: Body) -> Result<Response, Error> {
    let id = node_id(&id)?;
    let Drain { force } = read(&app, &head, body).await?;
    app.service.drain(id, force).await.map_err(rejected)?;
    tracing::info!(event = "node_draining", node = id, force, by = caller_label(&head), "draining a node");
    status(app).await
}

async fn cancel_drain(app: App, Path(id): Path<String>, head: RequestHead) -> Result<Response, Error> {
    let id = node_id(&id)?;
    app.service.cancel_drain(id).await.map_err(rejected)?;
    tracing::info!(
        event = "drain_cancelled",
        node = id,
        by = caller_label(&head),
        "a draining node returns to service"
    );
    status(app).await
}

fn node_id(text: &str) -> Result<u64, Error> {
    text.parse().map_err(|_| Error::new(Code::NodeNotFound, "a node ID is a whole number from 1"))
}

async fn accept_clock(app: App, head: RequestHead) -> Result<Response, Error> {
    let step_ms = app.service.accept_clock().await.map_err(rejected)?;
    tracing::info!(event = "clock_accepted", step_ms, by = caller_label(&head), "the server follows its system clock");
    Ok(json_response(StatusCode::OK, &ClockAccepted { step_ms }))
}

async fn take_over_offsite(app: App, head: RequestHead) -> Result<Response, Error> {
    app.service.take_over_offsite().await.map_err(rejected)?;
    tracing::info!(event = "offsite_taken_over", by = caller_label(&head), "this cluster owns the off-site backup");
    Ok(json_response(StatusCode::OK, &serde_json::json!({})))
}

fn rejected(error: ClusterError) -> Error {
    let code = match error {
        ClusterError::Unavailable(unavailable) => return unavailable.into(),
        ClusterError::Rejected(Rejection::Invalid(_)) => Code::InvalidRequest,
        ClusterError::Rejected(Rejection::UnknownNode(_)) => Code::NodeNotFound,
        ClusterError::Rejected(_) => Code::ClusterConflict,
    };
    Error::new(code, error.to_string())
}

pub(super) fn render_metrics(status: &ClusterStatus, out: &mut String) {
    let nodes = || status.nodes.iter().filter(|node| node.info.state != NodeState::Removed);
    let groups = || status.groups.iter().chain([&status.control]).chain(&status.pds);
    let led_by = |leader| groups().filter(|group| group.leader == leader).count();
    let unhealthy = groups().filter(|group| !group.healthy).count();
    for (name, help, value) in [
        ("highwater_cluster_nodes", "Members of the cluster.", nodes().count()),
        ("highwater_cluster_nodes_up", "Members that this node hears.", nodes().filter(|node| node.up).count()),
        ("highwater_cluster_groups_led", "Groups that this node leads.", led_by(Some(status.node_id))),
        ("highwater_cluster_groups_leaderless", "Groups without a known leader.", led_by(None)),
        ("highwater_cluster_groups_unhealthy", "Groups with a missing, corrupt, stale or moving replica.", unhealthy),
        ("highwater_cluster_healthy", "Whether the cluster is healthy.", status.healthy.into()),
    ] {
        number(out, name, "gauge", help, value as u64);
    }
    let copies = status.spools.iter().flat_map(|spool| &spool.replicas);
    let replicas = groups().flat_map(|group| &group.replicas).chain(copies);
    let diverged = replicas.filter(|replica| replica.diverged).count() as u64;
    number(
        out,
        "highwater_cluster_replicas_diverged",
        "gauge",
        "Replicas whose history differs from another's.",
        diverged,
    );
    let kept = nodes().map(|node| u64::from(node.divergent_copies)).sum();
    number(out, "highwater_cluster_divergent_copies", "gauge", "Kept copies that hold lost writes.", kept);
    let terms = groups().map(|group| group.term).sum();
    number(out, "highwater_cluster_terms", "gauge", "Sum of all Raft terms. Rises with each election.", terms);
    let mut per_peer = |name, kind, help, value: &dyn Fn(&NodeStatus) -> u64| {
        let peers = nodes().filter(|node| node.id != status.node_id);
        family(out, name, kind, help, peers.map(|node| (label("node", node.id), value(node))));
    };
    per_peer("highwater_peer_up", "gauge", "Whether this node hears the peer.", &|node| node.up.into());
    per_peer("highwater_peer_impaired", "gauge", "Whether the peer gives up its work.", &|node| {
        node.impairment.is_some().into()
    });
    per_peer(
        "highwater_peer_clock_skew_milliseconds",
        "gauge",
        "Distance between the peer's system clock and the cluster's time.",
        &|node| node.clock_skew_ms.map_or(0, i64::unsigned_abs),
    );
    per_peer("highwater_peer_lag_entries", "gauge", "Entries the peer has not applied.", &|node| status.lag(node.id));
    per_peer("highwater_peer_sent_bytes", "counter", "Bytes sent to the peer.", &|node| node.sent_bytes);
    per_peer("highwater_peer_dropped_frames", "counter", "Frames that were not sent.", &|node| node.dropped_frames);
}

//! Handlers for spools. A spool is a set of queues that is replicated as a unit, and its replicas are called copies.
//!
//! Besides creating and deleting spools, an operator can hand over the primary role, force an election, and move a copy
//! to another node.

use super::call::Call;
use super::input::Empty;
use super::problem::{Kind, Problem};
use super::reply::{Reply, no_content, reply};
use crate::core::date;
use crate::error::Error;
use highwater_api::spools::{CopyRole, CopyState, Election, Spool, SpoolCopy, SpoolState, Spools};
use highwater_node::Unavailable;
use highwater_node::handle::cluster::{ClusterError, PartitionId, SpoolChange};
use highwater_node::handle::queues::{self, CopyStatus, DEFAULT_SPOOL, REPLICAS_MAX, SpoolStatus};
use serde::Deserialize;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct NewSpool {
    #[cfg_attr(test, schema(pattern = "^[A-Za-z0-9_-][A-Za-z0-9_.-]{0,79}$"))]
    name: String,
    /// Nodes that hold the data, including the primary.
    #[cfg_attr(test, schema(minimum = 1, maximum = 7))]
    num_replicas: i64,
    /// Other copies that confirm each write; less than `numReplicas`.
    #[cfg_attr(test, schema(minimum = 0, maximum = 6))]
    num_sync: i64,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SpoolPatch {
    num_replicas: Option<i64>,
    num_sync: Option<i64>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Target {
    /// A node ID. By default the server chooses.
    to: Option<u64>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Promote {
    /// Must be true.
    accept_loss: bool,
}

fn render_spool(SpoolStatus { spool, primary, need_copies, have_copies, growing, copies }: SpoolStatus) -> Spool {
    let state = match primary {
        _ if spool.epoch == 0 => SpoolState::Idle,
        Some(_) => SpoolState::Serving,
        None if have_copies >= need_copies => SpoolState::Electing,
        None => SpoolState::WaitingForCopies,
    };
    let copies = copies.into_iter().map(|CopyStatus { node, state, confirmed_lsn, lag }| {
        let state = match state {
            queues::CopyState::Active => CopyState::Active,
            queues::CopyState::Rebuilding => CopyState::Rebuilding,
            queues::CopyState::Corrupt => CopyState::Corrupt,
            queues::CopyState::Unreachable => CopyState::Unreachable,
        };
        let role = if primary == Some(node) { CopyRole::Primary } else { CopyRole::Copy };
        SpoolCopy { node, role, state, confirmed_lsn, lag }
    });
    let history = spool.history.iter().map(|past| Election {
        epoch: past.epoch,
        primary: past.primary.node(),
        at: date::render(past.at),
        lsn: past.lsn,
        possible_loss: past.possible_loss,
    });
    Spool {
        name: spool.name,
        num_replicas: spool.replicas,
        num_sync: spool.sync,
        epoch: spool.epoch,
        primary,
        state,
        need_copies,
        have_copies,
        writable: state == SpoolState::Idle || primary.is_some() && have_copies >= need_copies,
        growing,
        copies: copies.collect(),
        history: history.collect(),
    }
}

async fn show(call: &mut Call<'_>, status: u16, name: &str) -> Reply<Spool> {
    call.require_spool(name)?;
    let spool = render_spool(call.spool(name).await?);
    call.epoch = Some(spool.epoch);
    reply(status, spool)
}

pub(super) async fn list_spools(call: &mut Call<'_>, _: Empty) -> Reply<Spools> {
    let all = call.node.spools(call.account).await?.into_iter();
    let spools = all.filter(|status| call.require_spool(&status.spool.name).is_ok()).map(render_spool).collect();
    call.large_reply(Spools { spools }).await
}

pub(super) async fn create_spool(
    call: &mut Call<'_>,
    NewSpool { name, num_replicas, num_sync }: NewSpool,
) -> Reply<Spool> {
    call.require_spool(&name)?;
    if !(1..=REPLICAS_MAX as i64).contains(&num_replicas) {
        return Err(Problem::field(
            Kind::InvalidSpool,
            "numReplicas",
            &format!("must be between 1 and {REPLICAS_MAX}"),
        ));
    }
    if !(0..num_replicas).contains(&num_sync) {
        return Err(Problem::field(Kind::InvalidSpool, "numSync", "must be between 0 and numReplicas - 1"));
    }
    call.node.create_spool(call.account, &name, num_replicas as usize, num_sync as usize).await?;
    show(call, 201, &name).await
}

pub(super) async fn get_spool(call: &mut Call<'_>, _: Empty) -> Reply<Spool> {
    show(call, 200, call.name).await
}

pub(super) async fn update_spool(call: &mut Call<'_>, patch: SpoolPatch) -> Reply<Spool> {
    let shown = show(call, 200, call.name).await?;
    match patch.num_replicas.and(Some("numReplicas")).or(patch.num_sync.and(Some("numSync"))) {
        Some(field) => Err(Problem::field(Kind::Immutable, field, "is immutable; move the queues to a new spool")),
        None => Ok(shown),
    }
}

async fn change(call: &Call<'_>, change: impl FnOnce(u32) -> SpoolChange) -> Result<(), Problem> {
    // The name may belong to a newer spool than this node knows.
    call.catch_up().await?;
    let change = change(call.node.spool_number(call.account, call.name).await?);
    let is_spool = |group| PartitionId::from_number(group, call.node.groups()).is_spool();
    call.node.change_spool(change.clone()).await.map_err(|error| match error {
        // It is the spool that has no leader, and not the control group.
        ClusterError::Unavailable(why @ Unavailable::NoLeader { group }) if is_spool(group) => Error::from(why).into(),
        other => Problem::from(other),
    })?;
    let by = call.authority.key_id().map(|id| id.to_string());
    tracing::info!(event = "spool_changed", account = call.account, spool = call.name, ?change, by, "changed a spool");
    Ok(())
}

pub(super) async fn delete_spool(call: &mut Call<'_>, _: Empty) -> Reply<Empty> {
    call.require_spool(call.name)?;
    if call.name == DEFAULT_SPOOL {
        return Err(Problem::new(Kind::Immutable, "the default spool cannot be deleted"));
    }
    change(call, SpoolChange::Delete).await?;
    no_content()
}

pub(super) async fn handover(call: &mut Call<'_>, Target { to }: Target) -> Reply<Spool> {
    let SpoolStatus { primary, mut copies, .. } = call.spool(call.name).await?;
    copies.retain(|copy| {
        copy.state == queues::CopyState::Active && to.map_or(primary != Some(copy.node), |to| to == copy.node)
    });
    let best = copies.iter().min_by_key(|copy| copy.lag);
    let to =
        best.ok_or_else(|| Problem::new(Kind::Conflict, "a handover needs another node with an active copy").at("to"))?;
    change(call, |spool| SpoolChange::HandOver(spool, to.node)).await?;
    show(call, 202, call.name).await
}

pub(super) async fn promote(call: &mut Call<'_>, Promote { accept_loss }: Promote) -> Reply<Spool> {
    if !accept_loss {
        return Err(Problem::invalid("acceptLoss", "must be true: a forced promotion can lose acknowledged writes"));
    }
    change(call, SpoolChange::Promote).await?;
    show(call, 202, call.name).await
}

pub(super) async fn replace_copy(call: &mut Call<'_>, Target { to }: Target) -> Reply<Spool> {
    let from = call.item.parse().map_err(|_| Problem::field(Kind::NotFound, "node", "must be a node ID"))?;
    let (holders, routes) = (call.spool(call.name).await?.spool.nodes, call.node.routes());
    let spare =
        routes.topology.data_nodes().into_iter().find(|node| routes.up.contains(node) && !holders.contains(node));
    let to = to
        .or(spare)
        .ok_or_else(|| Problem::new(Kind::NotEnoughNodes, "no running data node is free to take the copy"))?;
    change(call, |spool| SpoolChange::MoveCopy(spool, from, to)).await?;
    show(call, 202, call.name).await
}

//! `/v1/limits` and `/v1/usage`: the limits of the server and of an account's plan, and the account's current usage.

use super::call::Call;
use super::input::Empty;
use super::reply::{Reply, reply};
use highwater_api::usage::{Limits, Plan, ResourceUsage, Usage};
use highwater_control::Resource;
use highwater_node::api::usage::Count;
use highwater_node::handle::queues::REPLICAS_MAX;
use highwater_queue::limits as max;

pub(super) async fn limits(call: &mut Call<'_>, _: Empty) -> Reply<Limits> {
    let (view, data_nodes) = (&call.authority.view, call.node.data_nodes());
    let plan = view.account(call.account).and_then(|account| view.plan_of(account)).map(|plan| Plan {
        name: plan.name.clone(),
        replicas: plan.limits.replicas,
        storage_bytes: plan.limits.storage_bytes_max,
        requests_per_second: plan.limits.requests_per_second,
        requests_burst: plan.limits.requests_burst,
        bytes_per_second: plan.limits.append_bytes_per_second,
    });
    let limits = Limits {
        plan,
        data_nodes,
        num_replicas: call.node.plan_replicas(call.account).unwrap_or(REPLICAS_MAX).min(data_nodes),
        message_bytes: max::MESSAGE_BYTES_MAX,
        batch_messages: max::BATCH_MAX,
        attributes: max::ATTRIBUTES_MAX,
        label_characters: max::LABEL_CHARS_MAX,
        name_characters: max::NAME_BYTES_MAX,
        lease_seconds: max::LEASE_SECONDS_MAX,
        retention_seconds: max::RETENTION_SECONDS_MAX,
        delay_seconds: max::RETENTION_SECONDS_MAX,
        dedup_window_seconds: max::DEDUP_SECONDS_MAX,
        wait_seconds: max::WAIT_SECONDS_MAX,
        leases_per_queue: max::LEASES_MAX,
        dedup_keys_per_queue: max::DEDUP_KEYS_MAX,
    };
    reply(200, limits)
}

pub(super) async fn usage(call: &mut Call<'_>, _: Empty) -> Reply<Usage> {
    let queues = call.node.routes().topology.spools.queues.get(call.account).cloned().unwrap_or_default();
    let described = call.node.describe_queues(queues.values().copied().collect()).await;
    let account = call.authority.view.account(call.account);
    let plan = account.and_then(|account| call.authority.view.plan_of(account));
    let spools = call.node.spools(call.account).await?.len();
    let mut usage = Usage {
        spools,
        resources: if account.is_some() { resources(call, spools, queues.len()).await } else { Vec::new() },
        rates: plan.map(|plan| call.guard().rate_usage(call.account, &plan.limits)).unwrap_or_default(),
        account: account.map(|account| account.name.clone()),
        queues: queues.len(),
        queue_bytes: queues.iter().map(|(name, spool)| Some(described.get(spool)?.get(name)?.bytes)).sum(),
        stream_bytes: account.map(|account| call.node.stored_bytes(&account.buckets)),
    };
    if account.is_some() {
        let used = usage.queue_bytes.zip(usage.stream_bytes).map(|(queues, streams)| queues + streams);
        let limit = plan.and_then(|plan| plan.limits.storage_bytes_max);
        usage.resources.push(ResourceUsage { name: "storage_bytes".to_owned(), used, limit });
    }
    reply(200, usage)
}

async fn resources(call: &Call<'_>, spools: usize, queues: usize) -> Vec<ResourceUsage> {
    let streams = call.node.count(call.account, Resource::Streams).await;
    let in_queues = call.node.count_in_queues(call.account).await;
    let if_complete = |count: Count| count.complete.then_some(count.used);
    let describe = |&resource: &Resource| {
        let used = match resource {
            Resource::Streams => if_complete(streams),
            Resource::Queues => Some(queues as u64),
            Resource::Spools => Some(spools as u64),
            Resource::Messages | Resource::DedupKeys | Resource::Schedules | Resource::OutboxSources => {
                if_complete(in_queues[resource])
            }
            Resource::Subscriptions | Resource::SubscriptionLinks | Resource::OpenRequests => {
                Some(call.guard().usage(call.account, resource))
            }
        };
        ResourceUsage {
            name: resource.name().to_owned(),
            used,
            limit: call.authority.view.limit(call.account, resource),
        }
    };
    Resource::ALL.iter().map(describe).collect()
}

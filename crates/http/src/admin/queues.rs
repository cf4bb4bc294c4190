//! Renders the metrics of spools (replicated sets of queues) and of the queues whose primary is this node.

use crate::core::metrics::{Labels, family, label};
use highwater_node::Handle;
use highwater_node::handle::queues::{CopyState, SpoolStatus};
use highwater_queue::api::{Description, LimitUse};
use std::collections::{BTreeMap, BTreeSet};

/// A metric family: its name, type, help text, and a function that extracts the value.
type Family<T> = (&'static str, &'static str, &'static str, fn(&T) -> u64);

const SPOOLS: &[Family<SpoolStatus>] = &[
    ("highwater_spool_writable", "gauge", "Whether writes can be confirmed.", |status| {
        (status.primary.is_some() && status.have_copies >= status.need_copies).into()
    }),
    ("highwater_spool_epoch", "gauge", "Rises with each election.", |status| status.spool.epoch),
    ("highwater_spool_copies_missing", "gauge", "Copies that are not active.", |status| {
        let active = status.copies.iter().filter(|copy| copy.state == CopyState::Active).count();
        status.spool.replicas.saturating_sub(active) as u64
    }),
    ("highwater_spool_lag_entries", "gauge", "Lag of the slowest copy.", |status| {
        status.copies.iter().map(|copy| copy.lag).max().unwrap_or(0)
    }),
    ("highwater_spool_possible_loss_epoch", "gauge", "The latest election that may have lost writes.", |status| {
        status.spool.history.iter().rfind(|past| past.possible_loss).map_or(0, |past| past.epoch)
    }),
];

const QUEUES: &[Family<Description>] = &[
    ("highwater_queue_ready", "gauge", "Ready messages.", |queue| queue.ready),
    ("highwater_queue_blocked", "gauge", "Ready messages that wait for their ordered group.", |queue| queue.blocked),
    ("highwater_queue_paused", "gauge", "Whether deliveries are paused.", |queue| queue.paused.into()),
    ("highwater_queue_overdue_schedules", "gauge", "Schedules that cannot send.", |queue| queue.overdue_schedules),
    ("highwater_queue_overdue", "gauge", "Messages that only an outage keeps from expiring.", |queue| queue.overdue),
    ("highwater_queue_delayed", "gauge", "Delayed messages.", |queue| queue.delayed),
    ("highwater_queue_leased", "gauge", "Leased messages.", |queue| queue.leased),
    ("highwater_queue_dead", "gauge", "Dead messages.", |queue| queue.dead),
    ("highwater_queue_bytes", "gauge", "Stored bytes.", |queue| queue.bytes),
    ("highwater_queue_oldest_ready_seconds", "gauge", "Age of the backlog.", |queue| queue.oldest_ready_seconds),
    ("highwater_queue_sent", "counter", "Messages sent.", |queue| queue.sent),
    ("highwater_queue_acked", "counter", "Messages acknowledged.", |queue| queue.acked),
    ("highwater_queue_expired", "counter", "Messages whose retention or time to live ended.", |queue| queue.expired),
];

const LIMITS: &[Family<LimitUse>] = &[
    ("highwater_queue_limit", "gauge", "A limit that can reject a send.", |usage| usage.limit),
    ("highwater_queue_limit_used", "gauge", "How much of that limit is used.", |usage| usage.used),
];

pub(super) async fn metrics(node: &Handle) -> String {
    let spools = node.active_spools().await.unwrap_or_default();
    let described = node.describe_queues(led_here(node, &spools)).await;
    let mut out = String::new();
    let labels =
        |status: &SpoolStatus| [label("account", &status.spool.account), label("spool", &status.spool.name)].concat();
    render(SPOOLS, &Vec::from_iter(spools.values().map(|status| (labels(status), status))), &mut out);
    let queues = described.iter().flat_map(|(number, queues)| {
        let labels = labels(&spools[number]);
        queues.iter().map(move |(name, queue)| ([labels.clone(), label("queue", name)].concat(), queue))
    });
    let queues = Vec::from_iter(queues);
    render(QUEUES, &queues, &mut out);
    let limits =
        Vec::from_iter(queues.iter().flat_map(|(labels, queue)| queue.limits().map(move |usage| (labels, usage))));
    let rows = limits.iter().map(|(labels, usage)| ([(*labels).clone(), label("limit", usage.name)].concat(), usage));
    render(LIMITS, &Vec::from_iter(rows), &mut out);
    out
}

fn led_here(node: &Handle, spools: &BTreeMap<u32, SpoolStatus>) -> BTreeSet<u32> {
    let led = spools.iter().filter(|(_, status)| status.primary == Some(node.identity().node_id));
    led.map(|(number, _)| *number).collect()
}

fn render<T>(families: &[Family<T>], rows: &[(Labels, &T)], out: &mut String) {
    for (name, kind, help, value) in families.iter().filter(|_| !rows.is_empty()) {
        family(out, name, kind, help, rows.iter().map(|(labels, row)| (labels.clone(), value(row))));
    }
}

//! `GET /v1/admin/history`: the last hour's load, so that the console's charts are full when they open.
//!
//! Each node keeps its own samples in memory. Long-term monitoring uses `/metrics`.

use crate::context::Context;
use crate::core::tasks::spawn_blocking;
use highwater_base::Lock as _;
use highwater_node::{Handle, Status};
use highwater_queue::api::Description;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);
/// The first sample comes sooner, so that a new server has something to show.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES_MAX: usize = 360;
/// More queues than this are described again only after a change of this node's copies. Only a primary's copy has leases,
/// so other nodes show those with the next write.
const ALWAYS_DESCRIBED_MAX: usize = 500;

/// Rates are per second since the previous sample.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Sample {
    at_ms: u64,
    /// Responses of this node, and those of them with a 5xx status.
    requests: f64,
    errors: f64,
    /// The rate of applied log entries, and the stream count, in the Raft groups on this node.
    stream_writes: f64,
    streams: u64,
    disk_free_bytes: Option<u64>,
    /// Totals over all queues of the cluster. Absent while a spool (a replicated set of queues) has no primary.
    #[serde(flatten)]
    queues: Option<QueueSample>,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
struct QueueSample {
    sent: f64,
    acked: f64,
    ready: u64,
    leased: u64,
    delayed: u64,
    dead: u64,
}

#[derive(Debug, Default)]
pub(crate) struct History(Mutex<VecDeque<Sample>>);

impl History {
    pub fn samples(&self) -> MutexGuard<'_, VecDeque<Sample>> {
        self.0.locked()
    }

    /// Takes samples until the task is dropped.
    pub async fn record(self: Arc<Self>, context: Context<Handle>) {
        let Some(mut before) = Reading::take(&context, None).await else { return };
        tokio::time::sleep(FIRST_INTERVAL).await;
        while let Some(now) = Reading::take(&context, Some(&before)).await {
            self.push(now.since(&before, context.service.wall().0));
            before = now;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn push(&self, sample: Sample) {
        let mut samples = self.samples();
        // Charts need rising times, also after the clock has gone back.
        samples.retain(|earlier| earlier.at_ms < sample.at_ms);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

/// The counters at one moment.
struct Reading {
    at: Instant,
    responses: u64,
    server_errors: u64,
    status: Status,
    /// By spool and name.
    queues: Arc<BTreeMap<u32, BTreeMap<String, Description>>>,
    /// See [`Handle::spool_revisions`].
    revisions: BTreeMap<u32, (u64, bool)>,
    /// The messages in those queues, without rates.
    depths: QueueSample,
    has_all_spools: bool,
}

impl Reading {
    /// `None` once the node has stopped.
    async fn take(context: &Context<Handle>, before: Option<&Self>) -> Option<Self> {
        let node = context.service.clone();
        let spools = node.active_spools().await.ok()?;
        let revisions = node.spool_revisions().await.ok()?;
        let is_reusable = |before: &&Self| {
            let is_unchanged = revisions.len() == spools.len() && revisions == before.revisions;
            let is_served = before.has_all_spools && spools.values().all(|spool| spool.primary.is_some());
            is_unchanged && is_served && before.queues.values().map(BTreeMap::len).sum::<usize>() > ALWAYS_DESCRIBED_MAX
        };
        let (queues, depths) = if let Some(before) = before.filter(is_reusable) {
            (Arc::clone(&before.queues), before.depths)
        } else {
            let queues = node.describe_queues(spools.keys().copied().collect()).await;
            let depths = Self::count_messages(&queues);
            (Arc::new(queues), depths)
        };
        let status = spawn_blocking(move || node.status()).await.ok()?;
        let (responses, server_errors) = context.counts.totals();
        let has_all_spools = queues.len() == spools.len();
        Some(Self { at: Instant::now(), responses, server_errors, status, queues, revisions, depths, has_all_spools })
    }

    fn since(&self, before: &Self, at_ms: u64) -> Sample {
        let seconds = (self.at - before.at).as_secs_f64();
        let rate = |count: u64| (count as f64 / seconds * 100.0).round() / 100.0;
        let writes = self.status.groups.iter().filter_map(|group| {
            let earlier = before.status.groups.iter().find(|other| other.id == group.id)?;
            // A group that is starting has not counted its log yet.
            (earlier.applied > 0).then(|| group.applied.saturating_sub(earlier.applied))
        });
        Sample {
            at_ms,
            requests: rate(self.responses - before.responses),
            errors: rate(self.server_errors - before.server_errors),
            stream_writes: rate(writes.sum()),
            streams: self.status.groups.iter().map(|group| group.streams).sum(),
            disk_free_bytes: self.status.disk_free_bytes,
            queues: self.has_all_spools.then(|| QueueSample {
                sent: rate(self.growth(before, |queue| queue.sent)),
                acked: rate(self.growth(before, |queue| queue.acked)),
                ..self.depths
            }),
        }
    }

    /// All messages of a dead-letter queue count as dead. A queue and its target share a spool.
    fn count_messages(spools: &BTreeMap<u32, BTreeMap<String, Description>>) -> QueueSample {
        let mut depths = QueueSample::default();
        for queues in spools.values() {
            let targets = BTreeSet::from_iter(queues.values().filter_map(|queue| queue.settings.dead_letter.as_ref()));
            for (name, queue) in queues {
                depths.dead += queue.dead;
                if targets.contains(name) {
                    depths.dead += queue.ready + queue.leased + queue.delayed;
                } else {
                    depths.ready += queue.ready;
                    depths.leased += queue.leased;
                    depths.delayed += queue.delayed;
                }
            }
        }
        depths
    }

    /// How much a counter grew over the queues that are in both readings. Any other queue would add its lifetime total
    /// at once.
    fn growth(&self, before: &Self, counter: fn(&Description) -> u64) -> u64 {
        if Arc::ptr_eq(&self.queues, &before.queues) {
            return 0;
        }
        let mut growth = 0;
        for (spool, queues) in self.queues.iter() {
            for (name, queue) in queues {
                let earlier = before.queues.get(spool).and_then(|queues| queues.get(name));
                growth += earlier.map_or(0, |earlier| counter(queue).saturating_sub(counter(earlier)));
            }
        }
        growth
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept_in_order_of_time() {
        let history = History::default();
        let at = |at_ms| Sample {
            at_ms,
            requests: 0.0,
            errors: 0.0,
            stream_writes: 0.0,
            streams: 0,
            disk_free_bytes: None,
            queues: None,
        };
        let times = || Vec::from_iter(history.samples().iter().map(|sample| sample.at_ms));
        for at_ms in 0..400 {
            history.push(at(at_ms));
        }
        assert_eq!(times(), Vec::from_iter(40..400));
        history.push(at(42));
        assert_eq!(times(), [40, 41, 42]);
    }
}

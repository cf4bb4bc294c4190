//! The PDS section of the status page and the metrics.

use super::relays::Relays;
use highwater_api::pds_status::NotLeading;
use highwater_host::Host;
use highwater_http::mount::{Number, StatusSource};
use highwater_http::problems::node::RUNS_ON_NODE;
use highwater_xrpc::gateway::Gateway;
use highwater_xrpc::{Context, operator};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// The status of a running PDS.
pub struct Page(pub Host, pub Arc<Context>, pub Arc<Relays>);

impl StatusSource for Page {
    fn status(&self) -> Value {
        operator::status(&self.1, &*self.2)
    }

    fn numbers(&self) -> Vec<Number> {
        let mut numbers = numbers(&self.0.status(), self.1.subscribers() as u64, self.2.failing());
        numbers.push(Number {
            name: "highwater_pds_storage_faults",
            kind: "gauge",
            help: "Faults that the last scrub found in PDS data.",
            value: self.0.last_scrub().map_or(0, |scrub| scrub.faults),
        });
        let (events, busiest) = self.0.hourly_events();
        let gauge = |name, help, value| Number { name, kind: "gauge", help, value };
        numbers.extend([
            gauge("highwater_pds_hourly_events", "Events in the current hour, which relays limit.", events),
            gauge(
                "highwater_pds_hourly_events_busiest",
                "Events of the busiest account in the current hour.",
                busiest.map_or(0, |(_, events)| events),
            ),
        ]);
        numbers
    }
}

/// The status of this node's PDS, whether it leads or not.
pub struct Source {
    pub gateway: Arc<Gateway>,
    /// Set while it leads.
    pub page: watch::Receiver<Option<Arc<Page>>>,
    /// It has no zone, or belongs to another member.
    pub is_absent_by_settings: Arc<AtomicBool>,
}

impl StatusSource for Source {
    fn status(&self) -> Value {
        let page = self.page.borrow().clone();
        if let Some(page) = page {
            return page.status();
        }
        let leader = self.gateway.remote_leader();
        let reason = leader.map(|node| format!("{RUNS_ON_NODE} {node}, to which this node forwards requests"));
        let reason = reason.or_else(|| self.gateway.unavailable());
        let cannot_lead = leader.and_then(|_| self.gateway.problem());
        let mut status = json!(NotLeading { serving: false, reason, leader, cannot_lead });
        status["expected"] = json!(leader.is_some() || self.is_absent_by_settings.load(Ordering::Relaxed));
        status
    }

    fn numbers(&self) -> Vec<Number> {
        let page = self.page.borrow().clone();
        page.map_or_else(|| vec![serving(u64::from(self.gateway.unavailable().is_none()))], |page| page.numbers())
    }

    fn unavailable(&self) -> Option<String> {
        self.gateway.unavailable()
    }
}

fn serving(value: u64) -> Number {
    Number {
        name: "highwater_pds_serving",
        kind: "gauge",
        help: "1 if the PDS accepts reads and writes, else 0.",
        value,
    }
}

fn numbers(status: &highwater_host::Status, subscribers: u64, relays_failing: u64) -> Vec<Number> {
    let number = |name, kind, help, value| Number { name, kind, help, value };
    let accounts = |word| status.accounts.get(word).copied().unwrap_or(0);
    let all: u64 = status.accounts.values().sum();
    let lag = status.subscribers.iter().map(|one| one.behind).max().unwrap_or(0);
    vec![
        serving(u64::from(status.ended.is_none())),
        number("highwater_pds_accounts", "gauge", "Accounts, erased ones included.", all),
        number("highwater_pds_accounts_active", "gauge", "Active accounts.", accounts("active")),
        number("highwater_pds_accounts_unannounced", "gauge", "Accounts with unannounced changes.", status.unannounced),
        number("highwater_pds_event_newest", "gauge", "Sequence number of the newest event.", status.seq),
        number(
            "highwater_pds_event_ceiling",
            "gauge",
            "Highest sequence number that may have been issued.",
            status.ceiling,
        ),
        number(
            "highwater_pds_event_oldest",
            "gauge",
            "Sequence number of the oldest retained event.",
            status.oldest.map_or(0, |oldest| oldest.seq),
        ),
        number("highwater_pds_event_bytes", "gauge", "Bytes of retained events.", status.events_bytes),
        number("highwater_pds_events_sent", "counter", "Events synced and published.", status.frames_sent),
        number("highwater_pds_subscribers", "gauge", "Firehose subscribers.", subscribers),
        number("highwater_pds_subscriber_lag", "gauge", "Lag of the slowest subscriber, in events.", lag),
        number(
            "highwater_pds_turns_refused",
            "counter",
            "Rejected writes and account changes, usually for lack of space.",
            status.turns_refused,
        ),
        number("highwater_pds_log_bytes", "gauge", "Bytes of WAL segments.", status.log.log_bytes),
        number("highwater_pds_log_syncs", "counter", "WAL syncs.", status.log.syncs),
        number("highwater_pds_store_bytes", "gauge", "Bytes of data files.", status.store.file_bytes),
        number("highwater_pds_store_dead_bytes", "gauge", "Reclaimable bytes in data files.", status.store.dead_bytes),
        number("highwater_pds_store_index_bytes", "gauge", "Bytes of the index.", status.store.index_bytes),
        number("highwater_pds_compactions", "counter", "Repository compactions.", status.compactions),
        number("highwater_pds_blobs_expired", "counter", "Unreferenced uploads that expired.", status.blobs_expired),
        number(
            "highwater_pds_memory_bytes",
            "gauge",
            "Approximate memory used by cached trees and block locations.",
            status.memory_bytes,
        ),
        number("highwater_pds_memory_event_bytes", "gauge", "Bytes of the newest events in memory.", status.ring.bytes),
        number("highwater_pds_checkpoints", "counter", "Checkpoints.", status.checkpoints),
        number(
            "highwater_pds_checkpoint_failing",
            "gauge",
            "1 while checkpoints fail, else 0.",
            u64::from(status.checkpoint_error.is_some()),
        ),
        number(
            "highwater_pds_restoring",
            "gauge",
            "1 while a restore is in progress, else 0.",
            u64::from(status.restore.is_some_and(|restore| !restore.done)),
        ),
        number(
            "highwater_pds_witness_failing",
            "gauge",
            "1 if pds.witness_path or pds.known cannot be written, else 0.",
            u64::from(status.witness_error.is_some()),
        ),
        number(
            "highwater_pds_relay_poke_pending",
            "gauge",
            "1 while a crawl request is pending, else 0.",
            u64::from(status.relay_poke_pending),
        ),
        number("highwater_pds_relays_failing", "gauge", "Relays whose last request failed.", relays_failing),
    ]
}

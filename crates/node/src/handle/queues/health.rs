//! Gives the health model its facts about the queues whose primary is this node, and about their accounts.

use crate::api::usage::SpoolTotals;
use crate::handle::Handle;
use crate::problems::{OverdueQueue, SendLimit, ServiceFacts};
use highwater_base::Lock as _;
use highwater_control::Resource;
use highwater_queue::api::LimitUse;
use highwater_queue::limits::MESSAGE_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;
use tokio::time::Instant;

const REJECTION_SHOWN: Duration = Duration::from_mins(5);

impl Handle {
    /// Makes an account's storage quota a problem for a while, or until a send of this size fits.
    pub fn note_send_over_quota(&self, account: &str, bytes: u64) {
        self.recent_rejections().insert(account.to_owned(), (Instant::now(), bytes));
    }

    fn recent_rejections(&self) -> MutexGuard<'_, BTreeMap<String, (Instant, u64)>> {
        self.shared.usage.rejected_sends.locked()
    }

    /// Adds the queues that stall or have overdue or expired messages, and the limits on sends that are nearly or
    /// fully used. Returns how many queues it examined.
    pub async fn add_queue_facts(&self, facts: &mut ServiceFacts) -> usize {
        let spools = self.active_spools().await.unwrap_or_default();
        let is_led = |number: &u32| spools[number].primary == Some(self.identity().node_id);
        let mut accounts = BTreeMap::<&str, Vec<u32>>::new();
        for (number, status) in &spools {
            accounts.entry(&status.spool.account).or_default().push(*number);
        }
        // The primary of an account's first spool reports on its plan, and so does a node that rejected its send.
        self.recent_rejections().retain(|_, (at, _)| at.elapsed() < REJECTION_SHOWN);
        accounts.retain(|account, numbers| {
            !account.is_empty() && (is_led(&numbers[0]) || self.recent_rejections().contains_key(*account))
        });
        let watched = self.query_core(|core| {
            let led = core.spools().filter(|(.., is_primary)| *is_primary);
            Vec::from_iter(led.map(|(number, machine, _)| (number, machine.troubles(), machine.describe_watched())))
        });
        let mut examined = 0;
        for (number, troubles, mut queues) in watched.await.unwrap_or_default() {
            let Some(account) = spools.get(&number).map(|status| &status.spool.account) else { continue };
            examined += queues.len();
            queues.sort_by(|one, other| one.name.cmp(&other.name));
            facts.troubled_queues.extend(troubles.into_iter().map(|trouble| (account.clone(), trouble)));
            for queue in &queues {
                if queue.overdue > 0 {
                    let name = queue.name.clone();
                    facts.overdue_queues.push(OverdueQueue { account: account.clone(), name, messages: queue.overdue });
                }
                let limits = queue.limits().filter_map(|usage| SendLimit::if_near(account, Some(&queue.name), usage));
                facts.send_limits.extend(limits);
            }
        }
        let totals = self.spool_totals(accounts.values().flatten().copied().collect()).await;
        for (account, numbers) in accounts {
            let limits =
                self.plan_limits(account, &Vec::from_iter(numbers.iter().filter_map(|number| totals.get(number))));
            facts.send_limits.extend(limits.into_iter().filter_map(|usage| SendLimit::if_near(account, None, usage)));
        }
        examined
    }

    /// The limits of an account's plan that can reject a send.
    fn plan_limits(&self, name: &str, spools: &[&SpoolTotals]) -> Vec<LimitUse> {
        let Some(view) = self.shared.control.borrow().clone() else { return Vec::new() };
        let Some(account) = view.account(name).filter(|account| account.revoked.is_none()) else { return Vec::new() };
        let sum = |of: fn(&SpoolTotals) -> u64| spools.iter().copied().map(of).sum::<u64>();
        let mut limits = Vec::new();
        for (resource, used) in [
            (Resource::Messages, sum(|spool| spool.messages)),
            (Resource::DedupKeys, sum(|spool| spool.dedup_keys)),
            (Resource::OutboxSources, sum(|spool| spool.sources)),
        ] {
            if let Some(limit) = view.limit(name, resource) {
                limits.push(LimitUse { name: resource.name(), used, limit, reached: used >= limit });
            }
        }
        if let Some(limit) = view.plan_of(account).and_then(|plan| plan.limits.storage_bytes_max) {
            let used = self.stored_bytes(&account.buckets) + sum(|spool| spool.bytes);
            // Sends fail before the last byte is used.
            let margin = (limit / 20).min(MESSAGE_BYTES_MAX as u64);
            // A send that could never fit is the sender's mistake.
            let rejects =
                self.recent_rejections().get(name).is_some_and(|(_, bytes)| *bytes <= limit && used + bytes > limit);
            limits.push(LimitUse { name: "storage_bytes", used, limit, reached: rejects || used + margin >= limit });
        }
        limits
    }
}

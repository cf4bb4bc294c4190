//! Drives the production state machine of the outbox relay against the cluster's queues.

use super::ledger::{Job, Ledger, Version};
use super::link::{Link, Reply, Task};
use super::requests;
use crate::cluster::world::Cluster;
use crate::detection::assert_state;
use crate::invariants::{Checked, Invariant, hold};
use highwater_sqlite::engine::Engine;
use highwater_sqlite::outbox::machine::{Action, Batch, Cause, Machine, View};

pub(super) struct Relay {
    pub machine: Machine,
    /// The batch in flight, and when its send began.
    sending: Option<(Batch, Vec<Job>, u64)>,
}

impl Relay {
    pub fn new(mut machine: Machine) -> Self {
        machine.restart();
        Self { machine, sending: None }
    }

    pub fn run(
        &mut self,
        engine: &Engine,
        version: usize,
        link: &mut Link,
        cluster: &mut Cluster,
        ledger: &mut Ledger,
        now_ms: u64,
    ) -> Checked {
        if let Some(reply) = link.take(Task::Relay, cluster.now()) {
            self.take_reply(reply, link, cluster, ledger, now_ms)?;
        }
        if self.sending.is_some() {
            return Ok(());
        }
        assert_state(self.machine.check_invariants())?;
        let table = &ledger.versions[version];
        let standby = engine.is_standby();
        let view = View {
            now_ms,
            changed_commit: table.commit,
            acknowledged_commit: engine.progress().acknowledged_lsn,
            standby,
        };
        match self.machine.next(view) {
            Action::Scan => {
                let Ok(()) = self.machine.scan(table, view);
            }
            Action::Send(queue) => {
                let Ok(Some(batch)) = self.machine.batch(table, &queue, view) else { return Ok(()) };
                let jobs = Vec::from_iter(batch.rows.iter().map(|row| table.outbox[&row.id].clone()));
                if standby {
                    cluster.trace.count("a standby relayed");
                }
                if self.machine.begin_send(now_ms) {
                    link.send(cluster, Task::Relay, requests::head(&ledger.stream), 0);
                } else {
                    send(&jobs, link, cluster, ledger)?;
                }
                self.sending = Some((batch, jobs, now_ms));
            }
            Action::AwaitCommit { hurry: true, .. } => {
                hold(Invariant::OnlyWritersClaim, !standby, || "the relay of a standby pushed".to_owned())?;
            }
            _ => {}
        }
        Ok(())
    }

    fn take_reply(
        &mut self,
        reply: Reply,
        link: &mut Link,
        cluster: &mut Cluster,
        ledger: &mut Ledger,
        now_ms: u64,
    ) -> Checked {
        let Some((batch, jobs, began_ms)) = self.sending.take() else { return Ok(()) };
        let queue = jobs[0].0.queue.clone();
        let cause = match reply {
            Reply::Head(head) => match Machine::check_history(&head.answer, ledger.stream.incarnation) {
                Ok(()) => return send(&self.sending.insert((batch, jobs, began_ms)).1, link, cluster, ledger),
                Err(cause) if cause.rejected => {
                    cluster.trace.count("the relay found another history");
                    cause
                }
                Err(cause) => cause,
            },
            Reply::Sent(_) => {
                let lag_ms = ledger.backup.as_ref().map(|backup| now_ms - backup.taken_at_ms);
                self.machine.confirmed(&queue, batch, lag_ms, began_ms);
                return Ok(());
            }
            other => Cause { code: String::new(), text: String::new(), rejected: matches!(other, Reply::Rejected) },
        };
        self.machine.send_failed(&queue, batch, cause, now_ms, 0);
        Ok(())
    }

    /// What the outbox's trigger does after an insert.
    pub fn prune(&self, transaction: &mut Version, cluster: &mut Cluster, ledger: &Ledger) -> Checked {
        let Some(ids) = self.machine.prunable_ids() else { return Ok(()) };
        let newest = transaction.outbox.keys().next_back().copied();
        let is_sent =
            |id: &i64, (row, _): &mut Job| Some(*id) < newest && self.machine.is_sent(*id, &row.queue, &row.stamp);
        for (_, (row, job)) in transaction.outbox.extract_if(ids, is_sent) {
            let stored = ledger.backup.as_ref().map_or(&ledger.jobs.stored, |backup| &backup.jobs);
            hold(Invariant::PrunedIsStored, stored.contains(&job) || ledger.jobs.withdrawn.contains(&job), || {
                format!("{row:?}")
            })?;
            cluster.trace.count(if ledger.backup.is_some() {
                "a row was pruned after its backup"
            } else {
                "a row was pruned"
            });
        }
        Ok(())
    }
}

fn send(jobs: &[Job], link: &mut Link, cluster: &mut Cluster, ledger: &mut Ledger) -> Checked {
    for (row, job) in jobs {
        hold(Invariant::JobsAreReplicated, ledger.jobs.replicated.contains(job), || format!("{row:?}"))?;
    }
    if let Some(token) = link.send(cluster, Task::Relay, requests::send(jobs), 100 * jobs.len()) {
        ledger.jobs.undecided.insert(token, jobs.to_vec());
    }
    Ok(())
}

/// Records a response when the node sends it, because the relay may never get it.
pub(super) fn record(token: u64, reply: &Reply, cluster: &mut Cluster, ledger: &mut Ledger) -> Checked {
    match reply {
        Reply::Sent(sent) => {
            if sent.iter().any(|(_, is_duplicate)| *is_duplicate) {
                cluster.trace.count("a duplicate was dropped");
            }
            ledger.jobs.record_sent(token, sent)?;
        }
        Reply::Rejected if ledger.jobs.undecided.remove(&token).is_some() => {
            cluster.trace.count("a queue rejected a batch");
        }
        _ => {}
    }
    Ok(())
}
